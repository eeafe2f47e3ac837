//! Replaces replicas that keep failing their probes.
//!
//! A busy replica fails probes too, and restarting it makes an overload worse. Three rules guard against that:
//!
//! 1. Gateways send nothing new to an unready replica, so a busy one catches up. It is spared while it sends responses,
//!    or works on a request that is within the request timeout.
//! 2. A release loses at most a quarter of its replicas at a time. The next round does not wait for the replacements,
//!    which may never start.
//! 3. A replacement gets twice the timeout of the replica that it replaces, up to a limit.

use coordinator_core::commands::ReplaceReplica;
use coordinator_core::deployments::Release;
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use platform_spec::{ModelName, NodeName, PRODUCTION_LEVEL, RankPhase, RunId, duration};
use std::collections::BTreeMap;

const SECOND_US: u64 = 1_000_000;
/// How long responses excuse failed probes, unless the request timeout is longer. An event stream may never end.
const MAX_BUSY_US: u64 = 600 * SECOND_US;
const MAX_ROUND_INTERVAL_US: u64 = 30 * SECOND_US;
/// Number of rounds in which a release that is completely dead is replaced.
const ROUNDS: usize = 4;
const MAX_DOUBLINGS: usize = 3;
/// Time after a release's last replacement at which its back-off ends.
const BACKOFF_RESET_US: u64 = 600 * SECOND_US;
/// Twice the time limit of a validation, which loads the model too. Services have their own start timeout.
const MODEL_START_TIMEOUT_US: u64 = 3600 * SECOND_US;
const REASON_PREFIX: &str = "it failed its health check for ";

/// An agent's report on a replica that is not ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProbeFailure {
    /// Time since the first of the failed probes began.
    pub failing_us: u64,
    /// The part of that time since the replica last sent response data.
    pub silent_us: u64,
    /// Whether the replica may be working on a request.
    pub has_work: bool,
}

impl ProbeFailure {
    fn is_fatal(self, timeout_us: u64, request_timeout_us: u64) -> bool {
        let max_silent_us = if self.has_work {
            timeout_us.max(request_timeout_us)
        } else {
            timeout_us
        };
        let max_failing_us = timeout_us.saturating_add(MAX_BUSY_US.max(request_timeout_us));
        self.silent_us >= max_silent_us || self.failing_us >= max_failing_us
    }
}

/// Returns whether the monitor has stopped this run, which then has no requests left to finish.
pub fn was_declared_dead(run: &Run) -> bool {
    let reason = run
        .cancelled
        .as_ref()
        .and_then(|cancelled| cancelled.reason.as_ref());
    reason.is_some_and(|reason| reason.starts_with(REASON_PREFIX))
}

/// The leader's memory of unhealthy replicas. A failover resets the back-off.
#[derive(Debug, Default)]
pub struct Monitor {
    releases: BTreeMap<(ModelName, u64), History>,
}

impl Monitor {
    /// Returns the replacements to propose now. `reported` returns a node's current report on a replica.
    pub fn check(
        &mut self,
        state: &State,
        now_us: u64,
        reported: impl Fn(RunId, &NodeName) -> Option<ProbeFailure>,
    ) -> Vec<ReplaceReplica> {
        let mut commands = Vec::new();
        if state.rules() < PRODUCTION_LEVEL {
            return commands;
        }

        let mut previous = std::mem::take(&mut self.releases);
        for (model, deployment) in state.deployments() {
            for (&version, release) in &deployment.releases {
                let Some(limits) = Limits::of(release) else {
                    continue;
                };
                let runs = release.runs.iter().filter_map(|id| state.runs().get(id));
                let suspects: Vec<_> = runs
                    .filter_map(|run| Suspect::of(run, release, now_us, &reported))
                    .collect();

                let key = (model.clone(), version);
                let mut history = previous.remove(&key).unwrap_or_default();
                for (run, reason) in history.select(&suspects, limits, now_us) {
                    commands.push(ReplaceReplica {
                        model: model.clone(),
                        version,
                        run,
                        reason,
                    });
                }
                self.releases.insert(key, history);
            }
        }
        commands
    }
}

#[derive(Debug, Clone, Copy)]
struct Limits {
    timeout_us: u64,
    request_timeout_us: u64,
    replicas: usize,
    newest_run: RunId,
}

