//! Decides when to send probes (requests with a model's example input) to a canary with too little real traffic.

use super::SECOND_US;
use std::collections::VecDeque;

/// Request rate at which a version can be evaluated within a minute. No probes are sent at or above it.
const TARGET_REQUESTS_PER_SECOND: usize = 20;
/// How long to stop probing a version that has no example input. Long, because it is unlikely to gain an example.
const NO_EXAMPLE_BACKOFF_US: u64 = 60 * SECOND_US;

/// The recent traffic and probe state of one version.
#[derive(Debug, Default)]
pub struct ProbeSchedule {
    /// Start times of the last `TARGET_REQUESTS_PER_SECOND` requests, including probes.
    started_us: VecDeque<u64>,
    is_probing: bool,
    not_before_us: u64,
}

impl ProbeSchedule {
    pub fn record_request(&mut self, now_us: u64) {
        if self.started_us.len() == TARGET_REQUESTS_PER_SECOND {
            self.started_us.pop_front();
        }
        self.started_us.push_back(now_us);
    }

    pub fn is_due(&self, now_us: u64) -> bool {
        let is_enough = self.started_us.len() == TARGET_REQUESTS_PER_SECOND
            && self
                .started_us
                .front()
                .is_some_and(|first_us| now_us < first_us + SECOND_US);
        !is_enough && !self.is_probing && now_us >= self.not_before_us
    }

    pub fn begin_probe(&mut self) {
        self.is_probing = true;
    }

    /// Ends a probe and delays the next by this probe's duration, so probes keep a model busy at most half the time.
    pub fn end_probe(&mut self, started_us: u64, now_us: u64, has_example: bool) {
        self.is_probing = false;
        let delay_us = match has_example {
            true => now_us.saturating_sub(started_us),
            false => NO_EXAMPLE_BACKOFF_US,
        };
        self.not_before_us = now_us + delay_us;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates the 50 ms probe loop and returns the number of probes sent.
    fn count_probes(
        schedule: &mut ProbeSchedule,
        seconds: u64,
        latency_us: u64,
        others_per_second: u64,
    ) -> usize {
        let (mut count, mut in_flight) = (0, None);
        for now_us in (0..seconds * SECOND_US).step_by(1_000) {
            if others_per_second > 0 && now_us % (SECOND_US / others_per_second) == 0 {
                schedule.record_request(now_us);
            }
            if let Some(started_us) =
                in_flight.take_if(|started_us| now_us >= *started_us + latency_us)
            {
                schedule.end_probe(started_us, now_us, true);
            }
            if now_us % 50_000 == 0 && schedule.is_due(now_us) {
                schedule.record_request(now_us);
                schedule.begin_probe();
                in_flight = Some(now_us);
                count += 1;
            }
        }
        count
    }

    #[test]
    fn probe_requests_raise_low_traffic_to_twenty_requests_per_second() {
        assert_eq!(
            count_probes(&mut ProbeSchedule::default(), 10, 5_000, 0),
            200
        );
        let during_warmup = count_probes(&mut ProbeSchedule::default(), 10, 5_000, 40);
        assert!(
            during_warmup < 10,
            "{during_warmup} probes in the first half second"
        );
        let with_light_traffic = count_probes(&mut ProbeSchedule::default(), 10, 5_000, 8);
        assert!(
            (110..=125).contains(&with_light_traffic),
            "{with_light_traffic}"
        );
    }

    #[test]
    fn probes_keep_slow_model_busy_at_most_half_the_time() {
        assert_eq!(
            count_probes(&mut ProbeSchedule::default(), 60, SECOND_US, 0),
            30
        );
    }

    #[test]
    fn probes_pause_when_model_version_has_no_example_input() {
        let mut schedule = ProbeSchedule::default();
        schedule.begin_probe();
        schedule.end_probe(0, 10, false);
        assert!(!schedule.is_due(10 + NO_EXAMPLE_BACKOFF_US - 1));
        assert!(schedule.is_due(10 + NO_EXAMPLE_BACKOFF_US));
    }
}
