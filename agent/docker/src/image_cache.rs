//! Tracks image use and evicts the images that this agent pulled. GPU images often exceed 10 GB.

use crate::daemon::client::Daemon;
use crate::daemon::images::evictable;
use agent_host::disk::replace;
use sha2::{Digest, Sha256};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use std::{fs, io};

/// Stores one file per image, whose modification time is the image's last use.
#[derive(Debug)]
pub(crate) struct ImageUsage {
    folder: PathBuf,
}

impl ImageUsage {
    pub(crate) fn new(folder: PathBuf) -> Self {
        Self { folder }
    }

    fn name(image: &str) -> String {
        hex::encode(&Sha256::digest(image)[..16])
    }

    pub(crate) fn record_use(&self, image: &str) -> io::Result<()> {
        self.write(image, image)
    }

    fn write(&self, image: &str, record: &str) -> io::Result<()> {
        fs::create_dir_all(&self.folder)?;
        replace(&self.folder, &Self::name(image), record.as_bytes())
    }

    /// Reads an image's record. The first line is its name.
    fn read(&self, image: &str) -> Option<String> {
        fs::read_to_string(self.folder.join(Self::name(image))).ok()
    }

    /// Returns the time since an image was last used, or `None` if it never was.
    pub(crate) fn idle_time(&self, image: &str, now: SystemTime) -> Option<Duration> {
        let file = fs::metadata(self.folder.join(Self::name(image))).ok()?;
        let used = file.modified().ok()?;
        Some(now.duration_since(used).unwrap_or_default())
    }

    pub(crate) fn forget(&self, image: &str) {
        let _ = fs::remove_file(self.folder.join(Self::name(image)));
    }
}

/// The images that this agent has pulled.
#[derive(Debug)]
pub(crate) struct PulledImages {
    usage: ImageUsage,
    limit: usize,
}

impl PulledImages {
    pub(crate) fn of(agent: &Path, limit: usize) -> Self {
        let usage = ImageUsage::new(agent.join("images"));
        Self { usage, limit }
    }

    /// Records a use if this agent pulled the image. `new` is the id of an image that was just pulled.
    pub(crate) fn record_use(&self, image: &str, new: Option<&str>) -> io::Result<()> {
        let record = match new {
            Some(id) => Some(format!("{image}\n{id}")),
            None => self.usage.read(image),
        };
        record.map_or(Ok(()), |record| self.usage.write(image, &record))
    }

    pub(crate) fn has(&self, image: &str, id: &str) -> bool {
        let record = self.usage.read(image);
        record.is_some_and(|record| record.lines().nth(1) == Some(id))
    }

    /// Removes idle images that this agent pulled if there are more than `limit`, least recently used first.
    pub(crate) async fn evict(&self, daemon: &Daemon) {
        for image in self.evictable(SystemTime::now()).unwrap_or_default() {
            match daemon.remove_image(&image).await {
                Ok(true) => self.usage.forget(&image),
                // Keep the image, because a container still uses it.
                Ok(false) => {}
                Err(error) => tracing::warn!(image, %error, "failed to evict an image"),
            }
        }
    }

    fn evictable(&self, now: SystemTime) -> io::Result<Vec<String>> {
        let mut entries = Vec::new();
        for entry in fs::read_dir(&self.usage.folder)? {
            let entry = entry?;
            let idle_time = now.duration_since(entry.metadata()?.modified()?);
            entries.push((entry.path(), idle_time.unwrap_or_default()));
        }
        entries.sort_by_key(|(_, idle_time)| *idle_time);
        let evictable = evictable(entries, self.limit).rev();
        let name = |file| {
            let entries: String = fs::read_to_string(file)?;
            Ok(entries.lines().next().unwrap_or_default().to_owned())
        };
        evictable.map(name).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evicts_least_recently_used_pulled_images() {
        let agent = tempfile::tempdir().unwrap();
        let pulled = PulledImages::of(agent.path(), 1);
        for image in ["a:1", "b:1", "c:1"] {
            pulled.record_use(image, Some("sha256:1")).unwrap();
        }
        // An image that this agent did not pull is ignored.
        pulled.record_use("theirs:1", None).unwrap();
        let evictable = |hours: u64| {
            let now = SystemTime::now() + Duration::from_secs(hours * 3600);
            pulled.evictable(now).unwrap()
        };
        assert_eq!(evictable(23), [""; 0]);
        assert_eq!(evictable(25), ["a:1", "b:1"]);
        pulled.record_use("a:1", None).unwrap();
        assert_eq!(evictable(25), ["b:1", "c:1"]);
    }

    #[test]
    fn image_counts_as_pulled_only_while_id_matches() {
        let agent = tempfile::tempdir().unwrap();
        let pulled = PulledImages::of(agent.path(), 1);
        assert!(!pulled.has("a:latest", "sha256:1"));
        pulled.record_use("a:latest", Some("sha256:1")).unwrap();
        pulled.record_use("a:latest", None).unwrap();
        assert!(pulled.has("a:latest", "sha256:1"));
        assert!(!pulled.has("a:latest", "sha256:2"));
    }
}
