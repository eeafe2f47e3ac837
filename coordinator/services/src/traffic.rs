//! Traffic statistics reported by gateways. They are not replicated, so after a leader change a canary has to collect
//! its requests again.

use coordinator_scheduler::monitors::canary::RequestStats;
use coordinator_scheduler::monitors::engine_demand::EngineSample;
use platform_proto::http::{TrafficReport, UsageReport, VersionTraffic, latency_bucket_end_us};
use platform_spec::{CallerTokens, ModelCaller, ModelName, TokenCounts};
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

pub use platform_proto::http::CohortTraffic;

/// A gateway that is silent for this long no longer counts as live. Gateways report every second.
const GATEWAY_TIMEOUT: Duration = Duration::from_secs(10);
/// Bounds the memory for cohorts while no leader task takes them.
const MAX_PENDING_COHORTS: usize = 65_536;

/// Shared traffic statistics of all gateways.
#[derive(Clone, Default)]
pub struct Traffic(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    gateways: HashMap<String, Gateway>,
    /// Cumulative statistics by model and version, since this process started.
    totals: BTreeMap<(String, u64), RequestStats>,
    /// The latest metrics by replica id. Every gateway reads the same engine, so their reports are not added up.
    engines: HashMap<String, (Instant, EngineSample)>,
    /// Reported cohorts that the canary analysis has not taken yet.
    cohorts: Vec<CohortTraffic>,
}

struct Gateway {
    last_seen: Instant,
    url: String,
    workspaces_url: Option<String>,
    /// In-flight requests by model and version, as of the last report.
    in_flight: BTreeMap<(String, u64), InFlight>,
    /// Tokens that the other gateways have counted since this one's last report.
    spent_elsewhere: BTreeMap<ModelCaller, TokenCounts>,
}

/// Requests that are being served or are waiting to be served.
#[derive(Debug, Clone, Copy, Default)]
pub struct InFlight {
    pub requests: u64,
    /// How many of `requests` are open WebSockets or event streams.
    pub streams: u64,
}

impl Inner {
    fn record_usage(&mut self, reporter: &str, usage: UsageReport, now: Instant) {
        if self.cohorts.len() < MAX_PENDING_COHORTS {
            self.cohorts.extend(usage.cohorts);
        }
        self.engines
            .retain(|_, (seen, _)| now.duration_since(*seen) <= GATEWAY_TIMEOUT);
        for (replica, load) in usage.engines {
            let sample = EngineSample {
                running: load.running,
                waiting: load.waiting,
                cache_use: load
                    .cache_permille
                    .map(|used| f64::from(used.min(1000)) / 1000.0),
            };
            self.engines.insert(replica, (now, sample));
        }
        for speeds in usage.speeds {
            let totals = self
                .totals
                .entry((speeds.model, speeds.version))
                .or_default();
            add_histogram(&mut totals.token_latencies_us, &speeds.token_latencies);
        }
        for (_, other) in self
            .gateways
            .iter_mut()
            .filter(|(name, _)| *name != reporter)
        {
            for CallerTokens { caller, counts } in &usage.spent {
                *other.spent_elsewhere.entry(caller.clone()).or_default() += *counts;
            }
        }
    }
}

impl Traffic {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        // Ignore lock poisoning, because every update leaves the maps consistent.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a report. Returns the tokens that other gateways have counted since this one's previous report.
    pub fn record(&self, report: TrafficReport) -> Vec<CallerTokens> {
        let mut inner = self.inner();
        let now = Instant::now();
        inner
            .gateways
            .retain(|_, gateway| now.duration_since(gateway.last_seen) <= GATEWAY_TIMEOUT);
        inner.record_usage(&report.gateway, report.usage.unwrap_or_default(), now);
        let mut in_flight = BTreeMap::new();
        for version in report.versions {
            let key = (version.model.clone(), version.version);
            let (requests, streams) = (version.in_flight, version.streams);
            in_flight.insert(key.clone(), InFlight { requests, streams });
            add(inner.totals.entry(key).or_default(), &version);
        }
        let gateway = Gateway {
            last_seen: now,
            url: report.url,
            workspaces_url: report.workspaces_url,
            in_flight,
            spent_elsewhere: BTreeMap::new(),
        };
        let previous = inner.gateways.insert(report.gateway, gateway).into_iter();
        previous
            .flat_map(|gateway| gateway.spent_elsewhere)
            .map(Into::into)
            .collect()
    }

