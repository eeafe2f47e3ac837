//! Write load for fault injection tests. Each writer records its acknowledged writes, so that a test can compare them
//! with the store's contents afterwards.

use futures::future::join_all;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Delay between a writer's writes, which leaves CPU time for the store.
const WRITE_INTERVAL: Duration = Duration::from_millis(1);
/// Maximum time to wait for the writers to make progress.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Number of further responses per writer that the `wait_for_*` methods wait for.
const MIN_RESPONSES: u64 = 6;

/// A store's response to a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteOutcome {
    /// All of the writer's records up to this number are stored.
    Acknowledged(u64),
    /// Nothing was stored, and the write can be retried.
    Rejected,
    /// The store failed permanently or lost acknowledged data. The writer stops.
    Failed(String),
}

#[derive(Default)]
struct WriterStats {
    acknowledged: AtomicU64,
    rejected: AtomicU64,
    failed: OnceLock<String>,
}

/// A set of concurrent writers and their results.
pub struct Load {
    writers: Vec<WriterStats>,
    is_done: AtomicBool,
}

impl Load {
    /// Writes continuously while `fault` runs. `write` gets the writer index (from 0) and record number (from 1).
    pub async fn during(
        writers: usize,
        write: impl AsyncFn(usize, u64) -> WriteOutcome,
        fault: impl AsyncFnOnce(&Self),
    ) -> Self {
        let load = Self {
            writers: (0..writers).map(|_| WriterStats::default()).collect(),
            is_done: AtomicBool::new(false),
        };
        let writing = (0..writers).map(|writer| load.write(writer, &write));
        futures::join!(join_all(writing), async {
            load.wait_for_acks().await;
            fault(&load).await;
            load.is_done.store(true, Ordering::SeqCst);
        });
        load
    }

    async fn write(&self, writer: usize, write: &impl AsyncFn(usize, u64) -> WriteOutcome) {
        let stats = &self.writers[writer];
        while !self.is_done.load(Ordering::SeqCst) {
            match write(writer, stats.acknowledged.load(Ordering::SeqCst) + 1).await {
                WriteOutcome::Acknowledged(through) => {
                    stats.acknowledged.store(through, Ordering::SeqCst)
                }
                WriteOutcome::Rejected => {
                    stats.rejected.fetch_add(1, Ordering::SeqCst);
                }
                WriteOutcome::Failed(reason) => {
                    let _ = stats.failed.set(reason);
                    return;
                }
            }
            tokio::time::sleep(WRITE_INTERVAL).await;
        }
    }

    /// Returns each writer's last acknowledged record number.
    pub fn acknowledged(&self) -> Vec<u64> {
        let acknowledged = self.writers.iter().map(|stats| &stats.acknowledged);
        acknowledged
            .map(|acknowledged| acknowledged.load(Ordering::SeqCst))
            .collect()
    }

    /// Returns the errors that stopped writers.
    pub fn failures(&self) -> Vec<String> {
        let failures = self.writers.iter().filter_map(|stats| stats.failed.get());
        failures.cloned().collect()
    }

    /// Waits until the store has acknowledged several more records from each writer.
    pub async fn wait_for_acks(&self) {
        self.wait_for_progress("acknowledged", |stats| {
            stats.acknowledged.load(Ordering::SeqCst)
        })
        .await;
    }

    /// Waits until several more writes of each writer are rejected.
    pub async fn wait_for_rejections(&self) {
        self.wait_for_progress("rejected", |stats| stats.rejected.load(Ordering::SeqCst))
            .await;
    }

    /// Waits until each writer has received several more responses of any kind, or has stopped.
    pub async fn wait_for_responses(&self) {
        self.wait_for_progress("completed", |stats| match stats.failed.get() {
            Some(_) => u64::MAX,
            None => {
                stats.acknowledged.load(Ordering::SeqCst) + stats.rejected.load(Ordering::SeqCst)
            }
        })
        .await;
    }

    async fn wait_for_progress(&self, what: &str, count: impl Fn(&WriterStats) -> u64) {
        let counts = || self.writers.iter().map(&count).collect::<Vec<_>>();
        let (before, started) = (counts(), Instant::now());
        let has_more = |(now, before): (u64, &u64)| now >= before.saturating_add(MIN_RESPONSES);
        while !counts().into_iter().zip(&before).all(has_more) {
            assert!(
                started.elapsed() < TIMEOUT,
                "timed out waiting for {what} writes: before {before:?}, now {:?}; failures: {:?}",
                counts(),
                self.failures()
            );
            tokio::time::sleep(WRITE_INTERVAL).await;
        }
    }
}
