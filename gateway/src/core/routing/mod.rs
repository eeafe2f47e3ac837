//! Routes requests by the latest routing table, and tracks in-flight requests across table updates.

mod engines;
mod split;

use super::RequestTarget;
use super::caller::{Caller, is_visible};
use super::health::{Outcome, PeerHealth, ReplicaHealth, pick};
use super::llm::{ApiRoute, Prefix, PrefixIndex, Pressure};
use super::options::RouteOptions;
use super::probes::ProbeSchedule;
use super::traffic::TrafficCounters;
use platform_proto::http::{Cohort, ModelRoute, ReplicaRoute, RouteTable, VersionRoute};
use platform_spec::services::Engine;
use std::collections::BTreeMap;
use std::sync::Arc;

const MAX_SHADOW_REQUESTS_PER_REPLICA: usize = 8;
/// Maximum number of models or versions listed in an error.
const MAX_LISTED: usize = 20;

/// Routing state of all models, versions and replicas. `R` is the caller's handle to a replica.
///
/// Entries missing from a newer table get no new requests, and are removed once their last request ends.
#[derive(Debug)]
pub struct Routing<R> {
    models: BTreeMap<Arc<str>, Model<R>>,
    /// The latest table and older ones that still have in-flight requests, in arrival order.
    tables: BTreeMap<u64, Table>,
    replica_counter: u64,
}

#[derive(Debug)]
struct Table {
    index: u64,
    in_flight: u64,
}

#[derive(Debug)]
struct Model<R> {
    is_served: bool,
    versions: Vec<Version<R>>,
    /// Number of round-robin rounds with a canary.
    round: u64,
}

#[derive(Debug)]
struct Version<R> {
    /// The version's entry in the latest table, without its replicas.
    route: VersionRoute,
    options: Option<Arc<RouteOptions>>,
    is_served: bool,
    credit: i64,
    replicas: Vec<Replica<R>>,
    /// Grows by the shadow percentage with each request. Whenever it reaches 100, a request is mirrored to this
    /// version.
    shadow_credit: u32,
    /// Number of requests waiting for this version to get its first replica.
    waiting: u64,
    /// Number of open WebSockets and event streams, if the version is a web app.
    streams: u64,
    /// Index of the replica considered first. Rotates to break ties.
    cursor: usize,
    probes: ProbeSchedule,
    prefixes: PrefixIndex,
    counters: TrafficCounters,
}

#[derive(Debug)]
struct Replica<R> {
    number: u64,
    route: ReplicaRoute,
    is_served: bool,
    upstream: R,
    health: ReplicaHealth,
    pressure: Pressure,
    is_scraping: bool,
}

impl<R> Replica<R> {
    fn is_untried(&self, tried: &[u64]) -> bool {
        self.is_served && !tried.contains(&self.number)
    }
}

/// The replica selected for a request.
#[derive(Debug)]
pub struct Selection<R> {
    pub upstream: R,
    /// The version's own limit on the time without data from the replica.
    pub timeout_ms: Option<u64>,
    /// Identifies the request. Pass it to [`Routing::end`] when the request ends.
    pub ticket: Ticket,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ticket {
    pub model: Arc<str>,
    pub version: u64,
    pub started_us: u64,
    /// Whether the request is a probe sent by the gateway.
    pub is_probe: bool,
    is_stream: bool,
    /// Set if the replica is an LLM engine.
    pub engine: Option<Engine>,
    /// Set if the response counts in a canary's comparison of 4xx responses.
    cohort: Option<Cohort>,
    replica: u64,
    table: u64,
}

/// What a request is routed by, and the replicas on which it has already failed.
#[derive(Debug, Default)]
pub struct RetryState<'a> {
    /// Without a caller, only unrestricted versions are selected.
    caller: Option<&'a Caller>,
    method: &'a str,
    replicas: Vec<u64>,
    /// The subset of `replicas` that may be retried later.
    postponed: Vec<u64>,
    last: Option<(Ticket, u16)>,
    /// The request's prompt, which every attempt is routed by.
    prefix: Prefix,
}

