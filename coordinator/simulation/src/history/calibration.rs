//! Compares estimated with actual start times of runs, grouped by how far ahead the estimate looked (lead time).

use coordinator_core::state::State;
use platform_spec::RunId;
use platform_spec::runs::estimates::StartInterval;
use serde::Serialize;

const MINUTE_US: u64 = 60_000_000;
/// Label and inclusive upper bound of each bucket.
const LEAD_TIME_BUCKETS: [(&str, u64); 4] = [
    ("up to 10 min", 10 * MINUTE_US),
    ("up to 1 h", 60 * MINUTE_US),
    ("up to 6 h", 360 * MINUTE_US),
    ("longer", u64::MAX),
];

/// An estimate of a run's start time, made when the run was submitted.
#[derive(Debug, Clone, Copy)]
pub(super) struct EstimateSample {
    pub run: RunId,
    pub at_us: u64,
    /// `None` if there was too little data for an estimate.
    pub estimate: Option<StartInterval>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Calibration {
    /// Queued runs that got no estimate.
    pub unknown: usize,
    /// Estimates that cannot be judged: the replay ended before the run started or its predicted interval was over.
    pub open: usize,
    /// Accuracy of the estimates, grouped by how far ahead the middle of the predicted interval was.
    pub leads: Vec<LeadTimeBucket>,
}

/// Accuracy of the start estimates that looked about equally far ahead.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct LeadTimeBucket {
    /// Bucket label, such as `up to 1 h`.
    pub lead: &'static str,
    pub estimates: usize,
    /// Runs that started within the estimated interval.
    pub within: usize,
    /// Runs that started before the interval.
    pub earlier: usize,
    /// Runs that had not started by the end of the interval.
    pub later: usize,
}

impl Calibration {
    pub(super) fn from_samples(samples: &[EstimateSample], state: &State, until_us: u64) -> Self {
        let mut calibration = Self {
            leads: LEAD_TIME_BUCKETS
                .iter()
                .map(|(lead, _)| LeadTimeBucket {
                    lead,
                    estimates: 0,
                    within: 0,
                    earlier: 0,
                    later: 0,
                })
                .collect(),
            ..Self::default()
        };
        for EstimateSample {
            run,
            at_us,
            estimate,
        } in samples
        {
            let run = state.runs().get(run);
            let start_us =
                run.and_then(|run| run.attempts.first().map(|attempt| attempt.placed_us));
            // Skip runs that were cancelled while queued.
            if start_us.is_none() && run.is_none_or(|run| run.is_ended()) {
                continue;
            }
            calibration.count(*at_us, *estimate, start_us, until_us);
        }
        calibration
    }

    fn count(
        &mut self,
        at_us: u64,
        estimate: Option<StartInterval>,
        start_us: Option<u64>,
        until_us: u64,
    ) {
        let Some(estimate) = estimate else {
            self.unknown += 1;
            return;
        };
        if start_us.is_none() && estimate.latest_us >= until_us {
            self.open += 1;
            return;
        }
        let middle_us = estimate.earliest_us + (estimate.latest_us - estimate.earliest_us) / 2;
        let ahead_us = middle_us.saturating_sub(at_us);
        let index = LEAD_TIME_BUCKETS
            .iter()
            .position(|(_, max_us)| ahead_us <= *max_us)
            .unwrap_or(LEAD_TIME_BUCKETS.len() - 1);
        let lead = &mut self.leads[index];
        lead.estimates += 1;
        match start_us {
            Some(start_us) if estimate.contains(start_us) => lead.within += 1,
            Some(start_us) if start_us < estimate.earliest_us => lead.earlier += 1,
            _ => lead.later += 1,
        }
    }

    /// Returns how many estimates could be judged, and how many of those runs started within the predicted interval.
    pub fn scored(&self) -> (usize, usize) {
        self.leads.iter().fold((0, 0), |(estimates, within), lead| {
            (estimates + lead.estimates, within + lead.within)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compares_actual_starts_with_estimates_per_lead_time() {
        let interval = |earliest_min, latest_min| {
            Some(StartInterval {
                earliest_us: earliest_min * MINUTE_US,
                latest_us: latest_min * MINUTE_US,
            })
        };
        let mut calibration = Calibration::from_samples(&[], &State::default(), 0);
        for (estimate, start_min) in [
            (interval(1, 9), Some(5)),
            (interval(1, 9), Some(0)),
            (interval(1, 9), None),
            (interval(20, 40), Some(41)),
            (interval(20, 200), None),
            (None, Some(3)),
        ] {
            let start_us = start_min.map(|minutes: u64| minutes * MINUTE_US);
            calibration.count(0, estimate, start_us, 100 * MINUTE_US);
        }
        let actual: Vec<_> = calibration
            .leads
            .iter()
            .map(|lead| (lead.estimates, lead.within, lead.earlier, lead.later))
            .collect();
        assert_eq!(
            actual,
            [(3, 1, 1, 1), (1, 0, 0, 1), (0, 0, 0, 0), (0, 0, 0, 0)]
        );
        assert_eq!((calibration.unknown, calibration.open), (1, 1));
        assert_eq!(calibration.scored(), (4, 1));
    }
}
