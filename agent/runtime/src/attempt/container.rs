//! The attempt's `container.json`. It is written before the start, so that a removed container is not started again,
//! and it holds the start time for time limits.

use super::{LaunchFailure, storage_failure};
use agent_core::{Key, Now, Observation};
use agent_host::{clock, disk};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::path::Path;
use std::{fs, io};

const FILE: &str = "container.json";

/// The record on disk of when a container started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerRecord {
    pub container: String,
    /// Start time, on `CLOCK_BOOTTIME`.
    pub started_boottime_us: u64,
    pub(crate) started_at_us: u64,
    /// Whether the times are those of the start request rather than the actual start.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_asked_for: bool,
}

impl ContainerRecord {
    pub fn requested(container: &str) -> Self {
        Self {
            is_asked_for: true,
            ..Self::now(container)
        }
    }

    /// Applies the daemon's start time, so that start-up latency does not count as run time. The result is never
    /// earlier than the request, even if the clock was stepped.
    pub fn started(self, actual: Option<Now>) -> Self {
        let Some(started) = actual.filter(|_| self.is_asked_for) else {
            return self;
        };
        Self {
            started_boottime_us: started.boottime_us.max(self.started_boottime_us),
            started_at_us: started.wall_us.max(self.started_at_us),
            is_asked_for: false,
            ..self
        }
    }

    /// Creates a record, dated now, for a container that was found without a record.
    pub fn now(container: &str) -> Self {
        let now = clock::now();
        Self {
            container: container.to_owned(),
            started_boottime_us: now.boottime_us,
            started_at_us: now.wall_us,
            is_asked_for: false,
        }
    }

    /// Converts the record to a `Running` observation.
    pub fn running(&self) -> Observation {
        Observation::Running {
            started_boottime_us: self.started_boottime_us,
            at_us: self.started_at_us,
        }
    }

    /// Reads the container id from an attempt's folder, without querying the daemon.
    pub fn container_of(folder: &Path) -> Option<String> {
        Some(Self::read(folder).ok()??.container)
    }

    /// Reads the record from an attempt's folder, if there is one.
    pub fn read(folder: &Path) -> Result<Option<Self>, LaunchFailure> {
        let path = folder.join(FILE);
        let text = match fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(storage_failure(&path, &error)),
        };
        // Treat invalid content as an error. It cannot be a partial write, because the file is replaced atomically.
        serde_json::from_slice(&text).map(Some).map_err(|error| {
            LaunchFailure::node(format!("failed to parse {}: {error}", path.display()))
        })
    }

    pub fn write(&self, folder: &Path) -> Result<(), LaunchFailure> {
        let write = || disk::replace(folder, FILE, &serde_json::to_vec(self)?);
        write().map_err(|error| storage_failure(&folder.join(FILE), &error))
    }

    pub fn remove(folder: &Path) {
        // Ignore errors: at worst, a leftover record makes a later start report the container as lost.
        let _ = fs::remove_file(folder.join(FILE));
    }
}

pub fn key_from_labels(labels: &HashMap<String, String>) -> Option<Key> {
    let [run, attempt, rank] =
        ["run", "attempt", "member"].map(|name| labels.get(&format!("platform.{name}")));
    format!("{}-{}-{}", run?, attempt?, rank?).parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_latency_does_not_count_as_run_time() {
        let at = |us: u64| Now {
            boottime_us: us,
            wall_us: 1_000 + us,
        };
        let requested = ContainerRecord {
            container: "c".to_owned(),
            started_boottime_us: 50,
            started_at_us: 1_050,
            is_asked_for: true,
        };
        let started = requested.clone().started(Some(at(90)));
        assert_eq!(started.started_boottime_us, 90);
        assert_eq!(started.started_at_us, 1_090);
        // A second start time from the daemon is ignored, because the wall clock may have jumped since.
        assert_eq!(started.clone().started(Some(at(95))), started);
        assert_eq!(requested.started(Some(at(10))).started_boottime_us, 50);
    }
}
