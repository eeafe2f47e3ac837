//! How many replicas a release needs for the requests that it has under way.
//!
//! A replica that is busy for a part `u` of the time has `u / (1 - u)` requests on average, those that wait for it
//! included (M/M/1: Kleinrock, Queueing Systems, volume 1, 1975, section 3.2). So the requests under way say how busy
//! replicas are, whatever an answer takes. Where their GPUs are busier than that, as with long batches of few requests,
//! the GPUs count. What follows is the rule of Kubernetes' horizontal autoscaler: as many replicas as make them as busy
//! as they should be, sooner up than down.

use std::collections::VecDeque;

const SECOND_US: u64 = 1_000_000;
/// Requests under way at one moment say little: so many of them are averaged.
const AVERAGED_OVER_US: u64 = 15 * SECOND_US;
/// More replicas are started when they were wanted for so long.
const UP_AFTER_US: u64 = 30 * SECOND_US;
/// Fewer are kept when no more were wanted for so long: the next crowd may come soon, and a model takes time to load.
const DOWN_AFTER_US: u64 = 300 * SECOND_US;
/// Closer to the target than this, in percent of it, nothing is changed.
const TOLERANCE_PERCENT: f64 = 10.0;

/// What was seen of a release.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Load {
    /// Replicas that take requests.
    pub ready: u32,
    /// Requests under way at all of them, and those that wait for a first one.
    pub in_flight: u64,
    /// Requests answered since it was first looked at.
    pub answered: u64,
    /// How busy their GPUs are, in percent on average; absent: they have none, or nobody can say.
    pub gpu_percent: Option<f64>,
}

/// Within what a release is scaled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bounds {
    /// What somebody asked for.
    pub least: u32,
    /// What the policy allows.
    pub most: u32,
    /// How busy replicas should be.
    pub target_percent: u32,
    /// After so long without a request it needs no replica at all; absent: it always does.
    pub sleeps_after_us: Option<u64>,
}

/// What is remembered of one release.
#[derive(Debug, Clone, Default)]
pub struct Scaler {
    /// Requests under way for each ready replica, with the moments.
    seen: VecDeque<(u64, f64)>,
    /// How busy their GPUs were, in percent, with the moments.
    gpus: VecDeque<(u64, f64)>,
    /// Replicas that were wanted, with the moments.
    wanted: VecDeque<(u64, u32)>,
    answered: u64,
    quiet_since_us: Option<u64>,
}

impl Scaler {
    /// Takes one more look at a release of so many replicas. Answers how many it should have instead.
    pub fn look(&mut self, now_us: u64, replicas: u32, load: Load, bounds: Bounds) -> Option<u32> {
        if load.in_flight > 0 || load.answered != self.answered {
            self.answered = load.answered;
            self.quiet_since_us = None;
        }
        let quiet_since_us = *self.quiet_since_us.get_or_insert(now_us);
        let quiet_us = now_us.saturating_sub(quiet_since_us);
        if replicas == 0 {
            return (load.in_flight > 0).then_some(bounds.least);
        }
        if bounds
            .sleeps_after_us
            .is_some_and(|after| quiet_us >= after)
        {
            return Some(0);
        }
        if load.ready == 0 {
            // They start: what waits for them says nothing of how many there should be.
            self.seen.clear();
            self.gpus.clear();
            return None;
        }
        let each = load.in_flight as f64 / f64::from(load.ready);
        self.seen.push_back((now_us, each));
        forget(&mut self.seen, now_us, AVERAGED_OVER_US);
        let in_flight = average(&self.seen);
        self.gpus
            .extend(load.gpu_percent.map(|percent| (now_us, percent)));
        forget(&mut self.gpus, now_us, AVERAGED_OVER_US);
        let by_requests = 100.0 * in_flight / (1.0 + in_flight);
        let busy_percent = by_requests.max(average(&self.gpus));
        let wanted = wanted(load.ready, busy_percent, bounds);
        self.wanted.push_back((now_us, wanted));
        forget(&mut self.wanted, now_us, DOWN_AFTER_US);
        let lately = |within_us: u64| {
            let since_us = now_us.saturating_sub(within_us);
            let is_known = self
                .wanted
                .front()
                .is_some_and(|(at_us, _)| *at_us <= since_us);
            let wanted = self
                .wanted
                .iter()
                .filter(move |(at_us, _)| *at_us >= since_us);
            is_known.then(|| wanted.map(|(_, wanted)| *wanted))
        };
        let up = lately(UP_AFTER_US).and_then(Iterator::min);
        let down = lately(DOWN_AFTER_US).and_then(Iterator::max);
        match (up, down) {
            (Some(up), _) if up > replicas => Some(up),
            (_, Some(down)) if down < replicas => Some(down),
            _ => None,
        }
    }
}

/// Forgets what lies further back, but for one that says how it was then.
fn forget<T>(seen: &mut VecDeque<(u64, T)>, now_us: u64, within_us: u64) {
    while seen
        .get(1)
        .is_some_and(|(at_us, _)| at_us.saturating_add(within_us) <= now_us)
    {
        seen.pop_front();
    }
}

/// 0 of nothing.
fn average(seen: &VecDeque<(u64, f64)>) -> f64 {
    seen.iter().map(|(_, value)| value).sum::<f64>() / seen.len().max(1) as f64
}