impl<'a> RetryState<'a> {
    pub fn new(caller: &'a Caller, method: &'a str, prefix: Prefix) -> Self {
        Self {
            caller: Some(caller),
            method,
            prefix,
            ..Self::default()
        }
    }

    /// Records that the request failed on a replica. `status` is the client's HTTP status if no other replica is left.
    pub fn record_failure(&mut self, ticket: Ticket, status: u16) {
        self.replicas.push(ticket.replica);
        let started_us = self
            .last
            .as_ref()
            .map_or(ticket.started_us, |(first, _)| first.started_us);
        self.last = Some((
            Ticket {
                started_us,
                ..ticket
            },
            status,
        ));
    }

    /// Returns the number of replicas on which the request has failed, excluding postponed ones.
    pub fn count(&self) -> usize {
        self.replicas.len() - self.postponed.len()
    }

    /// Skips a replica until [`Self::resume`], without counting an attempt or an error for its version.
    pub fn postpone(&mut self, ticket: &Ticket) {
        self.replicas.push(ticket.replica);
        self.postponed.push(ticket.replica);
    }

    /// Lets postponed replicas be chosen again, and returns whether there were any.
    pub fn resume(&mut self) -> bool {
        let postponed = std::mem::take(&mut self.postponed);
        self.replicas.retain(|replica| !postponed.contains(replica));
        !postponed.is_empty()
    }
}

/// The reason that a request cannot be routed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RouteError {
    NoTable,
    /// The model is not served. Contains the served models.
    NoModel(Vec<String>),
    /// The version is not served. Contains the served versions.
    NoVersion(Vec<u64>),
    /// The requested or production versions have no ready replica. Contains the versions that have one.
    NotReady(Vec<u64>),
    /// Every replica has failed this request.
    AllTried,
}

#[derive(Debug, Clone, Copy)]
pub struct Completion {
    /// Outcome for health tracking, or `None` if the request was cancelled.
    pub outcome: Option<Outcome>,
    /// HTTP status for the traffic counters, or `None` if the request is retried elsewhere or should not be counted.
    pub status: Option<u16>,
    /// Time until the response headers arrived, in microseconds.
    pub latency_us: u64,
}

impl<R> Default for Routing<R> {
    fn default() -> Self {
        Self {
            models: BTreeMap::new(),
            tables: BTreeMap::new(),
            replica_counter: 0,
        }
    }
}

impl<R: Clone> Routing<R> {
    /// Applies a new routing table. `resolve` creates the handle for a new replica, or returns `None` to skip it.
    pub fn update(
        &mut self,
        table: RouteTable,
        mut resolve: impl FnMut(&ReplicaRoute) -> Option<R>,
    ) {
        let next = self
            .tables
            .last_key_value()
            .map_or(0, |(number, _)| number + 1);
        let newest = Table {
            index: table.index,
            in_flight: 0,
        };
        self.tables.insert(next, newest);
        for model in self.models.values_mut() {
            model.is_served = false;
            for version in &mut model.versions {
                version.is_served = false;
                let replicas = version.replicas.iter_mut();
                replicas.for_each(|replica| replica.is_served = false);
            }
        }
        for entry in table.models {
            let name: Arc<str> = entry.model.as_str().into();
            let model = self.models.entry(Arc::clone(&name)).or_insert(Model {
                is_served: true,
                versions: Vec::new(),
                round: 0,
            });
            model.update(&name, entry, &mut self.replica_counter, &mut resolve);
        }
        self.prune();
    }

