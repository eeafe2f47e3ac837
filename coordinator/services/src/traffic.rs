//! What gateways have told of the traffic lately. Nothing here is replicated: a new leader begins anew, and a
//! release on trial waits for as many requests again.

use coordinator_scheduler::monitors::canary::RequestStats;
use platform_proto::http::{TrafficReport, VersionTraffic, latency_bucket_end_us};
use platform_spec::ModelName;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// A gateway that has told nothing for so long is gone: it tells every second.
const GATEWAY_TIMEOUT: Duration = Duration::from_secs(10);

/// All of it.
#[derive(Clone, Default)]
pub struct Traffic(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    gateways: HashMap<String, Gateway>,
    /// Since this coordinator leads.
    totals: BTreeMap<(String, u64), RequestStats>,
}

struct Gateway {
    last_seen: Instant,
    url: String,
    /// Requests that it had under way then.
    in_flight: BTreeMap<(String, u64), u64>,
}

impl Traffic {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        // Every update below leaves the maps whole, so a panic elsewhere does not spoil them.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes what a gateway tells.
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

    /// Where people reach served models; `None` while no gateway is there. The same one while it is.
    pub fn url(&self) -> Option<String> {
        let inner = self.inner();
        let alive = inner
            .gateways
            .values()
            .filter(|gateway| gateway.last_seen.elapsed() <= GATEWAY_TIMEOUT);
        alive.map(|gateway| gateway.url.clone()).min()
    }

    /// Whether every gateway that there was has fallen silent. It may serve nevertheless.
    pub fn all_gateways_timed_out(&self) -> bool {
        !self.inner().gateways.is_empty() && self.url().is_none()
    }

    /// Requests that are under way for a version, or wait for a replica of it.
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

    /// How many requests that were.
    pub fn requests(&self, model: &ModelName, version: u64) -> u64 {
        let key = (model.to_string(), version);
        let inner = self.inner();
        inner.totals.get(&key).map_or(0, |stats| stats.requests)
    }

    /// What a version has answered since this coordinator leads.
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
