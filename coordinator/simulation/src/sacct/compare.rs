//! Infers a cluster from an export, replays the jobs on it, and computes the same figures for record and replay.

use super::export::{Export, Job};
use super::fields::MAX_GPUS;
use crate::queue::{Cluster, PoolSettings, Trace, TraceRun, simulate};
use coordinator_admission::Rejection;
use jiff::Timestamp;
use platform_spec::PoolOrder;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

const SECOND_US: i64 = 1_000_000;
/// The node size for jobs whose number of nodes is not in the export.
const USUAL_NODE_GPUS: u32 = 8;
/// Longer limits stand for "unlimited".
const MAX_TIME_LIMIT_S: i64 = 30 * 86_400;

/// `N` or `TYPE=N`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GpuCount {
    pub gpu_type: Option<String>,
    pub gpus: u32,
}

impl FromStr for GpuCount {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (gpu_type, gpus) = text.split_once('=').map_or((None, text), |(name, gpus)| {
            (Some(name.to_lowercase()), gpus)
        });
        match gpus.parse() {
            Ok(gpus @ 1..=MAX_GPUS) => Ok(Self { gpu_type, gpus }),
            _ => Err(format!("expected N or TYPE=N, with N from 1 to {MAX_GPUS}")),
        }
    }
}

#[derive(Debug, Clone, Default)]
pub struct Options {
    /// The size of the cluster. Defaults to the peak use.
    pub gpus: Vec<GpuCount>,
    pub gpus_per_node: Option<u32>,
    pub add_gpus: Option<GpuCount>,
    pub time_sharing: bool,
    /// Whether the cluster was empty before the first job of the export.
    pub from_empty: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Comparison {
    pub gpus: u32,
    pub added_gpus: u32,
    pub total: AccountComparison,
    pub accounts: BTreeMap<String, AccountComparison>,
    /// The number of rows left out, by cause.
    pub left_out: BTreeMap<&'static str, usize>,
    /// The queue order of the replay.
    pub order: &'static str,
    pub assumptions: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct AccountComparison {
    pub jobs: usize,
    pub gpu_hours: f64,
    pub recorded: Figures,
    pub simulated: Figures,
    pub with_added_gpus: Option<Figures>,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Figures {
    pub mean_wait_s: f64,
    pub median_wait_s: f64,
    pub p95_wait_s: f64,
    pub longest_wait_s: f64,
    /// The share of the cluster's GPU time that the jobs used, from the start of the comparison to the last end.
    pub utilisation: f64,
}

/// Interchangeable GPUs, and the jobs that ran on them.
struct Pool<'a> {
    gpu_type: Option<&'a str>,
    jobs: Vec<&'a Job>,
    gpus: u32,
    peak_gpus: u32,
    node_gpus: u32,
    /// Until this time, jobs start as recorded.
    since_s: Option<i64>,
}

/// Each job with the seconds that it spent not running, on a cluster of `gpus`.
struct Schedule<'a> {
    gpus: u32,
    waits: Vec<(&'a Job, f64)>,
}

/// Replays an export. `progress` gets the jobs done and the jobs in all, for each replay in turn.
pub fn compare(
    export: &Export,
    options: &Options,
    progress: &mut dyn FnMut(usize, usize),
) -> Result<Comparison, Rejection> {
    let since_s = (!options.from_empty).then(|| export.complete_since_s());
    let pools = infer_pools(export, options, since_s)?;
    let first_s = since_s.unwrap_or(export.jobs[0].eligible_s);
    let gpus = pools.iter().map(|pool| pool.gpus).sum();
    let added_gpus = options.add_gpus.as_ref().map_or(0, |added| added.gpus);
    let enlarged = options
        .add_gpus
        .as_ref()
        .and_then(|added| match added.gpu_type.as_deref() {
            None => pools
                .iter()
                .max_by_key(|pool| pool.jobs.iter().map(|job| job.wait_s()).sum::<i64>()),
            named => pools.iter().find(|pool| pool.gpu_type == named),
        });
    let [mut recorded, mut simulated, mut larger] =
        [gpus, gpus, gpus + added_gpus].map(|gpus| Schedule {
            gpus,
            waits: Vec::new(),
        });
    for pool in &pools {
        recorded
            .waits
            .extend(pool.jobs.iter().map(|job| (*job, job.wait_s() as f64)));
        let mut waits = pool.replay(0, options.time_sharing, progress)?;
        simulated.waits.extend(&waits);
        if enlarged.is_some_and(|enlarged| enlarged.gpu_type == pool.gpu_type) {
            waits = pool.replay(added_gpus, options.time_sharing, progress)?;
        }
        larger.waits.extend(waits);
    }
    let capacities =
        [&recorded, &simulated, &larger].map(|schedule| schedule.capacity_gpu_s(first_s));
    let summarize = |rows: &[usize]| {
        let gpu_s: f64 = rows.iter().map(|row| recorded.waits[*row].0.gpu_s()).sum();
        AccountComparison {
            jobs: rows.len(),
            gpu_hours: gpu_s / 3600.0,
            recorded: recorded.figures(rows, first_s, capacities[0]),
            simulated: simulated.figures(rows, first_s, capacities[1]),
            with_added_gpus: enlarged.map(|_| larger.figures(rows, first_s, capacities[2])),
        }
    };
    let mut accounts: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (row, (job, _)) in recorded.waits.iter().enumerate() {
        accounts.entry(&job.account).or_default().push(row);
    }
    Ok(Comparison {
        gpus,
        added_gpus,
        total: summarize(&Vec::from_iter(0..export.jobs.len())),
        accounts: accounts
            .into_iter()
            .map(|(name, rows)| (name.to_owned(), summarize(&rows)))
            .collect(),
        left_out: export.left_out.clone(),
        order: order(options.time_sharing).as_str(),
        assumptions: assumptions(export, options, &pools, enlarged),
    })
}

fn order(time_sharing: bool) -> PoolOrder {
    if time_sharing {
        PoolOrder::LeastAttained
    } else {
        PoolOrder::Fifo
    }
}

impl Job {
    fn wait_s(&self) -> i64 {
        self.start_s - self.eligible_s
    }

    fn duration_s(&self) -> i64 {
        self.end_s - self.start_s
    }

    /// Returns how long after `first_s` the job ends, if it waits for `wait_s`.
    fn end_after_s(&self, first_s: i64, wait_s: f64) -> f64 {
        (self.eligible_s - first_s + self.duration_s()) as f64 + wait_s
    }

    fn gpu_s(&self) -> f64 {
        f64::from(self.gpus) * self.duration_s() as f64
    }
}

/// Keeps GPU types apart where the export allows it. Pooling them would credit the scheduler with running a job that
/// waited for an H100 on a T4.
fn infer_pools<'a>(
    export: &'a Export,
    options: &Options,
    since_s: Option<i64>,
) -> Result<Vec<Pool<'a>>, Rejection> {
    let recorded = BTreeSet::from_iter(export.jobs.iter().map(|job| job.gpu_type.as_deref()));
    // If there is only one type, jobs without a type ran on it too.
    let is_typed = (!recorded.contains(&None) || recorded.len() > 2)
        && options.gpus.iter().all(|given| given.gpu_type.is_some());
    let mut groups: BTreeMap<Option<&str>, Vec<&Job>> = BTreeMap::new();
    for job in &export.jobs {
        groups
            .entry(is_typed.then(|| job.gpu_type.as_deref().unwrap_or("untyped")))
            .or_default()
            .push(job);
    }
    let types = Vec::from_iter(groups.keys().flatten().copied());
    let mut named = options
        .gpus
        .iter()
        .chain(&options.add_gpus)
        .filter_map(|given| given.gpu_type.as_deref());
    if let Some(unknown) = named.find(|name| !types.contains(name)) {
        return Err(Rejection::invalid(format!("the replay has no GPU type {unknown:?}")).allowed(match is_typed {
            true => types.join(", "),
            false => "a number alone: types are kept apart only if the export and every --gpus name them".to_owned(),
        }));
    }
    let pool = |(gpu_type, jobs): (Option<&'a str>, Vec<&'a Job>)| {
        let given = options
            .gpus
            .iter()
            .rfind(|given| given.gpu_type.as_deref() == gpu_type);
        let per_node = jobs.iter().map(|job| {
            job.nodes.map_or(job.gpus.min(USUAL_NODE_GPUS), |nodes| {
                job.gpus.div_ceil(nodes)
            })
        });
        let peak_gpus = peak_gpus(&jobs);
        Pool {
            gpu_type,
            gpus: given.map_or(peak_gpus, |given| given.gpus),
            peak_gpus,
            node_gpus: options.gpus_per_node.or(per_node.max()).unwrap_or(1),
            since_s,
            jobs,
        }
    };
    Ok(groups.into_iter().map(pool).collect())
}

