//! Traffic statistics reported by gateways. They are not replicated, so after a leader change a canary has to collect
//! its requests again.

use coordinator_scheduler::monitors::canary::RequestStats;
use platform_proto::http::{TrafficReport, VersionTraffic, latency_bucket_end_us};
use platform_spec::ModelName;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// A gateway that is silent for this long no longer counts as live. Gateways report every second.
const GATEWAY_TIMEOUT: Duration = Duration::from_secs(10);

/// Shared traffic statistics of all gateways.
#[derive(Clone, Default)]
pub struct Traffic(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    gateways: HashMap<String, Gateway>,
    /// Cumulative statistics by model and version, since this process started.
    totals: BTreeMap<(String, u64), RequestStats>,
}

struct Gateway {
    last_seen: Instant,
    url: String,
    /// In-flight requests by model and version, as of the last report.
    in_flight: BTreeMap<(String, u64), u64>,
}

impl Traffic {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        // Ignore lock poisoning, because every update leaves the maps consistent.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn record(&self, report: TrafficReport) {
        let mut inner = self.inner();
        let now = Instant::now();
        inner
            .gateways
            .retain(|_, gateway| now.duration_since(gateway.last_seen) <= GATEWAY_TIMEOUT);
        let mut in_flight = BTreeMap::new();
        for version in report.versions {
            let key = (version.model.clone(), version.version);
            in_flight.insert(key.clone(), version.in_flight);
            add(inner.totals.entry(key).or_default(), &version);
        }
        let gateway = Gateway {
            last_seen: now,
            url: report.url,
            in_flight,
        };
        inner.gateways.insert(report.gateway, gateway);
    }

    /// Returns the URL of a live gateway, chosen deterministically, or `None` if there is none.
    pub fn url(&self) -> Option<String> {
        let inner = self.inner();
        let alive = inner
            .gateways
            .values()
            .filter(|gateway| gateway.last_seen.elapsed() <= GATEWAY_TIMEOUT);
        alive.map(|gateway| gateway.url.clone()).min()
    }

    /// Returns whether all known gateways have stopped reporting. They may still be serving.
    pub fn all_gateways_timed_out(&self) -> bool {
        !self.inner().gateways.is_empty() && self.url().is_none()
    }

    /// Returns how many requests for a model version are being served or are waiting to be served.
    pub fn in_flight(&self, model: &ModelName, version: u64) -> u64 {
        let key = (model.to_string(), version);
        let inner = self.inner();
        let alive = inner
            .gateways
            .values()
            .filter(|gateway| gateway.last_seen.elapsed() <= GATEWAY_TIMEOUT);
        alive
            .filter_map(|gateway| gateway.in_flight.get(&key))
            .sum()
    }

    /// Returns the total number of completed requests for a version.
    pub fn requests(&self, model: &ModelName, version: u64) -> u64 {
        let key = (model.to_string(), version);
        let inner = self.inner();
        inner.totals.get(&key).map_or(0, |stats| stats.requests)
    }

    /// Returns the cumulative statistics of every model and version.
    pub fn all_totals(&self) -> BTreeMap<(String, u64), RequestStats> {
        self.inner().totals.clone()
    }

    /// Returns a version's cumulative statistics since this process started.
    pub fn totals(&self, model: &ModelName, version: u64) -> RequestStats {
        let key = (model.to_string(), version);
        self.inner().totals.get(&key).cloned().unwrap_or_default()
    }
}

fn add(totals: &mut RequestStats, stats: &VersionTraffic) {
    totals.requests += stats.requests;
    totals.errors += stats.errors;
    totals.probes += stats.trials;
    for (bucket, count) in &stats.latencies {
        let end_us = latency_bucket_end_us(*bucket) as u64;
        *totals.latencies_us.entry(end_us).or_default() += count;
    }
}
