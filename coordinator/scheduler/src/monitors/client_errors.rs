//! Compares a canary's share of 4xx responses with production's.
//!
//! A 4xx is the fault of either the caller or the version. Gateways split requests at random, so a caller's bad
//! requests reach both versions alike, and Fisher's exact test says whether the canary got more than chance explains.
//! That holds only within one traffic split, and not for sessions, which stay on one version. Sessions count against
//! a canary only on a route on which it accepts nothing.

use super::canary::CanaryVerdict;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::AddAssign;

/// The p-value below which a canary fails at once. Low, because many groups are tested every second.
const CERTAIN: f64 = 1e-5;
/// The p-value below which a canary fails once no more requests are expected.
const LIKELY: f64 = 0.01;
/// The p-value below which a verdict waits for more requests.
const SUSPICIOUS: f64 = 0.05;
/// Canary responses after which a mere suspicion no longer delays the verdict.
const MAX_AWAITED_RESPONSES: u64 = 500;
/// Amount by which the canary's share of 4xx may exceed that of production.
const SHARE_MARGIN: f64 = 0.01;
/// Rejections from which a route without any success counts as broken, although other routes work.
const MIN_ROUTE_REJECTIONS: u64 = 3;
/// Callers for whom a route must be broken before sessions fail a canary at once.
const MIN_SESSION_CALLERS: usize = 3;
/// Rejections from which mostly rejected requests are compared only among themselves.
const MIN_NOISE_REJECTIONS: u64 = 5;
const MAX_COHORTS: usize = 16_384;

/// A class of similar requests. Callers and routes are hashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cohort {
    pub caller: u16,
    pub route: u16,
    /// The canary's weight when the requests were routed, or `None` if a session chose the version.
    pub canary_percent: Option<u32>,
}

/// Numbers of responses below 400, and of 4xx responses.
#[derive(Debug, Clone, Copy, Default)]
pub struct Responses {
    pub accepted: u64,
    pub rejected: u64,
    /// The status of one of the rejections.
    pub rejected_status: Option<u16>,
}

impl Responses {
    fn total(self) -> u64 {
        self.accepted + self.rejected
    }

    fn rejected_share(self) -> f64 {
        self.rejected as f64 / self.total().max(1) as f64
    }
}

impl AddAssign for Responses {
    fn add_assign(&mut self, other: Self) {
        self.accepted += other.accepted;
        self.rejected += other.rejected;
        self.rejected_status = other.rejected_status.or(self.rejected_status);
    }
}

/// Both versions' responses to one group of requests.
#[derive(Debug, Clone, Copy, Default)]
struct Group {
    canary: Responses,
    baseline: Responses,
}

impl AddAssign for Group {
    fn add_assign(&mut self, other: Self) {
        // Prefer the status of requests that production does not reject.
        let status = self
            .canary
            .rejected_status
            .filter(|_| other.baseline.rejected > 0);
        self.canary += other.canary;
        self.canary.rejected_status = status.or(self.canary.rejected_status);
        self.baseline += other.baseline;
    }
}

impl Group {
    /// Returns the probability that an equally good canary gets at least this many of the rejections.
    fn p_value(self) -> f64 {
        let Self { canary, baseline } = self;
        if canary.rejected_share() <= baseline.rejected_share() + SHARE_MARGIN {
            return 1.0;
        }

        let rejected = canary.rejected + baseline.rejected;
        let ln_observed = ln_binomial(canary.total(), canary.rejected)
            + ln_binomial(baseline.total(), baseline.rejected)
            - ln_binomial(canary.total() + baseline.total(), rejected);

        // Each further term of the hypergeometric tail moves one rejection to the canary.
        let mut term = ln_observed.exp();
        let mut tail = term;
        for moved in 0..canary.accepted.min(baseline.rejected) {
            term *= (canary.accepted - moved) as f64 / (canary.rejected + moved + 1) as f64;
            term *= (baseline.rejected - moved) as f64 / (baseline.accepted + moved + 1) as f64;
            tail += term;
        }
        tail
    }

    /// Whether most requests are rejected. Ignores by which version, so that leaving them out favours neither.
    fn is_noisy(self) -> bool {
        let rejected = self.canary.rejected + self.baseline.rejected;
        rejected >= MIN_NOISE_REJECTIONS && rejected > self.canary.accepted + self.baseline.accepted
    }

    fn failure(self, scope: &str) -> CanaryVerdict {
        let example = self
            .canary
            .rejected_status
            .map(|status| format!(" such as {status}"))
            .unwrap_or_default();
        CanaryVerdict {
            passed: false,
            evidence: format!(
                "{} of {} requests{scope} were rejected with a 4xx status{example}, compared with {} of {} in production",
                self.canary.rejected,
                self.canary.total(),
                self.baseline.rejected,
                self.baseline.total()
            ),
        }
    }
}

