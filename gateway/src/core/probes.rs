//! When a version on trial sees too few requests to be judged by, and the gateway asks it itself.

use super::SECOND_US;
use std::collections::VecDeque;

/// Requests a second by which a version can be judged within a minute. With as many, nothing is asked.
const ENOUGH_PER_SECOND: usize = 20;
/// A version that was registered without an example gets none while it is served; this is for what comes and
/// goes, such as a replica that was being replaced.
const WITHOUT_EXAMPLE_US: u64 = 60 * SECOND_US;

/// What a version has seen lately.
#[derive(Debug, Default)]
pub struct Seen {
    /// When the last requests began, trials among them; no more than are enough.
    began_us: VecDeque<u64>,
    is_tried: bool,
    not_before_us: u64,
}

impl Seen {
    /// A request begins.
    pub fn begin(&mut self, now_us: u64) {
        if self.began_us.len() == ENOUGH_PER_SECOND {
            self.began_us.pop_front();
        }
        self.began_us.push_back(now_us);
    }

    /// Whether the gateway is to ask.
    pub fn is_due(&self, now_us: u64) -> bool {
        let is_enough = self.began_us.len() == ENOUGH_PER_SECOND
            && self
                .began_us
                .front()
                .is_some_and(|first_us| now_us < first_us + SECOND_US);
        !is_enough && !self.is_tried && now_us >= self.not_before_us
    }

    /// The gateway asks.
    pub fn begin_trial(&mut self) {
        self.is_tried = true;
    }

    /// A trial that began then has ended. The next waits for as long as this one took, so that trials never
    /// take more than half of a slow model's time.
    pub fn end_trial(&mut self, began_us: u64, now_us: u64, has_example: bool) {
        self.is_tried = false;
        let pause_us = match has_example {
            true => now_us.saturating_sub(began_us),
            false => WITHOUT_EXAMPLE_US,
        };
        self.not_before_us = now_us + pause_us;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Asks whenever it is due, at every twentieth of a second; answers how often that was.
    fn trials(seen: &mut Seen, seconds: u64, takes_us: u64, others_per_second: u64) -> usize {
        let (mut count, mut under_way) = (0, None);
        for now_us in (0..seconds * SECOND_US).step_by(1_000) {
            if others_per_second > 0 && now_us % (SECOND_US / others_per_second) == 0 {
                seen.begin(now_us);
            }
            if let Some(began_us) = under_way.take_if(|began_us| now_us >= *began_us + takes_us) {
                seen.end_trial(began_us, now_us, true);
            }
            if now_us % 50_000 == 0 && seen.is_due(now_us) {
                seen.begin(now_us);
                seen.begin_trial();
                under_way = Some(now_us);
                count += 1;
            }
        }
        count
    }

    #[test]
    fn a_quiet_version_is_asked_until_it_has_seen_twenty_requests_a_second() {
        assert_eq!(trials(&mut Seen::default(), 10, 5_000, 0), 200);
        let until_known = trials(&mut Seen::default(), 10, 5_000, 40);
        assert!(until_known < 10, "{until_known} in the first half second");
        let beside_eight = trials(&mut Seen::default(), 10, 5_000, 8);
        assert!((110..=125).contains(&beside_eight), "{beside_eight}");
    }

    #[test]
    fn trials_take_half_of_a_slow_models_time_at_most() {
        assert_eq!(trials(&mut Seen::default(), 60, SECOND_US, 0), 30);
    }

    #[test]
    fn a_version_without_an_example_is_left_in_peace() {
        let mut seen = Seen::default();
        seen.begin_trial();
        seen.end_trial(0, 10, false);
        assert!(!seen.is_due(10 + WITHOUT_EXAMPLE_US - 1));
        assert!(seen.is_due(10 + WITHOUT_EXAMPLE_US));
    }
}