    /// Removes routing entries that are no longer served and have no in-flight requests or unreported traffic.
    fn prune(&mut self) {
        let newest = self.tables.last_key_value().map(|(number, _)| *number);
        self.tables
            .retain(|number, table| table.in_flight > 0 || Some(*number) == newest);
        self.models.retain(|_, model| {
            model.versions.retain_mut(|version| {
                version
                    .replicas
                    .retain(|replica| replica.is_served || replica.health.in_flight > 0);
                version.is_served || !version.replicas.is_empty() || !version.counters.is_empty()
            });
            model.is_served || !model.versions.is_empty()
        });
    }

    /// Selects a version by weight, unless the request names a version, and then that version's least loaded untried
    /// replica. If all its replicas failed, counts an error and falls back to another version unless one was named.
    pub fn choose(
        &mut self,
        target: &RequestTarget<'_>,
        tried: &mut RetryState<'_>,
        now_us: u64,
    ) -> Result<Selection<R>, RouteError> {
        let Some((table, newest)) = self.tables.iter_mut().next_back() else {
            return Err(RouteError::NoTable);
        };
        let model = self.models.get_mut(target.model);
        let Some(model) = model.filter(|model| model.is_visible(tried.caller)) else {
            return Err(RouteError::NoModel(self.names(tried.caller)));
        };
        let position = model.choose(target.version, tried, now_us)?;
        let cohort = model.cohort(target, tried);
        let version = &mut model.versions[position];
        let Some(replica) = version.pick(&tried.replicas, now_us) else {
            return Err(RouteError::AllTried);
        };
        let replica = version.route_by_prefix(replica, tried, now_us);
        newest.in_flight += 1;
        let mut selection = version.begin(replica, *table, now_us, false);
        selection.ticket.cohort = cohort;
        Ok(selection)
    }

