//! Property tests over random sequences of valid and invalid commands: the invariants hold, the ledger matches the GPU
//! time allocated, replay is deterministic, and every run terminates.

mod steps;

use coordinator_core::budgets::{Budget, BudgetPeriod, BudgetScope};
use coordinator_core::commands::{self, Command, Entry, ParentChange, QuotaChange};
use coordinator_core::costs;
use coordinator_core::nodes::DeviceGrants;
use coordinator_core::runs::{DeviceGrant, EndKind, Run};
use coordinator_core::state::{Event, State};
use coordinator_fixtures::stored::{decode_state, encode_state};
use coordinator_fixtures::*;
use coordinator_scheduler::{Plan, Planner, plan};
use platform_spec::{
    DAY_US, Dependency, DependencyCondition, Epoch, Fault, LedgerRow, OutboxBody, Policy,
    RankPhase, RetryPolicy, RunId, ScheduledPrice, Submission,
};
use proptest::prelude::*;
use std::collections::BTreeMap;
use steps::Step;
use steps::*;

const NODES: [(&str, &str, &str); 4] = [
    ("node-1", "default", "2xA100-80G"),
    ("node-2", "default", "2xA100-80G,T4-16G"),
    ("node-3", "default", "T4-16G"),
    ("node-4", "gold", "2xH100-80G"),
];
/// GPU models in the default pool, as the nodes report them.
const MODELS: [&str; 2] = ["A100-80G", "T4-16G"];
const TENANTS: [&str; 3] = ["default", "nlp", "vision"];

/// The state under test, with an independent model of its accounting.
struct History {
    world: World,
    /// Expected total of allocated GPU time, in milli-GPU microseconds.
    integral: u128,
    /// Expected total charge: the allocated GPU time, multiplied by the price in effect at each moment.
    charged: u128,
    /// Start, end and pricing policy of each elapsed interval.
    prices: Vec<(u64, u64, Policy)>,
    /// Total usage in the ledger rows read from the outbox.
    exported: u128,
    /// Total charge of the ledger rows read from the outbox.
    exported_charge: u128,
    next_sequence: u64,
    /// Planner reused across all steps. `World` creates a new one for each plan.
    planner: Planner,
    archived: Vec<Run>,
}

impl History {
    fn new() -> Self {
        let mut world = World::new();
        // Start 200 ms before the first week of 1970 ends, so that budget periods roll over during runs.
        world.now_us = 4 * DAY_US - 200_000;
        for (name, pool, devices) in NODES {
            world.join(describe(name, pool, devices));
        }
        for tenant in &TENANTS[1..] {
            world.accept(Command::CreateTenant(commands::CreateTenant {
                tenant: tenant_name(tenant),
                parent: None,
                weight: None,
            }));
        }
        // Steps are milliseconds apart. With these thresholds, only some attempts are old enough to be preempted, and
        // some runs wait long enough to get a reservation.
        world.set_policy(|policy| {
            policy.minimum_run_ms = 5;
            policy.reservation_after_ms = 20;
            policy.retry = RetryPolicy {
                first_wait_ms: 3,
                longest_wait_ms: 10,
            };
        });
        Self {
            world,
            integral: 0,
            charged: 0,
            prices: Vec::new(),
            exported: 0,
            exported_charge: 0,
            next_sequence: 1,
            planner: Planner::default(),
            archived: Vec::new(),
        }
    }

    /// Advances the clock and accumulates the expected usage.
    fn advance(&mut self, elapsed_us: u64) {
        let granted: u128 = self
            .world
            .state
            .nodes()
            .values()
            .flat_map(|node| &node.devices)
            .map(|grants| u128::from(grants.share_milli))
            .sum();
        self.integral += granted * u128::from(elapsed_us);
        let until_us = self.world.now_us + elapsed_us;
        let scheduled = self.world.state.policy().scheduled_prices.clone();
        for due in scheduled.iter().filter(|price| price.from_us <= until_us) {
            self.charge_until(due.from_us);
            if self.world.state.has_due_cost_event(due.from_us) {
                self.apply(Command::Tick);
            }
        }
        self.charge_until(until_us);
        // Apply a tick when a timer is due, as the leader would.
        if self.world.state.has_due_cost_event(until_us) {
            self.apply(Command::Tick);
        }
    }

