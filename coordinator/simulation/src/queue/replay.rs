//! A trace on the platform itself: the replicated state and its planner, driven as a leader drives them,
//! with nodes that obey at once.
//!
//! Runs are submitted at their times, plans are made until one changes nothing, and what a plan grants or
//! stops happens in the same instant: what a stop costs is the trace's own overhead, and a node's
//! grace, its lease and the way to it count nothing. Admission, quotas, turns, reservations and
//! the time for which a run is left alone are those of `platform up`.
//!
//! A gang here has equal members. One that does not fill its nodes holds them whole (on Philly 13 runs of
//! 89,389): the schedule says what it asked for, and its tenant's quota is raised by the rest for as long,
//! so that nobody is charged for a shape that the platform does not have.

use super::fairness::{Fairness, Tally};
use super::outcome::{Outcome, Reason, Replayed, Segment};
use super::{Cluster, Mode, Trace, TraceRun};
use coordinator_admission::{DeviceDescription, DeviceWiring, NodeDescription, Refusal};
use coordinator_core::commands::{self, Command, QuotaChange};
use coordinator_core::runs::{EndKind, RunPhase, StopReason};
use coordinator_core::state::{Event, State};
use coordinator_scheduler::Trial;
use platform_spec::{
    DeviceId, FEATURE_LEVEL, InvalidName, LaunchOptions, NodeName, PoolName, PoolOrder, RunId,
    TIME_SHARING_LEVEL, TagMode, TenantName, UserName, WorkloadSpec,
};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

/// GPUs that gangs may hold in all and not have asked for. Beyond that their tenants are charged.
const MOST_SPARE_GPUS: u32 = 1_024;
/// The model of every GPU that runs are placed on.
const GPU_MODEL: &str = "GPU";
/// How long after a history the trace begins: by then nobody's turn remembers what was held in it.
const FORGOTTEN_US: u64 = 100 * 24 * 3_600 * 1_000_000;
/// Records for the books that the state gathers before they are let go: nobody reads them here.
const GATHERED_RECORDS: usize = 4_096;
/// Events between two reports of progress.
const PROGRESS_EVERY: u64 = 1_024;

/// How far a simulation is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// Runs that ended.
    pub ended: usize,
    /// Simulated time.
    pub now_us: u64,
}

/// What an operator sets of the pool that a trace is replayed in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PoolSettings {
    /// The order of a tenant's waiting runs.
    pub order: PoolOrder,
    /// After how long in all a run goes first whatever the order; absent: as pools have it.
    pub age_bound_ms: Option<u64>,
    /// Whether levels decide between tenants too, runs move, and overdue runs take turns, as they do on a platform of today.
    pub shares_time_across_tenants: bool,
}

/// A run that is under way.
struct Live {
    id: Option<RunId>,
    left_us: u64,
    start_us: u64,
    nodes: Vec<(u32, u32)>,
}

struct Replay<'a> {
    trace: &'a Trace,
    cluster: &'a Cluster,
    trial: Trial,
    /// When the trace begins there.
    began_us: u64,
    /// Numbers of users' and runs' names: what predictions go by.
    kinds: BTreeMap<&'a str, usize>,
    /// GPUs of the largest node: what a gang is cut into.
    node_gpus: u32,
    tenants: BTreeMap<&'a str, usize>,
    nodes: BTreeMap<NodeName, u32>,
    live: Vec<Live>,
    places: BTreeMap<RunId, usize>,
    /// When runs end that are not stopped before: with the attempt that it is true of.
    ends: BinaryHeap<Reverse<(u64, usize, u32)>>,
    /// Gangs under way that hold more than they ask for.
    uneven: BTreeSet<usize>,
    /// By how much each tenant's quota is raised for them.
    raised_gpus: Vec<u64>,
    tallies: Vec<Tally>,
    outcome: Outcome,
}

