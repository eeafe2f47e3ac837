//! Simulated users and operators. They submit, cancel, set quotas, drain and read through any coordinator, and retry
//! with the same idempotency key on timeout.

use crate::Defect;
use crate::network::Endpoint;
use crate::state::serving::{LATE_TAG, Stage};
use crate::state::users::{Call, Request, Response};
use crate::world::{SimEvent, World};
use coordinator_core::budgets::{Budget, BudgetPeriod, BudgetScope};
use coordinator_core::commands::{self, Command, QuotaChange};
use coordinator_core::nodes::{Node, NodeCondition};
use coordinator_core::runs::Run;
use coordinator_core::state::{Event, State};
use coordinator_fixtures::{pool_name, tenant_name};
use platform_spec::{Fault, NodeName, Policy, RunId, TenantName, WorkloadSpec};

pub(super) const TENANTS: [&str; 3] = ["default", "nlp", "vision"];
const REQUEST_TIMEOUT_US: u64 = 3_000_000;
const RETRY_DELAY_US: u64 = 150_000;
const LARGE_MODEL_CAP_MIB: u64 = 40 * 1024;

/// Builds a policy with short delays and a GPU memory cap for `large*` models.
pub(super) fn policy() -> Policy {
    let mut policy = Policy {
        minimum_run_ms: 1_000,
        reservation_after_ms: 5_000,
        ..Policy::default()
    };
    policy.retry.first_wait_ms = 500;
    policy.retry.longest_wait_ms = 2_000;
    let cap_mib = LARGE_MODEL_CAP_MIB;
    policy
        .gpu_memory_caps_mib
        .insert("large*".to_owned(), cap_mib);
    policy
}

pub(super) fn set_policy(policy: Policy) -> Command {
    Command::SetPolicy(commands::SetPolicy {
        policy: Box::new(policy),
    })
}

/// Builds a hard budget worth a few GPU-seconds, after which the tenant's runs no longer start.
pub(super) fn budget(tenant: TenantName, stop_production: bool) -> Command {
    Command::SetBudget(commands::SetBudget {
        budget: Box::new(Budget {
            name: format!("{tenant}-trial"),
            scope: BudgetScope::Tenant(tenant),
            amount_micro: 10_000,
            period: BudgetPeriod::Once,
            warn_at_percent: 80,
            stop: true,
            stop_production,
            created_us: 0,
        }),
    })
}

/// Returns the commands that put a node and its devices back into service.
pub(super) fn node_repairs(node: &Node) -> Vec<Command> {
    let name = || node.description.name.clone();
    let faults = node.faults.iter().filter(|known| known.blocks_placement());
    let mut repairs: Vec<Command> = faults
        .map(|known| match &known.fault.device {
            Some(device) => Command::ReleaseDevice(commands::ReleaseDevice {
                node: name(),
                device: device.clone(),
            }),
            None => Command::NoteFaults(commands::NoteFaults {
                node: name(),
                faults: Vec::new(),
            }),
        })
        .collect();

    if matches!(
        node.condition,
        NodeCondition::Cordoned { .. } | NodeCondition::Draining { .. }
    ) {
        repairs.push(Command::Uncordon(commands::Uncordon { node: name() }));
    }
    repairs
}

/// Returns a command that stops a deployment, a sweep or a workspace, none of which ends by itself.
fn stop_endless_work(state: &State) -> Option<Command> {
    let mut deployments = state.deployments().values();
    if let Some(served) = deployments.find(|known| {
        known
            .releases
            .values()
            .any(|release| !release.phase.is_ended())
    }) {
        return Some(Command::StopServing(commands::StopServing {
            model: served.model.clone(),
            version: None,
            reason: None,
        }));
    }

    let continues = |run: &Run| !run.is_ended() && run.cancelled.is_none();
    if let Some(sweep) = state
        .arrays()
        .values()
        .find(|array| state.elements(array).any(continues))
    {
        return Some(Command::CancelArray(commands::CancelArray {
            array: sweep.id,
            reason: None,
        }));
    }

    let workspace = state
        .runs()
        .values()
        .find(|run| run.spec.launch.workspace.is_some() && continues(run))?;
    Some(Command::Cancel(commands::Cancel {
        run: workspace.id,
        reason: None,
    }))
}

pub(super) fn with_all_tags(mut spec: WorkloadSpec) -> WorkloadSpec {
    spec.tags.insert(LATE_TAG.to_owned(), "search".to_owned());
    spec
}

