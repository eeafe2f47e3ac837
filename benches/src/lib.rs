//! Shared benchmark code: JSON output, API clients, and machine baselines for reporting results as ratios.

mod client;
mod cluster;
mod inputs;
mod peers;

pub use client::Connection;
pub use cluster::Coordinators;
pub use inputs::{GPUS_PER_NODE, node, spec};
pub use peers::{cpu_seconds, fdatasync_per_second, spawn_per_second};

use anyhow::Result;
use serde_json::{Map, Value};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The allocator that the `platform` binary uses, so that in-process results are representative.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Returns a number that is unique within this process, for idempotency keys.
pub fn next_key() -> u64 {
    static KEYS: AtomicU64 = AtomicU64::new(0);
    KEYS.fetch_add(1, Ordering::Relaxed)
}

/// Runs `call` in a loop on `callers` tasks while `running` returns true. Returns the sorted latencies.
///
/// # Errors
///
/// Returns the first error of any call.
pub async fn time_calls<Fut: Future<Output = Result<()>> + Send>(
    callers: usize,
    running: impl Fn() -> bool + Clone + Send + 'static,
    call: impl Fn(usize) -> Fut + Clone + Send + 'static,
) -> Result<Vec<Duration>> {
    let mut tasks = tokio::task::JoinSet::new();
    for caller in 0..callers {
        let (running, call) = (running.clone(), call.clone());
        tasks.spawn(async move {
            let mut times = Vec::new();
            while running() {
                let started = Instant::now();
                call(caller).await?;
                times.push(started.elapsed());
            }
            anyhow::Ok(times)
        });
    }
    let mut times = Vec::new();
    while let Some(done) = tasks.join_next().await {
        times.extend(done??);
    }
    times.sort();
    Ok(times)
}

/// Returns 1 %, 10 % and 100 % of the size in the first command-line argument, which defaults to `max`.
///
/// # Errors
///
/// Fails if the argument is not a number.
pub fn three_sizes(max: u64) -> Result<[u64; 3]> {
    let argument = std::env::args().nth(1);
    let max = argument.map_or(Ok(max), |text| text.parse())?;
    Ok([max / 100, max / 10, max])
}

/// Prints a benchmark result as one JSON line, including the fields of `details`.
pub fn print(bench: &str, value: f64, unit: &str, target: &str, details: Value) {
    let mut line = Map::new();
    line.insert("bench".to_owned(), bench.into());
    line.insert("value".to_owned(), rounded(value));
    line.insert("unit".to_owned(), unit.into());
    line.insert("aim".to_owned(), target.into());
    if let Value::Object(details) = details {
        for (name, value) in details {
            let value = value
                .as_f64()
                .filter(|_| value.is_f64())
                .map_or(value, rounded);
            line.insert(name, value);
        }
    }
    println!("{}", Value::Object(line));
}

fn rounded(value: f64) -> Value {
    // Round to three decimal places, since no measurement is more precise.
    Value::from((value * 1000.0).round() / 1000.0)
}

/// Returns the given quantile (0 to 1) of the sorted durations, in milliseconds.
pub fn percentile_ms(sorted: &[Duration], quantile: f64) -> f64 {
    let index = ((sorted.len() as f64 - 1.0) * quantile).round() as usize;
    sorted
        .get(index)
        .map_or(f64::NAN, |time| time.as_secs_f64() * 1000.0)
}