fn peak_gpus(jobs: &[&Job]) -> u32 {
    let mut changes = Vec::from_iter(jobs.iter().flat_map(|job| {
        [
            (job.start_s, i64::from(job.gpus)),
            (job.end_s, -i64::from(job.gpus)),
        ]
    }));
    changes.sort_unstable();
    let (mut used, mut peak) = (0, 0);
    for (_, change) in changes {
        used += change;
        peak = peak.max(used);
    }
    peak.min(MAX_GPUS.into()) as u32
}

impl<'a> Pool<'a> {
    /// Returns a job's nodes and GPUs per node: as recorded if the cluster can hold that, else as few nodes as possible.
    /// Our ranks are equal in size, so an uneven job takes a few GPUs more or, if it then cannot fit, less.
    fn layout(&self, job: &Job) -> (u32, u32) {
        let nodes_with =
            |gpus| self.gpus / self.node_gpus + u32::from(self.gpus % self.node_gpus >= gpus);
        let fewest = job.gpus.div_ceil(self.node_gpus);
        let candidates = job.nodes.into_iter().chain([fewest]);
        let mut layouts = candidates.map(|nodes| (nodes, job.gpus.div_ceil(nodes)));
        let fitting =
            layouts.find(|(nodes, gpus)| *gpus <= self.node_gpus && *nodes <= nodes_with(*gpus));
        fitting.unwrap_or((job.gpus / self.node_gpus, self.node_gpus))
    }

