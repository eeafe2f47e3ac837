//! A run that detects whether two of its attempts overlap, and measures the gap between them.
//!
//! Each attempt takes a file lock, which the kernel releases only when all of the attempt's processes have exited. If
//! the lock is already held, the attempt and the run fail with [`OVERLAP_EXIT_CODE`].

use crate::{Platform, eventually};
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};

/// Exit code of an attempt that started while another was still running.
pub const OVERLAP_EXIT_CODE: i64 = 9;

pub struct OverlapProbe {
    pub id: String,
    /// File that lists the attempts that acquired the lock, one per line.
    holders: PathBuf,
}

impl OverlapProbe {
    /// Submits a run that fails if two of its attempts overlap. It prefers `pool` and falls back to the default pool.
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

    /// Waits until attempt `number` has started and taken the probe's file lock. Panics if two attempts overlapped.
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

    /// Returns the number of attempts that have started and taken the probe's file lock.
    pub fn attempts(&self) -> usize {
        fs::read_to_string(&self.holders).map_or(0, |holders| holders.lines().count())
    }

    /// Returns the milliseconds from an attempt's end to the next one's start. Test nodes share a clock.
    pub fn gap_ms(&self, (ended_on, number): (&Path, u32), started_on: &Path) -> f64 {
        let at_us = |node: &Path, attempt: u32, file: &str| {
            let folder = format!("attempts/{}-{attempt}-0", self.id);
            let path = node.join(folder).join(file);
            // Wait for the timestamp, because an attempt may acquire the lock before its start is recorded.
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