/// Returns the reason why the policy must reject a submission (I13), based on the user's original spec.
fn inadmissible(command: &Command, policy: &Policy) -> Option<&'static str> {
    let Command::Submit(commands::Submit { spec, .. }) = command else {
        return None;
    };
    let has_cap = !policy.gpu_memory_caps_mib.is_empty() && spec.model.is_some();
    if spec.tags.is_empty() {
        return Some("without its cost tag");
    }
    let requested_mib = spec.gpu_memory_mib.unwrap_or(0);
    (has_cap && requested_mib > LARGE_MODEL_CAP_MIB).then_some("above its model's cap")
}

impl World {
    /// Issues a random request. During the clean-up, issues only commands that let all runs end.
    pub fn step_users(&mut self) {
        let awaits_recovery = self.has_healed && self.serving.stage != Stage::CleanUp;
        if awaits_recovery || !self.serving.setup.is_empty() {
            return self.schedule(300_000, SimEvent::Users);
        }

        let (command, next_us) = if self.has_healed {
            (self.next_unblocking_command(), 300_000)
        } else {
            (self.random_command(), self.random.u64(100_000..1_500_000))
        };
        self.schedule(next_us, SimEvent::Users);
        match command {
            Some(command) => self.call(Some(command)),
            None if !self.has_healed => self.call(None),
            None => {}
        }
    }

    pub(super) fn call(&mut self, command: Option<Command>) {
        let member = self.random.usize(0..self.members.len());
        let must_see = match command {
            Some(_) => Vec::new(),
            None => self.oracle.acknowledged_runs().collect(),
        };
        let inadmissible = command
            .as_ref()
            .and_then(|command| inadmissible(command, self.oracle.reference.policy()));
        self.calls.push(Call {
            command,
            must_see,
            attempt: 0,
            member,
            is_complete: false,
            inadmissible,
        });
        self.try_call(self.calls.len() - 1);
    }

    /// Picks a random command, or `None` for a read.
    fn random_command(&mut self) -> Option<Command> {
        let node = self.random.usize(0..self.machines.len());
        let node = self.machines[node].name();
        let tenant = TENANTS[self.random.usize(0..TENANTS.len())];
        match self.random.u8(0..100) {
            0..68 => Some(self.submit(tenant_name(tenant))),
            68..70 => Some(self.random_fault_report(node)),
            70..78 => {
                let runs: Vec<RunId> = self.oracle.reference.live().iter().copied().collect();
                let run = *runs.get(self.random.usize(0..runs.len().max(1)))?;
                Some(Command::Cancel(commands::Cancel { run, reason: None }))
            }
            78..84 => {
                let gpus = self.random.u64(0..8);
                let limit = self.random.bool().then_some(gpus + 4);
                Some(Command::SetQuota(coordinator_fixtures::quota(
                    tenant, gpus, limit, None,
                )))
            }
            84..87 => Some(Command::Drain(commands::Drain {
                node,
                reason: "new fans".to_owned(),
                grace_ms: 500,
            })),
            87..92 => Some(Command::Uncordon(commands::Uncordon { node })),
            92..94 => Some(budget(tenant_name(tenant), false)),
            _ => None,
        }
    }

    /// Builds an agent's health report with a permanent fault, a transient fault or no fault.
    fn random_fault_report(&mut self, node: NodeName) -> Command {
        let names = ["xid-143", "off-platform", "disk-full"];
        let name = names[self.random.usize(0..names.len())];
        let index = self.random.u32(0..4);
        let fault = Fault {
            device: (name != "disk-full")
                .then(|| coordinator_fixtures::device(node.as_str(), index)),
            name: name.to_owned(),
            words: "the simulator says so".to_owned(),
            since_us: self.now_us,
            needs_reset: name == "xid-143",
        };
        let faults: Vec<Fault> = self.random.bool().then_some(fault).into_iter().collect();
        if !faults.is_empty() {
            self.count("node and device faults");
        }
        Command::NoteFaults(commands::NoteFaults { node, faults })
    }