    fn offset_us(&self, time_s: i64) -> i64 {
        (time_s - self.jobs[0].eligible_s) * SECOND_US
    }

    fn trace_run(&self, job: &Job, time_sharing: bool) -> Result<TraceRun, Rejection> {
        if job.gpus > self.gpus {
            let problem = format!(
                "job {} used {} GPUs, but --gpus is {}",
                job.id, job.gpus, self.gpus
            );
            return Err(Rejection::invalid(problem)
                .hint(format!("up to {} GPUs were in use at once", self.peak_gpus)));
        }
        let (nodes, gpus) = self.layout(job);
        // Slurm lets a job overrun its limit briefly.
        let limit_s = job
            .time_limit_s
            .map(|limit_s| limit_s.max(job.duration_s()));
        let submitted_us = match self.since_s {
            Some(since_s) if job.start_s <= since_s => self.offset_us(job.start_s),
            // Jobs that were waiting then come after those that were running.
            Some(since_s) if job.eligible_s <= since_s => self.offset_us(since_s) + 1,
            _ => self.offset_us(job.eligible_s),
        };
        Ok(TraceRun {
            can_checkpoint: true,
            name: job.id.clone(),
            submitted_us,
            tenant: job.account.clone(),
            gpus: nodes * gpus,
            nodes: Some(nodes),
            duration_us: job.duration_s().saturating_mul(SECOND_US).unsigned_abs(),
            time_limit_ms: limit_s
                .filter(|limit_s| *limit_s <= MAX_TIME_LIMIT_S && !time_sharing)
                .map(|limit_s| limit_s.unsigned_abs() * 1000),
            kind: None,
            predicted_us: None,
        })
    }

    fn replay(
        &self,
        added_gpus: u32,
        time_sharing: bool,
        progress: &mut dyn FnMut(usize, usize),
    ) -> Result<Vec<(&'a Job, f64)>, Rejection> {
        let runs = self
            .jobs
            .iter()
            .map(|job| self.trace_run(job, time_sharing));
        let trace = Trace {
            runs: runs.collect::<Result<_, _>>()?,
        };
        let gpus = self.gpus + added_gpus;
        let accounts = BTreeSet::from_iter(self.jobs.iter().map(|job| &job.account));
        let quota_milli = u64::from(gpus) * 1000 / accounts.len() as u64;
        let quotas = accounts
            .into_iter()
            .map(|account| (account.clone(), quota_milli))
            .collect();
        let cluster = Cluster::uniform(gpus, self.node_gpus, quotas, time_sharing);
        let settings = PoolSettings {
            order: order(time_sharing),
            age_bound_ms: None,
            shares_time_across_tenants: true,
        };
        let outcome = simulate(&trace, &cluster, &Trace::default(), settings, &mut |done| {
            progress(done.ended, self.jobs.len())
        })?;
        let mut waits = Vec::new();
        for ((job, run), replayed) in self.jobs.iter().zip(&trace.runs).zip(&outcome.runs) {
            let wait_us = replayed
                .ended_us()
                .checked_sub(self.offset_us(job.eligible_s).unsigned_abs() + run.duration_us);
            let wait_us = wait_us.ok_or_else(|| {
                Rejection::invalid(format!("job {} did not finish in the replay", job.id))
            })?;
            waits.push((*job, (wait_us as f64 / SECOND_US as f64).round()));
        }
        Ok(waits)
    }
}

