//! Deletes this coordinator's copies of the files that have a tombstone.

use crate::DriverHandle;
use coordinator_tracking::{BlobError, BlobStore};

/// Waits until the log is applied up to `index`, then deletes by the state. So a late request, such as one from a
/// deposed leader, cannot delete a file whose tombstone this coordinator has seen removed.
pub async fn sweep_disk(
    driver: &DriverHandle,
    store: &BlobStore,
    index: u64,
) -> Result<(), BlobError> {
    let mut applied = driver.watch();
    if applied.wait_for(|applied| *applied >= index).await.is_err() {
        return Err(BlobError::Unavailable(
            "the coordinator is stopping".to_owned(),
        ));
    }
    let (driver, store) = (driver.clone(), store.clone());
    let sweeping = tokio::task::spawn_blocking(move || {
        let hashes: Vec<String> =
            driver.read(|state| state.storage().tombstones.keys().cloned().collect());
        store.remove_guarded(&hashes, |sha256, remove| {
            driver.read(
                |state| match state.storage().tombstones.contains_key(sha256) {
                    true => remove(),
                    false => Ok(()),
                },
            )
        })
    });
    sweeping.await.map_err(std::io::Error::from)?
}
