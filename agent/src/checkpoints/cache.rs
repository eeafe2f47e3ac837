//! Caches a run's last uploaded checkpoint, so that an attempt that resumes on this node need not download it.
//!
//! This is separate from the blob cache, which all tenants share, because the workload may still have these files open.
//! Only a run that resumes from the run that wrote an entry gets it. Any failure only causes a download.
//!
//! Entries were verified during upload and are not hashed again. Instead, their modification time is set to zero, so
//! that a later write is noticed. Entries are not synced to disk, so a restarted agent clears the cache.

use agent_host::beneath;
use cap_std::fs::Dir;
use platform_spec::checkpoints::CheckpointFile;
use platform_spec::is_sha256;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

const FOLDER: &str = "snapshots";
/// Minimum size of a cached checkpoint file. Smaller files are quick to download again.
const MIN_FILE_BYTES: u64 = 8 << 20;
const MAX_AGE: Duration = Duration::from_secs(30 * 60);
/// The ranks of a run write the shards of one checkpoint within this time. Older entries are superseded.
const SAME_SAVE_WINDOW: Duration = Duration::from_secs(60);
/// Minimum ratio of free disk space to cache size.
const FREE_FACTOR: u64 = 4;
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

/// The node's cache of recently uploaded checkpoint files: a folder of files named `run-17.SHA256`.
#[derive(Debug, Clone)]
pub(crate) struct SnapshotCache {
    folder: PathBuf,
}

impl SnapshotCache {
    pub(crate) fn new(agent_folder: &Path) -> Self {
        Self {
            folder: agent_folder.join(FOLDER),
        }
    }

    /// Deletes a previous agent's entries, which a power loss may have corrupted.
    pub(crate) fn clear(&self) -> io::Result<()> {
        beneath::remove_folder(&self.folder)
    }

    /// Links uploaded snapshot files into the cache. `source` has them under their SHA-256.
    pub(crate) fn add(&self, run: &str, source: &Dir, files: &[CheckpointFile]) {
        let link = |file: &CheckpointFile| {
            fs::create_dir_all(&self.folder)?;
            beneath::open(source, &file.sha256)?.set_modified(UNIX_EPOCH)?;
            source.hard_link(
                &file.sha256,
                &self.open()?,
                format!("{run}.{}", file.sha256),
            )
        };
        for file in files.iter().filter(|file| is_cacheable(file)) {
            if let Err(error) = link(file) {
                tracing::debug!(run, %error, "snapshot not cached");
            }
        }
    }

    /// Moves a cached checkpoint file to `name` in `target` and opens it. `None` if not cached, or modified since.
    pub(super) fn take(
        &self,
        run: &str,
        file: &CheckpointFile,
        target: &Dir,
        name: &str,
    ) -> Option<File> {
        let cache = self.open().ok().filter(|_| is_cacheable(file))?;
        cache
            .rename(format!("{run}.{}", file.sha256), target, name)
            .ok()?;
        let is_unchanged = target.symlink_metadata(name).is_ok_and(|metadata| {
            metadata.is_file()
                && metadata.len() == file.size_bytes
                && metadata
                    .modified()
                    .is_ok_and(|at| at.into_std() == UNIX_EPOCH)
        });
        let opened = beneath::open(target, name).ok().filter(|_| is_unchanged);
        if opened.is_none() {
            let _ = target.remove_file(name);
        }
        opened
    }

    pub(crate) async fn sweep_periodically(self) {
        loop {
            let cache = self.clone();
            let _ = tokio::task::spawn_blocking(move || cache.sweep()).await;
            tokio::time::sleep(SWEEP_INTERVAL).await;
        }
    }

    fn sweep(&self) -> io::Result<()> {
        let describe = |entry: fs::DirEntry| {
            let metadata = entry.metadata().ok()?;
            let added = UNIX_EPOCH + Duration::from_secs(metadata.ctime().try_into().ok()?);
            Some((
                added.elapsed().unwrap_or_default(),
                metadata.len(),
                entry.path(),
            ))
        };
        let entries = fs::read_dir(&self.folder)?.flatten().filter_map(describe);
        let disk = rustix::fs::statvfs(&self.folder)?;
        for path in select_evictions(
            entries.collect(),
            disk.f_bavail.saturating_mul(disk.f_frsize) / FREE_FACTOR,
        ) {
            let _ = fs::remove_file(path);
        }
        Ok(())
    }

    fn open(&self) -> io::Result<Dir> {
        beneath::root(&self.folder)?.ok_or(io::ErrorKind::NotFound.into())
    }
}

/// Returns the paths to evict, given each entry's age, size and path.
fn select_evictions(
    mut entries: Vec<(Duration, u64, PathBuf)>,
    mut budget_bytes: u64,
) -> Vec<PathBuf> {
    entries.sort();
    let (mut newest, mut evicted) = (BTreeMap::new(), Vec::new());
    for (age, size_bytes, path) in entries {
        let is_superseded =
            age > *newest.entry(path.with_extension("")).or_insert(age) + SAME_SAVE_WINDOW;
        if is_superseded || age >= MAX_AGE || size_bytes > budget_bytes {
            evicted.push(path);
        } else {
            budget_bytes -= size_bytes;
        }
    }
    evicted
}

fn is_cacheable(file: &CheckpointFile) -> bool {
    file.size_bytes >= MIN_FILE_BYTES && is_sha256(&file.sha256)
}

#[cfg(test)]
mod tests {
    use super::*;
    use agent_host::tree::copy_hashed;

    #[test]
    fn cached_checkpoint_file_is_returned_only_to_its_run_and_only_if_intact() {
        let folder = tempfile::tempdir().unwrap();
        let (cache, dir) = (
            SnapshotCache::new(folder.path()),
            beneath::root(folder.path()).unwrap().unwrap(),
        );
        let content = vec![7; MIN_FILE_BYTES as usize];
        let (sha256, size_bytes) = copy_hashed(&content[..], io::sink()).unwrap();
        dir.write(&sha256, &content).unwrap();
        let files = [CheckpointFile {
            sha256,
            size_bytes,
            ..CheckpointFile::default()
        }];
        cache.add("run-1", &dir, &files);
        assert!(cache.take("run-2", &files[0], &dir, "a").is_none());
        assert!(cache.take("run-1", &files[0], &dir, "a").is_some());
        assert!(dir.read("a").unwrap() == content);

        cache.add("run-1", &dir, &files);
        dir.write(&files[0].sha256, vec![8; content.len()]).unwrap();
        assert!(cache.take("run-1", &files[0], &dir, "b").is_none());
        assert!(!dir.exists("b"));
    }

    #[test]
    fn evicts_superseded_expired_and_oversized_entries() {
        let entries = [
            ("run-1.new", 0, 10),
            ("run-1.shard", 20, 10),
            ("run-1.superseded", 300, 10),
            ("run-2.last", 300, 10),
            ("run-3.large", 400, 71),
            ("run-4.expired", 1800, 10),
        ];
        let entries =
            entries.map(|(name, age, size)| (Duration::from_secs(age), size, name.into()));
        assert_eq!(
            select_evictions(entries.into(), 100),
            ["run-1.superseded", "run-3.large", "run-4.expired"].map(PathBuf::from)
        );
    }
}
