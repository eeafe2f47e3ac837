//! Where each request goes: the newest table, and what is under way by it and by older ones.

use super::health::{Heard, Others, Standing, pick};
use super::probes::Seen;
use super::traffic::Counted;
use super::{Asked, round_robin};
use platform_proto::http::{ModelRoute, ReplicaRoute, RouteTable, VersionRoute};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Copies that one replica has at once.
const MOST_COPIES_EACH: usize = 8;
/// Names that an error lists at most.
const MOST_LISTED: usize = 20;

/// Models, versions and replicas. `R` is the way to a replica, as whoever sends requests keeps it.
///
/// What a newer table no longer names takes no further requests, and is forgotten when its last has ended.
#[derive(Debug)]
pub struct Routing<R> {
    models: BTreeMap<Arc<str>, Model<R>>,
    /// By the order in which they came: the newest, and older ones by which requests are still under way.
    tables: BTreeMap<u64, Table>,
    replicas_met: u64,
}

#[derive(Debug)]
struct Table {
    index: u64,
    under_way: u64,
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
    owed: i64,
    replicas: Vec<Replica<R>>,
    /// Hundredths of a copy that it is owed of requests for production.
    copies_owed: u32,
    /// Requests that wait for its first replica.
    waiting: u64,
    /// Replica that is looked at first, so that equals take turns.
    turn: usize,
    seen: Seen,
    counted: Counted,
}

#[derive(Debug)]
struct Replica<R> {
    number: u64,
    route: ReplicaRoute,
    is_served: bool,
    way: R,
    standing: Standing,
}

/// A replica that takes a request.
#[derive(Debug)]
pub struct Way<R> {
    /// How to reach it.
    pub to: R,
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
    pub began_us: u64,
    /// The gateway itself asks.
    pub is_trial: bool,
    replica: u64,
    table: u64,
}

/// What one request has tried in vain.
#[derive(Debug, Default)]
pub struct Tried {
    replicas: Vec<u64>,
    /// Those of `replicas` that may be tried again.
    postponed: Vec<u64>,
    last: Option<(Ticket, u16)>,
}

