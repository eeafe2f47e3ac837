//! Measures the planner on the replicated state at three cluster sizes: filling an empty cluster, replanning when a run
//! ends with ten queued runs per node, rejecting an unschedulable run, placing a large gang, planning with
//! reservations, and memory per queued run. Times are thread CPU time, so other load does not distort them.
//!
//! - `planning [NODES...]` runs the given sizes.
//! - `planning reservations NODES` measures only planning with reservations.
//! - `planning users NODES` measures the same with 5,000 users, per-user limits and fair share among users.
//! - `planning count NODES` only fills the cluster and prints the number of decisions, for instruction counting.

mod cluster;

use anyhow::Context as _;
use cluster::{Cluster, DEPARTMENTS, TEAMS, ThreadCpuTime};
use coordinator_admission::runs;
use coordinator_core::commands;
use coordinator_scheduler::Plan;
use platform_benches::{GPUS_PER_NODE, print};
use platform_spec::{PoolName, TenantName, WorkloadSpec};
use serde_json::json;
use std::process::Command;
use std::time::Duration;

const SIZES: [usize; 3] = [1_000, 10_000, 50_000];
/// Runs per node needed to fill the cluster, with some margin.
const FILLING_PER_NODE: usize = 6;
const WAITING_PER_NODE: usize = 10;
const USERS: usize = 5_000;
/// Number of 8-GPU nodes that the benchmark's large multi-node run requests.
const GANG_NODES: u32 = 512;
/// Time limits for the reservation benchmark: 1, 4, 12 and 24 hours.
const TIME_LIMITS_MS: [u64; 4] = [3_600_000, 14_400_000, 43_200_000, 86_400_000];
/// Repetitions of short measurements; the median is reported.
const REPETITIONS: usize = 21;

fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if let [count, nodes] = arguments.as_slice()
        && count == "count"
    {
        return count_decisions(nodes.parse()?);
    }
    if let [only, nodes] = arguments.as_slice()
        && only == "reservations"
    {
        return reservations(nodes.parse()?, 0);
    }
    if let [mode, nodes] = arguments.as_slice()
        && mode == "users"
    {
        let nodes = nodes.parse()?;
        measure(nodes, USERS)?;
        return reservations(nodes, USERS);
    }
    if let [nodes] = arguments.as_slice() {
        let nodes = nodes.parse()?;
        measure(nodes, 0)?;
        return reservations(nodes, 0);
    }
    let sizes = if arguments.is_empty() {
        SIZES.map(|nodes| nodes.to_string()).to_vec()
    } else {
        arguments
    };
    // Measure each cluster size in a new process: reusing freed memory would distort the memory measurement.
    let executable = std::env::current_exe().context("failed to locate the current executable")?;
    for nodes in sizes {
        let status = Command::new(&executable).arg(&nodes).status();
        let status = status.with_context(|| format!("failed to start {}", executable.display()))?;
        anyhow::ensure!(
            status.success(),
            "benchmark with {nodes} nodes failed: {status}"
        );
    }
    Ok(())
}

fn count_decisions(nodes: usize) -> anyhow::Result<()> {
    let mut cluster = Cluster::new(nodes, 0)?;
    for number in 0..nodes * FILLING_PER_NODE {
        cluster.submit(number)?;
    }
    // Avoid reading the clock, which may be unavailable under instrumentation.
    let mut decisions = 0;
    loop {
        let Plan { placements, .. } = cluster.plan();
        if placements.is_empty() {
            break;
        }
        decisions += placements.len();
        cluster.apply(commands::Command::Place(commands::Place { placements }))?;
    }
    println!("{decisions}");
    Ok(())
}

fn measure(nodes: usize, users: usize) -> anyhow::Result<()> {
    let before = resident_bytes()?;
    let mut cluster = Cluster::new(nodes, users)?;
    let with_nodes = resident_bytes()?;
    large_gang(&mut cluster, nodes)?;
    unschedulable_run(&cluster, nodes)?;

    let runs = nodes * (FILLING_PER_NODE + WAITING_PER_NODE);
    let empty = resident_bytes()?;
    let started = ThreadCpuTime::now();
    for number in 0..runs {
        cluster.submit(number)?;
    }
    let submit = started.elapsed();
    let with_runs = resident_bytes()?;
    print(
        "planning_submit",
        submit.as_secs_f64() * 1e6 / runs as f64,
        "us",
        "the same at every size",
        json!({"nodes": nodes}),
    );
    print(
        "planning_memory",
        with_runs.saturating_sub(empty) as f64 / runs as f64,
        "bytes of each pending run",
        "",
        json!({
            "nodes": nodes,
            "bytes_of_each_node": with_nodes.saturating_sub(before) / nodes as u64,
        }),
    );

    let (decisions, planned, applied) = cluster.fill()?;
    print(
        "planning",
        decisions as f64 / planned.as_secs_f64(),
        "decisions/s",
        "above 150000 at 10,000 nodes",
        json!({
            "nodes": nodes,
            "tenants": TEAMS + DEPARTMENTS,
            "limited_users": users,
            "decisions": decisions,
            "with_apply_per_second": decisions as f64 / (planned + applied).as_secs_f64(),
        }),
    );
    let (mut first, mut second) = (Vec::new(), Vec::new());
    for _ in 0..REPETITIONS {
        let (reassigning, empty_plan) = cluster.end_run()?;
        first.push(reassigning);
        second.push(empty_plan);
    }
    print(
        "plan_when_one_ends",
        median_ms(first),
        "ms",
        "below 1 at 10,000 nodes with 100,000 waiting",
        json!({
            "nodes": nodes,
            "waiting": cluster.state.queues().waiting(&PoolName::default_pool()),
            "next_plan_finds_nothing_ms": median_ms(second),
        }),
    );
    Ok(())
}