    fn submit(&mut self, tenant: TenantName) -> Command {
        let spec = match self.random.u8(0..10) {
            0..5 => coordinator_fixtures::gpus(1),
            5..7 => coordinator_fixtures::share(500),
            7..9 => coordinator_fixtures::gpus(self.random.u32(2..=4)),
            _ => coordinator_fixtures::gang(2),
        };
        let mut spec = WorkloadSpec {
            retries: self.random.u32(0..2),
            priority: self.random.i32(-1..2),
            preemptible: self.random.u8(0..6) > 0,
            ..with_all_tags(spec)
        };
        match self.random.u8(0..40) {
            0 | 1 => spec.tags.clear(),
            2 | 3 => {
                spec.model = Some("large-7b".to_owned());
                spec.gpu_memory_mib = Some(self.random.u64(1..80) * 1024);
            }
            _ => {}
        }
        let Command::Submit(commands::Submit { user, .. }) =
            coordinator_fixtures::submit(coordinator_fixtures::spec())
        else {
            unreachable!("the fixture returns a Submit command");
        };
        Command::Submit(commands::Submit {
            spec: Box::new(spec),
            tenant,
            user,
            role: None,
        })
    }

    /// Returns the next command that stops endless work or removes a cordon, device fault, budget or quota.
    fn next_unblocking_command(&self) -> Option<Command> {
        let state = &self.oracle.reference;
        let repair = || state.nodes().values().flat_map(node_repairs).next();
        if let Some(command) = stop_endless_work(state).or_else(repair) {
            return Some(command);
        }
        if let Some(account) = state.budgets().next() {
            let name = account.budget.name.clone();
            return Some(Command::RemoveBudget(commands::RemoveBudget { name }));
        }
        let pool = pool_name("default");
        let mut tenants = state.tenants().values();
        let tenant = tenants.find(|tenant| tenant.quota((&pool).into()).is_some())?;
        Some(Command::SetQuota(QuotaChange {
            gpu_milli: None,
            ..coordinator_fixtures::quota(tenant.name.as_str(), 0, None, None)
        }))
    }

    fn try_call(&mut self, call: usize) {
        let pending = &mut self.calls[call];
        pending.attempt += 1;
        let (attempt, member) = (pending.attempt, pending.member);
        let key = match self.planted {
            Some(Defect::NewKeyForRetry) => format!("call-{call}-{attempt}"),
            _ => format!("call-{call}"),
        };
        let request = Request {
            command: pending.command.clone().map(Box::new),
            key,
            attempt,
            must_see: pending.must_see.clone(),
        };
        self.schedule(
            REQUEST_TIMEOUT_US,
            SimEvent::RequestTimeout { call, attempt },
        );
        if let Some(latency_us) = self.link_delay_us(Endpoint::Users, Endpoint::Member(member)) {
            self.schedule(
                latency_us,
                SimEvent::Call {
                    member,
                    call,
                    request,
                },
            );
        }
    }

    pub fn handle_user_response(&mut self, call: usize, attempt: u32, response: Response) {
        let members = self.members.len();
        let pending = &mut self.calls[call];
        // A late response completes the request even if the request has since been retried.
        if pending.is_complete {
            return;
        }
        match response {
            Response::Applied(events) => {
                pending.is_complete = true;
                let run = events.iter().find_map(|event| match event {
                    Event::RunQueued { run, .. } | Event::RunHeld { run, .. } => Some(*run),
                    _ => None,
                });
                if let (Some(run), Some(reason)) = (run, pending.inadmissible) {
                    let violation = format!("{run} was accepted {reason}");
                    return self.oracle.record_violation(self.now_us, "I13", violation);
                }
                if let Some(run) = run.filter(|_| pending.is_submit()) {
                    let name = format!("call-{call}");
                    self.oracle.record_acknowledgement(self.now_us, &name, run);
                }

                if let Some(kind) = self.serving.call_kinds.remove(&call)
                    && !matches!(events[..], [Event::Rejected { .. }])
                {
                    self.count(kind);
                }
            }
            Response::NotApplied { leader } if attempt == pending.attempt => {
                let leader = leader.and_then(|id| self.position(id));
                let pending = &mut self.calls[call];
                pending.member = match leader {
                    Some(leader) if self.random.u8(0..4) > 0 => leader,
                    _ => (pending.member + 1) % members,
                };
                let next = pending.attempt;
                // Retry by firing the timeout early.
                self.schedule(
                    RETRY_DELAY_US,
                    SimEvent::RequestTimeout {
                        call,
                        attempt: next,
                    },
                );
            }
            Response::NotApplied { .. } | Response::Unknown => {}
        }
    }

    pub fn handle_user_timeout(&mut self, call: usize, attempt: u32) {
        let members = self.members.len();
        let pending = &mut self.calls[call];
        if pending.is_complete || pending.attempt != attempt {
            return;
        }
        if self.now_us.is_multiple_of(2) {
            pending.member = (pending.member + 1) % members;
        }
        self.try_call(call);
    }
}
