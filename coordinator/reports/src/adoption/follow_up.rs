//! Lists inactive engineers and their last action on the platform.

use super::counts::active_users;
use super::facts::{Action, Activity, ReportInput};
use super::period::{Period, date_of};
use super::{hours, pluralize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Inactive engineers for the platform team to contact.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FollowUp {
    /// Number of engineers in the directory at the end of the period who have been inactive for four weeks.
    pub count: u64,
    /// The inactive engineers, by descending off-platform GPU time. Absent in an anonymous report.
    pub people: Option<Vec<AbsentPerson>>,
    /// Off-platform GPU use by OS users who are not in the directory. Empty in an anonymous report.
    pub unlinked: Vec<UnlinkedUse>,
}

/// An engineer who has not used the platform for four weeks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AbsentPerson {
    /// User name on the platform.
    pub user: String,
    /// Full name.
    pub name: Option<String>,
    /// Team name.
    pub team: Option<String>,
    /// The person's last action on the platform up to the end of the period, if any.
    pub last_tried: Option<LastTried>,
    /// GPU time outside the platform in those four weeks, in microseconds.
    pub off_platform_gpu_us: u64,
}

/// A person's last action on the platform.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LastTried {
    /// Time of the action.
    pub at_us: u64,
    /// Date of the action, in the platform's time zone.
    pub date: String,
    /// Description of the action.
    pub what: String,
}

/// Off-platform GPU use by an OS user who is not linked to anyone in the directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnlinkedUse {
    /// Operating-system user.
    pub os_user: String,
    /// GPU time in the four weeks up to the end of the period, in microseconds.
    pub gpu_us: u64,
}

fn describe_action(action: Action) -> &'static str {
    match action {
        Action::Login => "logged in",
        Action::Run => "submitted a run",
        Action::Log => "logged an experiment",
        Action::Deploy => "requested a deployment",
        Action::Deployed => "deployed a model",
    }
}

impl FollowUp {
    pub(super) fn of(facts: &ReportInput, period: &Period, with_names: bool) -> Self {
        let recent = period.recent();
        let last_us = facts.now_us.min(recent.end - 1);
        let active = active_users(facts, &recent);
        let inactive = facts.engineers.iter().filter(|one| {
            one.is_listed_in(&(last_us..last_us + 1)) && !active.contains(one.user.as_str())
        });
        let count = inactive.clone().count() as u64;
        if !with_names {
            return Self {
                count,
                people: None,
                unlinked: Vec::new(),
            };
        }
        let owners = facts.owners();
        let (mut linked, mut unlinked) = (BTreeMap::new(), BTreeMap::new());
        for session in &facts.outside {
            let gpu_us: &mut u64 = match owners.get(session.os_user.as_str()) {
                Some(user) => linked.entry(*user).or_default(),
                None => unlinked.entry(session.os_user.as_str()).or_default(),
            };
            *gpu_us += session.gpu_us_in(&recent);
        }
        let mut latest: BTreeMap<&str, &Activity> = BTreeMap::new();
        for one in facts.activity.iter().filter(|one| one.at_us < recent.end) {
            let known = latest.entry(&one.user).or_insert(one);
            if one.at_us >= known.at_us {
                *known = one;
            }
        }
        let mut people: Vec<AbsentPerson> = inactive
            .map(|engineer| {
                let user = engineer.user.as_str();
                let mut person = AbsentPerson {
                    user: user.to_owned(),
                    name: engineer.name.clone(),
                    team: engineer.team.clone(),
                    last_tried: None,
                    off_platform_gpu_us: linked.get(user).copied().unwrap_or(0),
                };
                if let Some(one) = latest.get(user) {
                    person.record_action(one.at_us, describe_action(one.action), period);
                }
                person
            })
            .collect();
        people.sort_by_key(|person| (Reverse(person.off_platform_gpu_us), person.user.clone()));
        let mut unlinked: Vec<UnlinkedUse> = unlinked
            .into_iter()
            .filter(|(_, gpu_us)| *gpu_us > 0)
            .map(|(os_user, gpu_us)| UnlinkedUse {
                os_user: os_user.to_owned(),
                gpu_us,
            })
            .collect();
        unlinked.sort_by_key(|one| Reverse(one.gpu_us));
        Self {
            count,
            people: Some(people),
            unlinked,
        }
    }

    /// Returns the sentence that introduces the list of names.
    pub(super) fn intro(&self, engineers: u64) -> String {
        match self.count {
            0 if engineers == 0 => {
                "The people directory has no engineers for this period.".to_owned()
            }
            0 => "Every engineer has used the platform in the last four weeks.".to_owned(),
            count => format!(
                "{} did not use the platform in the last four weeks{}",
                pluralize(count, "engineer"),
                match self.people {
                    Some(_) => ":",
                    None => ". Only the platform team sees the names.",
                }
            ),
        }
    }

    /// Describes GPU use by OS users who are not in the directory, if there is any.
    pub(super) fn unlinked_text(&self) -> Option<String> {
        let text =
            |one: &UnlinkedUse| format!("{} ({:.1} GPU hours)", one.os_user, hours(one.gpu_us));
        let users: Vec<String> = self.unlinked.iter().map(text).collect();
        (!users.is_empty()).then(|| {
            let users = users.join(", ");
            format!("GPU use outside the platform by users not in the people directory: {users}.")
        })
    }
}

impl AbsentPerson {
    /// Records the person's last action, unless a later one is known or it happened after the period.
    pub fn record_action(&mut self, at_us: u64, what: &str, period: &Period) {
        let is_latest = self
            .last_tried
            .as_ref()
            .is_none_or(|last| last.at_us <= at_us);
        if is_latest && at_us < period.range().end {
            self.last_tried = Some(LastTried {
                at_us,
                date: date_of(at_us, period.zone()).to_string(),
                what: what.to_owned(),
            });
        }
    }

    /// Formats the person as `eng-07 (Name, team)`.
    pub(super) fn label(&self) -> String {
        let known: Vec<&str> = self
            .name
            .iter()
            .chain(&self.team)
            .map(String::as_str)
            .collect();
        match known.is_empty() {
            true => self.user.clone(),
            false => format!("{} ({})", self.user, known.join(", ")),
        }
    }

    pub(super) fn activity_summary(&self) -> String {
        let tried = match &self.last_tried {
            Some(last) => format!("last tried on {}: {}", last.date, last.what),
            None => "has not tried the platform".to_owned(),
        };
        match self.off_platform_gpu_us {
            0 => tried,
            gpu_us => format!(
                "{tried}; {:.1} GPU hours outside the platform",
                hours(gpu_us)
            ),
        }
    }
}