fn ln_binomial(n: u64, k: u64) -> f64 {
    (0..k.min(n - k))
        .map(|i| ((n - i) as f64 / (i + 1) as f64).ln())
        .sum()
}

/// Whether a canary step can expect more requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StepState {
    Active,
    Idle,
    TimedOut,
}

/// The responses during all steps of one canary.
#[derive(Debug, Default)]
pub struct ClientErrors(BTreeMap<Cohort, Group>);

impl ClientErrors {
    pub fn record(&mut self, cohort: Cohort, is_canary: bool, responses: Responses) {
        if self.0.len() >= MAX_COHORTS && !self.0.contains_key(&cohort) {
            return;
        }
        let group = self.0.entry(cohort).or_default();
        if is_canary {
            group.canary += responses;
        } else {
            group.baseline += responses;
        }
    }

    /// Takes the verdict from 5xx responses and latency, and confirms it, delays it or fails the canary.
    pub fn review(&self, verdict: Option<CanaryVerdict>, step: StepState) -> Option<CanaryVerdict> {
        let mut all = Group::default();
        self.0.values().for_each(|group| all += *group);
        if all.canary.rejected == 0 || verdict.as_ref().is_some_and(|verdict| !verdict.passed) {
            return verdict;
        }

        let threshold = if step == StepState::Active {
            CERTAIN
        } else {
            LIKELY
        };
        let mut is_suspicious = false;
        for (scope, group) in self.random_groups() {
            let p_value = group.p_value();
            if p_value < threshold {
                return Some(group.failure(scope));
            }
            is_suspicious |= p_value < SUSPICIOUS;
        }
        let mut must_wait = is_suspicious
            && step == StepState::Active
            && all.canary.total() < MAX_AWAITED_RESPONSES;

        for (group, callers) in self.broken_routes() {
            if group.canary.rejected < MIN_ROUTE_REJECTIONS && all.canary.accepted > 0 {
                continue;
            }
            let is_widespread = callers >= MIN_SESSION_CALLERS && group.p_value() < threshold;
            if is_widespread || step == StepState::TimedOut {
                return Some(group.failure(" to one route"));
            }
            must_wait = true;
        }

        if all.canary.accepted == 0
            && all.baseline.accepted > 0
            && self.has_unexplained_rejections()
        {
            return (step == StepState::TimedOut).then(|| all.failure(""));
        }
        if must_wait { None } else { verdict }
    }

    fn grouped_by<K: Ord>(&self, key: impl Fn(&Cohort) -> K) -> BTreeMap<K, Group> {
        let mut groups = BTreeMap::<K, Group>::new();
        for (cohort, group) in &self.0 {
            *groups.entry(key(cohort)).or_default() += *group;
        }
        groups
    }

    /// Whether the canary rejected any requests other than those that production always rejects too.
    fn has_unexplained_rejections(&self) -> bool {
        self.grouped_by(|cohort| (cohort.caller, cohort.route))
            .values()
            .any(|group| {
                let fails_in_production =
                    group.baseline.rejected > 0 && group.baseline.accepted == 0;
                group.canary.rejected > 0 && !fails_in_production
            })
    }

    /// Groups the randomly split requests, widest groups first. In a narrow group, others' 4xx cannot hide a fault.
    /// Noisy callers and routes stay out of wider groups, where an uneven split of them would look like a fault.
    fn random_groups(&self) -> impl Iterator<Item = (&'static str, Group)> {
        let routes = self.grouped_by(|cohort| cohort.route);
        let mut groups = BTreeMap::<_, Group>::new();
        for (cohort, group) in &self.0 {
            let Some(percent) = cohort.canary_percent else {
                continue;
            };
            for (caller, route, scope) in [
                (None, None, ""),
                (None, Some(cohort.route), " to one route"),
                (
                    Some(cohort.caller),
                    Some(cohort.route),
                    " of one caller to one route",
                ),
            ] {
                let is_left_out = (caller.is_none() && group.is_noisy())
                    || (route.is_none() && routes[&cohort.route].is_noisy());
                if !is_left_out {
                    *groups.entry((caller, route, percent, scope)).or_default() += *group;
                }
            }
        }
        groups
            .into_iter()
            .map(|((.., scope), group)| (scope, group))
    }

