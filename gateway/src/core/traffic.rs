//! Counts requests, statuses and latencies per model version, for the reports to the coordinator.

use platform_proto::http::{Cohort, CohortTraffic, VersionTraffic, latency_bucket};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Keeps a report below the coordinator's size limit.
const MAX_REPORTED_COHORTS: usize = 2_000;

/// One version's traffic since the last report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TrafficCounters {
    pub model: Arc<str>,
    pub version: u64,
    /// Completed requests by response status.
    pub statuses: BTreeMap<u16, u64>,
    /// Completed requests by [`latency_bucket`].
    pub latencies: BTreeMap<u32, u64>,
    /// Number of completed requests that were gateway probes.
    pub probes: u64,
    pub in_flight: u64,
    /// How many of `in_flight` are open WebSockets or event streams of a service.
    pub streams: u64,
    /// Accepted and rejected requests and the last 4xx status, while the model has a canary.
    cohorts: BTreeMap<Cohort, (u64, u64, Option<u16>)>,
}

impl TrafficCounters {
    pub(super) fn new(model: Arc<str>, version: u64) -> Self {
        Self {
            model,
            version,
            statuses: BTreeMap::new(),
            latencies: BTreeMap::new(),
            probes: 0,
            in_flight: 0,
            streams: 0,
            cohorts: BTreeMap::new(),
        }
    }

    pub(super) fn record(&mut self, status: u16, latency_us: u64, is_probe: bool) {
        *self.statuses.entry(status).or_default() += 1;
        *self
            .latencies
            .entry(latency_bucket(latency_us))
            .or_default() += 1;
        self.probes += u64::from(is_probe);
    }

    pub(super) fn record_cohort(&mut self, cohort: Cohort, status: u16) {
        let (accepted, rejected, rejected_status) = self.cohorts.entry(cohort).or_default();
        *accepted += u64::from(status < 400);
        if (400..500).contains(&status) {
            *rejected += 1;
            *rejected_status = Some(status);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.statuses.is_empty() && self.in_flight == 0
    }

    pub fn to_report(&self) -> VersionTraffic {
        let errors = self.statuses.range(500..).map(|(_, count)| count).sum();
        VersionTraffic {
            model: self.model.to_string(),
            version: self.version,
            requests: self.statuses.values().sum(),
            errors,
            trials: self.probes,
            in_flight: self.in_flight,
            streams: self.streams,
            latencies: self.latencies.clone(),
        }
    }
}

/// Returns the cohorts to report. Of too many, it selects the same ones for all versions, so that none is favoured.
pub fn cohort_report(counts: &[TrafficCounters]) -> Vec<CohortTraffic> {
    let mut report = Vec::new();
    for counters in counts {
        for (&cohort, &(accepted, rejected, rejected_status)) in &counters.cohorts {
            report.push(CohortTraffic {
                model: counters.model.to_string(),
                version: counters.version,
                cohort,
                accepted,
                rejected,
                rejected_status,
            });
        }
    }
    report.sort_by_key(|traffic| (traffic.cohort.route ^ traffic.cohort.caller, traffic.cohort));
    report.truncate(MAX_REPORTED_COHORTS);
    report
}

/// Merges newer counts into those not yet reported to the coordinator.
pub fn merge(
    unreported: &mut Vec<VersionTraffic>,
    newer: impl IntoIterator<Item = VersionTraffic>,
) {
    // Reset the in-flight counts first, because a version missing from `newer` has no requests in flight.
    unreported
        .iter_mut()
        .for_each(|version| (version.in_flight, version.streams) = (0, 0));
    for new in newer {
        let same = |old: &&mut VersionTraffic| old.version == new.version && old.model == new.model;
        let Some(old) = unreported.iter_mut().find(same) else {
            unreported.push(new);
            continue;
        };
        old.requests += new.requests;
        old.errors += new.errors;
        old.trials += new.trials;
        old.in_flight = new.in_flight;
        old.streams = new.streams;
        for (bucket, count) in new.latencies {
            *old.latencies.entry(bucket).or_default() += count;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn traffic(version: u64, in_flight: u64, responses: &[(u16, u64)]) -> VersionTraffic {
        let mut counters = TrafficCounters::new("churn".into(), version);
        counters.in_flight = in_flight;
        for (status, latency_us) in responses {
            counters.record(*status, *latency_us, *status == 418);
        }
        counters.to_report()
    }

    #[test]
    fn client_errors_do_not_count_as_version_errors() {
        let report = traffic(
            1,
            2,
            &[(200, 10), (404, 10), (418, 1_000), (500, 10), (502, 10)],
        );
        assert_eq!(
            (
                report.requests,
                report.errors,
                report.trials,
                report.in_flight
            ),
            (5, 2, 1, 2)
        );
        assert_eq!(report.latencies.values().sum::<u64>(), 5);
    }

    #[test]
    fn merges_unreported_counts_with_newer_ones() {
        let mut unreported = vec![traffic(1, 3, &[(200, 10)]), traffic(2, 1, &[(500, 10)])];
        merge(
            &mut unreported,
            [
                traffic(1, 2, &[(200, 10), (200, 900)]),
                traffic(3, 0, &[(200, 1)]),
            ],
        );
        let expected = [
            traffic(1, 2, &[(200, 10), (200, 10), (200, 900)]),
            traffic(2, 0, &[(500, 10)]),
            traffic(3, 0, &[(200, 1)]),
        ];
        assert_eq!(unreported, expected);
    }
}
