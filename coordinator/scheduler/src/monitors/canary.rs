//! Whether a new version does as well as the one that it is to replace, by the requests that both have answered.
//!
//! Too few requests say nothing: the release stays where it is until there are enough, or until waiting longer would
//! say no more. It has answered its own checks by then.

use std::collections::BTreeMap;

/// Requests that each of the two has answered before they are compared: a 99th percentile of fewer is one
/// request, and the slowest.
pub const LEAST_REQUESTS: u64 = 100;
/// Where nobody asks either version, the gateway asks both for their examples. That takes seconds; without examples
/// there is nothing to wait for.
pub const QUIET_FOR_S: u64 = 30;
/// Where some ask, but too few to compare, more would come only in hours.
pub const LONGEST_TRIAL_S: u64 = 15 * 60;
/// A bad impression has to last for so many requests: one pause of a machine is no fault of a model.
const REQUESTS_TO_CONDEMN: u64 = 300;
/// Errors that may be bad luck.
const ERRORS_FORGIVEN: u64 = 2;
/// The new version may fail so much more often, as a part of its requests.
const ERROR_RATE_MARGIN: f64 = 0.01;
/// A request is slow when it takes so many times as long as 99 % do in production, and so much longer: what
/// nobody notices is no reason.
const LATENCY_RATIO: f64 = 1.5;
const LATENCY_MARGIN_MS: f64 = 20.0;
/// So many of a thousand may be slow. In production ten are by its own 99th percentile, and one pause of a busy
/// machine is shared by all that are under way.
const SLOW_PERMILLE: u64 = 50;

/// What was seen of one version since its rival and it have their parts of the requests.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Answered {
    /// Requests.
    pub requests: u64,
    /// Of those that failed by the model's fault.
    pub errors: u64,
    /// How many the gateway asked itself.
    pub trials: u64,
    /// How many took how long, by the end of their bucket in whole microseconds.
    pub latencies_us: BTreeMap<u64, u64>,
}

/// A verdict with what it rests on.
#[derive(Debug, Clone, PartialEq)]
pub struct Judgement {
    /// Whether it may have more of the requests.
    pub is_good: bool,
    /// In words that follow "with 10 % of the requests".
    pub seen: String,
}

impl Answered {
    fn error_rate(&self) -> f64 {
        self.errors as f64 / self.requests.max(1) as f64
    }

    /// The time within which so many of a thousand requests were answered, in milliseconds.
    pub fn percentile_ms(&self, permille: u64) -> f64 {
        let counted: u64 = self.latencies_us.values().sum();
        let wanted = (counted * permille).div_ceil(1000);
        let mut seen = 0;
        for (end_us, count) in &self.latencies_us {
            seen += count;
            if seen >= wanted {
                return *end_us as f64 / 1000.0;
            }
        }
        0.0
    }

    /// What was answered after an earlier look.
    pub fn since(&self, before: &Self) -> Self {
        let latencies = self.latencies_us.iter().map(|(end_us, count)| {
            let earlier = before.latencies_us.get(end_us).copied().unwrap_or(0);
            (*end_us, count.saturating_sub(earlier))
        });
        Self {
            requests: self.requests.saturating_sub(before.requests),
            errors: self.errors.saturating_sub(before.errors),
            trials: self.trials.saturating_sub(before.trials),
            latencies_us: latencies.collect(),
        }
    }

    fn slower_than(&self, limit_ms: f64) -> u64 {
        let slow = self.latencies_us.iter();
        slow.filter(|(end_us, _)| **end_us as f64 / 1000.0 > limit_ms)
            .map(|(_, count)| count)
            .sum()
    }
}

/// Compares a version on trial with the one in production; `None`: it is too early to say.
pub fn judge(canary: &Answered, rival: &Answered) -> Option<Judgement> {
    let fails_more = canary.errors > ERRORS_FORGIVEN
        && canary.error_rate() > rival.error_rate() + ERROR_RATE_MARGIN;
    // Whoever fails most requests needs no hundred of them.
    if fails_more && (canary.requests >= LEAST_REQUESTS || canary.error_rate() > 0.5) {
        return Some(Judgement {
            is_good: false,
            seen: format!(
                "{} of {} failed; of the version in production {} of {}",
                canary.errors, canary.requests, rival.errors, rival.requests
            ),
        });
    }
    if canary.requests < LEAST_REQUESTS || rival.requests < LEAST_REQUESTS {
        return None;
    }
    let (mine_ms, other_ms) = (canary.percentile_ms(990), rival.percentile_ms(990));
    let slow = canary.slower_than(other_ms * LATENCY_RATIO + LATENCY_MARGIN_MS);
    if slow * 1000 > canary.requests * SLOW_PERMILLE {
        return (canary.requests >= REQUESTS_TO_CONDEMN).then(|| Judgement {
            is_good: false,
            seen: format!(
                "{slow} of {} took much longer than in production, where 99 % take up to {other_ms:.0} ms",
                canary.requests
            ),
        });
    }
    Some(Judgement {
        is_good: true,
        seen: format!(
            "{} of {} failed, p99 {mine_ms:.0} ms beside {other_ms:.0} ms",
            canary.errors, canary.requests
        ),
    })
}

