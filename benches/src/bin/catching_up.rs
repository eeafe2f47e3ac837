//! Measures how long a restarted coordinator takes to catch up with the other two, and submit latency meanwhile.
//!
//! Usage: `catching_up [ENTRIES]` (default 1,000,000). Runs with 1 %, 10 % and 100 % of the entries to show how the
//! cost scales. Half of the entries submit a run and half cancel it.

use anyhow::{Context as _, Result};
use platform_benches::{Coordinators, next_key, percentile_ms, print, three_sizes, time_calls};
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

const ENTRIES: u64 = 1_000_000;
const WRITERS: u64 = 128;
/// Number of clients that keep submitting runs while the restarted coordinator catches up.
const BACKGROUND_CLIENTS: usize = 8;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[tokio::main]
async fn main() -> Result<()> {
    for entries in three_sizes(ENTRIES)? {
        measure(entries).await?;
    }
    Ok(())
}

async fn submit_and_cancel(coordinators: &Coordinators, runs: u64) -> Result<()> {
    let remaining = Arc::new(AtomicU64::new(runs));
    let mut writers = tokio::task::JoinSet::new();
    for writer in 0..WRITERS {
        let (coordinators, remaining) = (coordinators.clone(), Arc::clone(&remaining));
        writers.spawn(async move {
            let take = |remaining: u64| remaining.checked_sub(1);
            while remaining
                .fetch_update(Ordering::Relaxed, Ordering::Relaxed, take)
                .is_ok()
            {
                let run = coordinators.submit(writer as usize, next_key()).await?;
                coordinators.cancel(writer as usize, &run).await?;
            }
            anyhow::Ok(())
        });
    }
    while let Some(done) = writers.join_next().await {
        done??;
    }
    Ok(())
}

async fn measure(entries: u64) -> Result<()> {
    let coordinators = Coordinators::start().await?;
    let follower = coordinators
        .with(|cluster| {
            let leader = cluster.leader();
            let follower = leader % 3 + 1;
            cluster.kill(follower);
            follower
        })
        .await?;
    let writing = Instant::now();
    submit_and_cancel(&coordinators, entries / 2).await?;
    let written = writing.elapsed();
    let status = coordinators.with(move |cluster| cluster.status_of(follower));
    let status = status.await?.context("no status")?;
    let behind = status["behind_entries"]
        .as_u64()
        .context("status has no behind_entries")?;

    let running = Arc::new(AtomicBool::new(true));
    let (target, still_running) = (coordinators.clone(), Arc::clone(&running));
    let submit = move |caller| {
        let coordinators = target.clone();
        async move { coordinators.submit(caller, next_key()).await.map(drop) }
    };
    let loaded = time_calls(
        BACKGROUND_CLIENTS,
        move || still_running.load(Ordering::Relaxed),
        submit,
    );
    let loaded = tokio::spawn(loaded);
    let restarted = Instant::now();
    coordinators
        .with(move |cluster| cluster.restart(follower))
        .await?;
    while !coordinators
        .with(move |cluster| cluster.is_caught_up(follower))
        .await?
    {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let caught_up = restarted.elapsed();
    running.store(false, Ordering::Relaxed);
    let times = loaded.await??;
    print(
        "catching_up",
        caught_up.as_secs_f64(),
        "s to catch up",
        "grows no faster than the entries",
        json!({
            "entries_behind": behind,
            "entries_per_second_before": entries as f64 / written.as_secs_f64(),
            "submits_meanwhile": times.len(),
            "submit_p50_ms": percentile_ms(&times, 0.5),
            "submit_p99_ms": percentile_ms(&times, 0.99),
            "submit_max_ms": percentile_ms(&times, 1.0),
        }),
    );
    Ok(())
}