    /// Parses a request path by the rules of the deployment that it names, and returns the options that apply.
    pub fn resolve<'a>(
        &self,
        path: &'a str,
        caller: Option<&Caller>,
    ) -> (RequestTarget<'a>, Option<Arc<RouteOptions>>) {
        let target = RequestTarget::parse_web_app(path);
        match self.options(&target, caller) {
            Some(options) if options.is_web_app => (target, Some(options)),
            // The `v1` of `/NAME/v1/rerank` is not a version of the deployment.
            Some(options) if options.is_llm && ApiRoute::parse(target.rest).is_some() => {
                (target, Some(options))
            }
            _ => {
                let target = RequestTarget::parse(path);
                (target, self.options(&target, caller))
            }
        }
    }

    /// Returns the options of the named version, or else of the version that gets the most traffic.
    pub fn options(
        &self,
        target: &RequestTarget<'_>,
        caller: Option<&Caller>,
    ) -> Option<Arc<RouteOptions>> {
        self.main_version(target, caller)?.options.clone()
    }

    /// Returns the version that a request must wake, if it is scaled to zero.
    pub fn sleeping_version(
        &self,
        target: &RequestTarget<'_>,
        caller: Option<&Caller>,
    ) -> Option<u64> {
        let version = self.main_version(target, caller)?;
        (version.serves(target) && version.route.asleep).then_some(version.route.version)
    }

    fn main_version(
        &self,
        target: &RequestTarget<'_>,
        caller: Option<&Caller>,
    ) -> Option<&Version<R>> {
        let versions = self.models.get(target.model)?.versions.iter();
        versions
            .filter(|version| version.is_visible(caller))
            .max_by_key(|version| (version.serves(target), version.route.weight_percent))
    }

    pub fn has_options(&self) -> bool {
        let mut versions = self.models.values().flat_map(|model| &model.versions);
        versions.any(|version| version.options.is_some())
    }

    pub fn names(&self, caller: Option<&Caller>) -> Vec<String> {
        let served = self
            .models
            .iter()
            .filter(|(_, model)| model.is_visible(caller));
        served
            .take(MAX_LISTED)
            .map(|(name, _)| name.to_string())
            .collect()
    }

    /// Records that a request to a web app has become a WebSocket or an event stream.
    pub fn begin_stream(&mut self, ticket: &mut Ticket) {
        if let Some(version) = self.version(ticket).filter(|version| version.is_web_app()) {
            version.streams += 1;
            ticket.is_stream = true;
            // The replica has responded. It must not stay ejected until the stream ends, which may take days.
            let mut replicas = version.replicas.iter_mut();
            if let Some(replica) = replicas.find(|replica| replica.number == ticket.replica) {
                replica.health.reinstate();
            }
        }
    }

    pub fn end(&mut self, ticket: &Ticket, completion: Completion, now_us: u64) {
        if let Some(table) = self.tables.get_mut(&ticket.table) {
            table.in_flight = table.in_flight.saturating_sub(1);
            if table.in_flight == 0
                && self
                    .tables
                    .last_key_value()
                    .is_some_and(|(newest, _)| *newest != ticket.table)
            {
                self.tables.remove(&ticket.table);
            }
        }
        let Some(version) = self.version(ticket) else {
            return;
        };
        version.streams = version.streams.saturating_sub(ticket.is_stream.into());
        if ticket.is_probe {
            let has_example =
                completion.status.is_some() || completion.outcome != Some(Outcome::Success);
            version
                .probes
                .end_probe(ticket.started_us, now_us, has_example);
        }
        if let Some(status) = completion.status {
            version
                .counters
                .record(status, completion.latency_us, ticket.is_probe);
            // A request that the client abandoned has a status, but no outcome.
            if let Some(cohort) = ticket.cohort
                && completion.outcome.is_some()
            {
                version.counters.record_cohort(cohort, status);
            }
        }
        let peers = version.replicas.iter();
        let peers = peers.filter(|other| other.is_served && other.number != ticket.replica);
        let peers = PeerHealth::summarize(peers.map(|other| &other.health));
        let mut replicas = version.replicas.iter_mut();
        if let Some(replica) = replicas.find(|replica| replica.number == ticket.replica) {
            let health = &mut replica.health;
            health.end(completion.outcome, ticket.started_us, now_us, peers);
        }
    }

    /// Registers a request that is waiting for its version to get a replica. The request is reported as in flight, so
    /// that the coordinator starts a replica. Returns whether the version is scaled to zero.
    pub fn begin_wait(&mut self, target: &RequestTarget<'_>) -> bool {
        self.pinned_version(target).is_some_and(|version| {
            version.waiting += 1;
            version.route.asleep
        })
    }

    pub fn end_wait(&mut self, target: &RequestTarget<'_>) {
        if let Some(version) = self.pinned_version(target) {
            version.waiting = version.waiting.saturating_sub(1);
        }
    }

    fn pinned_version(&mut self, target: &RequestTarget<'_>) -> Option<&mut Version<R>> {
        let model = self.models.get_mut(target.model)?;
        let mut versions = model.versions.iter_mut();
        versions.find(|version| Some(version.route.version) == target.version)
    }

    /// Returns the id of the replica that a request was sent to, or `None` if it is gone or may keep state.
    pub fn stateless_replica(&mut self, ticket: &Ticket) -> Option<String> {
        let version = self.version(ticket)?;
        let is_stateful = version.route.stateful || version.is_web_app();
        self.replica_id(ticket).filter(|_| !is_stateful)
    }

    pub fn replica_id(&mut self, ticket: &Ticket) -> Option<String> {
        let mut replicas = self.version(ticket)?.replicas.iter();
        let replica = replicas.find(|replica| replica.number == ticket.replica);
        replica.map(|replica| replica.route.id.clone())
    }

    fn version(&mut self, ticket: &Ticket) -> Option<&mut Version<R>> {
        let model = self.models.get_mut(&ticket.model)?;
        let mut versions = model.versions.iter_mut();
        versions.find(|version| version.route.version == ticket.version)
    }

    /// Returns whether any model version receives shadow traffic: copies of production requests.
    pub fn has_shadows(&self) -> bool {
        let versions = self.models.values().flat_map(|model| &model.versions);
        versions
            .filter(|version| version.is_served)
            .any(|version| version.route.shadow_percent > 0)
    }

    /// Selects a replica to get a copy of a production request. `None` if no copy is due or its version is too busy.
    pub fn shadow(
        &mut self,
        target: &RequestTarget<'_>,
        caller: Option<&Caller>,
        now_us: u64,
    ) -> Option<Selection<R>> {
        let (table, newest) = self.tables.iter_mut().next_back()?;
        let model = self.models.get_mut(target.model)?;
        if !model
            .versions
            .iter()
            .any(|version| version.serves(target) && version.is_visible(caller))
        {
            return None;
        }
        let mut versions = model.versions.iter_mut();
        let version = versions.find(|version| {
            target.version.is_none()
                && version.is_visible(caller)
                && version.route.shadow_percent > 0
        })?;
        version.shadow_credit += version.route.shadow_percent;
        if version.shadow_credit < 100 {
            return None;
        }
        version.shadow_credit -= 100;
        let replicas = version.replicas.iter();
        let in_flight: u32 = replicas.map(|replica| replica.health.in_flight).sum();
        if in_flight as usize >= version.replicas.len() * MAX_SHADOW_REQUESTS_PER_REPLICA {
            return None;
        }
        let replica = version.pick(&[], now_us)?;
        newest.in_flight += 1;
        Some(version.begin(replica, *table, now_us, false))
    }

    pub fn has_canaries(&self) -> bool {
        let served = self.models.values().filter(|model| model.is_served);
        served
            .flat_map(|model| &model.versions)
            .any(Version::is_canary)
    }

    /// Starts the probes that are due for low-traffic canaries and for the versions that they are compared with.
    pub fn start_probes(&mut self, now_us: u64) -> Vec<Selection<R>> {
        let mut probes = Vec::new();
        let Some((table, newest)) = self.tables.iter_mut().next_back() else {
            return probes;
        };
        for model in self.models.values_mut() {
            if !model.versions.iter().any(Version::is_canary) {
                continue;
            }
            for version in &mut model.versions {
                let is_compared = version.is_canary() || version.route.weight_percent > 0;
                let has_example = version.route.service.is_none();
                if !version.is_served
                    || !is_compared
                    || !has_example
                    || !version.probes.is_due(now_us)
                {
                    continue;
                }
                if let Some(replica) = version.pick(&[], now_us) {
                    newest.in_flight += 1;
                    version.probes.begin_probe();
                    probes.push(version.begin(replica, *table, now_us, true));
                }
            }
        }
        probes
    }

    /// Returns the index of the oldest routing table still in use, or `None` before the first one arrives.
    pub fn oldest_active_table(&self) -> Option<u64> {
        self.tables.first_key_value().map(|(_, table)| table.index)
    }

    /// Returns and resets the traffic counters.
    pub fn take_counts(&mut self) -> Vec<TrafficCounters> {
        let mut taken = Vec::new();
        for version in self
            .models
            .values_mut()
            .flat_map(|model| &mut model.versions)
        {
            let in_flight = version
                .replicas
                .iter()
                .map(|replica| u64::from(replica.health.in_flight));
            // Report a version once more after its in-flight count drops to zero.
            let was_empty = version.counters.is_empty();
            version.counters.in_flight = in_flight.sum::<u64>() + version.waiting;
            version.counters.streams = version.streams;
            if !was_empty || !version.counters.is_empty() {
                let fresh = TrafficCounters::new(
                    Arc::clone(&version.counters.model),
                    version.route.version,
                );
                let counters = std::mem::replace(&mut version.counters, fresh);
                version.counters.in_flight = counters.in_flight;
                taken.push(counters);
            }
        }
        self.prune();
        taken
    }

    /// Returns the handles of all replicas.
    pub fn upstreams(&self) -> Vec<R> {
        let versions = self.models.values().flat_map(|model| &model.versions);
        let replicas = versions.flat_map(|version| &version.replicas);
        replicas.map(|replica| replica.upstream.clone()).collect()
    }
}

