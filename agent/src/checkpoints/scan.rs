//! Lists a checkpoint folder by kind of entry.

use super::completeness::{self, Listing};
use agent_host::tree::{self, Stamp};
use cap_std::fs::Dir;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

#[derive(Debug, Default)]
pub(super) struct Scan {
    pub(super) files: Listing,
    pub(super) logs: Listing,
    /// Symlinks to folders, such as `latest`, with their targets. A symlink to a file is treated as a regular file.
    pub(super) links: BTreeMap<String, String>,
    /// Entries that cannot be copied.
    pub(super) skipped: Vec<PathBuf>,
}

impl Scan {
    /// Scans `folder`. Files in `logs` are treated as logs regardless of their names.
    pub(super) fn read(work: &Dir, folder: &str, logs: &BTreeSet<String>) -> Self {
        let mut scan = Self::default();
        let unreadable = tree::walk(work, Path::new(folder), |path, metadata| {
            if !metadata.is_dir() && scan.add(work, path, logs).is_none() {
                scan.skipped.push(path.to_owned());
            }
            metadata.is_dir()
        });
        scan.skipped.extend(unreadable);
        scan
    }

    fn add(&mut self, work: &Dir, path: &Path, logs: &BTreeSet<String>) -> Option<()> {
        let (name, metadata) = (path.to_str()?.to_owned(), work.metadata(path).ok()?);
        if metadata.is_dir() {
            self.links
                .insert(name, work.read_link(path).ok()?.to_str()?.to_owned());
        } else if !metadata.is_file() {
            return None;
        } else if completeness::is_log(&name) || logs.contains(&name) {
            self.logs.insert(name, Stamp::of(&metadata));
        } else {
            self.files.insert(name, Stamp::of(&metadata));
        }
        Some(())
    }
}
