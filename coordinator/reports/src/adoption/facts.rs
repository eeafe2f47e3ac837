//! Input data of the adoption report.

use super::outside::GpuSession;
use std::collections::BTreeMap;
use std::ops::Range;

/// The events that an adoption report is computed from. The lists need not be sorted.
#[derive(Debug, Clone, Default)]
pub struct ReportInput {
    /// Current time, in Unix microseconds.
    pub now_us: u64,
    /// The list of engineers whose platform use is measured, including people who have left.
    pub engineers: Vec<Engineer>,
    /// User actions. Includes every login, every deployment and each user's latest use, however old they are.
    pub activity: Vec<Activity>,
    /// Experiments that the platform ran or recorded.
    pub experiments: Vec<Experiment>,
    /// GPU use outside the platform.
    pub outside: Vec<GpuSession>,
    /// Times of help requests made through the platform.
    pub help_us: Vec<u64>,
    /// Manual entries of deployments outside the platform.
    pub manual_deployments: Vec<ManualEntry>,
    /// Manual entries of experiments that were not logged.
    pub manual_experiments: Vec<ManualEntry>,
    /// Manual entries of requests for help.
    pub manual_help: Vec<ManualEntry>,
}

/// An entry of the engineer directory.
#[derive(Debug, Clone, Default)]
pub struct Engineer {
    pub user: String,
    pub name: Option<String>,
    pub team: Option<String>,
    /// OS user names on the GPU nodes, in addition to `user`.
    pub os_users: Vec<String>,
    /// Time ranges during which this person was on the list of engineers.
    pub tenures: Vec<Range<u64>>,
}

impl Engineer {
    /// Returns whether this person was on the list of engineers at any time in `range`.
    pub fn is_listed_in(&self, range: &Range<u64>) -> bool {
        let overlaps =
            |tenure: &Range<u64>| tenure.start.max(range.start) < tenure.end.min(range.end);
        self.tenures.iter().any(overlaps)
    }
}

/// One action by a user.
#[derive(Debug, Clone)]
pub struct Activity {
    pub user: String,
    /// Time of the action, in Unix microseconds.
    pub at_us: u64,
    pub action: Action,
}

/// The kind of a user action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Login,
    /// Submitted a run, or had a schedule submit it.
    Run,
    /// Logged an experiment that the platform did not start.
    Log,
    Deploy,
    /// A model version that the user deployed started serving requests.
    Deployed,
}

impl Action {
    /// Returns whether the action counts as active use of the platform.
    pub fn is_use(self) -> bool {
        matches!(self, Self::Run | Self::Log | Self::Deploy)
    }
}

/// Experiments that the platform ran or recorded.
#[derive(Debug, Clone, Copy)]
pub struct Experiment {
    /// Start time, in Unix microseconds.
    pub at_us: u64,
    pub is_logged: bool,
    pub count: u64,
}

/// A manually recorded count of events.
#[derive(Debug, Clone, Copy)]
pub struct ManualEntry {
    /// Time of the events, in Unix microseconds.
    pub at_us: u64,
    pub count: u64,
}

impl ReportInput {
    /// Maps OS users to engineers. An `os_users` entry takes precedence over a matching platform user name.
    pub fn owners(&self) -> BTreeMap<&str, &str> {
        let users = self.engineers.iter().map(|one| (&one.user, &one.user));
        let listed = self.engineers.iter().flat_map(|one| {
            let os_users = one.os_users.iter();
            os_users.map(move |os_user| (os_user, &one.user))
        });
        let mut owners = BTreeMap::new();
        for (os_user, user) in users.chain(listed) {
            owners.insert(os_user.as_str(), user.as_str());
        }
        owners
    }

    /// Returns when each user first performed `action`.
    pub fn first_times(&self, action: Action) -> BTreeMap<&str, u64> {
        let mut first = BTreeMap::new();
        for one in self.activity.iter().filter(|one| one.action == action) {
            let at_us = first.entry(one.user.as_str()).or_insert(one.at_us);
            *at_us = one.at_us.min(*at_us);
        }
        first
    }
}
