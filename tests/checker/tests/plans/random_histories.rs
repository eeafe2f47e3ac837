//! Applies random event sequences to clusters with nested quotas. Every plan must pass the checker and apply cleanly.
//!
//! To explore other cases, set `PROPTEST_RNG_SEED=7 PROPTEST_CASES=2000`.

use coordinator_admission::NodeDescription;
use coordinator_admission::quotas::UsageLimits;
use coordinator_core::commands::{self, Command, Entry, ParentChange, QuotaChange, RankReport};
use coordinator_core::runs::{EndKind, RankEnd};
use coordinator_core::state::{Event, State};
use coordinator_fixtures::run_changes::random_change;
use coordinator_fixtures::usage_limits::{create_limited_token, set_limits, spent_by};
use coordinator_fixtures::{describe, end, gpus, node_name, pool_name, share, submit, tenant_name};
use coordinator_scheduler::{Planner, plan};
use platform_checker::check_plan;
use platform_spec::{
    Epoch, FEATURE_LEVEL, Fault, LaunchOptions, NodeName, Policy, PoolName, PoolOrder, RankKey,
    RankPhase, TenantName, WorkloadSpec,
};
use proptest::prelude::*;

/// Pool and devices of each kind of node.
const NODE_KINDS: [(&str, &str); 6] = [
    ("default", "8xA100-80G"),
    ("default", "4xA100-80G"),
    ("default", "2xA100-40G,2xT4-16G"),
    ("default", "4xT4-16G"),
    ("gold", "8xH100-80G"),
    ("gold", "2xH100-80G,1xA100-80G"),
];
/// GPU models in the default pool, as its nodes report them.
const QUOTA_MODELS: [&str; 3] = ["A100-80G", "A100-40G", "T4-16G"];
const MODELS: [&str; 4] = ["A100", "A100-80G", "T4-16G", "H100-80G"];

/// A tenant's guaranteed quota, usage limit and lending limit, in units of half a GPU.
type QuotaEntry = (u8, Option<u8>, Option<u8>);

/// Parent index (`None` for a root tenant), weight, and the quotas in the two pools.
type TenantSetup = (Option<u8>, u8, Option<QuotaEntry>, Option<QuotaEntry>);

#[derive(Debug, Clone)]
struct ClusterSetup {
    /// Indices into `NODE_KINDS`.
    nodes: Vec<u8>,
    /// Whether the nodes have rack labels.
    racks: bool,
    /// Whether the pools use time sharing, in which runs that have used the least GPU time go first.
    shares_time: bool,
    tenants: Vec<TenantSetup>,
}

