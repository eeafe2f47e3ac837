//! When runs last asked for images, and which of those that this agent has pulled go. An image for GPUs has ten gigabytes
//! and more, and nobody else removes them.

use crate::daemon::client::Engine;
use crate::daemon::images::surplus;
use agent_host::disk::replace;
use sha2::{Digest, Sha256};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use std::{fs, io};

/// A file for each image, which is as old as its last use.
#[derive(Debug)]
pub(crate) struct Uses {
    folder: PathBuf,
}

impl Uses {
    pub(crate) fn new(folder: PathBuf) -> Self {
        Self { folder }
    }

    fn name(image: &str) -> String {
        hex::encode(&Sha256::digest(image)[..16])
    }

    /// Notes that a run asks for an image now.
    pub(crate) fn note(&self, image: &str) -> io::Result<()> {
        self.write(image, image)
    }

    fn write(&self, image: &str, known: &str) -> io::Result<()> {
        fs::create_dir_all(&self.folder)?;
        replace(&self.folder, &Self::name(image), known.as_bytes())
    }

    /// What was written down of an image, its name first.
    fn known(&self, image: &str) -> Option<String> {
        fs::read_to_string(self.folder.join(Self::name(image))).ok()
    }

    /// How long no run has asked for an image; none: no run ever has.
    pub(crate) fn unused(&self, image: &str, now: SystemTime) -> Option<Duration> {
        let file = fs::metadata(self.folder.join(Self::name(image))).ok()?;
        let used = file.modified().ok()?;
        Some(now.duration_since(used).unwrap_or_default())
    }

    /// Forgets an image that is gone.
    pub(crate) fn forget(&self, image: &str) {
        let _ = fs::remove_file(self.folder.join(Self::name(image)));
    }
}

/// Those that this agent has pulled.
#[derive(Debug)]
pub(crate) struct Pulled {
    uses: Uses,
    limit: usize,
}

impl Pulled {
    /// Those of the agent with this folder, of which so many are kept.
    pub(crate) fn of(agent: &Path, limit: usize) -> Self {
        let uses = Uses::new(agent.join("images"));
        Self { uses, limit }
    }

    /// Notes that a run asked for an image, if this agent has pulled it. One that was pulled just now is told with its id.
    pub(crate) fn note(&self, image: &str, new: Option<&str>) -> io::Result<()> {
        let known = match new {
            Some(id) => Some(format!("{image}\n{id}")),
            None => self.uses.known(image),
        };
        known.map_or(Ok(()), |known| self.uses.write(image, &known))
    }

    /// Whether this agent has pulled the image with this id by this name.
    pub(crate) fn has(&self, image: &str, id: &str) -> bool {
        let known = self.uses.known(image);
        known.is_some_and(|known| known.lines().nth(1) == Some(id))
    }

    /// Removes those past the limit that nobody asks for, the longest unused first. One that a container uses stays.
    pub(crate) async fn evict(&self, engine: &Engine) {
        for image in self.surplus(SystemTime::now()).unwrap_or_default() {
            match engine.remove_image(&image).await {
                Ok(true) => self.uses.forget(&image),
                // A run has it still.
                Ok(false) => {}
                Err(error) => tracing::warn!(image, %error, "cannot remove an old image"),
            }
        }
    }

    fn surplus(&self, now: SystemTime) -> io::Result<Vec<String>> {
        let mut known = Vec::new();
        for entry in fs::read_dir(&self.uses.folder)? {
            let entry = entry?;
            let unused = now.duration_since(entry.metadata()?.modified()?);
            known.push((entry.path(), unused.unwrap_or_default()));
        }
        known.sort_by_key(|(_, unused)| *unused);
        let surplus = surplus(known, self.limit).rev();
        let name = |file| {
            let known: String = fs::read_to_string(file)?;
            Ok(known.lines().next().unwrap_or_default().to_owned())
        };
        surplus.map(name).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_images_that_were_pulled_those_go_that_nobody_asks_for_any_more() {
        let agent = tempfile::tempdir().unwrap();
        let pulled = Pulled::of(agent.path(), 1);
        for image in ["a:1", "b:1", "c:1"] {
            pulled.note(image, Some("sha256:1")).unwrap();
        }
        // Somebody else's is left alone.
        pulled.note("theirs:1", None).unwrap();
        let surplus = |hours: u64| {
            let now = SystemTime::now() + Duration::from_secs(hours * 3600);
            pulled.surplus(now).unwrap()
        };
        assert_eq!(surplus(23), [""; 0]);
        assert_eq!(surplus(25), ["a:1", "b:1"]);
        pulled.note("a:1", None).unwrap();
        assert_eq!(surplus(25), ["b:1", "c:1"]);
    }

    #[test]
    fn a_name_means_what_was_pulled_until_somebody_builds_another_image_of_it() {
        let agent = tempfile::tempdir().unwrap();
        let pulled = Pulled::of(agent.path(), 1);
        assert!(!pulled.has("a:latest", "sha256:1"));
        pulled.note("a:latest", Some("sha256:1")).unwrap();
        pulled.note("a:latest", None).unwrap();
        assert!(pulled.has("a:latest", "sha256:1"));
        assert!(!pulled.has("a:latest", "sha256:2"));
    }
}
