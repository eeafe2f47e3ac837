//! Measures snapshot time, submit latency during a snapshot, and restart time, with up to 10,000 live runs.
//!
//! Usage: `recovery [ENDED_RUNS]` (default 1,000,000). Runs with 1 %, 10 % and 100 % of the ended runs to show how the
//! cost scales. Uses one coordinator's log on a real disk, without networking.

use anyhow::{Context as _, Result};
use coordinator_core::commands::{self, Command};
use coordinator_core::state::Event;
use coordinator_driver::{DriverConfig, DriverHandle, start};
use platform_benches::{node, print, spec, three_sizes};
use platform_spec::{RunId, TenantName, UserName, WorkloadSpec};
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const ENDED_RUNS: u64 = 1_000_000;
const LIVE_RUNS: u64 = 10_000;
const IN_FLIGHT: u64 = 2_048;

#[tokio::main]
async fn main() -> Result<()> {
    for ended in three_sizes(ENDED_RUNS)? {
        measure(ended, LIVE_RUNS.min(ended)).await?;
    }
    Ok(())
}

fn submit(spec: &WorkloadSpec) -> Result<Command> {
    Ok(Command::Submit(commands::Submit {
        spec: Box::new(spec.clone()),
        tenant: TenantName::default_tenant(),
        user: UserName::new("ana")?,
        role: None,
    }))
}

/// Submits `runs` runs, and cancels each one if `cancelled` is set.
async fn fill(driver: &DriverHandle, runs: u64, cancelled: bool) -> Result<()> {
    let mut callers = tokio::task::JoinSet::new();
    for caller in 0..IN_FLIGHT.min(runs) {
        let driver = driver.clone();
        let share = runs / IN_FLIGHT.min(runs) + u64::from(caller < runs % IN_FLIGHT.min(runs));
        callers.spawn(async move {
            let spec = spec()?;
            for _ in 0..share {
                let run = submit_one(&driver, &spec).await?;
                if cancelled {
                    let command = Command::Cancel(commands::Cancel { run, reason: None });
                    driver.propose("user:ana", None, command).await?;
                }
            }
            anyhow::Ok(())
        });
    }
    while let Some(done) = callers.join_next().await {
        done??;
    }
    Ok(())
}

async fn submit_one(driver: &DriverHandle, spec: &WorkloadSpec) -> Result<RunId> {
    let applied = driver.propose("user:ana", None, submit(spec)?).await?;
    let queued = applied.events.iter().find_map(|event| match event {
        Event::RunQueued { run, .. } => Some(*run),
        _ => None,
    });
    queued.with_context(|| format!("not queued: {:?}", applied.events))
}

/// Runs `work` while submitting runs continuously. Returns its result and the maximum submit latency.
async fn with_concurrent_submits<T>(
    driver: &DriverHandle,
    work: impl Future<Output = T>,
) -> Result<(T, Duration)> {
    let running = Arc::new(AtomicBool::new(true));
    let (submitter, still_running) = (driver.clone(), Arc::clone(&running));
    let submitting = tokio::spawn(async move {
        let (spec, mut max_latency) = (spec()?, Duration::ZERO);
        while still_running.load(Ordering::Relaxed) {
            let started = Instant::now();
            submit_one(&submitter, &spec).await?;
            max_latency = max_latency.max(started.elapsed());
        }
        anyhow::Ok(max_latency)
    });
    let done = work.await;
    running.store(false, Ordering::Relaxed);
    Ok((done, submitting.await??))
}

async fn measure(ended: u64, live: u64) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let config = || {
        let mut config = DriverConfig::new(folder.path());
        // Disable automatic snapshots, so that none is taken while the state is filled.
        config.snapshot_after_entries = u64::MAX;
        config.snapshot_after_bytes = u64::MAX;
        config
    };
    let (driver, thread) = start(config())?;
    let description = Box::new(node(1)?);
    driver
        .propose(
            "agent:node-1",
            None,
            Command::RegisterNode(commands::RegisterNode { description }),
        )
        .await?;
    let filling = Instant::now();
    fill(&driver, ended, true).await?;
    fill(&driver, live, false).await?;
    let entries = driver.applied_index();
    let filled = filling.elapsed();
    // The first snapshot writes everything; the second shows the steady-state cost.
    let first = Instant::now();
    driver.snapshot().await?;
    let first = first.elapsed();
    fill(&driver, live / 10, true).await?;

    let second = Instant::now();
    let (file, max_latency) = with_concurrent_submits(&driver, driver.snapshot()).await?;
    let (file, second) = (file?, second.elapsed());
    // Baseline: submit for the same duration without a snapshot, to measure stalls caused by the disk alone.
    let ((), baseline) = with_concurrent_submits(&driver, tokio::time::sleep(second)).await?;
    let bytes = file.metadata()?.len();
    drop((driver, thread));
    let restoring = Instant::now();
    let (driver, _thread) = start(config())?;
    let restored = restoring.elapsed();
    print(
        "recovery",
        restored.as_secs_f64(),
        "s to start from a snapshot",
        "grows no faster than the runs",
        json!({
            "ended_runs": ended,
            "live_runs": live,
            "snapshot_mib": bytes as f64 / f64::from(1 << 20),
            "snapshot_s": second.as_secs_f64(),
            "first_snapshot_s": first.as_secs_f64(),
            "longest_submit_meanwhile_ms": max_latency.as_secs_f64() * 1000.0,
            "longest_submit_without_ms": baseline.as_secs_f64() * 1000.0,
            "entries": entries,
            "entries_per_second": entries as f64 / filled.as_secs_f64(),
            "applied_index": driver.applied_index(),
        }),
    );
    Ok(())
}
