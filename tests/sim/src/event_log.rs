//! What happens, in words: for whoever reads why a seed failed.

use crate::network::Party;
use crate::state::faults::Fault;
use crate::state::nodes::{Down, Up};
use crate::state::users::Answer;
use crate::world::{Happening, World};
use coordinator_core::commands;
use coordinator_core::commands::Command;
use platform_proto::agent as wire;

impl World {
    /// One line, or nothing where it would only hide the rest.
    pub fn words(&self, happening: &Happening) -> Option<String> {
        let words = match happening {
            Happening::Start(member) => format!("member {} starts", self.members[*member].id),
            Happening::AgentStart(machine) => format!("the agent of node-{machine} starts"),
            Happening::Exit { key, exit, .. } => {
                // Also of a process that was stopped before.
                format!("{key} comes to its end: {exit:?}")
            }
            Happening::Up(session, message) => {
                let party = self.sessions.get(session)?;
                let (node, member) = (party.machine, self.members[party.member].id);
                match message {
                    Up::Heartbeat { .. } => return None,
                    Up::Hello { held, .. } => {
                        let held = reports(held);
                        format!("node-{node} says hello to member {member}, holding {held}")
                    }
                    Up::Report { sequence, members } => {
                        let told = reports(members);
                        format!("node-{node} reports to member {member} ({sequence}): {told}")
                    }
                }
            }
            Happening::Down(session, message) => {
                let node = self.sessions.get(session)?.machine;
                match message {
                    Down::LeaseRenewed { .. } => return None,
                    Down::Welcome { session_epoch } => {
                        format!("node-{node} is welcome, epoch {session_epoch}")
                    }
                    Down::Acknowledged(sequence) => {
                        format!("node-{node} hears that report {sequence} is recorded")
                    }
                    Down::Desired(desired) => format!("node-{node} is told {}", wanted(desired)),
                }
            }
            Happening::Call {
                member,
                call,
                request,
            } => {
                let asked = request
                    .command
                    .as_deref()
                    .map_or("a read".to_owned(), command);
                let member = self.members[*member].id;
                format!(
                    "member {member} is asked (call {call}.{}): {asked}",
                    request.attempt
                )
            }
            Happening::Answer {
                call,
                attempt,
                answer,
            } => {
                let answer = match answer {
                    Answer::NotDone { leader: None } => "not done, nobody leads".to_owned(),
                    Answer::NotDone {
                        leader: Some(leader),
                    } => format!("not done, member {leader} leads"),
                    Answer::Unknown => "perhaps done".to_owned(),
                    Answer::Done(events) => format!("done: {events:?}"),
                };
                format!("call {call}.{attempt} is answered: {answer}")
            }
            Happening::Mend(fault) => format!("over: {}", self.fault_words(*fault)),
            Happening::Heal => "all faults are over".to_owned(),
            Happening::Member(..)
            | Happening::Machine(..)
            | Happening::Impatience { .. }
            | Happening::Users
            | Happening::Watch
            | Happening::Watched { .. }
            | Happening::Told { .. }
            | Happening::Break => return None,
        };
        Some(words)
    }

    /// `wires cut: member 2, node-1`.
    pub fn fault_words(&self, fault: Fault) -> String {
        let parties = fault.parties().into_iter();
        let parties = parties.map(|party| match party {
            Party::Member(member) => format!("member {}", self.members[member].id),
            Party::Machine(machine) => format!("node-{machine}"),
            Party::Users => "users".to_owned(),
        });
        format!("{}: {}", fault.kind(), list(parties.collect()))
    }
}

fn name(key: Option<&wire::MemberKey>) -> String {
    key.map_or_else(String::new, |key| {
        format!("run-{}-{}-{}", key.run, key.attempt, key.member)
    })
}

fn reports(reports: &[wire::MemberReport]) -> String {
    let told = reports.iter().map(|report| {
        let key = name(report.key.as_ref());
        format!("{key} {:?}", report.state())
    });
    list(told.collect())
}

fn wanted(desired: &wire::Desired) -> String {
    let told = desired.upsert.iter().map(|assignment| {
        let key = name(assignment.key.as_ref());
        format!(
            "{:?} {key} (epoch {})",
            assignment.intent(),
            assignment.epoch
        )
    });
    let retired = desired.retire.iter();
    let retired = retired.map(|key| format!("forget {}", name(Some(key))));
    let what = list(told.chain(retired).collect());
    if desired.full {
        format!("all that it should run: {what}")
    } else {
        what
    }
}

fn list(parts: Vec<String>) -> String {
    if parts.is_empty() {
        return "nothing".to_owned();
    }
    parts.join(", ")
}

fn command(command: &Command) -> String {
    match command {
        Command::Submit(commands::Submit { spec, tenant, .. }) => format!(
            "submit for {tenant}: {} nodes with {:?} GPUs or {:?} thousandths, {} retries",
            spec.nodes, spec.gpus, spec.gpu_share_milli, spec.retries
        ),
        other => format!("{other:?}"),
    }
}