/// One random event. Indices are taken modulo the number of items that exist when the step is applied.
#[derive(Debug, Clone)]
enum Step {
    /// Submits runs. Holds their spec, the tenant's index and the number of copies.
    Submit(Box<WorkloadSpec>, u8, u8),
    Plan,
    /// Reports a rank of an active run as running.
    StartRank(u8),
    /// Advances the clock by this many seconds.
    AdvanceClock(u16),
    /// Ends a rank. Holds the rank's index and whether it succeeds.
    EndRank(u8, bool),
    /// Ends every rank that is stopping.
    StopAll,
    Cancel(u8),
    /// Holds, releases or updates a run or an array.
    ChangeRun([u8; 3]),
    Cordon(u8),
    Uncordon(u8),
    Drain(u8),
    Lose(u8),
    /// Reports device faults. Holds the node's index and a bit mask of its faulty devices.
    Fault(u8, u8),
    Register(u8),
    SetQuota(u8, bool, Option<QuotaEntry>),
    /// Sets a quota for one GPU model of the default pool.
    SetModelQuota(u8, u8, Option<QuotaEntry>),
    SetUsageLimits(u8, &'static str, UsageLimits),
    Parent(u8, Option<u8>),
    Cap(Option<u16>),
    /// Sets the driver's memory reserve on shared devices, in MiB.
    Reserve(u16),
}

fn quotas() -> impl Strategy<Value = QuotaEntry> {
    (
        0_u8..24,
        proptest::option::weighted(0.4, 0_u8..40),
        proptest::option::weighted(0.4, 0_u8..16),
    )
}

/// Generates smaller quotas, because each GPU model is only a part of the pool.
fn model_quotas() -> impl Strategy<Value = QuotaEntry> {
    (
        0_u8..12,
        proptest::option::weighted(0.4, 0_u8..20),
        proptest::option::weighted(0.4, 0_u8..8),
    )
}

fn setups() -> impl Strategy<Value = ClusterSetup> {
    let tenant = (
        proptest::option::weighted(0.6, any::<u8>()),
        1_u8..4,
        proptest::option::weighted(0.6, quotas()),
        proptest::option::weighted(0.3, quotas()),
    );
    (
        proptest::collection::vec(0_u8..NODE_KINDS.len() as u8, 5..=40),
        any::<(bool, bool)>(),
        proptest::collection::vec(tenant, 1..=12),
    )
        .prop_map(|(nodes, (racks, shares_time), tenants)| ClusterSetup {
            nodes,
            racks,
            shares_time,
            tenants,
        })
}

fn specs() -> impl Strategy<Value = WorkloadSpec> {
    let devices = prop_oneof![
        4 => prop_oneof![Just(1_u32), Just(1), Just(2), Just(4), Just(8), Just(0)].prop_map(gpus),
        2 => prop_oneof![Just(500_u32), Just(250), Just(300), 1_u32..1_000].prop_map(share),
    ];
    (
        devices,
        prop_oneof![6 => Just(1_u32), 2 => Just(2), 1 => 3_u32..7],
        proptest::option::weighted(0.2, 1_000_u64..80_000),
        proptest::option::weighted(0.3, 0_usize..MODELS.len()),
        prop::bool::weighted(0.25),
        proptest::option::weighted(
            0.3,
            prop_oneof![Just(4_000_u64), Just(16_000), Just(60_000)],
        ),
        (
            proptest::option::weighted(0.3, prop_oneof![Just(10_u64), Just(600_000)]),
            prop_oneof![6 => Just((0_i32, 0_u32)), 2 => (-3_i32..4, 0_u32..3)],
            prop::bool::weighted(0.85),
            prop::bool::weighted(0.2),
            prop::bool::weighted(0.2),
            prop::bool::weighted(0.2),
            prop::bool::weighted(0.2),
        ),
    )
        .prop_map(
            |(
                spec,
                nodes,
                memory,
                model,
                gold,
                host,
                (
                    limit,
                    (priority, retries),
                    preemptible,
                    capped,
                    never_preempts,
                    spread,
                    falls_back,
                ),
            )| {
                WorkloadSpec {
                    nodes,
                    gpu_memory_mib: memory,
                    gpu_model: model.map(|model| MODELS[model].to_owned()),
                    pool: Some(pool_name(if gold { "gold" } else { "default" })),
                    fallback_pools: falls_back
                        .then(|| pool_name(if gold { "default" } else { "gold" }))
                        .into_iter()
                        .collect(),
                    cpu_milli: host,
                    memory_mib: host.map(|milli| milli * 2),
                    time_limit_ms: limit,
                    retries,
                    priority,
                    preemptible,
                    never_preempts,
                    spread,
                    model: capped.then(|| "bert".to_owned()),
                    // Mixes runs that may be time-sliced with ones that may not.
                    launch: LaunchOptions {
                        allow_restart: !spread,
                        ..LaunchOptions::default()
                    },
                    ..spec
                }
            },
        )
}

fn specs_of_people() -> impl Strategy<Value = WorkloadSpec> {
    let people = prop_oneof![Just("ana"), Just("ben"), Just("eve")];
    (
        people,
        proptest::option::weighted(0.15, Just("ci")),
        specs(),
    )
        .prop_map(|(person, token, spec)| spent_by(person, token, spec))
}

fn usage_limits() -> impl Strategy<Value = UsageLimits> {
    let host = || proptest::option::weighted(0.25, 0_u64..200_000);
    (
        proptest::option::of(0_u64..24),
        host(),
        host(),
        any::<bool>(),
    )
        .prop_map(
            |(halves, cpu_milli, memory_mib, user_fair_share)| UsageLimits {
                per_user_gpu_milli: halves.map(|halves| halves * 500),
                cpu_milli,
                memory_mib,
                user_fair_share,
            },
        )
}

fn steps() -> impl Strategy<Value = Step> {
    let some = any::<u8>;
    prop_oneof![
        16 => (specs_of_people(), some(), 1_u8..7)
            .prop_map(|(spec, tenant, times)| Step::Submit(Box::new(spec), tenant, times)),
        12 => Just(Step::Plan),
        3 => (some(), prop_oneof![3 => Just("default"), 1 => Just("gold")], usage_limits())
            .prop_map(|(tenant, pool, limits)| Step::SetUsageLimits(tenant, pool, limits)),
        4 => some().prop_map(Step::StartRank),
        1 => (0_u16..100).prop_map(Step::AdvanceClock),
        // Long enough for runs to reach later time-sharing levels.
        1 => (0_u16..5_000).prop_map(Step::AdvanceClock),
        6 => (some(), any::<bool>()).prop_map(|(which, succeeds)| Step::EndRank(which, succeeds)),
        6 => Just(Step::StopAll),
        2 => some().prop_map(Step::Cancel),
        5 => any::<[u8; 3]>().prop_map(Step::ChangeRun),
        1 => some().prop_map(Step::Cordon),
        2 => some().prop_map(Step::Uncordon),
        1 => some().prop_map(Step::Drain),
        1 => some().prop_map(Step::Lose),
        1 => (some(), some()).prop_map(|(node, devices)| Step::Fault(node, devices)),
        2 => some().prop_map(Step::Register),
        3 => (some(), prop::bool::weighted(0.7), proptest::option::weighted(0.8, quotas()))
            .prop_map(|(tenant, default, entry)| Step::SetQuota(tenant, default, entry)),
        2 => (some(), some(), proptest::option::weighted(0.8, model_quotas()))
            .prop_map(|(tenant, model, entry)| Step::SetModelQuota(tenant, model, entry)),
        1 => (some(), proptest::option::of(some()))
            .prop_map(|(tenant, parent)| Step::Parent(tenant, parent)),
        1 => proptest::option::of(any::<u16>()).prop_map(Step::Cap),
        1 => (0_u16..10_000).prop_map(Step::Reserve),
    ]
}

struct History {
    state: State,
    /// A planner that is reused across all steps. Its plans must equal those of a fresh planner.
    planner: Planner,
    now_us: u64,
    index: u64,
    nodes: Vec<(NodeName, NodeDescription)>,
    tenants: Vec<TenantName>,
}

impl History {
    fn new(setup: &ClusterSetup) -> Self {
        let nodes = setup.nodes.iter().enumerate().map(|(position, kind)| {
            let (pool, devices) = NODE_KINDS[usize::from(*kind)];
            let name = format!("node-{position:02}");
            let mut description = describe(&name, pool, devices);
            // Nodes have NVLink islands of two or four GPUs, or an unknown topology.
            if let Some(island) = [None, Some(2), Some(4)][position % 3] {
                for device in &mut description.devices {
                    device.wiring.nvlink_island = Some(device.index / island);
                }
            }
            description.rack = setup.racks.then(|| format!("rack-{}", position / 2 % 3));
            (node_name(&name), description)
        });
        let mut history = Self {
            state: State::default(),
            planner: Planner::default(),
            now_us: 1_000_000,
            index: 0,
            nodes: nodes.collect(),
            tenants: (0..setup.tenants.len())
                .map(|position| tenant_name(&format!("tenant-{position}")))
                .collect(),
        };
        let level = FEATURE_LEVEL;
        history.apply(Command::AdoptRules(commands::AdoptRules { level }));
        history.apply(create_limited_token("ci", 8));
        for pool in ["default", "gold"] {
            history.apply(Command::SetPool(commands::SetPool {
                pool: pool_name(pool),
                description: None,
                order: setup.shares_time.then_some(PoolOrder::LeastAttained),
                age_bound_ms: Some(4 * 3_600_000),
                must_exist: None,
            }));
        }
        // Runs become preemptible after a few steps, and get a reservation after about twenty steps in the queue.
        let policy = Policy {
            minimum_run_ms: 20,
            reservation_after_ms: 200,
            ..history.state.policy().clone()
        };
        history.apply(Command::SetPolicy(commands::SetPolicy {
            policy: Box::new(policy),
        }));
        for (_, description) in history.nodes.clone() {
            history.apply(Command::RegisterNode(commands::RegisterNode {
                description: Box::new(description),
            }));
        }
        for (position, (parent, weight, ..)) in setup.tenants.iter().enumerate() {
            let parent = parent.and_then(|parent| usize::from(parent).checked_rem(position));
            history.apply(Command::CreateTenant(commands::CreateTenant {
                tenant: history.tenants[position].clone(),
                parent: parent.map(|parent| history.tenants[parent].clone()),
                weight: Some(u32::from(*weight)),
            }));
        }
        for (position, (_, _, default, gold)) in setup.tenants.iter().enumerate() {
            for (pool, entry) in [("default", default), ("gold", gold)] {
                if entry.is_some() {
                    history.set_quota(position, pool, None, *entry);
                }
            }
        }
        history
    }

