//! What gateways have told of the traffic lately. Nothing here is replicated: a new leader begins anew, and a
//! release on trial waits for as many requests again.

use coordinator_scheduler::monitors::canary::Answered;
use platform_proto::http::{TrafficReport, VersionTraffic, latency_bucket_end_us};
use platform_spec::ModelName;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// A gateway that has told nothing for so long is gone: it tells every second.
const GONE_AFTER: Duration = Duration::from_secs(10);

/// All of it.
#[derive(Clone, Default)]
pub struct Traffic(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    gateways: HashMap<String, Gateway>,
    /// Since this coordinator leads.
    answered: BTreeMap<(String, u64), Answered>,
}

struct Gateway {
    heard: Instant,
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
    pub fn hear(&self, report: TrafficReport) {
        let mut inner = self.inner();
        let now = Instant::now();
        inner
            .gateways
            .retain(|_, gateway| now.duration_since(gateway.heard) <= GONE_AFTER);
        let mut in_flight = BTreeMap::new();
        for version in report.versions {
            let key = (version.model.clone(), version.version);
            in_flight.insert(key.clone(), version.in_flight);
            add(inner.answered.entry(key).or_default(), &version);
        }
        let gateway = Gateway {
            heard: now,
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
            .filter(|gateway| gateway.heard.elapsed() <= GONE_AFTER);
        alive.map(|gateway| gateway.url.clone()).min()
    }

    /// Whether every gateway that there was has fallen silent. It may serve nevertheless.
    pub fn is_cut_off(&self) -> bool {
        !self.inner().gateways.is_empty() && self.url().is_none()
    }

    /// Requests that are under way for a version, or wait for a replica of it.
    pub fn in_flight(&self, model: &ModelName, version: u64) -> u64 {
        let key = (model.to_string(), version);
        let inner = self.inner();
        let alive = inner
            .gateways
            .values()
            .filter(|gateway| gateway.heard.elapsed() <= GONE_AFTER);
        alive
            .filter_map(|gateway| gateway.in_flight.get(&key))
            .sum()
    }

    /// How many requests that were.
    pub fn requests(&self, model: &ModelName, version: u64) -> u64 {
        let key = (model.to_string(), version);
        let inner = self.inner();
        inner.answered.get(&key).map_or(0, |seen| seen.requests)
    }

    /// What a version has answered since this coordinator leads.
    pub fn answered(&self, model: &ModelName, version: u64) -> Answered {
        let key = (model.to_string(), version);
        self.inner().answered.get(&key).cloned().unwrap_or_default()
    }
}

fn add(answered: &mut Answered, seen: &VersionTraffic) {
    answered.requests += seen.requests;
    answered.errors += seen.errors;
    answered.trials += seen.trials;
    for (bucket, count) in &seen.latencies {
        let end_us = latency_bucket_end_us(*bucket) as u64;
        *answered.latencies_us.entry(end_us).or_default() += count;
    }
}
