//! Deletes the copies of files that have a tombstone, and removes the tombstones once no copy is left.

use super::collector::{CollectError, Collector, FILES_PER_COMMAND, Swept, TOMBSTONE_LIFETIME_US};
use crate::blobs::guard::DELETE_LIFETIME;
use coordinator_driver::peers::sweep_disk;
use coordinator_tracking::BlobError;
use futures::future::join_all;
use platform_proto::peer::SweepBlobsRequest;
use platform_spec::LEADER;
use platform_spec::storage::StorageChange;
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

/// A peer that takes longer goes on deleting, and is asked again later.
const PEER_TIMEOUT: Duration = Duration::from_secs(10);
/// Must be shorter than `DELETE_LIFETIME`.
const DELETE_TIMEOUT: Duration = Duration::from_secs(10);
const CONCURRENT_DELETES: usize = 16;

impl Collector {
    /// Deletes the remaining copies. Returns the coordinators that could not be reached.
    pub(super) async fn sweep(&self) -> Result<Vec<u64>, CollectError> {
        let mut swept = self.swept.lock().await;
        if self
            .driver
            .read(|state| state.storage().tombstones.is_empty())
        {
            *swept = Swept::default();
            return Ok(Vec::new());
        }
        // Start with the disks, because files move from there to the bucket.
        let pending = self.sweep_disks(&mut swept).await?;
        self.sweep_bucket(&mut swept).await?;
        Ok(pending)
    }

    async fn sweep_disks(&self, swept: &mut Swept) -> Result<Vec<u64>, BlobError> {
        let (index, mut pending) = self.driver.read(|state| {
            (
                state.index(),
                Vec::from_iter(state.cluster().coordinators.keys().copied()),
            )
        });
        if !swept.coordinators.contains(&self.own_id) {
            sweep_disk(&self.driver, &self.blobs.local, index).await?;
            swept.coordinators.insert(self.own_id);
        }
        let mut requests = Vec::new();
        for (peer, mut client) in self.blobs.clients() {
            if !swept.coordinators.contains(&peer) {
                requests.push(async move {
                    let response = timeout(
                        PEER_TIMEOUT,
                        client.sweep_blobs(SweepBlobsRequest { index }),
                    )
                    .await;
                    matches!(response, Ok(Ok(_))).then_some(peer)
                });
            }
        }
        swept
            .coordinators
            .extend(join_all(requests).await.into_iter().flatten());
        pending.retain(|id| !swept.coordinators.contains(id));
        Ok(pending)
    }

    /// A bucket cannot check tombstones. So each batch is sent shortly after a majority has confirmed this leader, and
    /// an upload of a deleted file waits until unanswered requests have expired.
    async fn sweep_bucket(&self, swept: &mut Swept) -> Result<(), CollectError> {
        let remaining: Vec<String> = self.driver.read(|state| {
            let deleted = state
                .storage()
                .tombstones
                .keys()
                .filter(|_| state.cluster().bucket.is_some());
            deleted
                .filter(|sha256| !swept.in_bucket.contains(*sha256))
                .cloned()
                .collect()
        });
        let guard = self.blobs.guard();
        for batch in remaining.chunks(CONCURRENT_DELETES) {
            let Some(bucket) = self.blobs.owned_bucket().await? else {
                return Ok(());
            };
            let _changing = guard.changes.lock().await;
            let started = Instant::now();
            self.driver.linearize().await?;
            if guard.memory().term.is_none() || started.elapsed() >= DELETE_TIMEOUT {
                return Err(CollectError::NewLeader);
            }
            let previous_end =
                std::mem::replace(&mut guard.memory().deletes_end, started + DELETE_LIFETIME);
            let mut deletes = Vec::new();
            for sha256 in batch {
                if guard.is_deleted(sha256) {
                    deletes.push(bucket.delete(sha256));
                }
            }
            let results = timeout_at(started + DELETE_TIMEOUT, join_all(deletes)).await;
            let results = results.map_err(|_| {
                BlobError::Unavailable(format!("{}: a deletion timed out", bucket.url()))
            })?;
            results.into_iter().collect::<Result<(), _>>()?;
            guard.memory().deletes_end = previous_end;
            swept.in_bucket.extend(batch.iter().cloned());
        }
        Ok(())
    }

    /// Sweeps once more, for copies that were in flight the first time, and removes the old tombstones.
    pub(super) async fn expire_tombstones(&self) -> Result<(), CollectError> {
        let guard = self.blobs.guard();
        let before_us = guard.now_us().saturating_sub(TOMBSTONE_LIFETIME_US);
        // Keep collections out, so that none of these tombstones is replaced by a new one meanwhile.
        let Ok(_collecting) = self.collecting.try_lock() else {
            return Ok(());
        };
        let expired: Vec<String> = self.driver.read(|state| {
            let old = state
                .storage()
                .tombstones
                .iter()
                .filter(|(_, at_us)| **at_us < before_us);
            old.map(|(sha256, _)| sha256.clone()).collect()
        });
        if expired.is_empty() || guard.memory().deletes_end > Instant::now() {
            return Ok(());
        }
        self.swept.lock().await.forget(&expired);
        if self.sweep().await?.is_empty() {
            for batch in expired.chunks(FILES_PER_COMMAND) {
                let _changing = guard.changes.lock().await;
                guard
                    .commit(LEADER, StorageChange::RemoveTombstones(batch.to_vec()))
                    .await?;
            }
        }
        Ok(())
    }
}