    /// Accumulates the cost of all grants up to `until_us` at the current prices.
    fn charge_until(&mut self, until_us: u64) {
        let state = &self.world.state;
        let rate: u128 = state
            .nodes()
            .values()
            .flat_map(|node| node.description.devices.iter().zip(&node.devices))
            .map(|(device, grants)| {
                u128::from(grants.share_milli)
                    * u128::from(state.policy().price_per_gpu_hour_micro(&device.model))
            })
            .sum();
        self.charged += rate * u128::from(until_us - self.world.now_us);
        let policy = state.policy().clone();
        self.prices.push((self.world.now_us, until_us, policy));
        self.world.now_us = until_us;
    }

    fn apply(&mut self, command: Command) -> Vec<Event> {
        self.apply_keyed(command, None)
    }

    fn apply_keyed(&mut self, command: Command, key: Option<String>) -> Vec<Event> {
        let entry = Entry {
            stamp_us: self.world.now_us,
            actor: "user:ana".to_owned(),
            idempotency_key: key,
            command,
        };
        let events = self.world.apply_entry(entry);
        for event in &events {
            if let Event::RunPlaced { run } = event {
                self.assert_reserve_free(*run);
            }
        }
        self.read_outbox();
        events
    }

    /// Asserts that the memory reserved for the GPU driver is free on each GPU that the run just got a share of. Other
    /// GPUs are not checked, because they may have been shared before the reserve was raised.
    fn assert_reserve_free(&self, run: RunId) {
        let state = &self.world.state;
        for member in &self.world.attempt(run).members {
            let node = &state.nodes()[&member.node];
            let devices = node.description.devices.iter().zip(&node.devices);
            for (device, grants) in devices {
                let is_share =
                    |grant: &DeviceGrant| grant.device == device.id && grant.share_milli < 1000;
                if member.devices.iter().any(is_share) {
                    let free_mib = device.memory_mib - grants.memory_mib;
                    assert!(
                        free_mib >= state.policy().gpu_memory_reserve_mib,
                        "{run}: {free_mib} MiB of {} left free",
                        device.id
                    );
                }
            }
        }
    }

    /// Corrects the expected usage for a rank whose end at `ended_us` is reported late.
    fn backdate_end(&mut self, run: RunId, member: u32, ended_us: u64) {
        let member = &self.world.attempt(run).members[member as usize];
        if member.phase == RankPhase::Ended {
            return;
        }
        for grant in &member.devices {
            let share = u128::from(grant.share_milli);
            self.integral -= share * u128::from(self.world.now_us - ended_us);
            for (from_us, until_us, policy) in &self.prices {
                let over_us = until_us.saturating_sub(ended_us.max(*from_us));
                let price = policy.price_per_gpu_hour_micro(&grant.model);
                self.charged -= share * u128::from(over_us) * u128::from(price);
            }
        }
    }

    /// Reads the outbox like the exporter does, and checks that it has no gap.
    fn read_outbox(&mut self) {
        for record in self.world.state.outbox() {
            if record.sequence < self.next_sequence {
                continue;
            }
            assert_eq!(record.sequence, self.next_sequence, "the outbox has a gap");
            self.next_sequence += 1;
            if let OutboxBody::Ledger(row) = &record.body {
                self.exported += row.gpu_milli_us();
                self.exported_charge += charge(row);
            }
        }
    }

    fn assert_ledger_matches(&self) {
        let rows = self.world.state.open_ledger_rows(self.world.now_us);
        let open: u128 = rows.iter().map(LedgerRow::gpu_milli_us).sum();
        assert_eq!(
            self.exported + open,
            self.integral,
            "the ledger is not the integral of allocation"
        );
        assert_eq!(
            self.exported_charge + rows.iter().map(charge).sum::<u128>(),
            self.charged,
            "ledger charges differ from the expected charges"
        );
        let by_run: u128 = self
            .world
            .state
            .runs()
            .values()
            .chain(&self.archived)
            .flat_map(|run| costs::run_ledger_rows(run, self.world.now_us))
            .map(|row| row.gpu_milli_us())
            .sum();
        assert_eq!(
            by_run, self.integral,
            "per-run usage differs from the total"
        );
    }

