//! Where each request goes: the newest table, and what is under way by it and by older ones.

use super::health::{Outcome, PeerHealth, ReplicaHealth, pick};
use super::probes::ProbeSchedule;
use super::traffic::TrafficCounters;
use super::{RequestTarget, round_robin};
use platform_proto::http::{ModelRoute, ReplicaRoute, RouteTable, VersionRoute};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Copies that one replica has at once.
const MAX_SHADOW_REQUESTS_PER_REPLICA: usize = 8;
/// Names that an error lists at most.
const MAX_LISTED: usize = 20;

/// Models, versions and replicas. `R` is the way to a replica, as whoever sends requests keeps it.
///
/// What a newer table no longer names takes no further requests, and is forgotten when its last has ended.
#[derive(Debug)]
pub struct Routing<R> {
    models: BTreeMap<Arc<str>, Model<R>>,
    /// By the order in which they came: the newest, and older ones by which requests are still under way.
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
}

#[derive(Debug)]
struct Version<R> {
    /// As the newest table tells of it; the replicas stand below.
    route: VersionRoute,
    is_served: bool,
    credit: i64,
    replicas: Vec<Replica<R>>,
    /// Hundredths of a copy that it is owed of requests for production.
    shadow_credit: u32,
    /// Requests that wait for its first replica.
    waiting: u64,
    /// Replica that is looked at first, so that equals take turns.
    cursor: usize,
    probes: ProbeSchedule,
    counters: TrafficCounters,
}

#[derive(Debug)]
struct Replica<R> {
    number: u64,
    route: ReplicaRoute,
    is_served: bool,
    upstream: R,
    health: ReplicaHealth,
}

/// A replica that takes a request.
#[derive(Debug)]
pub struct Selection<R> {
    /// How to reach it.
    pub upstream: R,
    /// To be given back by [`Routing::end`].
    pub ticket: Ticket,
}

/// A request under way.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ticket {
    /// Model.
    pub model: Arc<str>,
    /// Version.
    pub version: u64,
    /// When it was sent.
    pub started_us: u64,
    /// The gateway itself asks.
    pub is_probe: bool,
    replica: u64,
    table: u64,
}

/// What one request has tried in vain.
#[derive(Debug, Default)]
pub struct RetryState {
    replicas: Vec<u64>,
    /// Those of `replicas` that may be tried again.
    postponed: Vec<u64>,
    last: Option<(Ticket, u16)>,
}

impl RetryState {
    /// This replica failed it, and `status` is what the caller would be told if there were no other.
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

    /// How many replicas have failed it.
    pub fn count(&self) -> usize {
        self.replicas.len() - self.postponed.len()
    }

    /// Skips this replica until [`Self::resume`]. It counts neither as a try nor as an error of its version.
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

/// Why a request goes nowhere.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RouteError {
    /// No table has come yet.
    NoTable,
    /// No such model; these are served.
    NoModel(Vec<String>),
    /// No such version of it; these are served.
    NoVersion(Vec<u64>),
    /// It is served, and no replica is ready, or none of a version that follows production. These versions
    /// can be asked for by name.
    NotReady(Vec<u64>),
    /// Every replica has failed this request.
    AllTried,
}