    fn apply(&mut self, command: Command) -> Vec<Event> {
        self.index += 1;
        let entry = Entry {
            stamp_us: self.now_us,
            actor: "user:ana".to_owned(),
            idempotency_key: None,
            command,
        };
        self.state.apply(self.index, &entry)
    }

    fn set_quota(
        &mut self,
        tenant: usize,
        pool: &str,
        model: Option<&str>,
        entry: Option<QuotaEntry>,
    ) {
        let halves = |amount: u8| u64::from(amount) * 500;
        self.apply(Command::SetQuota(QuotaChange {
            tenant: self.tenants[tenant].clone(),
            pool: pool_name(pool),
            model: model.map(str::to_owned),
            gpu_milli: entry.map(|(quota, _, _)| halves(quota)),
            limit_milli: entry.and_then(|(_, limit, _)| limit.map(halves)),
            lend_milli: entry.and_then(|(_, _, lend)| lend.map(halves)),
        }));
    }

    /// Checks and applies a fresh plan. Returns whether it was non-empty.
    fn plan(&mut self) -> bool {
        let plan = plan(&self.state, self.now_us);
        assert_eq!(self.planner.plan(&self.state, self.now_us), plan);
        let found = check_plan(&self.state, &plan, self.now_us);
        assert!(
            found.is_empty(),
            "{found:?}\n{plan:?}\n{}",
            self.dump_state()
        );
        let is_empty = plan.is_empty();
        let events = self.apply(Command::Place(commands::Place {
            placements: plan.placements,
        }));
        let rejected = |event: &&Event| !matches!(event, Event::RunPlaced { .. });
        assert_eq!(
            events.iter().find(rejected),
            None,
            "a placement was rejected"
        );
        let events = self.apply(Command::Preempt(commands::Preempt {
            preemptions: plan.preemptions,
        }));
        let rejected = |event: &&Event| !matches!(event, Event::RunStopping { .. });
        assert_eq!(
            events.iter().find(rejected),
            None,
            "a preemption was rejected"
        );
        !is_empty
    }