    fn pick_run(&self, pick: u8) -> Option<RunId> {
        let count = self.world.state.runs().len();
        let position = usize::from(pick).checked_rem(count)?;
        self.world.state.runs().keys().nth(position).copied()
    }

    fn pick_submission(&self, pick: u8) -> Option<Submission> {
        let run = self.world.run(self.pick_run(pick)?);
        Some(match &run.element {
            Some(element) if pick.is_multiple_of(2) => Submission::Array(element.array),
            _ => Submission::Run(run.id),
        })
    }

    /// Picks a live or ended rank from the latest attempt of a recent run.
    fn pick_rank(&self, pick: u8) -> Option<(RunId, u32)> {
        let members: Vec<(RunId, u32)> = self
            .world
            .state
            .runs()
            .values()
            .rev()
            .take(12)
            .filter_map(|run| Some((run.id, run.last_attempt()?)))
            .flat_map(|(run, attempt)| {
                (0_u32..)
                    .zip(&attempt.members)
                    .map(move |(member, _)| (run, member))
            })
            .collect();
        let position = usize::from(pick).checked_rem(members.len())?;
        members.get(position).copied()
    }

    /// Makes a plan, and asserts that the reused planner agrees with a new planner, even after unapplied plans.
    fn plan(&mut self) -> Plan {
        let reused = self.planner.plan(&self.world.state, self.world.now_us);
        let fresh = plan(&self.world.state, self.world.now_us);
        assert_eq!(reused, fresh, "reused and new planners disagree");
        reused
    }

    fn pick_dependencies(&self, after: Vec<(u8, bool)>) -> Vec<Dependency> {
        after
            .into_iter()
            .filter_map(|(pick, any)| {
                Some(Dependency {
                    before: self.pick_submission(pick)?,
                    condition: if any {
                        DependencyCondition::Any
                    } else {
                        DependencyCondition::Ok
                    },
                })
            })
            .collect()
    }

    /// Applies a fresh plan and asserts that all its placements and preemptions are accepted.
    fn place_planned(&mut self) {
        let Plan {
            placements,
            preemptions,
            ..
        } = self.plan();
        for event in self.apply(Command::Place(commands::Place { placements })) {
            assert!(
                matches!(event, Event::RunPlaced { .. }),
                "a fresh plan was rejected: {event:?}"
            );
        }
        for event in self.apply(Command::Preempt(commands::Preempt { preemptions })) {
            assert!(
                matches!(event, Event::RunStopping { .. }),
                "a fresh plan was rejected: {event:?}"
            );
        }
    }

    /// Archives runs, and asserts that their records are complete and that queues and new budgets do not notice.
    fn archive(&mut self, bits: u8) {
        self.apply(Command::Tick);
        let before = self.world.state.clone();
        let mut command = commands::ArchiveRuns::default();
        command.runs.extend(
            before
                .runs()
                .keys()
                .filter(|id| (bits >> (id.0 % 8)) & 1 == 1),
        );
        self.apply(Command::ArchiveRuns(command.clone()));
        let after = &self.world.state;
        for run in before
            .runs()
            .values()
            .filter(|run| after.is_archived(run.id))
        {
            assert!(run.is_ended() && command.runs.contains(&run.id), "{run:?}");
            let record = before.run_record(run);
            let stored = serde_json::to_string(&record).unwrap();
            let excerpt = after.excerpt([serde_json::from_str(&stored).unwrap()]);
            assert_eq!(excerpt.run_record(&excerpt.runs()[&run.id]), record);
            self.archived.push(run.clone());
        }
        for budget in (0..12).map(|pick| budget(pick, 100, true)) {
            assert_eq!(
                after.preview_budget(&budget),
                before.preview_budget(&budget)
            );
        }
        assert_eq!(after.archived_count(), self.archived.len() as u64);
        assert!(self.archived.iter().all(|run| after.is_archived(run.id)));
        assert!(after.runs().keys().all(|id| !after.is_archived(*id)));
        assert_eq!(after.queues(), before.queues());
        assert_eq!(
            after.replay_baseline(0).nodes(),
            before.replay_baseline(0).nodes()
        );
    }

