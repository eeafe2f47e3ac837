//! Measures the CPU time to estimate when queued runs will start, on full clusters of three sizes. Times two phases:
//! copying the state, which blocks the coordinator, and simulating the scheduler on the copy in the background.

use anyhow::Context as _;
use coordinator_admission::NodeDescription;
use coordinator_core::commands::{self, Command};
use coordinator_core::state::{Event, State};
use coordinator_scheduler::DryRun;
use coordinator_scheduler::forecast::{Durations, start_estimate};
use platform_benches::print;
use platform_spec::{PoolName, RunId, TenantName, UserName, WorkloadSpec};
use serde_json::json;
use std::time::Duration;

const GPUS_PER_NODE: u32 = 8;
const SIZES: [usize; 3] = [100, 1_000, 4_000];
const WAITING_PER_NODE: usize = 10;
/// One hour, which exceeds the period for which a newly started run is protected from preemption.
const HOUR_US: u64 = 3_600_000_000;

fn main() -> anyhow::Result<()> {
    for nodes in SIZES {
        let simulation = full_cluster(nodes)?;
        let (state, now_us) = simulation.into_parts();
        let waiting = state.queues().waiting(&PoolName::default_pool());
        let gang = first_queued_gang(&state).context("no gang is queued")?;
        let (mut copying, mut estimating, mut changes) = (Duration::MAX, Duration::MAX, 0);
        for _ in 0..5 {
            let started = thread_cpu_time();
            let (copy, durations) = (state.live_copy(), Durations::of(&state));
            copying = copying.min(thread_cpu_time().saturating_sub(started));
            let started = thread_cpu_time();
            let estimate = start_estimate(copy, &durations, gang, now_us)
                .context("the gang has no start estimate")?;
            estimating = estimating.min(thread_cpu_time().saturating_sub(started));
            changes = estimate.changes.len();
        }
        print(
            "outlook",
            estimating.as_secs_f64() * 1e3,
            "ms",
            "below 50 at 1,000 nodes",
            json!({
                "nodes": nodes,
                "waiting": waiting,
                "changes": changes,
                "copy_ms": copying.as_secs_f64() * 1e3,
            }),
        );
    }
    Ok(())
}

fn thread_cpu_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::new(
        time.tv_sec.try_into().unwrap_or(0),
        time.tv_nsec.try_into().unwrap_or(0),
    )
}

fn first_queued_gang(state: &State) -> Option<RunId> {
    state
        .live()
        .iter()
        .filter_map(|id| state.runs().get(id))
        .find(|run| run.attempts.is_empty() && run.spec.nodes > 1)
        .map(|run| run.id)
}

/// Builds a cluster with one idle GPU on every second node, and queued multi-node runs that need entire nodes.
fn full_cluster(nodes: usize) -> anyhow::Result<DryRun> {
    let mut simulation = DryRun::new(State::default(), 1);
    for node in 0..nodes {
        apply(
            &mut simulation,
            Command::RegisterNode(commands::RegisterNode {
                description: Box::new(description(node)?),
            }),
        )?;
    }
    for node in 0..nodes {
        let gpus = GPUS_PER_NODE - u32::try_from(node % 2)?;
        submit(&mut simulation, gpus, 1)?;
    }
    while !simulation.place().placements.is_empty() {}
    for _ in 0..nodes * WAITING_PER_NODE {
        submit(&mut simulation, GPUS_PER_NODE, 4)?;
    }
    simulation.advance_to(HOUR_US);
    Ok(simulation)
}

fn submit(simulation: &mut DryRun, gpus: u32, nodes: u32) -> anyhow::Result<()> {
    let spec: WorkloadSpec = serde_json::from_value(json!({
        "name": "bench", "command": ["true"], "environment": {}, "gpus": gpus, "nodes": nodes,
        "tags": {"team": "bench"}, "priority": 0, "retries": 0,
    }))?;
    apply(
        simulation,
        Command::Submit(commands::Submit {
            spec: Box::new(spec),
            tenant: TenantName::default_tenant(),
            user: UserName::new("bench")?,
            role: None,
        }),
    )
}

fn apply(simulation: &mut DryRun, command: Command) -> anyhow::Result<()> {
    for event in simulation.apply(command) {
        if let Event::Rejected { refusal: rejection } = event {
            anyhow::bail!("command rejected: {}", rejection.message);
        }
    }
    Ok(())
}

fn description(number: usize) -> anyhow::Result<NodeDescription> {
    let name = format!("node-{number}");
    let devices: Vec<_> = (0..GPUS_PER_NODE)
        .map(|index| {
            json!({
                "id": format!("{name}-gpu-{index}"), "index": index, "model": "A100-80G",
                "memory_mib": 81_920, "simulated": true,
            })
        })
        .collect();
    Ok(serde_json::from_value(json!({
        "name": name, "pool": "default", "boot_id": "boot", "devices": devices,
        "cpu_milli": 128_000, "memory_mib": 1 << 20, "runtimes": ["process"],
        "agent_version": "0.1.0",
    }))?)
}
