//! Simulation metrics, defined as in the traces' reference scorer.

use super::{Cluster, Outcome, PreemptionKind, SimulatedRun, Trace, TraceRun};
use serde::Serialize;

const SECOND_US: f64 = 1e6;
const GPU_HOUR: f64 = 3.6e12;

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Report {
    pub runs: usize,
    /// Mean time from submission to end.
    pub average_completion_s: f64,
    /// Mean total queueing time per run.
    pub average_queue_s: f64,
    pub p50_queue_s: f64,
    /// 99th percentile queueing time.
    pub p99_queue_s: f64,
    /// 99.9th percentile queueing time.
    pub p999_queue_s: f64,
    pub longest_queue_s: f64,
    /// Number of preemptions, including migrations.
    pub preemptions: u64,
    pub reclaimed: u64,
    /// Preemptions for time slicing or fair share.
    pub displaced: u64,
    /// Preemptions that migrated the run to another node.
    pub moved: u64,
    /// GPU time that preemptions added: the cost of checkpoints, and the repeated work of runs without them.
    pub lost_gpu_hours: f64,
    /// GPU time of the attempts that were preempted. Without checkpoints, all of it is lost.
    pub preempted_gpu_hours: f64,
    pub gpus: u64,
    /// Simulated time from the first submission to the last end.
    pub makespan_s: f64,
    /// GPU utilization between the first and last submission.
    pub utilisation_of_submit_window: f64,
    pub least_quota_satisfaction: f64,
    pub worst_quota_violation_share: f64,
    pub tenants: Vec<TenantReport>,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct TenantReport {
    pub tenant: String,
    pub runs: usize,
    pub quota_gpus: f64,
    pub gpu_hours: f64,
    pub average_queue_s: f64,
    /// 99th percentile queueing time.
    pub p99_queue_s: f64,
    pub longest_queue_s: f64,
    /// In-quota usage divided by `min(quota, demand)`, both integrated over time.
    pub quota_satisfaction: f64,
    /// Fraction of active time in which an in-quota run waited while another tenant borrowed.
    pub quota_violation_share: f64,
}

impl Report {
    /// Computes the metrics of a completed simulation.
    pub fn new(trace: &Trace, cluster: &Cluster, outcome: &Outcome) -> Self {
        let replayed: Vec<(&TraceRun, &SimulatedRun)> =
            trace.runs.iter().zip(&outcome.runs).collect();
        let waits = sorted_waits(replayed.iter().copied());
        let completion_us: f64 = replayed
            .iter()
            .map(|(run, replayed)| (replayed.ended_us() - submitted_us(run)) as f64)
            .sum();
        let first_us = trace.runs.iter().map(submitted_us).min().unwrap_or(0);
        let last_us = trace.runs.iter().map(submitted_us).max().unwrap_or(0);
        let ended_us = outcome
            .runs
            .iter()
            .map(SimulatedRun::ended_us)
            .max()
            .unwrap_or(0);
        let gpus: u64 = cluster.nodes.iter().map(|node| u64::from(node.gpus)).sum();
        let busy_gpu_us: u128 = outcome
            .runs
            .iter()
            .flat_map(|run| &run.segments)
            .map(|segment| {
                let held: u128 = segment
                    .nodes
                    .iter()
                    .map(|(_, gpus)| u128::from(*gpus))
                    .sum();
                held * u128::from(segment.end_us.min(last_us).saturating_sub(segment.start_us))
            })
            .sum();
        let count = |reason| outcome.preemptions.get(&reason).copied().unwrap_or(0);
        let tenants: Vec<TenantReport> = cluster
            .quota_milli
            .iter()
            .zip(&outcome.fairness.accounts)
            .map(|((tenant, quota_milli), account)| {
                let own = replayed.iter().filter(|(run, _)| run.tenant == *tenant);
                let waits = sorted_waits(own.copied());
                TenantReport {
                    tenant: tenant.clone(),
                    runs: waits.len(),
                    quota_gpus: *quota_milli as f64 / 1e3,
                    gpu_hours: rounded(account.used_gpu_milli_us as f64 / GPU_HOUR, 1),
                    average_queue_s: mean_s(&waits),
                    p99_queue_s: percentile_s(&waits, 99.0),
                    longest_queue_s: percentile_s(&waits, 100.0),
                    quota_satisfaction: rounded(account.satisfaction(), 5),
                    quota_violation_share: rounded(account.violation_share(), 5),
                }
            })
            .collect();
        let active_tenants = || tenants.iter().filter(|tenant| tenant.runs > 0);
        Self {
            runs: trace.runs.len(),
            average_completion_s: rounded(
                completion_us / SECOND_US / replayed.len().max(1) as f64,
                3,
            ),
            average_queue_s: mean_s(&waits),
            p50_queue_s: percentile_s(&waits, 50.0),
            p99_queue_s: percentile_s(&waits, 99.0),
            p999_queue_s: percentile_s(&waits, 99.9),
            longest_queue_s: percentile_s(&waits, 100.0),
            preemptions: outcome.preemptions.values().sum(),
            reclaimed: count(PreemptionKind::Reclaimed),
            displaced: count(PreemptionKind::Displaced),
            moved: count(PreemptionKind::Moved),
            lost_gpu_hours: gpu_hours(&replayed, |run| run.overhead_us),
            preempted_gpu_hours: gpu_hours(&replayed, preempted_us),
            gpus,
            makespan_s: rounded(ended_us.saturating_sub(first_us) as f64 / SECOND_US, 3),
            utilisation_of_submit_window: rounded(
                busy_gpu_us as f64 / (gpus as f64 * (last_us - first_us).max(1) as f64),
                5,
            ),
            least_quota_satisfaction: active_tenants()
                .map(|tenant| tenant.quota_satisfaction)
                .fold(1.0, f64::min),
            worst_quota_violation_share: active_tenants()
                .map(|tenant| tenant.quota_violation_share)
                .fold(0.0, f64::max),
            tenants,
        }
    }
}

fn gpu_hours(runs: &[(&TraceRun, &SimulatedRun)], time_us: fn(&SimulatedRun) -> u64) -> f64 {
    let gpu_us: f64 = runs
        .iter()
        .map(|(run, replayed)| f64::from(run.gpus) * time_us(replayed) as f64)
        .sum();
    rounded(gpu_us / SECOND_US / 3_600.0, 1)
}

fn preempted_us(run: &SimulatedRun) -> u64 {
    let preempted = run.segments.iter().rev().skip(1);
    preempted
        .map(|segment| segment.end_us - segment.start_us)
        .sum()
}

fn submitted_us(run: &TraceRun) -> u64 {
    u64::try_from(run.submitted_us).unwrap_or(0)
}

fn sorted_waits<'a>(runs: impl Iterator<Item = (&'a TraceRun, &'a SimulatedRun)>) -> Vec<u64> {
    let mut waits: Vec<u64> = runs
        .map(|(run, replayed)| {
            replayed
                .ended_us()
                .saturating_sub(submitted_us(run) + run.duration_us + replayed.overhead_us)
        })
        .collect();
    waits.sort_unstable();
    waits
}

fn mean_s(waits: &[u64]) -> f64 {
    let sum: f64 = waits.iter().map(|wait| *wait as f64).sum();
    rounded(sum / SECOND_US / waits.len().max(1) as f64, 3)
}

/// Returns a percentile of `sorted` in seconds, by the nearest-rank method as in the traces' reference scorer.
fn percentile_s(sorted: &[u64], percent: f64) -> f64 {
    let rank = (percent * sorted.len() as f64 / 100.0).ceil() as usize;
    let wait = sorted.get(rank.max(1) - 1).copied().unwrap_or(0);
    rounded(wait as f64 / SECOND_US, 3)
}

fn rounded(value: f64, digits: i32) -> f64 {
    let scale = 10_f64.powi(digits);
    (value * scale).round() / scale
}