    fn execute(&mut self, step: Step) {
        let node_at = |pick: u8| node_name(NODES[usize::from(pick) % NODES.len()].0);
        let reason = || "a test".to_owned();
        let command = match step {
            Step::Submit(spec, key) => {
                self.apply_keyed(submit(*spec), key.map(|key| format!("key-{key}")));
                return;
            }
            Step::SubmitAfter(mut spec, after) => {
                spec.after = self.pick_dependencies(after);
                submit(*spec)
            }
            Step::Array(mut spec, size, max, after) => {
                spec.after = self.pick_dependencies(after);
                let max = max.map_or_else(String::new, |max| format!("%{max}"));
                submit_array(&format!("1-{size}{max}"), *spec)
            }
            Step::CancelArray(pick) => {
                let Some(Submission::Array(array)) = self.pick_submission(pick & !1) else {
                    return;
                };
                Command::CancelArray(commands::CancelArray {
                    array,
                    reason: None,
                })
            }
            Step::Plan => return self.place_planned(),
            Step::PlaceAnywhere(pick, node, index) => {
                let Some(run) = self.pick_run(pick) else {
                    return;
                };
                let node = NODES[usize::from(node) % NODES.len()].0;
                let attempt = self.world.run(run).attempts.len() as u32 + u32::from(index % 5 != 0);
                let index = u32::from(index) % 3;
                let members: [(&str, &[u32]); 1] = [(node, &[index])];
                Command::Place(commands::Place {
                    placements: vec![placement(run, attempt, &members)],
                })
            }
            Step::Progress(pick, phase) => {
                let Some((run, member)) = self.pick_rank(pick) else {
                    return;
                };
                let (node, mut report) = self.world.build_report(run, member, phase);
                report.detail = (pick % 2 == 0).then(reason);
                Command::Report(commands::Report {
                    node,
                    members: vec![report],
                })
            }
            Step::End(pick, kind) => {
                let Some((run, member)) = self.pick_rank(pick) else {
                    return;
                };
                let (node, mut report) = self.world.build_report(run, member, RankPhase::Ended);
                report.end = Some(end(kind));
                if pick % 3 == 0 {
                    let placed_us = self.world.attempt(run).placed_us;
                    let held_us = (self.world.now_us - placed_us) / 200 * u64::from(pick);
                    report.held_us = Some(held_us);
                    let ended_us = self.world.now_us.min(placed_us + held_us);
                    self.backdate_end(run, member, ended_us);
                }
                Command::Report(commands::Report {
                    node,
                    members: vec![report],
                })
            }
            Step::Stale(pick) => {
                let Some((run, member)) = self.pick_rank(pick) else {
                    return;
                };
                let (node, mut report) = self.world.build_report(run, member, RankPhase::Ended);
                report.epoch = Epoch(report.epoch.0.saturating_sub(1));
                let before = self.world.state.runs().clone();
                self.apply(Command::Report(commands::Report {
                    node,
                    members: vec![report],
                }));
                assert_eq!(
                    &before,
                    self.world.state.runs(),
                    "a stale report changed a run"
                );
                return;
            }
            Step::ChangeRun(bytes) => run_changes::random_change(&self.world.state, bytes),
            Step::Cancel(pick) => {
                let Some(run) = self.pick_run(pick) else {
                    return;
                };
                Command::Cancel(commands::Cancel { run, reason: None })
            }
            Step::Lose(pick) => Command::LoseNode(commands::LoseNode {
                node: node_at(pick),
                silent_since_us: None,
            }),
            Step::Register(pick, change) => {
                let (name, pool, devices) = NODES[usize::from(pick) % NODES.len()];
                let mut description = describe(name, pool, devices);
                let boot_id = &self.world.state.nodes()[name].description.boot_id;
                description.boot_id.clone_from(boot_id);
                match change {
                    NodeChange::Nothing => {}
                    NodeChange::Reboot => description.boot_id.push('x'),
                    NodeChange::OneDeviceLess => drop(description.devices.remove(0)),
                    NodeChange::SmallerDevice => description.devices[0].memory_mib /= 2,
                    NodeChange::LessMemory => {
                        description.memory_mib /= 16;
                        description.cpu_milli /= 4;
                    }
                }
                Command::RegisterNode(commands::RegisterNode {
                    description: Box::new(description),
                })
            }
            Step::Cordon(pick) => Command::Cordon(commands::Cordon {
                node: node_at(pick),
                reason: reason(),
            }),
            Step::GiveUp(pick) => Command::GiveUp(commands::GiveUp {
                node: node_at(pick),
                reason: reason(),
                silent_since_us: None,
            }),
            Step::Uncordon(pick) => Command::Uncordon(commands::Uncordon {
                node: node_at(pick),
            }),
            Step::Drain(pick, grace) => Command::Drain(commands::Drain {
                node: node_at(pick),
                reason: reason(),
                grace_ms: u64::from(grace % 3),
            }),
            Step::Evict(pick) => Command::Evict(commands::Evict {
                node: node_at(pick),
            }),
            Step::Fault(pick, faults) => {
                let node = node_at(pick);
                let faults = (0..).zip(faults).filter_map(|(slot, lasts)| {
                    let name = if lasts? { "xid-79" } else { "off-platform" };
                    Some(Fault {
                        device: (slot < 2).then(|| device(node.as_str(), slot)),
                        name: if slot < 2 { name } else { "disk-full" }.to_owned(),
                        words: reason(),
                        since_us: self.world.now_us,
                        needs_reset: false,
                    })
                });
                let faults = faults.collect();
                Command::NoteFaults(commands::NoteFaults { node, faults })
            }
            Step::Release(pick, index) => {
                let node = node_at(pick);
                let device = device(node.as_str(), u32::from(index % 2));
                Command::ReleaseDevice(commands::ReleaseDevice { node, device })
            }
            Step::Quota(pick, is_t4, entry) => Command::SetQuota(QuotaChange {
                tenant: tenant_name(TENANTS[usize::from(pick) % TENANTS.len()]),
                pool: pool_name("default"),
                model: is_t4.map(|is_t4| MODELS[usize::from(is_t4)].to_owned()),
                gpu_milli: entry.map(|(quota, _, _)| u64::from(quota)),
                limit_milli: entry.and_then(|(_, limit, _)| limit.map(u64::from)),
                lend_milli: entry.and_then(|(_, _, lend)| lend.map(u64::from)),
            }),
            Step::Parent(pick, parent) => Command::SetTenant(commands::SetTenant {
                tenant: tenant_name(TENANTS[usize::from(pick) % TENANTS.len()]),
                parent: parent.map_or(ParentChange::Top, |parent| {
                    ParentChange::Under(tenant_name(TENANTS[usize::from(parent) % TENANTS.len()]))
                }),
                weight: None,
            }),
            Step::Cap(cap) => {
                let mut policy = self.world.state.policy().clone();
                policy.gpu_memory_cap_sums_mib = cap
                    .map(|cap| ("b*".to_owned(), 2 * u64::from(cap)))
                    .into_iter()
                    .collect();
                policy.gpu_memory_caps_mib = cap
                    .map(|cap| ("be*".to_owned(), u64::from(cap)))
                    .into_iter()
                    .collect();
                Command::SetPolicy(commands::SetPolicy {
                    policy: Box::new(policy),
                })
            }
            Step::Reserve(reserve_mib) => Command::SetPolicy(commands::SetPolicy {
                policy: Box::new(Policy {
                    gpu_memory_reserve_mib: reserve_mib.into(),
                    ..self.world.state.policy().clone()
                }),
            }),
            Step::Price(is_t4, price, later_us) => {
                let model = if is_t4 { "T4-16G" } else { "A100-80G" }.to_owned();
                let mut policy = self.world.state.policy().clone();
                match later_us {
                    None => drop(policy.gpu_hour_price_micro.insert(model, price.into())),
                    Some(later_us) => policy.scheduled_prices.push(ScheduledPrice {
                        from_us: self.world.now_us + u64::from(later_us),
                        gpu_model: model,
                        price_per_gpu_hour_micro: price.into(),
                    }),
                }
                Command::SetPolicy(commands::SetPolicy {
                    policy: Box::new(policy),
                })
            }
            Step::Budget(pick, None) => Command::RemoveBudget(commands::RemoveBudget {
                name: budget(pick, 1, false).name,
            }),
            Step::Budget(pick, Some((amount, stop))) => Command::SetBudget(commands::SetBudget {
                budget: Box::new(budget(pick, amount, stop)),
            }),
            Step::Archive(bits) => return self.archive(bits),
            Step::PassTime => Command::Tick,
            Step::Acknowledge(back) => Command::AcknowledgeOutbox(commands::AcknowledgeOutbox {
                through: (self.next_sequence - 1).saturating_sub(u64::from(back % 8)),
            }),
        };
        self.apply(command);
    }