impl Tried {
    /// This replica failed it, and `status` is what the caller would be told if there were no other.
    pub fn note(&mut self, ticket: Ticket, status: u16) {
        self.replicas.push(ticket.replica);
        let began_us = self
            .last
            .as_ref()
            .map_or(ticket.began_us, |(first, _)| first.began_us);
        self.last = Some((Ticket { began_us, ..ticket }, status));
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
pub enum NoWay {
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
pub struct Ending {
    /// What the replica made of it; `None`: nobody waited for that.
    pub heard: Option<Heard>,
    /// Status that it is counted under; `None`: another replica is asked in its stead, or there was nothing
    /// to ask.
    pub status: Option<u16>,
    /// From the request to the head of its answer.
    pub took_us: u64,
}

impl<R> Default for Routing<R> {
    fn default() -> Self {
        Self {
            models: BTreeMap::new(),
            tables: BTreeMap::new(),
            replicas_met: 0,
        }
    }
}

impl<R: Clone> Routing<R> {
    /// Follows a new table from now on. `reach` makes the way to an endpoint; a replica without one is left
    /// out.
    pub fn follow(&mut self, table: RouteTable, mut reach: impl FnMut(&ReplicaRoute) -> Option<R>) {
        let next = self
            .tables
            .last_key_value()
            .map_or(0, |(number, _)| number + 1);
        let newest = Table {
            index: table.index,
            under_way: 0,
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
        for told in table.models {
            let name: Arc<str> = told.model.as_str().into();
            let model = self.models.entry(Arc::clone(&name)).or_insert(Model {
                is_served: true,
                versions: Vec::new(),
            });
            model.follow(&name, told, &mut self.replicas_met, &mut reach);
        }
        self.forget();
    }

    /// Forgets what is neither served nor has anything under way or untold.
    fn forget(&mut self) {
        let newest = self.tables.last_key_value().map(|(number, _)| *number);
        self.tables
            .retain(|number, table| table.under_way > 0 || Some(*number) == newest);
        self.models.retain(|_, model| {
            model.versions.retain_mut(|version| {
                version
                    .replicas
                    .retain(|replica| replica.is_served || replica.standing.in_flight > 0);
                version.is_served || !version.replicas.is_empty() || !version.counted.is_silent()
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
        asked: &Asked<'_>,
        tried: &mut Tried,
        now_us: u64,
    ) -> Result<Way<R>, NoWay> {
        let Some((table, newest)) = self.tables.iter_mut().next_back() else {
            return Err(NoWay::NoTable);
        };
        let model = self.models.get_mut(asked.model);
        let Some(model) = model.filter(|model| model.is_served) else {
            return Err(NoWay::NoModel(self.names()));
        };
        let position = model.choose(asked.version, tried, now_us)?;
        let version = &mut model.versions[position];
        let Some(replica) = version.pick(&tried.replicas, now_us) else {
            return Err(NoWay::AllTried);
        };
        newest.under_way += 1;
        Ok(version.begin(replica, *table, now_us, false))
    }

    fn names(&self) -> Vec<String> {
        let served = self.models.iter().filter(|(_, model)| model.is_served);
        served
            .take(MOST_LISTED)
            .map(|(name, _)| name.to_string())
            .collect()
    }

    /// A request has ended.
    pub fn end(&mut self, ticket: &Ticket, ending: Ending, now_us: u64) {
        if let Some(table) = self.tables.get_mut(&ticket.table) {
            table.under_way = table.under_way.saturating_sub(1);
            if table.under_way == 0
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
        if ticket.is_trial {
            let has_example = ending.status.is_some() || ending.heard != Some(Heard::Well);
            version.seen.end_trial(ticket.began_us, now_us, has_example);
        }
        if let Some(status) = ending.status {
            version
                .counted
                .count(status, ending.took_us, ticket.is_trial);
        }
        let others = version.replicas.iter();
        let others = others.filter(|other| other.is_served && other.number != ticket.replica);
        let others = Others::of(others.map(|other| &other.standing));
        let mut replicas = version.replicas.iter_mut();
        if let Some(replica) = replicas.find(|replica| replica.number == ticket.replica) {
            let standing = &mut replica.standing;
            standing.end(ending.heard, ticket.began_us, now_us, others);
        }
    }

    /// A request waits for the first replica of the version that it names, and is told of like one under way: a
    /// version that sleeps is woken by it. Answers whether it sleeps.
    pub fn begin_to_wait(&mut self, asked: &Asked<'_>) -> bool {
        self.asked_version(asked).is_some_and(|version| {
            version.waiting += 1;
            version.route.asleep
        })
    }

    /// It waits no longer.
    pub fn end_to_wait(&mut self, asked: &Asked<'_>) {
        if let Some(version) = self.asked_version(asked) {
            version.waiting = version.waiting.saturating_sub(1);
        }
    }

    fn asked_version(&mut self, asked: &Asked<'_>) -> Option<&mut Version<R>> {
        let model = self.models.get_mut(asked.model)?;
        let mut versions = model.versions.iter_mut();
        versions.find(|version| Some(version.route.version) == asked.version)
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
    pub fn shadow(&mut self, asked: &Asked<'_>, now_us: u64) -> Option<Way<R>> {
        let (table, newest) = self.tables.iter_mut().next_back()?;
        let model = self.models.get_mut(asked.model)?;
        let mut versions = model.versions.iter_mut();
        let version = versions.find(|version| {
            asked.version.is_none() && version.is_served && version.route.shadow_percent > 0
        })?;
        version.copies_owed += version.route.shadow_percent;
        if version.copies_owed < 100 {
            return None;
        }
        version.copies_owed -= 100;
        let replicas = version.replicas.iter();
        let in_flight: u32 = replicas.map(|replica| replica.standing.in_flight).sum();
        if in_flight as usize >= version.replicas.len() * MOST_COPIES_EACH {
            return None;
        }
        let replica = version.pick(&[], now_us)?;
        newest.under_way += 1;
        Some(version.begin(replica, *table, now_us, false))
    }

    /// Whether any version is on trial.
    pub fn has_trials(&self) -> bool {
        let served = self.models.values().filter(|model| model.is_served);
        served
            .flat_map(|model| &model.versions)
            .any(Version::is_on_trial)
    }

    /// Whom the gateway is to ask itself now: versions on trial, and those beside them, that see too few
    /// requests to be judged by.
    pub fn trials(&mut self, now_us: u64) -> Vec<Way<R>> {
        let mut trials = Vec::new();
        let Some((table, newest)) = self.tables.iter_mut().next_back() else {
            return trials;
        };
        for model in self.models.values_mut() {
            if !model.versions.iter().any(Version::is_on_trial) {
                continue;
            }
            for version in &mut model.versions {
                let is_compared = version.is_on_trial() || version.route.weight_percent > 0;
                if !version.is_served || !is_compared || !version.seen.is_due(now_us) {
                    continue;
                }
                if let Some(replica) = version.pick(&[], now_us) {
                    newest.under_way += 1;
                    version.seen.begin_trial();
                    trials.push(version.begin(replica, *table, now_us, true));
                }
            }
        }
        trials
    }

    /// The newest table such that no request is under way by an older one; `None` before the first.
    pub fn settled(&self) -> Option<u64> {
        self.tables.first_key_value().map(|(_, table)| table.index)
    }

    /// Takes what was counted since it was last taken.
    pub fn take_counts(&mut self) -> Vec<Counted> {
        let mut taken = Vec::new();
        for version in self
            .models
            .values_mut()
            .flat_map(|model| &mut model.versions)
        {
            let in_flight = version
                .replicas
                .iter()
                .map(|replica| u64::from(replica.standing.in_flight));
            // What had something under way is told of once more when it has not.
            let was_silent = version.counted.is_silent();
            version.counted.in_flight = in_flight.sum::<u64>() + version.waiting;
            if !was_silent || !version.counted.is_silent() {
                let anew = Counted::new(Arc::clone(&version.counted.model), version.route.version);
                let counted = std::mem::replace(&mut version.counted, anew);
                version.counted.in_flight = counted.in_flight;
                taken.push(counted);
            }
        }
        self.forget();
        taken
    }

    /// The ways to every replica.
    pub fn ways(&self) -> Vec<R> {
        let versions = self.models.values().flat_map(|model| &model.versions);
        let replicas = versions.flat_map(|version| &version.replicas);
        replicas.map(|replica| replica.way.clone()).collect()
    }
}

impl<R: Clone> Model<R> {
    fn follow(
        &mut self,
        name: &Arc<str>,
        told: ModelRoute,
        replicas_met: &mut u64,
        reach: &mut impl FnMut(&ReplicaRoute) -> Option<R>,
    ) {
        self.is_served = true;
        let mut same_weights = true;
        for route in told.versions {
            let mut versions = self.versions.iter();
            let known = versions.position(|version| version.route.version == route.version);
            let position = known.unwrap_or_else(|| {
                self.versions.push(Version::new(name, &route));
                self.versions.len() - 1
            });
            let version = &mut self.versions[position];
            same_weights &= known.is_some() && version.route.weight_percent == route.weight_percent;
            version.follow(route, replicas_met, reach);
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
                .for_each(|version| version.owed = 0);
        }
    }

    /// Which version answers.
    fn choose(
        &mut self,
        asked: Option<u64>,
        tried: &mut Tried,
        now_us: u64,
    ) -> Result<usize, NoWay> {
        let served = |versions: &[Version<R>]| -> Vec<u64> {
            let served = versions.iter().filter(|version| version.is_served);
            served
                .map(|version| version.route.version)
                .take(MOST_LISTED)
                .collect()
        };
        let before = tried.last.as_ref().map(|(ticket, _)| ticket.version);
        if let Some(number) = asked.or(before) {
            let mut versions = self.versions.iter();
            let position =
                versions.position(|version| version.is_served && version.route.version == number);
            match position {
                Some(position) if self.versions[position].has_untried(&tried.replicas) => {
                    return Ok(position);
                }
                None if asked.is_some() && before.is_none() => {
                    return Err(NoWay::NoVersion(served(&self.versions)));
                }
                _ => {}
            }
        }
        // What has failed here is an error of this version, whoever answers instead.
        if let Some((ticket, status)) = tried.last.take() {
            let mut versions = self.versions.iter_mut();
            if let Some(version) = versions.find(|version| version.route.version == ticket.version)
            {
                let took_us = now_us.saturating_sub(ticket.began_us);
                version.counted.count(status, took_us, false);
            }
        }
        let turn = match asked {
            Some(_) => None,
            None => round_robin::next(self.versions.iter_mut().map(|version| round_robin::Share {
                weight: match version.is_served && version.has_untried(&tried.replicas) {
                    true => version.route.weight_percent,
                    false => 0,
                },
                owed: &mut version.owed,
            })),
        };
        turn.ok_or_else(|| match tried.replicas.is_empty() {
            true => NoWay::NotReady(served(&self.versions)),
            false => NoWay::AllTried,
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
            owed: 0,
            replicas: Vec::new(),
            copies_owed: 0,
            waiting: 0,
            turn: 0,
            seen: Seen::default(),
            counted: Counted::new(Arc::clone(model), route.version),
        }
    }

    fn follow(
        &mut self,
        told: VersionRoute,
        replicas_met: &mut u64,
        reach: &mut impl FnMut(&ReplicaRoute) -> Option<R>,
    ) {
        self.is_served = true;
        self.route.weight_percent = told.weight_percent;
        self.route.canary = told.canary;
        self.route.stateful = told.stateful;
        self.route.asleep = told.asleep;
        self.route.shadow_percent = told.shadow_percent;
        for route in told.replicas {
            let mut replicas = self.replicas.iter_mut();
            if let Some(known) = replicas.find(|replica| replica.route == route) {
                known.is_served = true;
            } else if let Some(way) = reach(&route) {
                *replicas_met += 1;
                self.replicas.push(Replica {
                    number: *replicas_met,
                    route,
                    is_served: true,
                    way,
                    standing: Standing::default(),
                });
            }
        }
        let served = self.replicas.iter().filter(|replica| replica.is_served);
        let others = Others::of(served.map(|replica| &replica.standing));
        // Those that answered may be the ones that have left.
        if others.aside * 2 > others.count {
            self.replicas
                .iter_mut()
                .for_each(|replica| replica.standing.take_back());
        }
    }

    fn is_on_trial(&self) -> bool {
        self.is_served && self.route.canary
    }

    fn has_untried(&self, tried: &[u64]) -> bool {
        let mut replicas = self.replicas.iter();
        replicas.any(|replica| replica.is_served && !tried.contains(&replica.number))
    }

    fn pick(&mut self, tried: &[u64], now_us: u64) -> Option<usize> {
        let count = self.replicas.len();
        self.turn = (self.turn + 1) % count.max(1);
        let turns = (self.turn..count).chain(0..self.turn);
        let able = turns.map(|position| (position, &self.replicas[position]));
        let able =
            able.filter(|(_, replica)| replica.is_served && !tried.contains(&replica.number));
        pick(
            able.map(|(position, replica)| (position, &replica.standing)),
            now_us,
        )
    }

    fn begin(&mut self, replica: usize, table: u64, now_us: u64, is_trial: bool) -> Way<R> {
        let replica = &mut self.replicas[replica];
        replica.standing.begin(now_us);
        self.seen.begin(now_us);
        Way {
            to: replica.way.clone(),
            ticket: Ticket {
                model: Arc::clone(&self.counted.model),
                version: self.route.version,
                began_us: now_us,
                is_trial,
                replica: replica.number,
                table,
            },
        }
    }
}

#[cfg(test)]
mod tests;
