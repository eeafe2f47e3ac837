//! Copies the outbox (records in the replicated state that await export) to the tracking store, in order and exactly
//! once, then acknowledges them. While the store is down, records accumulate and scheduling continues.

use super::context::Leader;
use coordinator_core::commands::{self, Command};
use platform_spec::OutboxRecord;
use std::time::Duration;

const MAX_BATCH_RECORDS: usize = 4_096;
/// Pause between exports, so that small changes share a transaction.
const BATCH_DELAY: Duration = Duration::from_millis(50);
const RETRY_DELAY: Duration = Duration::from_secs(2);

pub async fn run(leader: &Leader) {
    let mut applied = leader.driver.watch();
    loop {
        applied.borrow_and_update();
        let (batch, waiting): (Vec<OutboxRecord>, usize) = leader.read(|state| {
            (
                state
                    .outbox()
                    .iter()
                    .take(MAX_BATCH_RECORDS)
                    .cloned()
                    .collect(),
                state.outbox().len(),
            )
        });
        metrics::gauge!("coordinator_outbox_records").set(waiting as f64);
        if batch.is_empty() {
            if applied.changed().await.is_err() {
                return;
            }
            continue;
        }
        match leader.tracking.export(&batch).await {
            Ok(through) => {
                let command = Command::AcknowledgeOutbox(commands::AcknowledgeOutbox { through });
                leader.propose_batched(command).await;
                tokio::time::sleep(BATCH_DELAY).await;
            }
            Err(error) => {
                tracing::warn!(%error, waiting, "failed to export pending records to the tracking store; will retry");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}
