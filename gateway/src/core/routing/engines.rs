//! The routing state's part in prefix routing and in scraping engines.

use super::{Replica, RetryState, Routing, Version};
use crate::core::caller::Caller;
use crate::core::llm::{Candidate, Pressure, llm_routing, pick_replica};
use platform_proto::http::EngineLoad;
use platform_spec::services::Engine;
use std::sync::Arc;

/// A request for a replica's metrics. It is not traffic, so it keeps no deployment awake and delays no drain.
#[derive(Debug)]
pub struct Scrape<R> {
    pub upstream: R,
    pub engine: Engine,
    pub replica: String,
    model: Arc<str>,
    number: u64,
    own_requests: u32,
}

impl<R: Clone> Routing<R> {
    /// Starts a scrape of each engine replica whose previous one has ended.
    pub fn start_scrapes(&mut self) -> Vec<Scrape<R>> {
        let mut scrapes = Vec::new();
        for version in self
            .models
            .values_mut()
            .flat_map(|model| &mut model.versions)
        {
            let Some(engine) = version.engine() else {
                continue;
            };
            for replica in &mut version.replicas {
                if replica.is_served && !replica.is_scraping {
                    replica.is_scraping = true;
                    scrapes.push(Scrape {
                        upstream: replica.upstream.clone(),
                        engine,
                        replica: replica.route.id.clone(),
                        model: Arc::clone(&version.counters.model),
                        number: replica.number,
                        own_requests: replica.health.in_flight,
                    });
                }
            }
        }
        scrapes
    }

    /// Ends a scrape. After a failed one, only the gateway's own requests count as the replica's load.
    pub fn end_scrape(&mut self, scrape: &Scrape<R>, load: Option<&EngineLoad>) {
        let model = self.models.get_mut(&scrape.model).into_iter();
        let mut replicas = model
            .flat_map(|model| &mut model.versions)
            .flat_map(|version| &mut version.replicas);
        if let Some(replica) = replicas.find(|replica| replica.number == scrape.number) {
            // A request that began or ended during the scrape must not be taken for another gateway's.
            let own_requests = scrape.own_requests.max(replica.health.in_flight);
            replica.is_scraping = false;
            replica.pressure = load
                .map(|load| Pressure::new(load, own_requests))
                .unwrap_or_default();
        }
    }

    /// Returns the id and handle of a version's first working replica, for a query that is not traffic.
    pub fn any_replica(&self, model: &str, version: u64) -> Option<(String, R)> {
        let mut versions = self.models.get(model)?.versions.iter();
        let version = versions.find(|other| other.route.version == version)?;
        let served = version.replicas.iter().filter(|replica| replica.is_served);
        let replica = served.min_by_key(|replica| replica.health.is_ejected())?;
        Some((replica.route.id.clone(), replica.upstream.clone()))
    }

    pub fn serves(&self, model: &str, version: Option<u64>, caller: Option<&Caller>) -> bool {
        let mut versions = self
            .models
            .get(model)
            .into_iter()
            .flat_map(|model| &model.versions);
        versions.any(|other| {
            other.is_visible(caller) && version.is_none_or(|version| version == other.route.version)
        })
    }
}

impl<R> Version<R> {
    pub(super) fn engine(&self) -> Option<Engine> {
        llm_routing(&self.route).map(|llm| llm.engine)
    }

    /// Returns the replica for a request, given the one that was `picked` without regard to its prompt.
    pub(super) fn route_by_prefix(
        &mut self,
        picked: usize,
        tried: &RetryState<'_>,
        now_us: u64,
    ) -> usize {
        let is_candidate = |replica: &Replica<R>| {
            replica.is_served
                && replica.health.is_available(now_us)
                && !tried.replicas.contains(&replica.number)
        };
        // An unhealthy replica is picked to test its recovery, or because there is no other.
        if self.engine().is_none() || !is_candidate(&self.replicas[picked]) {
            return picked;
        }
        let rotation = self.replicas[picked..]
            .iter()
            .chain(&self.replicas[..picked]);
        let candidates = rotation
            .filter(|replica| is_candidate(replica))
            .map(|replica| Candidate {
                number: replica.number,
                id: &replica.route.id,
                own_requests: replica.health.in_flight,
                pressure: replica.pressure,
            });
        let number = pick_replica(
            &candidates.collect::<Vec<_>>(),
            &tried.prefix,
            &self.prefixes,
        );
        let position = self
            .replicas
            .iter()
            .position(|replica| Some(replica.number) == number)
            .unwrap_or(picked);
        self.prefixes
            .record(&tried.prefix, self.replicas[position].number);
        position
    }
}
