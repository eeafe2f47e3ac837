//! Replays a trace through the production state machine and planner.
//!
//! After each event, the planner runs until nothing changes. Placements and preemptions take effect instantly: a
//! preemption costs only the trace's overhead, with no grace period, lease or network delay. Admission, quotas, fair
//! share, reservations and minimum run time use the defaults of `platform up`.
//!
//! All ranks of a gang have the same size, so an uneven gang is padded to full nodes (13 of 89,389 Philly runs). The
//! schedule shows the requested GPUs, and the tenant's quota is temporarily raised by the padding.

use super::fairness::{DemandTracker, Fairness};
use super::outcome::{Outcome, PreemptionKind, Segment, SimulatedRun};
use super::{Cluster, Mode, Trace, TraceRun};
use coordinator_admission::{DeviceDescription, DeviceTopology, NodeDescription, Rejection};
use coordinator_core::commands::{self, Command, QuotaChange};
use coordinator_core::runs::{EndKind, RunPhase, StopReason};
use coordinator_core::state::{Event, State};
use coordinator_scheduler::DryRun;
use platform_spec::{
    DeviceId, FEATURE_LEVEL, InvalidName, LaunchOptions, NodeName, PoolName, PoolOrder, RunId,
    TIME_SHARING_LEVEL, TagMode, TenantName, UserName, WorkloadSpec,
};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

/// Maximum padding that is exempt from quotas. Padding is the GPUs added by rounding gangs up to full nodes.
const MAX_PADDING_GPUS: u32 = 1_024;
const GPU_MODEL: &str = "GPU";
/// Gap between training the duration predictor and starting the trace, so that fair-share usage decays to zero.
const HISTORY_GAP_US: u64 = 100 * 24 * 3_600 * 1_000_000;
/// Records awaiting export are discarded once there are this many. The simulation never reads them.
const MAX_OUTBOX_RECORDS: usize = 4_096;
const PROGRESS_INTERVAL: u64 = 1_024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    pub ended: usize,
    pub now_us: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PoolSettings {
    pub order: PoolOrder,
    /// Total wait after which a run moves to the front of the queue. `None` uses the pool default.
    pub age_bound_ms: Option<u64>,
    /// Enables time slicing across tenants, migration, and time slices for runs that have waited long.
    pub shares_time_across_tenants: bool,
}

struct RunState {
    id: Option<RunId>,
    remaining_us: u64,
    start_us: u64,
    nodes: Vec<(u32, u32)>,
}

struct Replay<'a> {
    trace: &'a Trace,
    cluster: &'a Cluster,
    sim: DryRun,
    trace_start_us: u64,
    /// Index of each distinct user and run name, the key for duration predictions.
    kinds: BTreeMap<&'a str, usize>,
    /// GPU count of the largest node. Each rank of a multi-node run gets this many GPUs.
    node_gpus: u32,
    tenants: BTreeMap<&'a str, usize>,
    nodes: BTreeMap<NodeName, u32>,
    live: Vec<RunState>,
    indexes: BTreeMap<RunId, usize>,
    /// Scheduled completions as `(time, run, attempt)`. A preemption makes an entry stale.
    ends: BinaryHeap<Reverse<(u64, usize, u32)>>,
    /// Unfinished multi-node runs whose GPU count was rounded up to full nodes.
    padded: BTreeSet<usize>,
    /// GPUs added to each tenant's quota to make up for rounding its runs up to full nodes.
    raised_gpus: Vec<u64>,
    demand: Vec<DemandTracker>,
    outcome: Outcome,
}

