//! The disk operations of garbage collection.

use super::inventory::{BlobId, Inventory};
use platform_spec::is_sha256;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// Returns the paths of a blob and of its quarantined copy.
fn paths(folder: &Path, sha256: &str) -> [PathBuf; 2] {
    let path = folder.join(&sha256[..2]).join(&sha256[2..]);
    [path.clone(), path.with_extension("damaged")]
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

pub(super) fn list(folder: &Path) -> io::Result<Vec<(BlobId, u64, u64)>> {
    let inventory = Inventory::read(folder)?;
    let mut listed = Vec::new();
    for blob in inventory.stored.union(&inventory.damaged) {
        let [intact, damaged] = paths(folder, &hex::encode(blob));
        let path = if inventory.stored.contains(blob) {
            intact
        } else {
            damaged
        };
        if let Some(metadata) = if_found(path.metadata())? {
            let modified = metadata
                .modified()?
                .duration_since(UNIX_EPOCH)
                .unwrap_or_default();
            listed.push((*blob, metadata.len(), modified.as_micros() as u64));
        }
    }
    Ok(listed)
}

/// Renames each file into `scratch` under the guard, and unlinks it afterwards, which can take seconds.
pub(super) fn remove(
    folder: &Path,
    scratch: &Path,
    hashes: &[String],
    guard: impl Fn(&str, &dyn Fn() -> io::Result<()>) -> io::Result<()>,
) -> io::Result<()> {
    fs::create_dir_all(scratch)?;
    let mut changed = BTreeSet::new();
    for sha256 in hashes.iter().filter(|sha256| is_sha256(sha256)) {
        let removed = scratch.join(sha256);
        for path in paths(folder, sha256) {
            if path.try_exists()? {
                guard(sha256, &|| if_found(fs::rename(&path, &removed)).map(drop))?;
                changed.insert(folder.join(&sha256[..2]));
            }
            if_found(fs::remove_file(&removed))?;
        }
    }
    // Sync, so that a power loss does not bring back a file that was reported as erased.
    changed
        .iter()
        .try_for_each(|shard| File::open(shard)?.sync_all())
}
