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
const AVERAGE_WINDOW_US: u64 = 15 * SECOND_US;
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
    pub completed: u64,
    /// How busy their GPUs are, in percent on average; absent: they have none, or nobody can say.
    pub gpu_percent: Option<f64>,
}

/// Within what a release is scaled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bounds {
    /// What somebody asked for.
    pub min: u32,
    /// What the policy allows.
    pub max: u32,
    /// How busy replicas should be.
    pub target_percent: u32,
    /// After so long without a request it needs no replica at all; absent: it always does.
    pub idle_timeout_us: Option<u64>,
}

/// What is remembered of one release.
#[derive(Debug, Clone, Default)]
pub struct Scaler {
    /// Requests under way for each ready replica, with the moments.
    samples: VecDeque<(u64, f64)>,
    /// How busy their GPUs were, in percent, with the moments.
    gpus: VecDeque<(u64, f64)>,
    /// Replicas that were wanted, with the moments.
    desired: VecDeque<(u64, u32)>,
    completed: u64,
    quiet_since_us: Option<u64>,
}

impl Scaler {
    /// Takes one more look at a release of so many replicas. Answers how many it should have instead.
    pub fn observe(
        &mut self,
        now_us: u64,
        replicas: u32,
        load: Load,
        bounds: Bounds,
    ) -> Option<u32> {
        if load.in_flight > 0 || load.completed != self.completed {
            self.completed = load.completed;
            self.quiet_since_us = None;
        }
        let quiet_since_us = *self.quiet_since_us.get_or_insert(now_us);
        let quiet_us = now_us.saturating_sub(quiet_since_us);
        if replicas == 0 {
            return (load.in_flight > 0).then_some(bounds.min);
        }
        if bounds
            .idle_timeout_us
            .is_some_and(|after| quiet_us >= after)
        {
            return Some(0);
        }
        if load.ready == 0 {
            // They start: what waits for them says nothing of how many there should be.
            self.samples.clear();
            self.gpus.clear();
            return None;
        }
        let per_replica = load.in_flight as f64 / f64::from(load.ready);
        self.samples.push_back((now_us, per_replica));
        trim_window(&mut self.samples, now_us, AVERAGE_WINDOW_US);
        let in_flight = average(&self.samples);
        self.gpus
            .extend(load.gpu_percent.map(|percent| (now_us, percent)));
        trim_window(&mut self.gpus, now_us, AVERAGE_WINDOW_US);
        let by_requests = 100.0 * in_flight / (1.0 + in_flight);
        let busy_percent = by_requests.max(average(&self.gpus));
        let desired = desired_replicas(load.ready, busy_percent, bounds);
        self.desired.push_back((now_us, desired));
        trim_window(&mut self.desired, now_us, DOWN_AFTER_US);
        let recent = |within_us: u64| {
            let since_us = now_us.saturating_sub(within_us);
            let is_known = self
                .desired
                .front()
                .is_some_and(|(at_us, _)| *at_us <= since_us);
            let desired = self
                .desired
                .iter()
                .filter(move |(at_us, _)| *at_us >= since_us);
            is_known.then(|| desired.map(|(_, desired)| *desired))
        };
        let up = recent(UP_AFTER_US).and_then(Iterator::min);
        let down = recent(DOWN_AFTER_US).and_then(Iterator::max);
        match (up, down) {
            (Some(up), _) if up > replicas => Some(up),
            (_, Some(down)) if down < replicas => Some(down),
            _ => None,
        }
    }
}

/// Forgets what lies further back, but for one that says how it was then.
fn trim_window<T>(samples: &mut VecDeque<(u64, T)>, now_us: u64, within_us: u64) {
    while samples
        .get(1)
        .is_some_and(|(at_us, _)| at_us.saturating_add(within_us) <= now_us)
    {
        samples.pop_front();
    }
}

/// 0 of nothing.
fn average(samples: &VecDeque<(u64, f64)>) -> f64 {
    samples.iter().map(|(_, value)| value).sum::<f64>() / samples.len().max(1) as f64
}