/// Replicas that are as busy as they should be with what keeps so many of them this busy.
fn wanted(ready: u32, busy_percent: f64, bounds: Bounds) -> u32 {
    let target_percent = f64::from(bounds.target_percent.clamp(1, 99));
    let ratio = busy_percent / target_percent;
    let exact = if (ratio - 1.0).abs() * 100.0 <= TOLERANCE_PERCENT {
        f64::from(ready)
    } else {
        f64::from(ready) * ratio
    };
    // A hair above a whole number is no reason for one more.
    let wanted = (exact - 1e-9).ceil().max(0.0) as u32;
    wanted.clamp(bounds.least, bounds.most.max(bounds.least))
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUNDS: Bounds = Bounds {
        least: 2,
        most: 20,
        target_percent: 70,
        sleeps_after_us: None,
    };

    /// Looks each second for so long at a release that is asked as much as keeps so many replicas busy all the time.
    /// Answers how many there were at the end of each minute, when each start takes ten seconds.
    fn story(
        scaler: &mut Scaler,
        from_s: u64,
        minutes: u64,
        replicas: &mut u32,
        busy: f64,
    ) -> Vec<u32> {
        let (mut ready, mut ready_at) = (*replicas, 0);
        let mut seen = Vec::new();
        for second in from_s..from_s + minutes * 60 {
            if second >= ready_at {
                ready = *replicas;
            }
            let each = busy / f64::from(ready);
            // Where more is asked than they can do, it heaps up.
            let in_flight = if each < 0.98 {
                each / (1.0 - each)
            } else {
                50.0
            } * f64::from(ready);
            let load = Load {
                ready,
                in_flight: in_flight.round() as u64,
                answered: second,
                gpu_percent: None,
            };
            if let Some(wanted) = scaler.look(second * SECOND_US, *replicas, load, BOUNDS) {
                if wanted < *replicas {
                    ready = wanted;
                }
                (*replicas, ready_at) = (wanted, second + 10);
            }
            if (second - from_s) % 60 == 59 {
                seen.push(*replicas);
            }
        }
        seen
    }

    #[test]
    fn there_are_as_many_replicas_as_are_busy_enough_soon_after_a_crowd_comes_and_late_after_it_goes()
     {
        let (mut scaler, mut replicas) = (Scaler::default(), 2);
        let quiet = story(&mut scaler, 0, 2, &mut replicas, 0.5);
        assert_eq!(quiet, [2, 2]);
        let crowd = story(&mut scaler, 120, 10, &mut replicas, 5.6);
        assert!(
            crowd[0] > 2 && crowd[3..].iter().all(|now| (8..=9).contains(now)),
            "{crowd:?}"
        );
        let gone = story(&mut scaler, 720, 12, &mut replicas, 0.5);
        assert!(gone[..4].iter().all(|now| *now >= 8), "{gone:?}");
        assert_eq!(gone.last(), Some(&2), "{gone:?}");
    }

    #[test]
    fn gpus_that_are_too_busy_bring_more_replicas_though_hardly_anybody_waits() {
        let mut scaler = Scaler::default();
        let mut look = |second: u64, gpu_percent| {
            let load = Load {
                ready: 2,
                in_flight: 1,
                answered: second,
                gpu_percent,
            };
            scaler.look(second * SECOND_US, 2, load, BOUNDS)
        };
        let busy: Vec<_> = (0..60)
            .filter_map(|second| look(second, Some(99.0)))
            .collect();
        assert_eq!(busy.first(), Some(&3));
        // A device that says nothing is not an idle one, and not a busy one either.
        let mut scaler = Scaler::default();
        let load = Load {
            ready: 2,
            in_flight: 1,
            answered: 0,
            gpu_percent: None,
        };
        assert!((0..60).all(|second| scaler.look(second * SECOND_US, 2, load, BOUNDS).is_none()));
    }

    #[test]
    fn no_crowd_brings_more_than_the_policy_allows_and_no_silence_fewer_than_were_asked_for() {
        let (mut scaler, mut replicas) = (Scaler::default(), 2);
        assert_eq!(
            story(&mut scaler, 0, 10, &mut replicas, 500.0).last(),
            Some(&20)
        );
        assert_eq!(
            story(&mut scaler, 600, 10, &mut replicas, 0.0).last(),
            Some(&2)
        );
    }

    #[test]
    fn a_staged_release_that_nobody_asks_sleeps_until_somebody_does() {
        let bounds = Bounds {
            sleeps_after_us: Some(900 * SECOND_US),
            ..BOUNDS
        };
        let mut scaler = Scaler::default();
        let mut look = |second: u64, replicas, in_flight, answered| {
            let load = Load {
                ready: replicas,
                in_flight,
                answered,
                gpu_percent: None,
            };
            scaler.look(second * SECOND_US, replicas, load, bounds)
        };
        assert_eq!(look(0, 2, 0, 0), None);
        assert_eq!(look(899, 2, 0, 1), None, "somebody asked meanwhile");
        assert_eq!(look(1_798, 2, 0, 1), None);
        assert_eq!(look(1_799, 2, 0, 1), Some(0));
        assert_eq!(look(9_999, 0, 0, 1), None, "it sleeps on");
        assert_eq!(look(10_000, 0, 1, 1), Some(2), "one request wakes it");
        assert_eq!(look(10_001, 2, 0, 2), None);
    }
}