impl Schedule<'_> {
    fn capacity_gpu_s(&self, first_s: i64) -> f64 {
        let ends = self
            .waits
            .iter()
            .map(|(job, wait_s)| job.end_after_s(first_s, *wait_s));
        ends.fold(0.0, f64::max) * f64::from(self.gpus)
    }

    fn figures(&self, rows: &[usize], first_s: i64, capacity_gpu_s: f64) -> Figures {
        let used = rows.iter().map(|row| {
            let (job, wait_s) = self.waits[*row];
            job.gpu_s()
                .min(f64::from(job.gpus) * job.end_after_s(first_s, wait_s))
        });
        let utilisation = used.sum::<f64>() / capacity_gpu_s;
        let mut waits = Vec::from_iter(rows.iter().map(|row| self.waits[*row].1));
        waits.sort_by(f64::total_cmp);
        let percentile = |percent: usize| waits[(waits.len() * percent).div_ceil(100) - 1];
        Figures {
            mean_wait_s: waits.iter().sum::<f64>() / waits.len() as f64,
            median_wait_s: (waits[(waits.len() - 1) / 2] + waits[waits.len() / 2]) / 2.0,
            p95_wait_s: percentile(95),
            longest_wait_s: percentile(100),
            utilisation,
        }
    }
}

fn assumptions(
    export: &Export,
    options: &Options,
    pools: &[Pool<'_>],
    enlarged: Option<&Pool<'_>>,
) -> Vec<String> {
    let mut lines = Vec::new();
    for pool in pools {
        let kind = pool
            .gpu_type
            .map_or("GPUs, all interchangeable".to_owned(), |name| {
                format!("{name} GPUs")
            });
        lines.push(format!(
            "The cluster has {} {kind}, in nodes of {}. The recorded peak is {}. Change this with --gpus and --gpus-per-node.",
            pool.gpus, pool.node_gpus, pool.peak_gpus
        ));
        let is_resized = |job: &&&Job| {
            let (nodes, gpus) = pool.layout(job);
            nodes * gpus != job.gpus
        };
        if let resized @ 1.. = pool.jobs.iter().filter(is_resized).count() {
            lines.push(format!(
                "Jobs that do not divide evenly among these nodes are rounded ({resized})."
            ));
        }
    }
    if let Some(name) = enlarged
        .and_then(|pool| pool.gpu_type)
        .filter(|_| pools.len() > 1)
    {
        lines.push(format!(
            "The added GPUs are of type {name}. Choose another with --add-gpus TYPE=N."
        ));
    }
    if export.partitions.len() > 1 {
        let names = Vec::from_iter(export.partitions.iter().map(String::as_str)).join(", ");
        lines.push(format!(
            "The partitions {names} share their GPUs. Select one with --partition."
        ));
    }
    if export.unfinished > 0 {
        lines.push(format!(
            "Jobs that were still running count until the time of the export, or their time limit ({}).",
            export.unfinished
        ));
    }
    if !export.has_accounts {
        lines.push(
            "The export has no Account column, so each user counts as an account.".to_owned(),
        );
    }
    let since = pools[0]
        .since_s
        .and_then(|since_s| Timestamp::from_second(since_s).ok());
    lines.push(match since.map(|since| since.strftime("%FT%T")) {
 Some(since) => format!("The comparison starts at {since}, because jobs that ended earlier may be missing. Until then, jobs start as recorded. If none is missing, give --from-empty."),
 None => "The comparison starts on an empty cluster, when the first job arrives.".to_owned(),
});
    let policy = match options.time_sharing {
        true => {
            "The order is least-attained. Accounts have equal quotas and borrow idle GPUs. Every job can resume from a checkpoint. A preemption costs 7 to 60 s, which counts as waiting."
        }
        false => {
            "The order is fifo. Accounts have equal fair shares, and no job is preempted. If jobs save checkpoints, try --time-sharing."
        }
    };
    let arrival = match export.has_eligible_times {
        true => {
            "A wait starts when the job became eligible, so holds and dependencies do not count."
        }
        false => {
            "The export has no Eligible column, so recorded waits include holds and dependencies, and simulated ones do not."
        }
    };
    lines.extend(
        [
            policy,
            arrival,
            "Only GPUs limit the replay. CPUs, memory, QOS limits, reservations and downtime are unknown, so it overstates the gain where they caused the waits.",
            "Jobs arrive and run as recorded. Times are not corrected for daylight saving.",
            "Utilisation is the share of all GPU time from the start of the comparison to the last end.",
        ]
        .map(str::to_owned),
    );
    lines
}
