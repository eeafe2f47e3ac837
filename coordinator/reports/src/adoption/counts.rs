//! Raw counts behind the adoption metrics of one period.

use super::facts::{Action, ManualEntry, ReportInput};
use super::period::Period;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// Adoption counts for one week or quarter.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AdoptionCounts {
    /// The period: `2026-W51` or `2026-Q4`.
    pub period: String,
    /// Engineers in the directory during the last week of the period.
    pub engineers: u64,
    /// Engineers who used the platform in the four weeks up to the end of the period.
    pub active_engineers: u64,
    /// Model versions that started serving requests on the platform.
    pub platform_deployments: u64,
    /// GPU processes outside the platform that, in this period, reached the age at which they count as services.
    pub outside_deployments: u64,
    /// Manually recorded deployments outside the platform.
    pub noted_deployments: u64,
    /// Long-lived processes outside the platform, including those started before the period.
    pub outside_services: u64,
    /// People who deployed for the first time in the period, or in the four weeks up to its end.
    pub first_deployments: u64,
    /// Median time from first login to first deployment. Absent if there were no first deployments.
    pub median_first_deployment_us: Option<u64>,
    /// Longest time from first login to first deployment.
    pub worst_first_deployment_us: Option<u64>,
    /// Experiments that were logged, wherever they ran.
    pub logged_experiments: u64,
    /// Runs on the platform that held a GPU and logged nothing.
    pub unlogged_runs: u64,
    /// Experiments on the GPUs outside the platform that were not logged.
    pub outside_experiments: u64,
    /// Manually recorded unlogged experiments.
    pub noted_experiments: u64,
    /// Requests for help through the platform.
    pub help_requests: u64,
    /// Manually recorded help requests.
    pub noted_help_requests: u64,
    /// People who used the platform, summed over the weeks of the period.
    pub active_person_weeks: u64,
}

fn count(items: impl Iterator) -> u64 {
    items.count() as u64
}

impl AdoptionCounts {
    /// Computes the counts for `period`.
    pub fn of(facts: &ReportInput, period: &Period) -> Self {
        let range = period.range();
        let within = |at_us: &u64| range.contains(at_us);
        let sum_manual = |notes: &[ManualEntry]| -> u64 {
            let notes = notes.iter().filter(|note| within(&note.at_us));
            notes.map(|note| note.count).sum()
        };
        let experiments = |is_logged: bool| -> u64 {
            let all = facts.experiments.iter();
            all.filter(|one| one.is_logged == is_logged && within(&one.at_us))
                .map(|one| one.count)
                .sum()
        };
        let (last_week, recent) = (period.last_week(), period.recent());
        let active = active_users(facts, &recent);
        let engineers = facts
            .engineers
            .iter()
            .filter(|one| one.is_listed_in(&last_week));
        let deployed = facts
            .activity
            .iter()
            .filter(|one| one.action == Action::Deployed);
        let services = facts.outside.iter().filter_map(|one| one.as_service());
        let waits = first_deployments(facts, &(range.start.min(recent.start)..range.end));
        let person_weeks = period.weeks().into_iter().map(|week| {
            let week = week.range();
            active_users(
                facts,
                &(week.start.max(range.start)..week.end.min(range.end)),
            )
            .len() as u64
        });
        Self {
            period: period.label(),
            engineers: count(engineers.clone()),
            active_engineers: count(engineers.filter(|one| active.contains(one.user.as_str()))),
            platform_deployments: count(deployed.filter(|one| within(&one.at_us))),
            outside_deployments: count(services.clone().filter(|one| within(&one.start))),
            noted_deployments: sum_manual(&facts.manual_deployments),
            outside_services: count(
                services.filter(|one| one.start < range.end && one.end > range.start),
            ),
            first_deployments: waits.len() as u64,
            median_first_deployment_us: median(&waits),
            worst_first_deployment_us: waits.last().copied(),
            logged_experiments: experiments(true),
            unlogged_runs: experiments(false),
            outside_experiments: outside_experiments(facts, &range),
            noted_experiments: sum_manual(&facts.manual_experiments),
            help_requests: count(facts.help_us.iter().filter(|at_us| within(at_us))),
            noted_help_requests: sum_manual(&facts.manual_help),
            active_person_weeks: person_weeks.sum(),
        }
    }

    /// Returns the total number of deployments, on and off the platform.
    pub fn all_deployments(&self) -> u64 {
        self.platform_deployments + self.outside_deployments + self.noted_deployments
    }

    /// Returns the total number of experiments, logged or not.
    pub fn all_experiments(&self) -> u64 {
        let unlogged = self.unlogged_runs + self.outside_experiments + self.noted_experiments;
        self.logged_experiments + unlogged
    }

    /// Returns the total number of help requests, including manual entries.
    pub fn all_help_requests(&self) -> u64 {
        self.help_requests + self.noted_help_requests
    }
}

pub(super) fn active_users<'a>(facts: &'a ReportInput, range: &Range<u64>) -> BTreeSet<&'a str> {
    let uses = facts.activity.iter();
    let uses = uses.filter(|one| one.action.is_use() && range.contains(&one.at_us));
    uses.map(|one| one.user.as_str()).collect()
}

/// Returns the sorted times from first login to first deployment, skipping users without an earlier login.
fn first_deployments(facts: &ReportInput, range: &Range<u64>) -> Vec<u64> {
    let logins = facts.first_times(Action::Login);
    let deployed = facts.first_times(Action::Deployed).into_iter();
    let mut waits: Vec<u64> = deployed
        .filter(|(_, at_us)| range.contains(at_us))
        .filter_map(|(user, at_us)| at_us.checked_sub(*logins.get(user)?))
        .collect();
    waits.sort_unstable();
    waits
}

fn median(sorted: &[u64]) -> Option<u64> {
    let upper = *sorted.get(sorted.len() / 2)?;
    Some(upper.midpoint(sorted[(sorted.len() - 1) / 2]))
}

/// Counts unlogged experiments outside the platform. GPU use counts as logged if its user logged a run meanwhile.
fn outside_experiments(facts: &ReportInput, range: &Range<u64>) -> u64 {
    let owners = facts.owners();
    let mut logged: BTreeMap<&str, BTreeSet<u64>> = BTreeMap::new();
    for one in facts
        .activity
        .iter()
        .filter(|one| one.action == Action::Log)
    {
        logged.entry(&one.user).or_default().insert(one.at_us);
    }
    count(facts.outside.iter().filter(|session| {
        let os_user = session.os_user.as_str();
        let times = logged.get(owners.get(os_user).unwrap_or(&os_user));
        let is_logged = times.is_some_and(|times| times.range(session.range()).next().is_some());
        let at_us = session.as_experiment(facts.now_us);
        !is_logged && at_us.is_some_and(|at_us| range.contains(&at_us))
    }))
}