/// Replays a trace on `cluster`. Fails on an unknown tenant, a run that can never fit, or invalid quotas.
pub fn simulate(
    trace: &Trace,
    cluster: &Cluster,
    history: &Trace,
    settings: PoolSettings,
    progress: &mut dyn FnMut(Progress),
) -> Result<Outcome, Rejection> {
    let tenants: BTreeMap<&str, usize> = cluster
        .quota_milli
        .keys()
        .enumerate()
        .map(|(position, tenant)| (tenant.as_str(), position))
        .collect();
    let nodes = (0_u32..)
        .zip(&cluster.nodes)
        .map(|(position, _)| Ok((node_name(position)?, position)))
        .collect::<Result<_, InvalidName>>()
        .map_err(invalid_name)?;
    let mut replay = Replay {
        trace,
        cluster,
        sim: bootstrap(trace, cluster, settings)?,
        trace_start_us: 0,
        kinds: history
            .runs
            .iter()
            .chain(&trace.runs)
            .filter_map(|run| run.kind.as_deref())
            .collect::<BTreeSet<_>>()
            .into_iter()
            .zip(0..)
            .collect(),
        node_gpus: largest_node(cluster),
        nodes,
        live: trace
            .runs
            .iter()
            .map(|run| RunState {
                id: None,
                remaining_us: run.duration_us,
                start_us: 0,
                nodes: Vec::new(),
            })
            .collect(),
        indexes: BTreeMap::new(),
        ends: BinaryHeap::new(),
        padded: BTreeSet::new(),
        raised_gpus: vec![0; tenants.len()],
        demand: vec![DemandTracker::default(); tenants.len()],
        tenants,
        outcome: Outcome {
            runs: vec![SimulatedRun::default(); trace.runs.len()],
            preemptions: BTreeMap::new(),
            fairness: Fairness::new(cluster.quota_milli.values().copied().collect()),
        },
    };
    replay.check()?;
    if settings.order == PoolOrder::ShortestPredicted {
        replay.train_predictor(history)?;
    }
    replay.run(progress)?;
    Ok(replay.outcome)
}

/// Creates the initial pools, nodes, tenants and quotas.
fn bootstrap(
    trace: &Trace,
    cluster: &Cluster,
    settings: PoolSettings,
) -> Result<DryRun, Rejection> {
    let mut sim = DryRun::new(State::default(), 0);
    let level = match settings.shares_time_across_tenants {
        true => FEATURE_LEVEL,
        false => TIME_SHARING_LEVEL - 1,
    };
    try_apply(
        &mut sim,
        Command::AdoptRules(commands::AdoptRules { level }),
    )?;
    // Do not require cost tags, because runs in a trace have none.
    let mut policy = sim.state().policy().clone();
    policy.tag_mode = TagMode::Off;
    try_apply(
        &mut sim,
        Command::SetPolicy(commands::SetPolicy {
            policy: Box::new(policy),
        }),
    )?;
    let pools: BTreeSet<usize> = (0..cluster.quota_milli.len())
        .map(|tenant| pool_of(cluster, tenant))
        .collect();
    for pool in pools {
        try_apply(
            &mut sim,
            Command::SetPool(commands::SetPool {
                pool: pool_name(pool).map_err(invalid_name)?,
                description: None,
                order: Some(settings.order),
                age_bound_ms: settings.age_bound_ms,
                must_exist: None,
            }),
        )?;
    }
    for (position, node) in (0_u32..).zip(&cluster.nodes) {
        let owner = cluster
            .quota_milli
            .keys()
            .position(|tenant| node.tenant.as_ref() == Some(tenant));
        let pool = match (cluster.mode, owner) {
            (Mode::Shared, _) => 0,
            (Mode::Partition, Some(tenant)) => tenant,
            // Skip a node that no tenant owns: in partition mode, no run could use it.
            (Mode::Partition, None) => continue,
        };
        let name = node_name(position).map_err(invalid_name)?;
        let description = describe(&name, pool_name(pool).map_err(invalid_name)?, node.gpus);
        try_apply(
            &mut sim,
            Command::RegisterNode(commands::RegisterNode {
                description: Box::new(description),
            }),
        )?;
    }
    let node_gpus = largest_node(cluster);
    let padding = trace.runs.iter().map(|run| padding_gpus(run, node_gpus));
    let spare_gpus = padding.fold(0, u32::saturating_add).min(MAX_PADDING_GPUS);
    if spare_gpus > 0 && cluster.mode == Mode::Shared {
        // This dummy node provides the capacity for raising quotas. No run requests its GPU model.
        let spare = NodeName::new("spare").map_err(invalid_name)?;
        let mut description = describe(&spare, pool_name(0).map_err(invalid_name)?, spare_gpus);
        for device in &mut description.devices {
            device.model = "spare".to_owned();
        }
        try_apply(
            &mut sim,
            Command::RegisterNode(commands::RegisterNode {
                description: Box::new(description),
            }),
        )?;
        let reason = "placeholder capacity for gang padding".to_owned();
        try_apply(
            &mut sim,
            Command::Cordon(commands::Cordon {
                node: spare,
                reason,
            }),
        )?;
    }
    for (position, quota_milli) in cluster.quota_milli.values().enumerate() {
        let tenant = tenant_name(position).map_err(invalid_name)?;
        try_apply(
            &mut sim,
            Command::CreateTenant(commands::CreateTenant {
                tenant: tenant.clone(),
                parent: None,
                weight: None,
            }),
        )?;
        // Set quotas only in shared mode. In partition mode, each tenant has its own pool instead.
        if cluster.mode == Mode::Shared && cluster.allows_preemption {
            try_apply(&mut sim, quota(tenant, *quota_milli)?)?;
        }
    }
    Ok(sim)
}

