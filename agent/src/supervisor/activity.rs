//! Reports when each running workload last logged, reported or saved. The leader decides whether a run has stalled, because
//! only it sees all of the run's nodes.

use super::workspace_use::{self, ProcessScanner};
use crate::checkpoints::SNAPSHOT_STATE;
use crate::session::convert::key_to_wire;
use agent_core::Key;
use agent_host::{beneath, tree};
use agent_runtime::attempt::{Attempt, logs, state};
use platform_proto::agent::{Activity, MemberActivity, ProbeFailure};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

/// A workload's log size and the times of its last journal and checkpoint writes. Any change counts as progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fingerprint {
    Run {
        log_bytes: u64,
        journal_modified_us: u64,
        snapshot_modified: Option<SystemTime>,
    },
    /// When it was last used. An IDE writes to its log even if nobody uses it.
    Workspace(Option<SystemTime>),
    /// Reported only for its failed probes. It never counts as active, so it cannot stall.
    Replica,
}

impl Fingerprint {
    pub(super) fn of(attempt: &Attempt) -> Self {
        if attempt.is_workspace() {
            return Self::Workspace(workspace_use::last_used(attempt));
        }
        if attempt.assignment.workload.serves {
            return Self::Replica;
        }

        let (own_journal, mut journal_modified_us) = (attempt.device_journal(), 0);
        if let Ok(Some(spool)) = beneath::root(&attempt.spool()) {
            tree::walk(&spool, Path::new(""), |path, metadata| {
                if path
                    .extension()
                    .is_some_and(|extension| extension == "ndjson")
                {
                    journal_modified_us =
                        journal_modified_us.max(tree::Stamp::of(metadata).modified_us);
                }
                metadata.is_dir()
                    && path.iter().count() <= 2
                    && path != own_journal
                    && !path.ends_with("files")
            });
        }
        let snapshot = state::folder(&attempt.folder)
            .join(SNAPSHOT_STATE)
            .metadata();
        Self::Run {
            log_bytes: logs::output_bytes(&attempt.log()).unwrap_or(0),
            journal_modified_us,
            snapshot_modified: snapshot.and_then(|metadata| metadata.modified()).ok(),
        }
    }
}

#[derive(Debug)]
struct ActivityHistory {
    fingerprint: Fingerprint,
    /// When the workload's output last changed. `Instant` does not advance while the machine is suspended.
    changed: Instant,
    longest_pause: Duration,
    active_polls: u32,
}

#[derive(Debug, Default)]
pub(super) struct ActivityTracker {
    ranks: BTreeMap<Key, ActivityHistory>,
    pub(super) is_polling: bool,
    pub(super) scanner: Arc<Mutex<ProcessScanner>>,
}

impl ActivityTracker {
    /// Records the current state of each rank's output, and returns the activity report for the coordinator.
    pub(super) fn record(
        &mut self,
        polled: BTreeMap<Key, Fingerprint>,
        probe_failure: impl Fn(Key) -> Option<ProbeFailure>,
    ) -> Activity {
        let now = Instant::now();
        self.is_polling = false;
        self.ranks.retain(|key, _| polled.contains_key(key));
        let report = |(key, fingerprint)| {
            let first = ActivityHistory {
                fingerprint,
                changed: now,
                longest_pause: Duration::ZERO,
                active_polls: 0,
            };
            let history = self.ranks.entry(key).or_insert(first);
            if history.fingerprint != fingerprint {
                // The time before the first activity is start-up and does not count as a pause.
                if history.active_polls > 0 {
                    history.longest_pause = history.longest_pause.max(now - history.changed);
                }
                (history.fingerprint, history.changed) = (fingerprint, now);
                history.active_polls = history.active_polls.saturating_add(1);
            }
            MemberActivity {
                key: Some(key_to_wire(key)),
                quiet_us: (now - history.changed).as_micros() as u64,
                longest_pause_us: history.longest_pause.as_micros() as u64,
                active_polls: history.active_polls,
                probe_failure: probe_failure(key),
            }
        };
        let members = polled.into_iter().map(report).collect();
        Activity { members }
    }
}
