//! What the report is computed from.

use super::outside::GpuSession;
use std::collections::BTreeMap;
use std::ops::Range;

/// Everything that happened, as far as a report needs it. No list has to be in order.
#[derive(Debug, Clone, Default)]
pub struct ReportInput {
    /// The present.
    pub now_us: u64,
    /// The directory, with those who have left.
    pub engineers: Vec<Engineer>,
    /// What people did. Logins and deployments reach back to the beginning, and so does each person's last use.
    pub activity: Vec<Activity>,
    /// Experiments that the platform ran or recorded.
    pub experiments: Vec<Experiment>,
    /// GPU use outside the platform.
    pub outside: Vec<GpuSession>,
    /// When people asked for help through the platform.
    pub help_us: Vec<u64>,
    /// Manual entries of deployments outside the platform.
    pub manual_deployments: Vec<ManualEntry>,
    /// Manual entries of experiments that were not logged.
    pub manual_experiments: Vec<ManualEntry>,
    /// Manual entries of requests for help.
    pub manual_help: Vec<ManualEntry>,
}

/// A person of the directory.
#[derive(Debug, Clone, Default)]
pub struct Engineer {
    /// User name on the platform.
    pub user: String,
    /// Full name.
    pub name: Option<String>,
    /// Team.
    pub team: Option<String>,
    /// User names on the GPU nodes, beside `user` itself.
    pub os_users: Vec<String>,
    /// When the person counts.
    pub tenures: Vec<Range<u64>>,
}

impl Engineer {
    /// Whether the person counts at any instant of a range.
    pub fn is_listed_in(&self, range: &Range<u64>) -> bool {
        let overlaps =
            |tenure: &Range<u64>| tenure.start.max(range.start) < tenure.end.min(range.end);
        self.tenures.iter().any(overlaps)
    }
}

/// One thing that a user did.
#[derive(Debug, Clone)]
pub struct Activity {
    /// Who.
    pub user: String,
    /// When.
    pub at_us: u64,
    /// What.
    pub action: Action,
}

/// What a user did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Logged in.
    Login,
    /// Submitted a run, or had a schedule submit it.
    Run,
    /// Logged an experiment that the platform did not start.
    Log,
    /// Asked for a deployment.
    Deploy,
    /// A model version that the user asked for answered requests for the first time.
    Deployed,
}

impl Action {
    /// Whether it makes a person a user of the platform.
    pub fn is_use(self) -> bool {
        matches!(self, Self::Run | Self::Log | Self::Deploy)
    }
}

/// An experiment that the platform knows of.
#[derive(Debug, Clone, Copy)]
pub struct Experiment {
    /// When it started.
    pub at_us: u64,
    /// Whether it was tracked.
    pub is_logged: bool,
}

/// A manual entry.
#[derive(Debug, Clone, Copy)]
pub struct ManualEntry {
    /// When it happened.
    pub at_us: u64,
    /// How many.
    pub count: u64,
}

impl ReportInput {
    /// The engineer behind each operating-system user. A listed name goes before an equal user name on the platform.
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

    /// When each user first did something.
    pub fn first_times(&self, action: Action) -> BTreeMap<&str, u64> {
        let mut first = BTreeMap::new();
        for one in self.activity.iter().filter(|one| one.action == action) {
            let at_us = first.entry(one.user.as_str()).or_insert(one.at_us);
            *at_us = one.at_us.min(*at_us);
        }
        first
    }
}
