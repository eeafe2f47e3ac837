//! Splits requests between versions, and classifies them for the canary's comparison of 4xx responses.

use super::{Model, RetryState, Routing, Selection, Version};
use crate::core::caller::shared_hash;
use crate::core::{RequestTarget, round_robin};
use platform_proto::http::Cohort;

/// Number of path segments that identify a route.
const ROUTE_SEGMENTS: usize = 4;

impl<R: Clone> Routing<R> {
    /// Selects the replica `id`, unless it has failed this request or `target` no longer leads to its version.
    pub fn choose_replica(
        &mut self,
        target: &RequestTarget<'_>,
        id: &str,
        tried: &RetryState<'_>,
        now_us: u64,
    ) -> Option<Selection<R>> {
        let mut versions = self.models.get(target.model)?.candidates(target, tried);
        let place = versions.find_map(|(position, version)| {
            let mut replicas = version.replicas.iter();
            let replica = replicas.position(|replica| {
                replica.is_untried(&tried.replicas) && replica.route.id == id
            })?;
            Some((position, replica))
        })?;
        drop(versions);
        self.begin_in_session(target, place, tried, now_us)
    }

    /// Selects the same replica for all requests of a caller, on every gateway, while replicas and weights stay the same.
    pub fn choose_by_caller(
        &mut self,
        target: &RequestTarget<'_>,
        tried: &RetryState<'_>,
        now_us: u64,
    ) -> Option<Selection<R>> {
        let caller = tried.caller?.hash;
        let model = self.models.get(target.model)?;
        let mut covered_percent = 0;
        let weighted = model.candidates(target, tried).find(|(_, version)| {
            covered_percent += u64::from(version.route.weight_percent);
            caller % 100 < covered_percent
        });
        let (position, version) = weighted.or_else(|| model.candidates(target, tried).next())?;

        let replicas = version.replicas.iter().enumerate();
        let (replica, _) = replicas
            .filter(|(_, replica)| replica.is_untried(&tried.replicas))
            .max_by_key(|(_, replica)| shared_hash((caller, &replica.route.id)))?;
        self.begin_in_session(target, (position, replica), tried, now_us)
    }

    fn begin_in_session(
        &mut self,
        target: &RequestTarget<'_>,
        (version, replica): (usize, usize),
        tried: &RetryState<'_>,
        now_us: u64,
    ) -> Option<Selection<R>> {
        let (table, newest) = self.tables.iter_mut().next_back()?;
        let model = self.models.get_mut(target.model)?;
        newest.in_flight += 1;

        let mut selection = model.versions[version].begin(replica, *table, now_us, false);
        selection.ticket.cohort = model.cohort(target, tried).map(|cohort| Cohort {
            canary_percent: None,
            ..cohort
        });
        Some(selection)
    }
}

impl<R: Clone> Model<R> {
    /// Returns the versions that can take a request, with their positions.
    fn candidates(
        &self,
        target: &RequestTarget<'_>,
        tried: &RetryState<'_>,
    ) -> impl Iterator<Item = (usize, &Version<R>)> {
        let versions = self.versions.iter().enumerate();
        versions.filter(move |(_, version)| version.serves(target) && version.can_take(tried))
    }

    /// Picks a version by weight. A canary has a pseudo-random place in each round. With a fixed one, it could get all the
    /// bad requests of a client that alternates good and bad ones.
    pub(super) fn pick_by_weight(&mut self, tried: &RetryState<'_>) -> Option<usize> {
        let Some(canary) = self.versions.iter().position(Version::is_canary) else {
            return self.next_in_round(tried);
        };
        if self.versions[canary].credit == 0 {
            self.round += 1;
        }

        // A head start below the total weight changes the order within a round, but not the shares.
        let head_start = (shared_hash(self.round) % 100) as i64 * 2 - 99;
        self.versions[canary].credit += head_start;
        let picked = self.next_in_round(tried);
        self.versions[canary].credit -= head_start;
        picked
    }

    fn next_in_round(&mut self, tried: &RetryState<'_>) -> Option<usize> {
        round_robin::next(self.versions.iter_mut().map(|version| round_robin::Share {
            weight: if version.can_take(tried) {
                version.route.weight_percent
            } else {
                0
            },
            credit: &mut version.credit,
        }))
    }

    /// Returns the cohort of a first attempt that either a canary or production could take.
    pub(super) fn cohort(
        &self,
        target: &RequestTarget<'_>,
        tried: &RetryState<'_>,
    ) -> Option<Cohort> {
        let canary = self.versions.iter().find(|version| version.is_canary())?;
        if !tried.replicas.is_empty() || self.candidates(target, tried).count() < 2 {
            return None;
        }
        Some(Cohort {
            caller: tried.caller?.hash as u16,
            route: route_hash(tried.method, target.rest),
            canary_percent: Some(canary.route.weight_percent),
        })
    }
}

/// Hashes a route. A segment with digits is taken for an id, unless it is an API version such as `v2`.
fn route_hash(method: &str, path: &str) -> u16 {
    let segments = path.split('/').skip(1).take(ROUTE_SEGMENTS);
    segments.fold(shared_hash(method), |hash, segment| {
        let is_version = segment.len() == 2 && segment.starts_with('v');
        let is_id = !is_version && segment.bytes().any(|byte| byte.is_ascii_digit());
        shared_hash((hash, if is_id { "*" } else { segment }))
    }) as u16
}