fn quota(tenant: TenantName, quota_milli: u64) -> Result<Command, Rejection> {
    Ok(Command::SetQuota(QuotaChange {
        tenant,
        pool: pool_name(0).map_err(invalid_name)?,
        model: None,
        gpu_milli: Some(quota_milli),
        limit_milli: None,
        lend_milli: None,
    }))
}

fn try_apply(sim: &mut DryRun, command: Command) -> Result<Vec<Event>, Rejection> {
    let events = sim.apply(command);
    match events.iter().find_map(|event| match event {
        Event::Rejected { refusal: rejection } => Some(rejection.clone()),
        _ => None,
    }) {
        Some(rejection) => Err(rejection),
        None => Ok(events),
    }
}

fn pool_of(cluster: &Cluster, tenant: usize) -> usize {
    match cluster.mode {
        Mode::Shared => 0,
        Mode::Partition => tenant,
    }
}

// Names in a trace may be invalid on the platform, so names are generated from indexes.

fn node_name(position: u32) -> Result<NodeName, InvalidName> {
    NodeName::new(&format!("node-{position:07}"))
}

fn pool_name(pool: usize) -> Result<PoolName, InvalidName> {
    PoolName::new(&format!("pool-{pool}"))
}

fn tenant_name(tenant: usize) -> Result<TenantName, InvalidName> {
    TenantName::new(&format!("tenant-{tenant}"))
}

fn unknown_tenant<'a>(run: &TraceRun, known: impl Iterator<Item = &'a str>) -> Rejection {
    Rejection::invalid(format!(
        "run {:?} has unknown tenant {:?}",
        run.name, run.tenant
    ))
    .allowed(known.collect::<Vec<_>>().join(", "))
    .hint("add the tenant and its quota to the cluster file")
}

fn invalid_name(error: InvalidName) -> Rejection {
    Rejection::invalid(error.to_string()).allowed(error.allowed)
}

fn describe(name: &NodeName, pool: PoolName, gpus: u32) -> NodeDescription {
    NodeDescription {
        name: name.clone(),
        pool,
        boot_id: "simulated".to_owned(),
        devices: (0..gpus)
            .map(|index| DeviceDescription {
                id: DeviceId(format!("{name}-{index}").into()),
                index,
                model: GPU_MODEL.to_owned(),
                memory_mib: 1_024,
                simulated: true,
                wiring: DeviceTopology::default(),
            })
            .collect(),
        // The CPU and memory sizes are arbitrary, because runs in a trace request only GPUs.
        cpu_milli: 1_000,
        memory_mib: 1_024,
        runtimes: BTreeSet::from(["process".to_owned()]),
        agent_version: String::new(),
        rack: None,
        gang_address: None,
        address: None,
    }
}

fn largest_node(cluster: &Cluster) -> u32 {
    let gpus = cluster.nodes.iter().map(|node| node.gpus);
    gpus.max().unwrap_or(1).max(1)
}

/// Returns the GPUs added by rounding a multi-node run up to full nodes.
fn padding_gpus(run: &TraceRun, node_gpus: u32) -> u32 {
    let (ranks, rank_gpus) = layout(run, node_gpus);
    ranks * rank_gpus - run.gpus
}