impl<R: Clone> Model<R> {
    fn is_visible(&self, caller: Option<&Caller>) -> bool {
        let mut served = self
            .versions
            .iter()
            .filter(|version| version.is_served)
            .peekable();
        self.is_served
            && (served.peek().is_none() || served.any(|version| version.is_visible(caller)))
    }

    fn update(
        &mut self,
        name: &Arc<str>,
        entry: ModelRoute,
        replica_counter: &mut u64,
        resolve: &mut impl FnMut(&ReplicaRoute) -> Option<R>,
    ) {
        self.is_served = true;
        let mut same_weights = true;
        for route in entry.versions {
            let mut versions = self.versions.iter();
            let existing = versions.position(|version| version.route.version == route.version);
            let position = existing.unwrap_or_else(|| {
                self.versions.push(Version::new(name, &route));
                self.versions.len() - 1
            });
            let version = &mut self.versions[position];
            same_weights &=
                existing.is_some() && version.route.weight_percent == route.weight_percent;
            version.update(route, replica_counter, resolve);
        }
        for version in self
            .versions
            .iter_mut()
            .filter(|version| !version.is_served)
        {
            same_weights &= version.route.weight_percent == 0;
            version.route.weight_percent = 0;
            version.route.canary = false;
        }
        self.versions.sort_by_key(|version| version.route.version);
        // Keep the round-robin credits unless weights change, or frequent updates would starve a low-weight version.
        if !same_weights {
            self.versions
                .iter_mut()
                .for_each(|version| version.credit = 0);
        }
    }