    /// Restores all nodes and removes the quotas, caps and budgets that could block a run.
    fn heal(&mut self) {
        let budgets: Vec<String> = self
            .world
            .state
            .budgets()
            .map(|account| account.budget.name.clone())
            .collect();
        for name in budgets {
            self.apply(Command::RemoveBudget(commands::RemoveBudget { name }));
        }
        let mut policy = self.world.state.policy().clone();
        policy.gpu_memory_cap_sums_mib.clear();
        // Remove the GPU memory reserve: if it was raised after a run was admitted, the run may fit on no GPU.
        policy.gpu_memory_reserve_mib = 0;
        self.apply(Command::SetPolicy(commands::SetPolicy {
            policy: Box::new(policy),
        }));
        for (name, pool, devices) in NODES {
            let node = node_name(name);
            let mut description = describe(name, pool, devices);
            let boot_id = &self.world.state.nodes()[name].description.boot_id;
            description.boot_id.clone_from(boot_id);
            self.apply(Command::RegisterNode(commands::RegisterNode {
                description: Box::new(description),
            }));
            self.apply(Command::Uncordon(commands::Uncordon { node: node.clone() }));
            let faults = Vec::new();
            self.apply(Command::NoteFaults(commands::NoteFaults {
                node: node.clone(),
                faults,
            }));
            for index in 0..2 {
                let device = device(name, index);
                let node = node.clone();
                self.apply(Command::ReleaseDevice(commands::ReleaseDevice {
                    node,
                    device,
                }));
            }
        }
        let models = MODELS.map(|model| Some(model.to_owned()));
        for model in models.into_iter().chain([None]) {
            for tenant in TENANTS {
                self.apply(Command::SetQuota(QuotaChange {
                    tenant: tenant_name(tenant),
                    pool: pool_name("default"),
                    model: model.clone(),
                    gpu_milli: None,
                    limit_milli: None,
                    lend_milli: None,
                }));
            }
        }
    }
}