/// Measures replanning when a run ends on a full cluster. All queued runs have waited long enough to get a reservation,
/// and all active runs have time limits.
fn reservations(nodes: usize, users: usize) -> anyhow::Result<()> {
    let mut cluster = Cluster::new(nodes, users)?;
    cluster.limits_ms = &TIME_LIMITS_MS;
    for number in 0..nodes * (FILLING_PER_NODE + WAITING_PER_NODE) {
        cluster.submit(number)?;
    }
    cluster.fill()?;
    cluster.start_placed_runs()?;
    cluster.advance_time(2 * cluster.state.policy().reservation_after_ms * 1000);
    // Time the first plan separately, because it scans every node while later plans are incremental.
    let (first, _) = cluster.end_run_with_reservations()?;
    let mut times = Vec::new();
    let mut reserved = 0;
    for _ in 0..REPETITIONS {
        cluster.advance_time(1_000_000);
        let (elapsed, reservations) = cluster.end_run_with_reservations()?;
        times.push(elapsed);
        reserved += reservations;
    }
    anyhow::ensure!(
        reserved > 0,
        "no devices were reserved for long-waiting runs"
    );
    print(
        "plan_when_one_ends_beside_reservations",
        median_ms(times.clone()),
        "ms",
        "below 5 at 10,000 nodes with 100,000 waiting",
        json!({
            "nodes": nodes,
            "waiting": cluster.state.queues().waiting(&PoolName::default_pool()),
            "reservations_of_a_plan": reserved as f64 / REPETITIONS as f64,
            "worst_ms": times.iter().max().map(|worst| worst.as_secs_f64() * 1e3),
            "first_plan_ms": first.as_secs_f64() * 1e3,
        }),
    );
    Ok(())
}

/// Measures planning one 4,096-GPU multi-node run on the empty cluster, without applying the plan.
fn large_gang(cluster: &mut Cluster, nodes: usize) -> anyhow::Result<()> {
    if nodes < GANG_NODES as usize {
        return Ok(());
    }
    let gang = WorkloadSpec {
        gpus: Some(GPUS_PER_NODE),
        nodes: GANG_NODES,
        ..cluster.base_spec.clone()
    };
    // The first plan scans every node; later plans are incremental.
    let share = WorkloadSpec {
        gpu_share_milli: Some(10),
        ..cluster.base_spec.clone()
    };
    cluster.submit_spec(share, TenantName::new("default")?)?;
    cluster.fill()?;
    let run = cluster.submit_spec(gang, TenantName::new("default")?)?;
    let mut times = Vec::new();
    for _ in 0..REPETITIONS {
        let started = ThreadCpuTime::now();
        let plan = cluster.plan();
        times.push(started.elapsed());
        anyhow::ensure!(
            plan.placements.len() == 1 && plan.placements[0].members.len() == GANG_NODES as usize,
            "the gang was not placed"
        );
    }
    cluster.cancel(run)?;
    print(
        "planning_gang_of_4096_gpus",
        median_ms(times),
        "ms",
        "below 50 at 10,000 nodes",
        json!({"nodes": nodes}),
    );
    Ok(())
}

/// Measures the rejection of a run that fits no node.
fn unschedulable_run(cluster: &Cluster, nodes: usize) -> anyhow::Result<()> {
    let tenant = TenantName::new("default")?;
    let mut times = Vec::new();
    for _ in 0..REPETITIONS {
        let spec = WorkloadSpec {
            gpus: Some(GPUS_PER_NODE + 1),
            ..cluster.base_spec.clone()
        };
        let context = cluster
            .state
            .admission_context(&tenant)
            .map_err(|rejection| {
                anyhow::anyhow!("failed to get the admission context: {}", rejection.message)
            })?;
        let started = ThreadCpuTime::now();
        let verdict = runs::resolve(context, spec);
        times.push(started.elapsed());
        anyhow::ensure!(
            verdict.is_err(),
            "a 9-GPU run should be rejected on 8-GPU nodes"
        );
    }
    print(
        "planning_never",
        median_ms(times),
        "ms",
        "below 1",
        json!({"nodes": nodes}),
    );
    Ok(())
}

fn median_ms(mut times: Vec<Duration>) -> f64 {
    times.sort_unstable();
    times[times.len() / 2].as_secs_f64() * 1e3
}

fn resident_bytes() -> anyhow::Result<u64> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let kibibytes: u64 = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))
        .and_then(|value| value.split_whitespace().next())
        .context("no VmRSS in /proc/self/status")?
        .parse()?;
    Ok(kibibytes * 1024)
}