/// Returns the number of a run's ranks, and the GPUs of each.
fn layout(run: &TraceRun, node_gpus: u32) -> (u32, u32) {
    match run.nodes {
        Some(nodes) => (nodes, run.gpus / nodes),
        None => (run.gpus.div_ceil(node_gpus), run.gpus.min(node_gpus)),
    }
}

impl Replay<'_> {
    /// Rejects the trace up front if any run could never start.
    fn check(&self) -> Result<(), Rejection> {
        let mut seen = BTreeSet::new();
        for run in &self.trace.runs {
            let tenant = self.tenant(run)?;
            if !seen.insert((tenant, run.gpus)) {
                continue;
            }
            let admitted = self.sim.state().admit(
                &tenant_name(tenant).map_err(invalid_name)?,
                None,
                self.spec(run)?,
            );
            admitted.map_err(|rejection| Rejection {
                message: format!(
                    "run {:?} requests {} GPUs and was rejected: {}",
                    run.name, run.gpus, rejection.message
                ),
                // Drop the rejection's own advice, because it names CLI flags that do not apply to a trace.
                allowed: None,
                hint: Some("remove the run from the trace, or enlarge the cluster".to_owned()),
                ..rejection
            })?;
        }
        Ok(())
    }

    fn tenant(&self, run: &TraceRun) -> Result<usize, Rejection> {
        self.tenants
            .get(run.tenant.as_str())
            .copied()
            .ok_or_else(|| unknown_tenant(run, self.tenants.keys().copied()))
    }

    fn spec(&self, run: &TraceRun) -> Result<WorkloadSpec, Rejection> {
        let tenant = self.tenant(run)?;
        let (nodes, gpus) = layout(run, self.node_gpus);
        Ok(WorkloadSpec {
            name: match &run.kind {
                Some(kind) => format!("kind-{}", self.kinds[kind.as_str()]),
                None => "run".to_owned(),
            },
            command: vec!["run".to_owned()],
            gpus: Some(gpus),
            gpu_model: Some(GPU_MODEL.to_owned()),
            nodes,
            time_limit_ms: run.time_limit_ms,
            preemptible: self.cluster.allows_preemption,
            pool: Some(pool_name(pool_of(self.cluster, tenant)).map_err(invalid_name)?),
            launch: LaunchOptions {
                allow_restart: run.can_checkpoint,
                ..LaunchOptions::default()
            },
            ..WorkloadSpec::plain()
        })
    }

    /// Executes the runs in `history` one at a time, in completion order, so that the predictor learns durations.
    fn train_predictor(&mut self, history: &Trace) -> Result<(), Rejection> {
        let mut ended: Vec<&TraceRun> = history.runs.iter().collect();
        ended.sort_by_key(|run| run.submitted_us.saturating_add_unsigned(run.duration_us));
        for run in ended {
            // Skip runs of tenants that no longer exist: they do not help to predict later runs.
            if !self.tenants.contains_key(run.tenant.as_str()) {
                continue;
            }
            if let Some(id) = self.submit_spec(run)? {
                self.sim.plan();
                self.sim
                    .advance_to(self.sim.now_us().saturating_add(run.duration_us));
                self.sim.end(id, &EndKind::Exited { code: 0 });
            }
        }
        self.trace_start_us = self.sim.now_us().saturating_add(HISTORY_GAP_US);
        Ok(())
    }

    fn run(&mut self, progress: &mut dyn FnMut(Progress)) -> Result<(), Rejection> {
        let mut order: Vec<(u64, usize)> = (0_usize..)
            .zip(&self.trace.runs)
            .map(|(run, job)| (u64::try_from(job.submitted_us).unwrap_or(0), run))
            .collect();
        order.sort_unstable();
        let mut arrivals = order.into_iter().peekable();
        let mut replan_us = None;
        let mut ended = 0;
        let mut events = 0_u64;
        while ended < self.trace.runs.len() {
            let next = [
                arrivals.peek().map(|(at_us, _)| *at_us),
                self.next_end_us(),
                replan_us,
            ];
            let Some(now_us) = next.into_iter().flatten().min() else {
                break;
            };
            self.outcome
                .fairness
                .advance(now_us, &|tenant| self.demand[tenant].demand());
            self.sim.advance_to(self.trace_start_us + now_us);
            while self.next_end_us().is_some_and(|at_us| at_us <= now_us) {
                self.end(now_us);
                ended += 1;
            }
            while let Some((_, run)) = arrivals.next_if(|(at_us, _)| *at_us <= now_us) {
                self.submit(run)?;
            }
            replan_us = self
                .plan_until_stable(now_us)?
                .map(|at_us| at_us.saturating_sub(self.trace_start_us))
                .filter(|at_us| *at_us > now_us);
            if self.sim.state().outbox().len() > MAX_OUTBOX_RECORDS {
                let through = self.sim.state().outbox_sequence();
                self.sim
                    .apply(Command::AcknowledgeOutbox(commands::AcknowledgeOutbox {
                        through,
                    }));
            }
            events += 1;
            if events.is_multiple_of(PROGRESS_INTERVAL) {
                progress(Progress { ended, now_us });
            }
        }
        progress(Progress {
            ended,
            now_us: self.outcome.fairness.now_us(),
        });
        Ok(())
    }

    /// Returns the next completion time, discarding stale entries.
    fn next_end_us(&mut self) -> Option<u64> {
        while let Some(Reverse((at_us, run, attempt))) = self.ends.peek().copied() {
            if self.live[run]
                .id
                .is_some_and(|id| self.is_active(id, attempt))
            {
                return Some(at_us);
            }
            self.ends.pop();
        }
        None
    }

    fn is_active(&self, id: RunId, attempt: u32) -> bool {
        let run = self.sim.state().runs().get(&id);
        run.is_some_and(|run| {
            run.phase == RunPhase::Active
                && run
                    .last_attempt()
                    .is_some_and(|last| last.number == attempt)
        })
    }

    fn end(&mut self, now_us: u64) {
        let Some(Reverse((_, run, _))) = self.ends.pop() else {
            return;
        };
        self.end_segment(run, now_us);
        if let Some(id) = self.live[run].id {
            self.sim.end(id, &EndKind::Exited { code: 0 });
        }
        self.padded.remove(&run);
    }

    fn submit(&mut self, run: usize) -> Result<(), Rejection> {
        let job = &self.trace.runs[run];
        let id = self.submit_spec(job)?;
        self.live[run].id = id;
        if let Some((id, predicted_us)) = id.zip(job.predicted_us) {
            self.sim.set_prediction(id, predicted_us.div_ceil(1000));
        }
        self.indexes.extend(id.map(|id| (id, run)));
        self.demand[self.tenants[job.tenant.as_str()]].enqueue(job.gpus);
        if self.cluster.mode == Mode::Shared && padding_gpus(job, self.node_gpus) > 0 {
            self.padded.insert(run);
        }
        Ok(())
    }

    fn submit_spec(&mut self, run: &TraceRun) -> Result<Option<RunId>, Rejection> {
        let tenant = tenant_name(self.tenant(run)?).map_err(invalid_name)?;
        let spec = Box::new(self.spec(run)?);
        let events = try_apply(
            &mut self.sim,
            Command::Submit(commands::Submit {
                spec,
                // Use the tenant's name as the user. The trace's user, if any, is already in the run's `kind`.
                user: UserName::new(tenant.as_str()).map_err(invalid_name)?,
                tenant,
                role: None,
            }),
        )?;
        Ok(events.iter().find_map(|event| match event {
            Event::RunQueued { run, .. } => Some(*run),
            _ => None,
        }))
    }

    /// Plans until nothing changes, and returns the next replan time.
    fn plan_until_stable(&mut self, now_us: u64) -> Result<Option<u64>, Rejection> {
        loop {
            if !self.padded.is_empty() || self.raised_gpus.iter().any(|gpus| *gpus > 0) {
                self.adjust_quotas()?;
            }
            let plan = self.sim.plan();
            let mut changed = false;
            for placement in &plan.placements {
                if self.is_active(placement.run, placement.attempt) {
                    changed = true;
                    self.sim.start(placement.run);
                    self.start_segment(placement.run, placement.attempt, now_us);
                }
            }
            for preemption in &plan.preemptions {
                changed |= self.preempt(preemption.run, now_us);
            }
            if !changed {
                return Ok(plan.replan_at_us);
            }
        }
    }

    fn start_segment(&mut self, id: RunId, attempt: u32, now_us: u64) {
        let Some(run) = self.indexes.get(&id).copied() else {
            return;
        };
        let job = &self.trace.runs[run];
        let ranks = self
            .sim
            .state()
            .runs()
            .get(&id)
            .and_then(|run| run.last_attempt())
            .map_or(&[][..], |attempt| &attempt.members);
        let mut left = job.gpus;
        let nodes = ranks
            .iter()
            .filter_map(|rank| {
                let gpus = left.min(layout(job, self.node_gpus).1);
                left -= gpus;
                Some((*self.nodes.get(&rank.node)?, gpus))
            })
            .collect();
        let live = &mut self.live[run];
        live.nodes = nodes;
        live.start_us = now_us;
        self.ends
            .push(Reverse((now_us + live.remaining_us, run, attempt)));
        self.demand[self.tenants[job.tenant.as_str()]].start(job.gpus);
    }

    /// Raises quotas by the GPUs added in rounding runs up to full nodes. Queued runs count only if within quota.
    fn adjust_quotas(&mut self) -> Result<(), Rejection> {
        let mut extra_gpus = vec![0; self.raised_gpus.len()];
        for run in &self.padded {
            let job = &self.trace.runs[*run];
            let tenant = self.tenants[job.tenant.as_str()];
            let used_milli = self.demand[tenant].demand().used_milli;
            let is_covered =
                used_milli + u64::from(job.gpus) * 1_000 <= self.cluster.quota_milli[&job.tenant];
            if is_covered || !self.live[*run].nodes.is_empty() {
                extra_gpus[tenant] += u64::from(padding_gpus(job, self.node_gpus));
            }
        }
        for (tenant, quota_milli) in self.cluster.quota_milli.values().enumerate() {
            if self.raised_gpus[tenant] != extra_gpus[tenant] {
                let name = tenant_name(tenant).map_err(invalid_name)?;
                let raised_milli = quota_milli + extra_gpus[tenant] * 1_000;
                // This fails if the padding exceeds the dummy node's GPUs. The padding then counts against the tenant.
                self.sim.apply(quota(name, raised_milli)?);
            }
        }
        self.raised_gpus = extra_gpus;
        Ok(())
    }

    fn end_segment(&mut self, run: usize, now_us: u64) {
        let job = &self.trace.runs[run];
        let live = &mut self.live[run];
        live.remaining_us = live.remaining_us.saturating_sub(now_us - live.start_us);
        self.outcome.runs[run].segments.push(Segment {
            start_us: live.start_us,
            end_us: now_us,
            nodes: std::mem::take(&mut live.nodes),
        });
        self.demand[self.tenants[job.tenant.as_str()]].stop(job.gpus);
    }

    /// Stops and requeues a preempted run. Returns `false` if the run is not being preempted.
    fn preempt(&mut self, id: RunId, now_us: u64) -> bool {
        let stopping = self
            .sim
            .state()
            .runs()
            .get(&id)
            .and_then(|run| run.stop_reason().cloned());
        let reason = match stopping {
            Some(StopReason::Reclaimed { .. }) => PreemptionKind::Reclaimed,
            Some(StopReason::Moved { .. }) => PreemptionKind::Moved,
            Some(reason) if reason.preemptor().is_some() => PreemptionKind::Displaced,
            _ => return false,
        };
        let Some(run) = self.indexes.get(&id).copied() else {
            return false;
        };
        *self.outcome.preemptions.entry(reason).or_default() += 1;
        self.end_segment(run, now_us);
        self.sim.end(id, &EndKind::Stopped);
        let job = &self.trace.runs[run];
        let overhead_us = if job.can_checkpoint {
            self.cluster.overhead_us(job.gpus)
        } else {
            now_us - self.live[run].start_us
        };
        self.live[run].remaining_us += overhead_us;
        self.outcome.runs[run].overhead_us += overhead_us;
        self.demand[self.tenants[job.tenant.as_str()]].enqueue(job.gpus);
        true
    }
}