/// How a request ended.
#[derive(Debug, Clone, Copy)]
pub struct Completion {
    /// What the replica made of it; `None`: nobody waited for that.
    pub outcome: Option<Outcome>,
    /// Status that it is counted under; `None`: another replica is asked in its stead, or there was nothing
    /// to ask.
    pub status: Option<u16>,
    /// From the request to the head of its answer.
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
    /// Follows a new table from now on. `reach` makes the way to an endpoint; a replica without one is left
    /// out.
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
            });
            model.update(&name, entry, &mut self.replica_counter, &mut resolve);
        }
        self.prune();
    }

    /// Forgets what is neither served nor has anything under way or untold.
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

    /// Chooses who answers a request: by weight the version, where it names none, and of its replicas the
    /// least busy that has not failed it yet. One that all of its version have failed goes to another version
    /// of those that take turns, and is an error of the first.
    ///
    /// # Errors
    ///
    /// Nobody can answer it now.
    pub fn choose(
        &mut self,
        target: &RequestTarget<'_>,
        tried: &mut RetryState,
        now_us: u64,
    ) -> Result<Selection<R>, RouteError> {
        let Some((table, newest)) = self.tables.iter_mut().next_back() else {
            return Err(RouteError::NoTable);
        };
        let model = self.models.get_mut(target.model);
        let Some(model) = model.filter(|model| model.is_served) else {
            return Err(RouteError::NoModel(self.names()));
        };
        let position = model.choose(target.version, tried, now_us)?;
        let version = &mut model.versions[position];
        let Some(replica) = version.pick(&tried.replicas, now_us) else {
            return Err(RouteError::AllTried);
        };
        newest.in_flight += 1;
        Ok(version.begin(replica, *table, now_us, false))
    }

    fn names(&self) -> Vec<String> {
        let served = self.models.iter().filter(|(_, model)| model.is_served);
        served
            .take(MAX_LISTED)
            .map(|(name, _)| name.to_string())
            .collect()
    }

    /// A request has ended.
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

    /// A request waits for the first replica of the version that it names, and is told of like one under way: a
    /// version that sleeps is woken by it. Answers whether it sleeps.
    pub fn begin_wait(&mut self, target: &RequestTarget<'_>) -> bool {
        self.pinned_version(target).is_some_and(|version| {
            version.waiting += 1;
            version.route.asleep
        })
    }

    /// It waits no longer.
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

    /// The replica that has a request, by its name, unless its model keeps something between requests.
    pub fn stateless_replica(&mut self, ticket: &Ticket) -> Option<String> {
        let version = self.version(ticket)?;
        let mut replicas = version.replicas.iter();
        let replica = replicas.find(|replica| replica.number == ticket.replica);
        replica
            .filter(|_| !version.route.stateful)
            .map(|replica| replica.route.id.clone())
    }

    fn version(&mut self, ticket: &Ticket) -> Option<&mut Version<R>> {
        let model = self.models.get_mut(&ticket.model)?;
        let mut versions = model.versions.iter_mut();
        versions.find(|version| version.route.version == ticket.version)
    }

    /// Whether any version is to see copies of what production is asked.
    pub fn has_shadows(&self) -> bool {
        let versions = self.models.values().flat_map(|model| &model.versions);
        versions
            .filter(|version| version.is_served)
            .any(|version| version.route.shadow_percent > 0)
    }

    /// Who is to see a copy of a request for production, if anybody. A version that has enough to do with earlier
    /// copies misses one: nobody waits for it, and nobody else may.
    pub fn shadow(&mut self, target: &RequestTarget<'_>, now_us: u64) -> Option<Selection<R>> {
        let (table, newest) = self.tables.iter_mut().next_back()?;
        let model = self.models.get_mut(target.model)?;
        let mut versions = model.versions.iter_mut();
        let version = versions.find(|version| {
            target.version.is_none() && version.is_served && version.route.shadow_percent > 0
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

    /// Whether any version is on trial.
    pub fn has_canaries(&self) -> bool {
        let served = self.models.values().filter(|model| model.is_served);
        served
            .flat_map(|model| &model.versions)
            .any(Version::is_canary)
    }

    /// Whom the gateway is to ask itself now: versions on trial, and those beside them, that see too few
    /// requests to be judged by.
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
                if !version.is_served || !is_compared || !version.probes.is_due(now_us) {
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

    /// The newest table such that no request is under way by an older one; `None` before the first.
    pub fn oldest_active_table(&self) -> Option<u64> {
        self.tables.first_key_value().map(|(_, table)| table.index)
    }

    /// Takes what was counted since it was last taken.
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
            // What had something under way is told of once more when it has not.
            let was_empty = version.counters.is_empty();
            version.counters.in_flight = in_flight.sum::<u64>() + version.waiting;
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

    /// The ways to every replica.
    pub fn upstreams(&self) -> Vec<R> {
        let versions = self.models.values().flat_map(|model| &model.versions);
        let replicas = versions.flat_map(|version| &version.replicas);
        replicas.map(|replica| replica.upstream.clone()).collect()
    }
}

impl<R: Clone> Model<R> {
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
        // Turns go on over tables that change something else, or a small share would always begin anew.
        if !same_weights {
            self.versions
                .iter_mut()
                .for_each(|version| version.credit = 0);
        }
    }

    /// Which version answers.
    fn choose(
        &mut self,
        pinned: Option<u64>,
        tried: &mut RetryState,
        now_us: u64,
    ) -> Result<usize, RouteError> {
        let served = |versions: &[Version<R>]| -> Vec<u64> {
            let served = versions.iter().filter(|version| version.is_served);
            served
                .map(|version| version.route.version)
                .take(MAX_LISTED)
                .collect()
        };
        let previous = tried.last.as_ref().map(|(ticket, _)| ticket.version);
        if let Some(number) = pinned.or(previous) {
            let mut versions = self.versions.iter();
            let position =
                versions.position(|version| version.is_served && version.route.version == number);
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
        // What has failed here is an error of this version, whoever answers instead.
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
            None => round_robin::next(self.versions.iter_mut().map(|version| round_robin::Share {
                weight: match version.is_served && version.has_untried(&tried.replicas) {
                    true => version.route.weight_percent,
                    false => 0,
                },
                credit: &mut version.credit,
            })),
        };
        picked.ok_or_else(|| match tried.replicas.is_empty() {
            true => RouteError::NotReady(served(&self.versions)),
            false => RouteError::AllTried,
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
            is_served: true,
            credit: 0,
            replicas: Vec::new(),
            shadow_credit: 0,
            waiting: 0,
            cursor: 0,
            probes: ProbeSchedule::default(),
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
        self.route.weight_percent = entry.weight_percent;
        self.route.canary = entry.canary;
        self.route.stateful = entry.stateful;
        self.route.asleep = entry.asleep;
        self.route.shadow_percent = entry.shadow_percent;
        for route in entry.replicas {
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
                });
            }
        }
        let served = self.replicas.iter().filter(|replica| replica.is_served);
        let peers = PeerHealth::summarize(served.map(|replica| &replica.health));
        // Those that answered may be the ones that have left.
        if peers.ejected * 2 > peers.count {
            self.replicas
                .iter_mut()
                .for_each(|replica| replica.health.reinstate());
        }
    }

    fn is_canary(&self) -> bool {
        self.is_served && self.route.canary
    }

    fn has_untried(&self, tried: &[u64]) -> bool {
        let mut replicas = self.replicas.iter();
        replicas.any(|replica| replica.is_served && !tried.contains(&replica.number))
    }

    fn pick(&mut self, tried: &[u64], now_us: u64) -> Option<usize> {
        let count = self.replicas.len();
        self.cursor = (self.cursor + 1) % count.max(1);
        let rotation = (self.cursor..count).chain(0..self.cursor);
        let eligible = rotation.map(|position| (position, &self.replicas[position]));
        let eligible =
            eligible.filter(|(_, replica)| replica.is_served && !tried.contains(&replica.number));
        pick(
            eligible.map(|(position, replica)| (position, &replica.health)),
            now_us,
        )
    }

    fn begin(&mut self, replica: usize, table: u64, now_us: u64, is_probe: bool) -> Selection<R> {
        let replica = &mut self.replicas[replica];
        replica.health.begin(now_us);
        self.probes.record_request(now_us);
        Selection {
            upstream: replica.upstream.clone(),
            ticket: Ticket {
                model: Arc::clone(&self.counters.model),
                version: self.route.version,
                started_us: now_us,
                is_probe,
                replica: replica.number,
                table,
            },
        }
    }
}

#[cfg(test)]
mod tests;