impl Limits {
    /// Returns `None` if the release has no replicas that may be replaced.
    fn of(release: &Release) -> Option<Self> {
        Some(Self {
            timeout_us: release.spec.unhealthy_timeout_ms()?.saturating_mul(1000),
            request_timeout_us: release.spec.request_timeout_ms().saturating_mul(1000),
            replicas: release.replicas as usize,
            newest_run: *release.runs.last()?,
        })
    }
}

/// A running replica that should be ready, and is not.
#[derive(Debug, Clone, Copy)]
struct Suspect<'a> {
    run: RunId,
    report: Option<ProbeFailure>,
    cause: &'a str,
}

impl<'a> Suspect<'a> {
    fn of(
        run: &'a Run,
        release: &Release,
        now_us: u64,
        reported: impl Fn(RunId, &NodeName) -> Option<ProbeFailure>,
    ) -> Option<Self> {
        let rank = run.live_ranks().next()?;
        if rank.phase != RankPhase::Running
            || rank.endpoint.is_some()
            || run.stop_reason().is_some()
        {
            return None;
        }

        let running_us = now_us.saturating_sub(run.last_attempt()?.started_us?);
        let default_cause = match (rank.ready_us, release.spec.service()) {
            (Some(_), Some(_)) => "its readiness probe fails",
            (Some(_), None) => "GET /v2/health/ready fails",
            (None, None) if running_us >= MODEL_START_TIMEOUT_US => {
                "GET /v2/health/ready has never succeeded"
            }
            (None, _) => return None,
        };
        Some(Self {
            run: run.id,
            report: reported(run.id, &rank.node),
            cause: rank.detail.as_deref().unwrap_or(default_cause),
        })
    }
}

/// The recent failures of one release.
#[derive(Debug, Default)]
struct History {
    /// Since when each suspect has had no report, as on an older or a disconnected agent.
    unreported_since_us: BTreeMap<RunId, u64>,
    last_round_us: Option<u64>,
    /// The release's newest run at each doubling of the timeout. A doubling applies only to later runs, so replicas
    /// that fail together do not delay each other.
    doublings: Vec<RunId>,
}