    /// Returns the cohorts that were reported since the last call.
    pub fn take_cohorts(&self) -> Vec<CohortTraffic> {
        std::mem::take(&mut self.inner().cohorts)
    }

    /// Returns the engine metrics of those replicas for which they are recent.
    pub fn engines(&self, replicas: &[String]) -> Vec<EngineSample> {
        let inner = self.inner();
        let known = replicas.iter().filter_map(|id| inner.engines.get(id));
        known
            .filter(|(seen, _)| seen.elapsed() <= GATEWAY_TIMEOUT)
            .map(|(_, sample)| *sample)
            .collect()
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

    /// Returns the URLs of all live gateways. Those with TLS come first, because they can be reached from any machine.
    pub fn urls(&self) -> Vec<String> {
        let inner = self.inner();
        let alive = inner
            .gateways
            .values()
            .filter(|gateway| gateway.last_seen.elapsed() <= GATEWAY_TIMEOUT);
        let mut urls: Vec<String> = alive.map(|gateway| gateway.url.clone()).collect();
        urls.sort_by_key(|url| !url.starts_with("https://"));
        urls
    }

    /// Like [`Self::url`], for the workspace listener.
    pub fn workspaces_url(&self) -> Option<String> {
        let inner = self.inner();
        let alive = inner
            .gateways
            .values()
            .filter(|gateway| gateway.last_seen.elapsed() <= GATEWAY_TIMEOUT);
        alive
            .filter_map(|gateway| gateway.workspaces_url.clone())
            .min()
    }

    /// Returns whether all known gateways have stopped reporting. They may still be serving.
    pub fn all_gateways_timed_out(&self) -> bool {
        !self.inner().gateways.is_empty() && self.url().is_none()
    }

    /// Returns how many requests for a model version are being served or are waiting to be served.
    pub fn in_flight(&self, model: &ModelName, version: u64) -> InFlight {
        let key = (model.to_string(), version);
        let inner = self.inner();
        let alive = inner
            .gateways
            .values()
            .filter(|gateway| gateway.last_seen.elapsed() <= GATEWAY_TIMEOUT);
        alive
            .filter_map(|gateway| gateway.in_flight.get(&key))
            .fold(InFlight::default(), |sum, one| InFlight {
                requests: sum.requests + one.requests,
                streams: sum.streams + one.streams,
            })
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
    add_histogram(&mut totals.latencies_us, &stats.latencies);
}

fn add_histogram(by_end_us: &mut BTreeMap<u64, u64>, by_bucket: &BTreeMap<u32, u64>) {
    for (bucket, count) in by_bucket {
        let end_us = latency_bucket_end_us(*bucket) as u64;
        *by_end_us.entry(end_us).or_default() += count;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn replica_that_several_gateways_report_counts_once() {
        let traffic = Traffic::default();
        for (gateway, waiting) in [("a", 2), ("b", 3)] {
            let usage = json!({"engines": {"run-1-1-0": {"running": 64, "waiting": waiting}}});
            let report =
                json!({"gateway": gateway, "url": "", "routes": 0, "versions": [], "usage": usage});
            traffic.record(serde_json::from_value(report).unwrap());
        }
        let engines = traffic.engines(&["run-1-1-0", "run-2-1-0"].map(str::to_owned));
        assert_eq!(
            engines,
            [EngineSample {
                running: 64,
                waiting: 3,
                cache_use: None
            }]
        );
    }
}