/// Replays a trace on a platform with this cluster.
///
/// # Errors
///
/// Refuses a tenant that the cluster does not know, a run that its nodes can never hold, and quotas that
/// the platform refuses.
pub fn simulate(
    trace: &Trace,
    cluster: &Cluster,
    history: &Trace,
    settings: PoolSettings,
    progress: &mut dyn FnMut(Progress),
) -> Result<Outcome, Refusal> {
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
        .map_err(unnamed)?;
    let mut replay = Replay {
        trace,
        cluster,
        trial: found(trace, cluster, settings)?,
        began_us: 0,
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
            .map(|run| Live {
                id: None,
                left_us: run.duration_us,
                start_us: 0,
                nodes: Vec::new(),
            })
            .collect(),
        places: BTreeMap::new(),
        ends: BinaryHeap::new(),
        uneven: BTreeSet::new(),
        raised_gpus: vec![0; tenants.len()],
        tallies: vec![Tally::default(); tenants.len()],
        tenants,
        outcome: Outcome {
            runs: vec![Replayed::default(); trace.runs.len()],
            stops: BTreeMap::new(),
            fairness: Fairness::new(cluster.quota_milli.values().copied().collect()),
        },
    };
    replay.check()?;
    if settings.order == PoolOrder::ShortestPredicted {
        replay.learn(history)?;
    }
    replay.run(progress)?;
    Ok(replay.outcome)
}

/// The platform before the first run: pools, nodes, tenants and their quotas.
fn found(trace: &Trace, cluster: &Cluster, settings: PoolSettings) -> Result<Trial, Refusal> {
    let mut trial = Trial::new(State::default(), 0);
    let level = match settings.shares_time_across_tenants {
        true => FEATURE_LEVEL,
        false => TIME_SHARING_LEVEL - 1,
    };
    ask(
        &mut trial,
        Command::AdoptRules(commands::AdoptRules { level }),
    )?;
    // Traces carry no tags, and who pays is not asked here.
    let mut policy = trial.state().policy().clone();
    policy.tag_mode = TagMode::Off;
    ask(
        &mut trial,
        Command::SetPolicy(commands::SetPolicy {
            policy: Box::new(policy),
        }),
    )?;
    let pools: BTreeSet<usize> = (0..cluster.quota_milli.len())
        .map(|tenant| pool_of(cluster, tenant))
        .collect();
    for pool in pools {
        ask(
            &mut trial,
            Command::SetPool(commands::SetPool {
                pool: pool_name(pool).map_err(unnamed)?,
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
            // Nobody's: no run may go there.
            (Mode::Partition, None) => continue,
        };
        let name = node_name(position).map_err(unnamed)?;
        let description = describe(&name, pool_name(pool).map_err(unnamed)?, node.gpus);
        ask(
            &mut trial,
            Command::RegisterNode(commands::RegisterNode {
                description: Box::new(description),
            }),
        )?;
    }
    let node_gpus = largest_node(cluster);
    let unasked = trace.runs.iter().map(|run| unasked_gpus(run, node_gpus));
    let spare_gpus = unasked.fold(0, u32::saturating_add).min(MOST_SPARE_GPUS);
    if spare_gpus > 0 && cluster.mode == Mode::Shared {
        // Quotas may be raised by as much as it has, and no run asks for its model.
        let spare = NodeName::new("spare").map_err(unnamed)?;
        let mut description = describe(&spare, pool_name(0).map_err(unnamed)?, spare_gpus);
        for device in &mut description.devices {
            device.model = "spare".to_owned();
        }
        ask(
            &mut trial,
            Command::RegisterNode(commands::RegisterNode {
                description: Box::new(description),
            }),
        )?;
        let reason = "it stands for what gangs hold and did not ask for".to_owned();
        ask(
            &mut trial,
            Command::Cordon(commands::Cordon {
                node: spare,
                reason,
            }),
        )?;
    }
    for (position, quota_milli) in cluster.quota_milli.values().enumerate() {
        let tenant = tenant_name(position).map_err(unnamed)?;
        ask(
            &mut trial,
            Command::CreateTenant(commands::CreateTenant {
                tenant: tenant.clone(),
                parent: None,
                weight: None,
            }),
        )?;
        // What a tenant owns is its own, whatever the quota says.
        if cluster.mode == Mode::Shared {
            ask(&mut trial, quota(tenant, *quota_milli)?)?;
        }
    }
    Ok(trial)
}

fn quota(tenant: TenantName, quota_milli: u64) -> Result<Command, Refusal> {
    Ok(Command::SetQuota(QuotaChange {
        tenant,
        pool: pool_name(0).map_err(unnamed)?,
        model: None,
        gpu_milli: Some(quota_milli),
        limit_milli: None,
        lend_milli: None,
    }))
}

/// Applies a command that must be accepted.
fn ask(trial: &mut Trial, command: Command) -> Result<Vec<Event>, Refusal> {
    let events = trial.apply(command);
    match events.iter().find_map(|event| match event {
        Event::Rejected { refusal } => Some(refusal.clone()),
        _ => None,
    }) {
        Some(refusal) => Err(refusal),
        None => Ok(events),
    }
}

/// The number of the pool that a tenant's runs wait in.
fn pool_of(cluster: &Cluster, tenant: usize) -> usize {
    match cluster.mode {
        Mode::Shared => 0,
        Mode::Partition => tenant,
    }
}

// A trace's names need not be names here, so everything goes by its number.

fn node_name(position: u32) -> Result<NodeName, InvalidName> {
    NodeName::new(&format!("node-{position:07}"))
}

fn pool_name(pool: usize) -> Result<PoolName, InvalidName> {
    PoolName::new(&format!("pool-{pool}"))
}

fn tenant_name(tenant: usize) -> Result<TenantName, InvalidName> {
    TenantName::new(&format!("tenant-{tenant}"))
}

/// The refusal of a run whose tenant has no quota.
fn unknown_tenant<'a>(run: &TraceRun, known: impl Iterator<Item = &'a str>) -> Refusal {
    Refusal::invalid(format!(
        "run {:?} is of tenant {:?}, which the cluster does not have",
        run.name, run.tenant
    ))
    .allowed(known.collect::<Vec<_>>().join(", "))
    .hint("add the tenant and its quota to the cluster's file")
}

fn unnamed(error: InvalidName) -> Refusal {
    Refusal::invalid(error.to_string()).allowed(error.allowed)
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
                wiring: DeviceWiring::default(),
            })
            .collect(),
        // Runs of a trace ask for GPUs alone.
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