/// Replicas that are as busy as they should be with what keeps so many of them this busy.
fn desired_replicas(ready: u32, busy_percent: f64, bounds: Bounds) -> u32 {
    let target_percent = f64::from(bounds.target_percent.clamp(1, 99));
    let ratio = busy_percent / target_percent;
    let exact = if (ratio - 1.0).abs() * 100.0 <= TOLERANCE_PERCENT {
        f64::from(ready)
    } else {
        f64::from(ready) * ratio
    };
    // A hair above a whole number is no reason for one more.
    let desired = (exact - 1e-9).ceil().max(0.0) as u32;
    desired.clamp(bounds.min, bounds.max.max(bounds.min))
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUNDS: Bounds = Bounds {
        min: 2,
        max: 20,
        target_percent: 70,
        idle_timeout_us: None,
    };

    /// Looks each second for so long at a release that is asked as much as keeps so many replicas busy all the time.
    /// Answers how many there were at the end of each minute, when each start takes ten seconds.
    fn simulate(
        scaler: &mut Scaler,
        from_s: u64,
        minutes: u64,
        replicas: &mut u32,
        busy: f64,
    ) -> Vec<u32> {
        let (mut ready, mut ready_at) = (*replicas, 0);
        let mut samples = Vec::new();
        for second in from_s..from_s + minutes * 60 {
            if second >= ready_at {
                ready = *replicas;
            }
            let per_replica = busy / f64::from(ready);
            // Where more is asked than they can do, it heaps up.
            let in_flight = if per_replica < 0.98 {
                per_replica / (1.0 - per_replica)
            } else {
                50.0
            } * f64::from(ready);
            let load = Load {
                ready,
                in_flight: in_flight.round() as u64,
                completed: second,
                gpu_percent: None,
            };
            if let Some(desired) = scaler.observe(second * SECOND_US, *replicas, load, BOUNDS) {
                if desired < *replicas {
                    ready = desired;
                }
                (*replicas, ready_at) = (desired, second + 10);
            }
            if (second - from_s) % 60 == 59 {
                samples.push(*replicas);
            }
        }
        samples
    }

    #[test]
    fn scales_up_quickly_and_down_slowly() {
        let (mut scaler, mut replicas) = (Scaler::default(), 2);
        let quiet = simulate(&mut scaler, 0, 2, &mut replicas, 0.5);
        assert_eq!(quiet, [2, 2]);
        let peak = simulate(&mut scaler, 120, 10, &mut replicas, 5.6);
        assert!(
            peak[0] > 2 && peak[3..].iter().all(|now| (8..=9).contains(now)),
            "{peak:?}"
        );
        let after_peak = simulate(&mut scaler, 720, 12, &mut replicas, 0.5);
        assert!(
            after_peak[..4].iter().all(|now| *now >= 8),
            "{after_peak:?}"
        );
        assert_eq!(after_peak.last(), Some(&2), "{after_peak:?}");
    }

    #[test]
    fn scales_up_on_gpu_utilization_with_few_requests() {
        let mut scaler = Scaler::default();
        let mut observe = |second: u64, gpu_percent| {
            let load = Load {
                ready: 2,
                in_flight: 1,
                completed: second,
                gpu_percent,
            };
            scaler.observe(second * SECOND_US, 2, load, BOUNDS)
        };
        let busy: Vec<_> = (0..60)
            .filter_map(|second| observe(second, Some(99.0)))
            .collect();
        assert_eq!(busy.first(), Some(&3));
        // A device that says nothing is not an idle one, and not a busy one either.
        let mut scaler = Scaler::default();
        let load = Load {
            ready: 2,
            in_flight: 1,
            completed: 0,
            gpu_percent: None,
        };
        assert!((0..60).all(|second| {
            scaler
                .observe(second * SECOND_US, 2, load, BOUNDS)
                .is_none()
        }));
    }

    #[test]
    fn replica_count_stays_within_bounds() {
        let (mut scaler, mut replicas) = (Scaler::default(), 2);
        assert_eq!(
            simulate(&mut scaler, 0, 10, &mut replicas, 500.0).last(),
            Some(&20)
        );
        assert_eq!(
            simulate(&mut scaler, 600, 10, &mut replicas, 0.0).last(),
            Some(&2)
        );
    }

    #[test]
    fn scales_to_zero_when_idle_and_wakes_on_request() {
        let bounds = Bounds {
            idle_timeout_us: Some(900 * SECOND_US),
            ..BOUNDS
        };
        let mut scaler = Scaler::default();
        let mut observe = |second: u64, replicas, in_flight, completed| {
            let load = Load {
                ready: replicas,
                in_flight,
                completed,
                gpu_percent: None,
            };
            scaler.observe(second * SECOND_US, replicas, load, bounds)
        };
        assert_eq!(observe(0, 2, 0, 0), None);
        assert_eq!(
            observe(899, 2, 0, 1),
            None,
            "a request resets the idle timer"
        );
        assert_eq!(observe(1_798, 2, 0, 1), None);
        assert_eq!(observe(1_799, 2, 0, 1), Some(0));
        assert_eq!(
            observe(9_999, 0, 0, 1),
            None,
            "stays at zero without requests"
        );
        assert_eq!(
            observe(10_000, 0, 1, 1),
            Some(2),
            "one request scales up from zero"
        );
        assert_eq!(observe(10_001, 2, 0, 2), None);
    }
}
