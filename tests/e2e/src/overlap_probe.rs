//! A run that shows whether two attempts of it ever lived at once, and how far apart they were.
//!
//! Each attempt takes a lock that the kernel gives back only when all that has it open is gone. One that
//! finds it taken ends with [`TAKEN`], and so does the run.

use crate::{Platform, eventually};
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};

/// Exit code of an attempt that another was still alive beside.
pub const OVERLAP_EXIT_CODE: i64 = 9;

/// One such run.
pub struct OverlapProbe {
    /// Its id.
    pub id: String,
    /// Numbers of the attempts that had the lock, one a line.
    holders: PathBuf,
}

impl OverlapProbe {
    /// Submits it: first for one pool, then for the default one.
    pub fn submit(
        platform: &Platform,
        name: &str,
        pool: &str,
        on_disconnect: Value,
    ) -> OverlapProbe {
        let lock = platform.folder().join(format!("{name}.lock"));
        let holders = platform.folder().join(format!("{name}.held"));
        let script = format!(
            "echo $PLATFORM_ATTEMPT >> '{}'; exec sleep 1000",
            holders.display()
        );
        let spec = json!({
            "name": name,
            "command": [
                "flock", "--nonblock", "--conflict-exit-code", OVERLAP_EXIT_CODE.to_string(), lock,
                "sh", "-c", script
            ],
            "gpus": 1,
            "pool": pool,
            "fallback_pools": ["default"],
            "on_disconnect": on_disconnect,
            "tags": {"team": "nlp"},
        });
        let id = platform.submit(name, &spec);
        OverlapProbe { id, holders }
    }

    /// Waits until this attempt has the lock. No other may have ended because it was taken.
    #[track_caller]
    pub fn wait_for_attempt(&self, platform: &Platform, number: u32) {
        let line = number.to_string();
        eventually(
            &format!("attempt {number} of {} is running", self.id),
            || {
                let run = platform.run(&self.id);
                assert_ne!(
                    run["exit_code"], OVERLAP_EXIT_CODE,
                    "two attempts overlapped"
                );
                let holders = fs::read_to_string(&self.holders).ok()?;
                (holders.lines().last() == Some(&line)).then_some(())
            },
        );
    }

    /// The attempts that have had the lock so far.
    pub fn attempts(&self) -> usize {
        fs::read_to_string(&self.holders).map_or(0, |holders| holders.lines().count())
    }

    /// Milliseconds from the end of an attempt on one node to the start of the next on another; both
    /// have the same clock here.
    pub fn gap_ms(&self, (ended_on, number): (&Path, u32), started_on: &Path) -> f64 {
        let at_us = |node: &Path, attempt: u32, file: &str| {
            let folder = format!("attempts/{}-{attempt}-0", self.id);
            let path = node.join(folder).join(file);
            // An attempt may have its lock before its start is written down.
            eventually(&format!("{} contains a timestamp", path.display()), || {
                let record: Value = serde_json::from_slice(&fs::read(&path).ok()?).ok()?;
                record["at_us"].as_f64()
            })
        };
        let ended_us = at_us(ended_on, number, "exit.json");
        let started_us = at_us(started_on, number + 1, "started.json");
        (started_us - ended_us) / 1000.0
    }
}