    /// Returns the index of the version that should handle the request.
    fn choose(
        &mut self,
        pinned: Option<u64>,
        tried: &mut RetryState<'_>,
        now_us: u64,
    ) -> Result<usize, RouteError> {
        let caller = tried.caller;
        let served = |versions: &[Version<R>]| -> Vec<u64> {
            let served = versions.iter().filter(|version| version.is_visible(caller));
            served
                .map(|version| version.route.version)
                .take(MAX_LISTED)
                .collect()
        };
        let previous = tried.last.as_ref().map(|(ticket, _)| ticket.version);
        if let Some(number) = pinned.or(previous) {
            let mut versions = self.versions.iter();
            let position = versions
                .position(|version| version.is_visible(caller) && version.route.version == number);
            match position {
                Some(position) if self.versions[position].has_untried(&tried.replicas) => {
                    return Ok(position);
                }
                None if pinned.is_some() && previous.is_none() => {
                    return Err(RouteError::NoVersion(served(&self.versions)));
                }
                _ => {}
            }
        }
        // Count the failure against the version that failed, even if another version then serves the request.
        if let Some((ticket, status)) = tried.last.take() {
            let mut versions = self.versions.iter_mut();
            if let Some(version) = versions.find(|version| version.route.version == ticket.version)
            {
                let latency_us = now_us.saturating_sub(ticket.started_us);
                version.counters.record(status, latency_us, false);
            }
        }
        let picked = match pinned {
            Some(_) => None,
            None => self.pick_by_weight(tried),
        };
        picked.ok_or_else(|| {
            if !tried.replicas.is_empty() {
                return RouteError::AllTried;
            }
            let ready = self.versions.iter().filter(|version| {
                version.is_visible(caller) && version.has_untried(&tried.replicas)
            });
            RouteError::NotReady(
                ready
                    .map(|version| version.route.version)
                    .take(MAX_LISTED)
                    .collect(),
            )
        })
    }
}

