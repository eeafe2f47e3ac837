//! Combines a run's limit for each attempt with its limit over all attempts. Agents enforce only the result.

use super::run::{EndKind, RankEnd, Run};
use platform_spec::{WorkloadSpec, duration_ms};

impl Run {
    /// Returns the time limit of the active attempt, or else of the next one.
    pub fn time_limit_ms(&self) -> Option<u64> {
        self.time_limit_with_ms(&self.spec)
    }

    /// Returns what [`Self::time_limit_ms`] would be if the run had `spec`.
    pub(super) fn time_limit_with_ms(&self, spec: &WorkloadSpec) -> Option<u64> {
        let Some(total_ms) = spec.total_time_limit_ms else {
            return spec.time_limit_ms;
        };

        // Agents read a limit of 0 as unlimited.
        let left_ms = total_ms.saturating_sub(self.past_run_time_ms()).max(1);
        Some(left_ms.min(spec.time_limit_ms.unwrap_or(u64::MAX)))
    }

    /// Returns how long the ended attempts ran, without their preparation.
    pub(super) fn past_run_time_ms(&self) -> u64 {
        let attempts = self.attempts.iter();
        attempts
            .filter_map(|attempt| {
                Some(attempt.ended_us?.saturating_sub(attempt.started_us?) / 1000)
            })
            .fold(0, u64::saturating_add)
    }

    /// Returns when the last attempt reaches `limit_ms`. One that has not started is assumed to start at `now_us`.
    pub(super) fn reaches_limit_us(&self, limit_ms: u64, now_us: u64) -> u64 {
        let started_us = self.last_attempt().and_then(|attempt| attempt.started_us);
        started_us
            .unwrap_or(now_us)
            .saturating_add(limit_ms.saturating_mul(1000))
    }

    /// Whether the active attempt may use all that is left of the total time limit.
    pub(super) fn is_bound_by_total(&self) -> bool {
        self.spec.total_time_limit_ms.is_some_and(|total_ms| {
            Some(total_ms.saturating_sub(self.past_run_time_ms())) <= self.time_limit_ms()
        })
    }

    /// If the attempt that has just ended used up the total time limit, records that as its end and returns `true`.
    ///
    /// The log learns of a start late, so its sum is slightly short. An agent's timeout therefore decides if
    /// `was_bound_by_total`, or the run would get another attempt of a few milliseconds.
    pub(super) fn expire_total_time_limit(&mut self, was_bound_by_total: bool) -> bool {
        let Some(total_ms) = self.spec.total_time_limit_ms else {
            return false;
        };
        let timed_out = self
            .last_end()
            .is_some_and(|end| end.kind == EndKind::TimeLimit);
        let is_used_up = (timed_out && was_bound_by_total) || self.past_run_time_ms() >= total_ms;

        if is_used_up && let Some(attempt) = self.attempts.last_mut() {
            attempt.end = Some(RankEnd {
                kind: EndKind::TimeLimit,
                message: format!(
                    "the total of {} over all attempts is used up",
                    duration_ms(total_ms)
                ),
            });
        }
        is_used_up
    }
}