/// The verdict once a trial has lasted for so long without requests enough to compare; `None`: it may go on. Gateways
/// that are not heard may know of requests.
pub fn judge_by_time(
    canary: &Answered,
    rival: &Answered,
    lasted_s: u64,
    are_gateways_heard: bool,
) -> Option<Judgement> {
    let is_asked = [canary, rival].iter().any(|one| one.requests > one.trials);
    let is_quiet = !is_asked && are_gateways_heard;
    let longest_s = if is_quiet {
        QUIET_FOR_S
    } else {
        LONGEST_TRIAL_S
    };
    (lasted_s >= longest_s).then(|| Judgement {
        is_good: canary.errors * 2 <= canary.requests,
        seen: format!(
            "{} of {} failed in {longest_s} s, and there were no more",
            canary.errors, canary.requests
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// So many requests, of which some failed, and one in ten took so long.
    fn answered(requests: u64, errors: u64, slowest_ms: u64) -> Answered {
        let slow = requests / 10;
        Answered {
            requests,
            errors,
            trials: 0,
            latencies_us: BTreeMap::from([(5_000, requests - slow), (slowest_ms * 1000, slow)]),
        }
    }

    #[test]
    fn a_version_that_nobody_asks_goes_on_by_time() {
        let nothing = Answered::default();
        let tried = Answered {
            trials: 40,
            ..answered(40, 0, 10)
        };
        let few = answered(5, 0, 10);
        let failing = answered(2, 2, 10);
        for (story, canary, rival, heard, after, is_good) in [
            ("nobody asks", &nothing, &nothing, true, QUIET_FOR_S, true),
            (
                "one has an example",
                &nothing,
                &tried,
                true,
                QUIET_FOR_S,
                true,
            ),
            ("a few ask", &few, &few, true, LONGEST_TRIAL_S, true),
            (
                "they ask the old one alone",
                &nothing,
                &few,
                true,
                LONGEST_TRIAL_S,
                true,
            ),
            (
                "nobody says",
                &nothing,
                &nothing,
                false,
                LONGEST_TRIAL_S,
                true,
            ),
            (
                "a few, and all fail",
                &failing,
                &few,
                true,
                LONGEST_TRIAL_S,
                false,
            ),
        ] {
            let judged = |lasted_s| judge_by_time(canary, rival, lasted_s, heard);
            assert_eq!(judged(after - 1), None, "{story}");
            let judged = judged(after).map(|judged| judged.is_good);
            assert_eq!(judged, Some(is_good), "{story}");
        }
    }

    #[test]
    fn a_version_goes_on_only_when_enough_requests_say_that_it_is_as_good() {
        let rival = answered(1_000, 1, 10);
        let cases = [
            ("nothing seen", answered(0, 0, 10), None),
            ("too few", answered(99, 0, 10), None),
            ("as good", answered(100, 0, 10), Some(true)),
            ("one error is luck", answered(100, 1, 10), Some(true)),
            ("it fails", answered(100, 5, 10), Some(false)),
            ("it always fails", answered(6, 6, 10), Some(false)),
            (
                "slower, and nobody notices",
                answered(400, 0, 30),
                Some(true),
            ),
            ("one slow moment", answered(150, 0, 900), None),
            ("it is slow", answered(400, 0, 900), Some(false)),
            (
                "a few are slow",
                Answered {
                    latencies_us: BTreeMap::from([(5_000, 385), (900_000, 15)]),
                    ..answered(400, 0, 10)
                },
                Some(true),
            ),
        ];
        for (story, canary, expected) in cases {
            let judged = judge(&canary, &rival).map(|judged| judged.is_good);
            assert_eq!(judged, expected, "{story}");
        }
        assert_eq!(
            judge(&answered(500, 0, 10), &answered(3, 0, 10)),
            None,
            "nothing to compare with"
        );
    }
}