    /// Returns the routes that work in production and never on the canary, each with its number of affected callers.
    /// Callers that production also rejects on the route are not affected.
    fn broken_routes(&self) -> impl Iterator<Item = (Group, usize)> {
        let excused: BTreeSet<(u16, u16)> = self
            .0
            .iter()
            .filter(|(_, group)| group.baseline.rejected > 0)
            .map(|(cohort, _)| (cohort.caller, cohort.route))
            .collect();

        let mut routes = BTreeMap::<u16, (Group, BTreeSet<u16>)>::new();
        for (cohort, group) in &self.0 {
            let (sum, affected) = routes.entry(cohort.route).or_default();
            *sum += *group;
            if group.canary.rejected > 0 && !excused.contains(&(cohort.caller, cohort.route)) {
                affected.insert(cohort.caller);
            }
        }
        routes
            .into_values()
            .map(|(sum, affected)| (sum, affected.len()))
            .filter(|(sum, callers)| {
                *callers > 0 && sum.canary.accepted == 0 && sum.baseline.accepted > 0
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Caller, route, the canary's weight, and `[accepted, rejected]` of the canary and of production.
    type Row = (u16, u16, Option<u32>, [u64; 2], [u64; 2]);

    const HEALTHY: Row = (0, 0, Some(10), [100, 0], [900, 0]);
    const PASS: Option<bool> = Some(true);
    const FAIL: Option<bool> = Some(false);

    /// Returns the verdicts on an otherwise good canary while it is active, idle and timed out.
    fn verdicts(rows: &[Row]) -> [Option<bool>; 3] {
        let mut errors = ClientErrors::default();
        for &(caller, route, canary_percent, canary, baseline) in rows {
            let cohort = Cohort {
                caller,
                route,
                canary_percent,
            };
            for (is_canary, [accepted, rejected]) in [(true, canary), (false, baseline)] {
                errors.record(
                    cohort,
                    is_canary,
                    Responses {
                        accepted,
                        rejected,
                        rejected_status: None,
                    },
                );
            }
        }
        [StepState::Active, StepState::Idle, StepState::TimedOut].map(|step| {
            let good = CanaryVerdict {
                passed: true,
                evidence: String::new(),
            };
            errors
                .review(Some(good), step)
                .map(|verdict| verdict.passed)
        })
    }

    #[test]
    fn p_value_is_the_hypergeometric_tail() {
        let group = Group {
            canary: Responses {
                accepted: 1,
                rejected: 3,
                rejected_status: Some(422),
            },
            baseline: Responses {
                accepted: 3,
                rejected: 1,
                rejected_status: Some(404),
            },
        };
        assert!((group.p_value() - 17.0 / 70.0).abs() < 1e-12);
        assert!(group.failure("").evidence.contains("such as 422"));
    }

    #[test]
    fn uneven_split_of_bad_requests_does_not_fail_the_canary() {
        let good = (0, 0, Some(10), [84, 0], [871, 0]);
        for (caller, route) in [(0, 1), (1, 0)] {
            let bad = (caller, route, Some(10), [0, 30], [0, 160]);
            assert_eq!(verdicts(&[good, bad]), [PASS; 3]);
        }
    }

    #[test]
    fn canary_that_only_rejected_is_held_across_steps_and_routes() {
        let production = (0, 0, Some(10), [0, 0], [1, 0]);
        for route in [0, 1] {
            let canary = (0, route, Some(50), [0, 1], [0, 0]);
            assert_eq!(verdicts(&[production, canary]), [None, None, FAIL]);
        }

        let bad_on_both = (0, 1, Some(50), [0, 1], [0, 1]);
        assert_eq!(verdicts(&[production, bad_on_both]), [PASS; 3]);
    }

    #[test]
    fn broken_route_or_caller_fails_the_canary_among_other_bad_requests() {
        let noise = (1, 0, Some(10), [0, 500], [0, 4_500]);
        for (caller, route) in [(0, 1), (2, 0)] {
            let broken = (caller, route, Some(10), [0, 5], [45, 0]);
            assert_eq!(verdicts(&[HEALTHY, noise, broken]), [FAIL; 3]);
        }
    }

    #[test]
    fn few_requests_do_not_let_a_broken_canary_pass() {
        assert_eq!(
            verdicts(&[(0, 0, Some(10), [0, 1], [9, 0])]),
            [None, None, FAIL]
        );
        assert_eq!(
            verdicts(&[HEALTHY, (0, 1, Some(10), [0, 2], [18, 0])]),
            [None, FAIL, FAIL]
        );
    }

    #[test]
    fn bad_requests_do_not_stop_a_good_canary() {
        for (case, row) in [
            ("on both versions", (1, 0, Some(10), [0, 50], [0, 450])),
            ("a single one", (0, 0, Some(10), [0, 1], [0, 0])),
            (
                "a burst at another weight",
                (0, 0, Some(50), [0, 200], [0, 200]),
            ),
            ("a session on the canary", (0, 0, None, [0, 300], [0, 0])),
            (
                "a session on an unknown route",
                (1, 1, None, [0, 300], [0, 0]),
            ),
        ] {
            assert_eq!(verdicts(&[HEALTHY, row]), [PASS; 3], "{case}");
        }
    }

    #[test]
    fn sessions_fail_a_route_that_never_works() {
        let production = (9, 1, None, [0, 0], [200, 0]);
        let session = |caller| (caller, 1, None, [0, 20], [0, 0]);
        assert_eq!(
            verdicts(&[HEALTHY, production, session(1)]),
            [None, None, FAIL]
        );
        assert_eq!(
            verdicts(&[production, session(1), session(2), session(3)]),
            [FAIL; 3]
        );
    }
}
