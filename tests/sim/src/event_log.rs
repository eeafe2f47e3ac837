//! Formats simulation events as log lines, for debugging a failed seed.

use crate::network::Endpoint;
use crate::state::faults::Fault;
use crate::state::nodes::{AgentMessage, CoordinatorMessage};
use crate::state::users::Response;
use crate::world::{SimEvent, World};
use coordinator_core::commands;
use coordinator_core::commands::Command;
use platform_proto::agent as wire;

impl World {
    /// Returns the log line for an event, or `None` for routine events that would be noise.
    pub fn describe_event(&self, event: &SimEvent) -> Option<String> {
        let line = match event {
            SimEvent::MemberStart(member) => format!("member {} starts", self.members[*member].id),
            SimEvent::AgentStart(machine) => format!("the agent of node-{machine} starts"),
            SimEvent::Exit { key, exit, .. } => {
                // An exit event is logged even if its process has already exited.
                format!("{key} exits: {exit:?}")
            }
            SimEvent::ToCoordinator(session, message) => {
                let endpoint = self.sessions.get(session)?;
                let (node, member) = (endpoint.machine, self.members[endpoint.member].id);
                match message {
                    AgentMessage::Heartbeat { .. } => return None,
                    AgentMessage::Hello { held, .. } => {
                        let held = format_reports(held);
                        format!("node-{node} sends hello to member {member}, holding {held}")
                    }
                    AgentMessage::Report { sequence, members } => {
                        let items = format_reports(members);
                        format!("node-{node} reports to member {member} ({sequence}): {items}")
                    }
                }
            }
            SimEvent::ToAgent(session, message) => {
                let node = self.sessions.get(session)?.machine;
                match message {
                    CoordinatorMessage::LeaseRenewed { .. } => return None,
                    CoordinatorMessage::Welcome { session_epoch } => {
                        format!("node-{node} receives welcome, epoch {session_epoch}")
                    }
                    CoordinatorMessage::Acknowledged(sequence) => {
                        format!("node-{node} receives ack for report {sequence}")
                    }
                    CoordinatorMessage::Desired(desired) => format!(
                        "node-{node} receives desired state: {}",
                        format_desired(desired)
                    ),
                }
            }
            SimEvent::Call {
                member,
                call,
                request,
            } => {
                let summary = request
                    .command
                    .as_deref()
                    .map_or("a read".to_owned(), format_command);
                let member = self.members[*member].id;
                format!(
                    "member {member} receives call {call}.{}: {summary}",
                    request.attempt
                )
            }
            SimEvent::Response {
                call,
                attempt,
                response,
            } => {
                let response = match response {
                    Response::NotApplied { leader: None } => {
                        "not applied, no known leader".to_owned()
                    }
                    Response::NotApplied {
                        leader: Some(leader),
                    } => format!("not applied, leader is member {leader}"),
                    Response::Unknown => "outcome unknown".to_owned(),
                    Response::Applied(events) => format!("applied: {events:?}"),
                };
                format!("response to call {call}.{attempt}: {response}")
            }
            SimEvent::RepairFault(fault) => {
                format!("fault repaired: {}", self.describe_fault(*fault))
            }
            SimEvent::Heal => "all faults repaired".to_owned(),
            SimEvent::Member(..)
            | SimEvent::Machine(..)
            | SimEvent::RequestTimeout { .. }
            | SimEvent::Users
            | SimEvent::Owners
            | SimEvent::CheckRecovery
            | SimEvent::Watch
            | SimEvent::WatchRequest { .. }
            | SimEvent::WatchUpdate { .. }
            | SimEvent::InjectFault => return None,
        };
        Some(line)
    }

    /// Logs who holds the GPUs and who waits for them.
    pub fn log_live_runs(&mut self) {
        let state = &self.oracle.reference;
        let nodes = state
            .nodes()
            .iter()
            .map(|(name, node)| format!("{name}: {:?}, {:?}", node.condition, node.faults));
        let runs = state.live().iter().map(|id| {
            let run = &state.runs()[id];
            let grants = run.live_ranks().flat_map(|rank| &rank.devices);
            format!(
                "{id} ({} of {}, {} milli-GPUs, preemptible: {}, precedence: {:?}) holds {}",
                run.spec.name,
                run.tenant,
                run.spec.gpu_milli(),
                run.spec.preemptible,
                run.spec.precedence(),
                list(grants.map(|grant| grant.device.to_string()).collect())
            )
        });

        let lines: Vec<String> = nodes.chain(runs).collect();
        for line in lines {
            self.log_line(|| line);
        }
    }

    /// Formats a fault, such as `network partitions: member 2, node-1`.
    pub fn describe_fault(&self, fault: Fault) -> String {
        let endpoints = fault.endpoints().into_iter();
        let endpoints = endpoints.map(|endpoint| match endpoint {
            Endpoint::Member(member) => format!("member {}", self.members[member].id),
            Endpoint::Machine(machine) => format!("node-{machine}"),
            Endpoint::Users => "users".to_owned(),
        });
        format!("{}: {}", fault.kind(), list(endpoints.collect()))
    }
}

fn format_key(key: Option<&wire::MemberKey>) -> String {
    key.map_or_else(String::new, |key| {
        format!("run-{}-{}-{}", key.run, key.attempt, key.member)
    })
}

fn format_reports(reports: &[wire::MemberReport]) -> String {
    let items = reports.iter().map(|report| {
        let key = format_key(report.key.as_ref());
        format!("{key} {:?}", report.state())
    });
    list(items.collect())
}

fn format_desired(desired: &wire::Desired) -> String {
    let items = desired.upsert.iter().map(|assignment| {
        let key = format_key(assignment.key.as_ref());
        format!(
            "{:?} {key} (epoch {})",
            assignment.intent(),
            assignment.epoch
        )
    });
    let retired = desired.retire.iter();
    let retired = retired.map(|key| format!("retire {}", format_key(Some(key))));
    let summary = list(items.chain(retired).collect());
    if desired.full {
        format!("full sync: {summary}")
    } else {
        summary
    }
}

fn list(parts: Vec<String>) -> String {
    if parts.is_empty() {
        return "nothing".to_owned();
    }
    parts.join(", ")
}

fn format_command(command: &Command) -> String {
    match command {
        Command::Submit(commands::Submit { spec, tenant, .. }) => format!(
            "submit for {tenant}: {} nodes with {:?} GPUs or {:?} milli-GPUs, {} retries",
            spec.nodes, spec.gpus, spec.gpu_share_milli, spec.retries
        ),
        other => format!("{other:?}"),
    }
}