/// Builds a budget scoped to a tenant or to the tag that every run has.
fn budget(pick: u8, amount: u16, stop: bool) -> Budget {
    let scope = match TENANTS.get(usize::from(pick) % 4) {
        Some(tenant) => BudgetScope::Tenant(tenant_name(tenant)),
        None => BudgetScope::Tag {
            key: "team".to_owned(),
            value: "nlp".to_owned(),
        },
    };
    Budget {
        name: format!("budget-{}", pick % 8),
        scope,
        amount_micro: amount.into(),
        period: if pick.is_multiple_of(3) {
            BudgetPeriod::Once
        } else {
            BudgetPeriod::Week
        },
        warn_at_percent: 80,
        stop,
        stop_production: false,
        created_us: 0,
    }
}

/// Returns a row's exact charge: milli-GPU microseconds times the hourly price in currency micro-units.
fn charge(row: &LedgerRow) -> u128 {
    row.gpu_milli_us() * u128::from(row.price_per_gpu_hour_micro)
}

/// Ends every live rank: as stopped if its attempt is stopping, otherwise successfully.
fn end_all(history: &mut History) {
    let live: Vec<(RunId, u32, bool)> = history
        .world
        .state
        .live()
        .iter()
        .filter_map(|id| Some((*id, history.world.run(*id).last_attempt()?)))
        .flat_map(|(id, attempt)| {
            let stopping = attempt.stopping.is_some();
            (0_u32..)
                .zip(&attempt.members)
                .filter(|(_, member)| member.phase != RankPhase::Ended)
                .map(move |(rank, _)| (id, rank, stopping))
        })
        .collect();
    for (run, member, stopping) in live {
        let kind = if stopping {
            EndKind::Stopped
        } else {
            EndKind::Exited { code: 0 }
        };
        let (node, mut report) = history.world.build_report(run, member, RankPhase::Ended);
        report.end = Some(end(kind));
        history.apply(Command::Report(commands::Report {
            node,
            members: vec![report],
        }));
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 400,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn random_command_sequences_preserve_invariants_and_terminate(
        steps in proptest::collection::vec((steps(), 0_u64..5_000), 1..120),
        cut in any::<prop::sample::Index>(),
    ) {
        let mut history = History::new();
        for (step, elapsed_us) in steps {
            history.advance(elapsed_us);
            // `World` checks all invariants itself after applying each log entry.
            history.execute(step);
            history.assert_ledger_matches();
            history.plan();
        }

        // Full replay and a snapshot plus the log tail produce the same state (invariant I11).
        let entries = history.world.entries.clone();
        let cut = cut.index(entries.len() + 1);
        let mut replayed = State::default();
        let mut from_snapshot = None;
        for (position, entry) in entries.iter().enumerate() {
            if position == cut {
                let bytes = encode_state(&replayed);
                from_snapshot = Some(decode_state(&bytes));
            }
            let events = replayed.apply(position as u64 + 1, entry);
            if let Some(state) = &mut from_snapshot {
                prop_assert_eq!(events, state.apply(position as u64 + 1, entry));
            }
        }
        prop_assert_eq!(replayed.digest(), history.world.state.digest());
        if let Some(state) = from_snapshot {
            prop_assert_eq!(state.digest(), history.world.state.digest());
            prop_assert_eq!(&state, &history.world.state, "derived indexes differ");
        }

        // Once nothing blocks them, all runs terminate (invariant I6). Each round ends all placed runs, so each run
        // needs at most one round, plus one for a retry.
        history.heal();
        for release in run_changes::release_all(&history.world.state) {
            history.apply(release);
        }
        let max_rounds = 2 * history.world.state.runs().len() + 2;
        for _ in 0..max_rounds {
            if history.world.state.live().is_empty() {
                break;
            }
            // Wait out the maximum retry backoff.
            history.advance(10_000);
            history.apply(Command::Tick);
            end_all(&mut history);
            history.place_planned();
        }
        let live: Vec<_> = history.world.state.live().iter().map(|id| history.world.run(*id).clone()).collect();
        prop_assert!(live.is_empty(), "{:#?}", live);
        history.assert_ledger_matches();
        prop_assert_eq!(history.world.state.open_ledger_rows(history.world.now_us), vec![]);
        for node in history.world.state.nodes().values() {
            prop_assert!(node.members.is_empty());
            prop_assert_eq!(node.cpu_reserved_milli, 0);
            prop_assert!(node.devices.iter().all(|grants| *grants == DeviceGrants::default()));
        }
    }

    #[test]
    fn admitted_run_is_placed_on_empty_cluster(
        spec in specs(),
        cap in proptest::option::of(1_000_u64..90_000),
    ) {
        let mut world = World::new();
        for (name, pool, devices) in NODES {
            world.join(describe(name, pool, devices));
        }
        for tenant in &TENANTS[1..] {
            world.accept(Command::CreateTenant(commands::CreateTenant { tenant: tenant_name(tenant), parent: None, weight: None }));
        }
        let caps: BTreeMap<_, _> = cap.map(|cap| ("*".to_owned(), cap)).into_iter().collect();
        world.set_policy(|policy| policy.gpu_memory_caps_mib = caps);
        if let [Event::RunQueued { run, .. }] = world.apply(submit(spec)).as_slice() {
            prop_assert_eq!(world.plan_and_place(), vec![*run]);
            let grants = world.attempt(*run).members.iter().flat_map(|member| &member.devices);
            for grant in grants {
                let max = cap.filter(|_| world.run(*run).spec.model.is_some()).unwrap_or(u64::MAX);
                prop_assert!(grant.memory_mib <= max);
            }
        }
    }
}