impl History {
    /// Returns the suspects to replace now, each with the reason.
    fn select(
        &mut self,
        suspects: &[Suspect<'_>],
        limits: Limits,
        now_us: u64,
    ) -> Vec<(RunId, String)> {
        let since_round_us = self
            .last_round_us
            .map_or(u64::MAX, |at_us| now_us.saturating_sub(at_us));
        if suspects.is_empty() && since_round_us >= BACKOFF_RESET_US {
            self.doublings.clear();
        }

        let mut dead = self.find_dead(suspects, limits, now_us);
        if since_round_us < limits.timeout_us.min(MAX_ROUND_INTERVAL_US) {
            return Vec::new();
        }
        dead.truncate(limits.replicas.div_ceil(ROUNDS).max(1));

        if let Some((newest_dead, _)) = dead.last() {
            self.last_round_us = Some(now_us);
            if Some(newest_dead) > self.doublings.last() && self.doublings.len() < MAX_DOUBLINGS {
                self.doublings.push(limits.newest_run);
            }
        }
        dead
    }

    fn find_dead(
        &mut self,
        suspects: &[Suspect<'_>],
        limits: Limits,
        now_us: u64,
    ) -> Vec<(RunId, String)> {
        let unreported = std::mem::take(&mut self.unreported_since_us);
        let mut dead = Vec::new();
        for suspect in suspects {
            // Without a report, assume that the replica has just begun a request.
            let failure = suspect.report.unwrap_or_else(|| {
                let since_us = unreported.get(&suspect.run).copied().unwrap_or(now_us);
                self.unreported_since_us.insert(suspect.run, since_us);
                let failing_us = now_us.saturating_sub(since_us);
                ProbeFailure {
                    failing_us,
                    silent_us: failing_us,
                    has_work: true,
                }
            });

            let doublings = self.doublings.partition_point(|run| *run < suspect.run);
            let timeout_us = limits.timeout_us.saturating_mul(1 << doublings);
            if failure.is_fatal(timeout_us, limits.request_timeout_us) {
                let time = duration(failure.failing_us);
                dead.push((
                    suspect.run,
                    format!("{REASON_PREFIX}{time}: {}", suspect.cause),
                ));
            }
        }
        dead
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A release with the default timeouts, which is polled once a second.
    struct Fleet {
        history: History,
        limits: Limits,
        now_us: u64,
    }

    impl Fleet {
        fn new(replicas: usize) -> Self {
            let limits = Limits {
                timeout_us: 30 * SECOND_US,
                request_timeout_us: 60 * SECOND_US,
                replicas,
                newest_run: RunId(replicas as u64),
            };
            Self {
                history: History::default(),
                limits,
                now_us: 0,
            }
        }

        /// Makes `runs` fail from now on, and returns after how many seconds each is replaced.
        fn fail(
            &mut self,
            runs: impl IntoIterator<Item = u64>,
            report: impl Fn(u64) -> Option<ProbeFailure>,
        ) -> Vec<u64> {
            let mut suspects: Vec<_> = runs.into_iter().map(suspect).collect();
            let mut seconds = Vec::new();
            for second in 0..3600 {
                self.now_us += SECOND_US;
                for suspect in &mut suspects {
                    suspect.report = report(second);
                }
                for (run, reason) in self.history.select(&suspects, self.limits, self.now_us) {
                    assert!(reason.ends_with(": GET /health returned 500"), "{reason}");
                    suspects.retain(|suspect| suspect.run != run);
                    self.limits.newest_run.0 += 1;
                    seconds.push(second);
                }
                if suspects.is_empty() {
                    break;
                }
            }
            seconds
        }

        fn stay_healthy(&mut self, time_us: u64) {
            self.now_us += time_us;
            assert!(
                self.history
                    .select(&[], self.limits, self.now_us)
                    .is_empty()
            );
        }
    }

    fn suspect(run: u64) -> Suspect<'static> {
        Suspect {
            run: RunId(run),
            report: None,
            cause: "GET /health returned 500",
        }
    }

    fn report(failing_s: u64, silent_s: u64, has_work: bool) -> ProbeFailure {
        ProbeFailure {
            failing_us: failing_s * SECOND_US,
            silent_us: silent_s * SECOND_US,
            has_work,
        }
    }

    #[test]
    fn request_in_flight_gets_its_timeout() {
        assert_eq!(Fleet::new(1).fail([1], |s| Some(report(s, s, false))), [30]);
        assert_eq!(Fleet::new(1).fail([1], |s| Some(report(s, s, true))), [60]);
    }

    #[test]
    fn responses_postpone_the_replacement_but_not_for_ever() {
        let backlog = |s: u64| Some(report(s, s.saturating_sub(200), false));
        assert_eq!(Fleet::new(1).fail([1], backlog), [230]);
        assert_eq!(Fleet::new(1).fail([1], |s| Some(report(s, 0, true))), [630]);
    }

    #[test]
    fn replica_without_reports_is_assumed_to_be_busy() {
        assert_eq!(Fleet::new(1).fail([1], |_| None), [60]);
        assert_eq!(
            Fleet::new(1).fail([1], |s| (s < 100).then(|| report(s, 0, true))),
            [160]
        );
    }

    #[test]
    fn recovery_restarts_the_timeout() {
        let mut fleet = Fleet::new(1);
        fleet.history.select(&[suspect(1)], fleet.limits, 0);
        fleet.stay_healthy(50 * SECOND_US);
        assert_eq!(fleet.fail([1], |_| None), [60]);
    }

    #[test]
    fn dead_release_is_replaced_in_at_most_four_rounds() {
        let dead = |s| Some(report(s, s, false));
        assert_eq!(Fleet::new(2).fail(1..=2, dead), [30, 60]);
        assert_eq!(
            Fleet::new(7).fail(1..=7, dead),
            [30, 30, 60, 60, 90, 90, 120]
        );
    }

    #[test]
    fn back_off_is_bounded_and_resets() {
        let dead = |s| Some(report(s, s, false));
        let mut fleet = Fleet::new(1);
        let seconds: Vec<_> = (1..=5).flat_map(|run| fleet.fail([run], dead)).collect();
        assert_eq!(seconds, [30, 60, 120, 240, 240]);

        fleet.stay_healthy(BACKOFF_RESET_US);
        assert_eq!(fleet.fail([6], dead), [30]);
    }
}
