//! Writers that go on while a store breaks: the load of the fault tests. Each notes what was acknowledged to it, so that a
//! test can compare that with what is there afterwards.

use futures::future::join_all;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Between two writes of one writer, so that the store has the processor.
const WRITE_INTERVAL: Duration = Duration::from_millis(1);
/// How long writers may wait for their next answers.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Answers to each writer that show that something holds, and did not only end.
const MIN_RESPONSES: u64 = 6;

/// What a store says to a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteOutcome {
    /// It keeps every record of this writer up to this one.
    Acknowledged(u64),
    /// It keeps nothing of this write, which may be tried again.
    Rejected,
    /// It can take no more, or has lost what it had acknowledged, and says why. The writer ends.
    Failed(String),
}

/// What one writer was told.
#[derive(Default)]
struct WriterStats {
    acknowledged: AtomicU64,
    rejected: AtomicU64,
    failed: OnceLock<String>,
}

/// Writers, and what they were told.
pub struct Load {
    writers: Vec<WriterStats>,
    is_done: AtomicBool,
}

impl Load {
    /// Writes without end while `fault` breaks the store. `write` is given the number of a writer, from 0, and of its
    /// next record, from 1.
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

    /// The last record that was acknowledged, by writer.
    pub fn acknowledged(&self) -> Vec<u64> {
        let acknowledged = self.writers.iter().map(|stats| &stats.acknowledged);
        acknowledged
            .map(|acknowledged| acknowledged.load(Ordering::SeqCst))
            .collect()
    }

    /// Why writers ended.
    pub fn failures(&self) -> Vec<String> {
        let failures = self.writers.iter().filter_map(|stats| stats.failed.get());
        failures.cloned().collect()
    }

    /// Waits until several more records of each writer are acknowledged.
    pub async fn wait_for_acks(&self) {
        self.wait_for_progress("acknowledged", |stats| {
            stats.acknowledged.load(Ordering::SeqCst)
        })
        .await;
    }

    /// Waits until several more writes of each writer are refused.
    pub async fn wait_for_rejections(&self) {
        self.wait_for_progress("rejected", |stats| stats.rejected.load(Ordering::SeqCst))
            .await;
    }

    /// Waits until each writer has had several more answers of whatever kind, or has ended.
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