    fn dump_state(&self) -> String {
        let mut lines = vec![format!("at {}", self.now_us)];
        for (name, tenant) in self.state.tenants() {
            let above = tenant.parent.as_ref().map(TenantName::as_str);
            lines.push(format!(
                "{name} under {above:?}: {:?} {:?} {:?}",
                tenant.quotas, tenant.model_quotas, tenant.usage_limits
            ));
        }
        for (name, node) in self.state.nodes() {
            let devices: Vec<String> = node
                .description
                .devices
                .iter()
                .zip(&node.devices)
                .map(|(device, grants)| {
                    let held = (grants.share_milli, grants.memory_mib);
                    format!("{} {held:?}", device.model)
                })
                .collect();
            let condition = &node.condition;
            let pool = &node.description.pool;
            lines.push(format!(
                "{name} {pool} {condition:?}: {}",
                devices.join(", ")
            ));
        }
        for run in self.state.live().iter().map(|id| &self.state.runs()[id]) {
            let spec = &run.spec;
            let held = run.last_attempt().map(|attempt| {
                let nodes: Vec<&str> = attempt.members.iter().map(|m| m.node.as_str()).collect();
                (attempt.placed_us, &attempt.stopping, nodes)
            });
            lines.push(format!(
                "{} {} {:?} {:?} {:?} x {} {:?} {:?} MiB {:?} {:?}/{:?} priority {} never_preempts {} preemptible {} preemptor {}: {held:?}",
                run.id,
                run.tenant,
                spec.spender,
                run.phase,
                (spec.gpus, spec.gpu_share_milli),
                spec.nodes,
                spec.pools().map(PoolName::as_str).collect::<Vec<_>>(),
                spec.gpu_memory_mib,
                spec.gpu_model,
                spec.cpu_milli,
                spec.memory_mib,
                spec.priority,
                spec.never_preempts,
                spec.preemptible,
                run.has_claim,
            ));
        }
        lines.join("\n")
    }

