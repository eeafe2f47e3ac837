//! Decides from the activity that nodes report whether a run has stalled. A hung collective keeps its GPUs at 100 %, so the
//! idle rule cannot see it.
//!
//! Often only rank 0 logs, so a run is quiet only if all its nodes are. A node that does not report is never taken as quiet.

use coordinator_core::commands::NoteStall;
use coordinator_core::runs::Run;
use platform_spec::{RankKey, RankPhase};

/// A run is stalled after this multiple of its longest pause.
const PACE_FACTOR: u64 = 10;
/// Pairs of active polls and the quiet time required for a stall. Runs with little history get more time.
const MIN_QUIET_US: [(u32, u64); 2] = [(10, 120_000_000), (3, 600_000_000)];

/// When a run last logged, reported or saved on one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Activity {
    /// Time since the last activity, in microseconds.
    pub quiet_us: u64,
    /// Longest pause that was followed by activity.
    pub longest_pause_us: u64,
    /// Number of polls that found activity.
    pub active_polls: u32,
}

/// Returns a command that updates the run's stall status, or `None` if the status is current.
pub fn check(run: &Run, activity: impl Fn(RankKey) -> Option<Activity>) -> Option<NoteStall> {
    let attempt = run
        .last_attempt()
        .filter(|attempt| attempt.stopping.is_none())?;
    let live = (0..)
        .zip(&attempt.members)
        .filter(|(_, member)| member.phase != RankPhase::Ended);
    let reports: Vec<Activity> = live
        .map(|(member, _)| {
            activity(RankKey {
                run: run.id,
                attempt: attempt.number,
                member,
            })
        })
        .collect::<Option<_>>()?;
    let quiet_us = reports.iter().map(|report| report.quiet_us).min()?;
    let busiest = reports.iter().max_by_key(|report| report.active_polls)?;
    // A pipeline is quiet while it waits for its steps.
    let is_stalled = run.spec.launch.pipeline.is_none()
        && quiet_us >= busiest.longest_pause_us.saturating_mul(PACE_FACTOR)
        && MIN_QUIET_US
            .iter()
            .any(|(polls, min_us)| busiest.active_polls >= *polls && quiet_us >= *min_us);
    let note = |quiet_us| {
        Some(NoteStall {
            run: run.id,
            attempt: attempt.number,
            quiet_us,
        })
    };
    match attempt.stalled_since_us {
        _ if run.exceeds_stall_timeout(quiet_us) => note(Some(quiet_us)),
        None if is_stalled => note(Some(quiet_us)),
        // A restarted agent resets its quiet time, so recovery also requires a poll that found activity.
        Some(_)
            if !is_stalled
                && reports
                    .iter()
                    .any(|report| report.quiet_us == quiet_us && report.active_polls > 0) =>
        {
            note(None)
        }
        _ => None,
    }
}