impl<R: Clone> Version<R> {
    fn new(model: &Arc<str>, route: &VersionRoute) -> Self {
        Self {
            route: VersionRoute {
                replicas: Vec::new(),
                ..route.clone()
            },
            options: None,
            is_served: true,
            credit: 0,
            replicas: Vec::new(),
            shadow_credit: 0,
            waiting: 0,
            streams: 0,
            cursor: 0,
            probes: ProbeSchedule::default(),
            prefixes: PrefixIndex::default(),
            counters: TrafficCounters::new(Arc::clone(model), route.version),
        }
    }

    fn update(
        &mut self,
        entry: VersionRoute,
        replica_counter: &mut u64,
        resolve: &mut impl FnMut(&ReplicaRoute) -> Option<R>,
    ) {
        self.is_served = true;
        self.options = RouteOptions::from_route(&entry);
        self.route = entry;
        for route in std::mem::take(&mut self.route.replicas) {
            let mut replicas = self.replicas.iter_mut();
            if let Some(existing) = replicas.find(|replica| replica.route == route) {
                existing.is_served = true;
            } else if let Some(upstream) = resolve(&route) {
                *replica_counter += 1;
                self.replicas.push(Replica {
                    number: *replica_counter,
                    route,
                    is_served: true,
                    upstream,
                    health: ReplicaHealth::default(),
                    pressure: Pressure::default(),
                    is_scraping: false,
                });
            }
        }
        let served = self.replicas.iter().filter(|replica| replica.is_served);
        let peers = PeerHealth::summarize(served.map(|replica| &replica.health));
        // Reinstate all replicas if over half are ejected, which can happen when healthy replicas are removed.
        if peers.ejected * 2 > peers.count {
            self.replicas
                .iter_mut()
                .for_each(|replica| replica.health.reinstate());
        }
    }

    /// Returns whether requests to `target` may be routed to this version.
    fn serves(&self, target: &RequestTarget<'_>) -> bool {
        match target.version {
            Some(version) => self.route.version == version,
            None => self.route.weight_percent > 0,
        }
    }

    /// Returns whether the version is served to this caller.
    fn is_visible(&self, caller: Option<&Caller>) -> bool {
        self.is_served && is_visible(&self.route, caller)
    }

    fn can_take(&self, tried: &RetryState<'_>) -> bool {
        self.is_visible(tried.caller) && self.has_untried(&tried.replicas)
    }

    fn is_web_app(&self) -> bool {
        self.options
            .as_ref()
            .is_some_and(|options| options.is_web_app)
    }

    fn is_canary(&self) -> bool {
        self.is_served && self.route.canary
    }

    fn has_untried(&self, tried: &[u64]) -> bool {
        let mut replicas = self.replicas.iter();
        replicas.any(|replica| replica.is_untried(tried))
    }

    fn pick(&mut self, tried: &[u64], now_us: u64) -> Option<usize> {
        let count = self.replicas.len();
        self.cursor = (self.cursor + 1) % count.max(1);
        let rotation = (self.cursor..count).chain(0..self.cursor);
        let eligible = rotation.map(|position| (position, &self.replicas[position]));
        let eligible = eligible.filter(|(_, replica)| replica.is_untried(tried));
        pick(
            eligible.map(|(position, replica)| (position, &replica.health)),
            now_us,
        )
    }

    fn begin(&mut self, replica: usize, table: u64, now_us: u64, is_probe: bool) -> Selection<R> {
        let engine = self.engine();
        let replica = &mut self.replicas[replica];
        replica.health.begin(now_us);
        self.probes.record_request(now_us);
        Selection {
            upstream: replica.upstream.clone(),
            timeout_ms: self.options.as_ref().and_then(|options| options.timeout_ms),
            ticket: Ticket {
                model: Arc::clone(&self.counters.model),
                version: self.route.version,
                started_us: now_us,
                is_probe,
                is_stream: false,
                engine,
                cohort: None,
                replica: replica.number,
                table,
            },
        }
    }
}

#[cfg(test)]
mod tests;