    /// Returns the ranks of active attempts, and whether each is stopping.
    fn active_ranks(&self) -> Vec<(RankKey, Epoch, NodeName, bool)> {
        self.state
            .active_runs()
            .filter_map(|run| Some((run.id, run.last_attempt()?)))
            .flat_map(|(run, attempt)| {
                let ranks = (0_u32..).zip(&attempt.members);
                ranks
                    .filter(|(_, member)| member.phase != RankPhase::Ended)
                    .map(move |(rank, member)| {
                        let key = RankKey {
                            run,
                            attempt: attempt.number,
                            member: rank,
                        };
                        let stopping = attempt.stopping.is_some();
                        (key, attempt.epoch, member.node.clone(), stopping)
                    })
            })
            .collect()
    }

    fn end(&mut self, key: RankKey, epoch: Epoch, node: NodeName, kind: EndKind) {
        self.report(key, epoch, node, RankPhase::Ended, Some(end(kind)));
    }

    fn report(
        &mut self,
        key: RankKey,
        epoch: Epoch,
        node: NodeName,
        phase: RankPhase,
        end: Option<RankEnd>,
    ) {
        let report = RankReport {
            key,
            epoch,
            phase,
            detail: None,
            end,
            enforcement: None,
            checkpointed_us: None,
            endpoint: None,
            held_us: None,
        };
        self.apply(Command::Report(commands::Report {
            node,
            members: vec![report],
        }));
    }