/// GPUs that a gang holds on its whole nodes beyond those that it asks for.
fn unasked_gpus(run: &TraceRun, node_gpus: u32) -> u32 {
    run.gpus.div_ceil(node_gpus) * run.gpus.min(node_gpus) - run.gpus
}

impl Replay<'_> {
    /// Refuses, before anything is replayed, a run that never could start.
    fn check(&self) -> Result<(), Refusal> {
        let mut seen = BTreeSet::new();
        for run in &self.trace.runs {
            let tenant = self.tenant(run)?;
            if !seen.insert((tenant, run.gpus)) {
                continue;
            }
            let admitted = self.trial.state().admit(
                &tenant_name(tenant).map_err(unnamed)?,
                None,
                self.spec(run)?,
            );
            admitted.map_err(|refusal| Refusal {
                message: format!(
                    "run {:?} asks for {} GPUs at once, and the platform refuses it: {}",
                    run.name, run.gpus, refusal.message
                ),
                // It speaks of flags that a trace does not have.
                allowed: None,
                hint: Some("leave the run out of the trace, or enlarge the cluster".to_owned()),
                ..refusal
            })?;
        }
        Ok(())
    }

    fn tenant(&self, run: &TraceRun) -> Result<usize, Refusal> {
        self.tenants
            .get(run.tenant.as_str())
            .copied()
            .ok_or_else(|| unknown_tenant(run, self.tenants.keys().copied()))
    }

    fn spec(&self, run: &TraceRun) -> Result<WorkloadSpec, Refusal> {
        let tenant = self.tenant(run)?;
        Ok(WorkloadSpec {
            name: match &run.kind {
                Some(kind) => format!("kind-{}", self.kinds[kind.as_str()]),
                None => "run".to_owned(),
            },
            command: vec!["run".to_owned()],
            gpus: Some(run.gpus.min(self.node_gpus)),
            gpu_model: Some(GPU_MODEL.to_owned()),
            nodes: run.gpus.div_ceil(self.node_gpus),
            pool: Some(pool_name(pool_of(self.cluster, tenant)).map_err(unnamed)?),
            // The traces assume that every job resumes where it was stopped.
            launch: LaunchOptions {
                allow_restart: true,
                ..LaunchOptions::default()
            },
            ..WorkloadSpec::plain()
        })
    }

    /// Has each run of a history take its time alone on the platform, in the order in which they ended,
    /// so that the state knows how long such runs take.
    fn learn(&mut self, history: &Trace) -> Result<(), Refusal> {
        let mut ended: Vec<&TraceRun> = history.runs.iter().collect();
        ended.sort_by_key(|run| run.submitted_us.saturating_add_unsigned(run.duration_us));
        for run in ended {
            // A tenant that has left tells nothing about those who stayed.
            if !self.tenants.contains_key(run.tenant.as_str()) {
                continue;
            }
            if let Some(id) = self.ask_for(run)? {
                self.trial.plan();
                self.trial
                    .advance_to(self.trial.now_us().saturating_add(run.duration_us));
                self.trial.end(id, &EndKind::Exited { code: 0 });
            }
        }
        self.began_us = self.trial.now_us().saturating_add(FORGOTTEN_US);
        Ok(())
    }

    fn run(&mut self, progress: &mut dyn FnMut(Progress)) -> Result<(), Refusal> {
        let mut order: Vec<(u64, usize)> = (0_usize..)
            .zip(&self.trace.runs)
            .map(|(run, of)| (u64::try_from(of.submitted_us).unwrap_or(0), run))
            .collect();
        order.sort_unstable();
        let mut arrivals = order.into_iter().peekable();
        let mut again_us = None;
        let mut ended = 0;
        let mut events = 0_u64;
        while ended < self.trace.runs.len() {
            let next = [
                arrivals.peek().map(|(at_us, _)| *at_us),
                self.next_end_us(),
                again_us,
            ];
            let Some(now_us) = next.into_iter().flatten().min() else {
                break;
            };
            self.outcome
                .fairness
                .advance(now_us, &|tenant| self.tallies[tenant].standing());
            self.trial.advance_to(self.began_us + now_us);
            while self.next_end_us().is_some_and(|at_us| at_us <= now_us) {
                self.end(now_us);
                ended += 1;
            }
            while let Some((_, run)) = arrivals.next_if(|(at_us, _)| *at_us <= now_us) {
                self.submit(run)?;
            }
            again_us = self
                .settle(now_us)?
                .map(|at_us| at_us.saturating_sub(self.began_us))
                .filter(|at_us| *at_us > now_us);
            if self.trial.state().outbox().len() > GATHERED_RECORDS {
                let through = self.trial.state().outbox_sequence();
                self.trial
                    .apply(Command::AcknowledgeOutbox(commands::AcknowledgeOutbox {
                        through,
                    }));
            }
            events += 1;
            if events.is_multiple_of(PROGRESS_EVERY) {
                progress(Progress { ended, now_us });
            }
        }
        progress(Progress {
            ended,
            now_us: self.outcome.fairness.now_us(),
        });
        Ok(())
    }

    /// When the next run ends; ends that a stop has made void are dropped.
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
        let run = self.trial.state().runs().get(&id);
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
        self.close(run, now_us);
        if let Some(id) = self.live[run].id {
            self.trial.end(id, &EndKind::Exited { code: 0 });
        }
        self.uneven.remove(&run);
    }

    fn submit(&mut self, run: usize) -> Result<(), Refusal> {
        let of = &self.trace.runs[run];
        let id = self.ask_for(of)?;
        self.live[run].id = id;
        if let Some((id, predicted_us)) = id.zip(of.predicted_us) {
            self.trial.set_prediction(id, predicted_us.div_ceil(1000));
        }
        self.places.extend(id.map(|id| (id, run)));
        self.tallies[self.tenants[of.tenant.as_str()]].wait(of.gpus);
        if self.cluster.mode == Mode::Shared && unasked_gpus(of, self.node_gpus) > 0 {
            self.uneven.insert(run);
        }
        Ok(())
    }

    /// Submits a run; the platform's own id of it.
    fn ask_for(&mut self, run: &TraceRun) -> Result<Option<RunId>, Refusal> {
        let tenant = tenant_name(self.tenant(run)?).map_err(unnamed)?;
        let spec = Box::new(self.spec(run)?);
        let events = ask(
            &mut self.trial,
            Command::Submit(commands::Submit {
                spec,
                // Traces name no users, or by their runs' kinds.
                user: UserName::new(tenant.as_str()).map_err(unnamed)?,
                tenant,
                role: None,
            }),
        )?;
        Ok(events.iter().find_map(|event| match event {
            Event::RunQueued { run, .. } => Some(*run),
            _ => None,
        }))
    }

    /// Plans until a plan changes nothing; answers when to plan again if nothing happens until then.
    fn settle(&mut self, now_us: u64) -> Result<Option<u64>, Refusal> {
        loop {
            if !self.uneven.is_empty() || self.raised_gpus.iter().any(|gpus| *gpus > 0) {
                self.settle_quotas()?;
            }
            let plan = self.trial.plan();
            let mut changed = false;
            for placement in &plan.placements {
                if self.is_active(placement.run, placement.attempt) {
                    changed = true;
                    self.trial.start(placement.run);
                    self.open(placement.run, placement.attempt, now_us);
                }
            }
            for preemption in &plan.preemptions {
                changed |= self.make_way(preemption.run, now_us);
            }
            if !changed {
                return Ok(plan.again_at_us);
            }
        }
    }

    /// A run begins a spell on its nodes.
    fn open(&mut self, id: RunId, attempt: u32, now_us: u64) {
        let Some(run) = self.places.get(&id).copied() else {
            return;
        };
        let of = &self.trace.runs[run];
        let members = self
            .trial
            .state()
            .runs()
            .get(&id)
            .and_then(|run| run.last_attempt())
            .map_or(&[][..], |attempt| &attempt.members);
        let mut left = of.gpus;
        let nodes = members
            .iter()
            .filter_map(|member| {
                let gpus = left.min(self.node_gpus);
                left -= gpus;
                Some((*self.nodes.get(&member.node)?, gpus))
            })
            .collect();
        let live = &mut self.live[run];
        live.nodes = nodes;
        live.start_us = now_us;
        self.ends
            .push(Reverse((now_us + live.left_us, run, attempt)));
        self.tallies[self.tenants[of.tenant.as_str()]].start(of.gpus);
    }

    /// Raises the quotas of tenants by what their gangs hold and did not ask for, and by what those want
    /// besides that wait and are within the quota by what they ask.
    fn settle_quotas(&mut self) -> Result<(), Refusal> {
        let mut more_gpus = vec![0; self.raised_gpus.len()];
        for run in &self.uneven {
            let of = &self.trace.runs[*run];
            let tenant = self.tenants[of.tenant.as_str()];
            let used_milli = self.tallies[tenant].standing().used_milli;
            let is_covered =
                used_milli + u64::from(of.gpus) * 1_000 <= self.cluster.quota_milli[&of.tenant];
            if is_covered || !self.live[*run].nodes.is_empty() {
                more_gpus[tenant] += u64::from(unasked_gpus(of, self.node_gpus));
            }
        }
        for (tenant, quota_milli) in self.cluster.quota_milli.values().enumerate() {
            if self.raised_gpus[tenant] != more_gpus[tenant] {
                let name = tenant_name(tenant).map_err(unnamed)?;
                let raised_milli = quota_milli + more_gpus[tenant] * 1_000;
                // Refused where more is held than the spare node has: then it is charged.
                self.trial.apply(quota(name, raised_milli)?);
            }
        }
        self.raised_gpus = more_gpus;
        Ok(())
    }

    /// Ends a run's spell on its nodes.
    fn close(&mut self, run: usize, now_us: u64) {
        let of = &self.trace.runs[run];
        let live = &mut self.live[run];
        live.left_us = live.left_us.saturating_sub(now_us - live.start_us);
        self.outcome.runs[run].segments.push(Segment {
            start_us: live.start_us,
            end_us: now_us,
            nodes: std::mem::take(&mut live.nodes),
        });
        self.tallies[self.tenants[of.tenant.as_str()]].stop(of.gpus);
    }

    /// A run that was told to stop does, and waits again; false: it was not told.
    fn make_way(&mut self, id: RunId, now_us: u64) -> bool {
        let stopping = self
            .trial
            .state()
            .runs()
            .get(&id)
            .and_then(|run| run.stop_reason().cloned());
        let reason = match stopping {
            Some(StopReason::Reclaimed { .. }) => Reason::Reclaimed,
            Some(StopReason::Moved { .. }) => Reason::Moved,
            Some(reason) if reason.claimant().is_some() => Reason::Displaced,
            _ => return false,
        };
        let Some(run) = self.places.get(&id).copied() else {
            return false;
        };
        *self.outcome.stops.entry(reason).or_default() += 1;
        self.close(run, now_us);
        self.trial.end(id, &EndKind::Stopped);
        let of = &self.trace.runs[run];
        let overhead_us = self.cluster.overhead_us(of.gpus);
        self.live[run].left_us += overhead_us;
        self.outcome.runs[run].overhead_us += overhead_us;
        self.tallies[self.tenants[of.tenant.as_str()]].wait(of.gpus);
        true
    }
}