    fn apply_step(&mut self, step: Step) {
        let node = |which: u8| self.nodes[usize::from(which) % self.nodes.len()].clone();
        let tenant = |which: u8| usize::from(which) % self.tenants.len();
        let reason = || "a test".to_owned();
        let command = match step {
            Step::Submit(spec, which, times) => {
                let tenant = Some(self.tenants[tenant(which)].clone());
                for _ in 0..times {
                    let spec = (*spec).clone();
                    let tenant = tenant.clone();
                    self.apply(submit(WorkloadSpec { tenant, ..spec }));
                }
                return;
            }
            Step::Plan => {
                self.plan();
                return;
            }
            Step::AdvanceClock(seconds) => {
                self.now_us += u64::from(seconds) * 1_000_000;
                Command::Tick
            }
            Step::StartRank(which) => {
                let ranks = self.active_ranks();
                let position = usize::from(which).checked_rem(ranks.len());
                if let Some(position) = position {
                    let (key, epoch, node, _) = ranks[position].clone();
                    self.report(key, epoch, node, RankPhase::Running, None);
                }
                return;
            }
            Step::EndRank(which, succeeds) => {
                let ranks = self.active_ranks();
                let position = usize::from(which).checked_rem(ranks.len());
                if let Some(position) = position {
                    let (key, epoch, node, _) = ranks[position].clone();
                    let code = i32::from(!succeeds);
                    self.end(key, epoch, node, EndKind::Exited { code });
                }
                return;
            }
            Step::StopAll => {
                for (key, epoch, node, stopping) in self.active_ranks() {
                    if stopping {
                        self.end(key, epoch, node, EndKind::Stopped);
                    }
                }
                return;
            }
            Step::ChangeRun(bytes) => random_change(&self.state, bytes),
            Step::Cancel(which) => {
                let live = self.state.live();
                let position = usize::from(which).checked_rem(live.len());
                let Some(run) = position.and_then(|position| live.iter().nth(position)) else {
                    return;
                };
                Command::Cancel(commands::Cancel {
                    run: *run,
                    reason: None,
                })
            }
            Step::Cordon(which) => Command::Cordon(commands::Cordon {
                node: node(which).0,
                reason: reason(),
            }),
            Step::Uncordon(which) => Command::Uncordon(commands::Uncordon {
                node: node(which).0,
            }),
            Step::Drain(which) => {
                let node = node(which).0;
                self.apply(Command::Drain(commands::Drain {
                    node: node.clone(),
                    reason: reason(),
                    grace_ms: 0,
                }));
                Command::Evict(commands::Evict { node })
            }
            Step::Lose(which) => Command::LoseNode(commands::LoseNode {
                node: node(which).0,
                silent_since_us: None,
            }),
            Step::Fault(which, devices) => {
                let (node, description) = node(which);
                let faulty = description.devices.iter().zip(0_u32..8);
                let faulty = faulty.filter(|(_, bit)| devices >> bit & 1 == 1);
                let faults = faulty.map(|(device, bit)| Fault {
                    device: Some(device.id.clone()),
                    // Some faults clear once the node stops reporting them.
                    name: if bit < 2 { "xid-79" } else { "off-platform" }.to_owned(),
                    words: reason(),
                    since_us: self.now_us,
                    needs_reset: false,
                });
                let faults = faults.collect();
                Command::NoteFaults(commands::NoteFaults { node, faults })
            }
            Step::Register(which) => Command::RegisterNode(commands::RegisterNode {
                description: Box::new(node(which).1),
            }),
            Step::SetQuota(which, default, entry) => {
                let tenant = tenant(which);
                let pool = if default { "default" } else { "gold" };
                return self.set_quota(tenant, pool, None, entry);
            }
            Step::SetModelQuota(which, model, entry) => {
                let model = QUOTA_MODELS[usize::from(model) % QUOTA_MODELS.len()];
                return self.set_quota(tenant(which), "default", Some(model), entry);
            }
            Step::SetUsageLimits(which, pool, limits) => {
                set_limits(self.tenants[tenant(which)].as_str(), pool, limits)
            }
            Step::Parent(which, parent) => Command::SetTenant(commands::SetTenant {
                tenant: self.tenants[tenant(which)].clone(),
                parent: parent.map_or(ParentChange::Top, |parent| {
                    ParentChange::Under(self.tenants[tenant(parent)].clone())
                }),
                weight: None,
            }),
            Step::Reserve(reserve_mib) => Command::SetPolicy(commands::SetPolicy {
                policy: Box::new(Policy {
                    gpu_memory_reserve_mib: reserve_mib.into(),
                    ..self.state.policy().clone()
                }),
            }),
            Step::Cap(cap) => {
                let mut policy = self.state.policy().clone();
                policy.gpu_memory_caps_mib = cap
                    .map(|cap| ("be*".to_owned(), u64::from(cap)))
                    .into_iter()
                    .collect();
                Command::SetPolicy(commands::SetPolicy {
                    policy: Box::new(policy),
                })
            }
        };
        self.apply(command);
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 200,
        failure_persistence: None,
        max_shrink_iters: 20_000,
        ..ProptestConfig::default()
    })]

    #[test]
    fn scheduler_plans_stay_valid_under_random_event_sequences(
        setup in setups(),
        steps in proptest::collection::vec((steps(), 0_u64..20_000), 20..160),
    ) {
        let mut history = History::new(&setup);
        for (step, elapsed_us) in steps {
            history.now_us += elapsed_us;
            history.apply_step(step);
        }
        // Advance the state's clock, as an idle leader does.
        history.apply(Command::Tick);
        // Planning repeatedly at the same instant must eventually produce an empty plan.
        let max_plans = 2 * history.state.live().len() + 2;
        let converged = (0..max_plans).any(|_| !history.plan());
        prop_assert!(converged, "no fixed point after {} plans", max_plans);
        prop_assert!(!history.plan());
        prop_assert_eq!(history.state.violations(), vec![]);
    }
}
