//! Groups the problems that users ran into by cause, and reports what each user did next.

use super::{FrictionCause, FrictionEvent};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Problems that users ran into during a period.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct FrictionReport {
    /// Start of the period.
    pub since_us: u64,
    /// End of the period.
    pub until_us: u64,
    /// Whether the platform is counting the problems that users run into.
    pub counting: bool,
    /// The problems grouped by cause, by descending number of affected users.
    pub clusters: Vec<FrictionCluster>,
}

/// Summary of all occurrences of one kind of problem that users ran into.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "FrictionCluster")]
pub struct FrictionCluster {
    /// The cause.
    pub cause: FrictionCause,
    /// Description of the cause, such as `had a missing or invalid team tag`.
    pub words: String,
    /// Affected users.
    pub people: Vec<String>,
    /// Number of events.
    pub times: u64,
    /// Number of events per command.
    pub commands: Vec<FrictionCount>,
    /// Each user's next audited action after first hitting the cause, with the number of users per action.
    pub next: Vec<FrictionCount>,
    /// Users with no audited action in the 7 days after first hitting the cause, or none so far.
    pub stuck: Vec<String>,
    /// Median time to the next action. Absent if no user has taken one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub median_us: Option<u64>,
    /// Longest time to the next action.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub longest_us: Option<u64>,
}
platform_spec::serialize_both_names!(FrictionCluster: words as "description");

/// How often a command or an action occurred.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FrictionCount {
    /// The command or action.
    pub name: String,
    /// Number of occurrences.
    pub count: u64,
}

/// The first audited action that a user took after running into a problem.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NextStep {
    pub action: String,
    /// Time from the event to the action, in microseconds.
    pub after_us: u64,
}

/// Returns when each user first ran into each kind of problem.
pub fn first_occurrences(
    events: &[(String, FrictionEvent)],
) -> BTreeMap<(FrictionCause, &str), u64> {
    let mut firsts = BTreeMap::new();
    for (user, event) in events {
        let first_us = firsts
            .entry((event.cause, user.as_str()))
            .or_insert(u64::MAX);
        *first_us = event.at_us.min(*first_us);
    }
    firsts
}

/// Groups events by cause. `next` holds the action, if any, that followed each of [`first_occurrences`].
pub fn clusters(
    events: &[(String, FrictionEvent)],
    next: &BTreeMap<(FrictionCause, &str), NextStep>,
) -> Vec<FrictionCluster> {
    let mut people = BTreeMap::<FrictionCause, Vec<&str>>::new();
    for (cause, user) in first_occurrences(events).into_keys() {
        people.entry(cause).or_default().push(user);
    }
    let cluster = |(cause, people): (FrictionCause, Vec<&str>)| {
        let of_cause = events.iter().filter(|(_, event)| event.cause == cause);
        let commands = count_by_name(of_cause.map(|(_, event)| event.command.as_str()));
        let (mut steps, mut stuck) = (Vec::new(), Vec::new());
        for user in &people {
            match next.get(&(cause, *user)) {
                Some(step) => steps.push(step),
                None => stuck.push((*user).to_owned()),
            }
        }
        steps.sort_by_key(|step| step.after_us);
        let middle = |place: usize| steps[place / 2].after_us;
        FrictionCluster {
            cause,
            words: cause.words().to_owned(),
            people: people.into_iter().map(str::to_owned).collect(),
            times: commands.iter().map(|command| command.count).sum(),
            commands,
            next: count_by_name(steps.iter().map(|step| step.action.as_str())),
            stuck,
            median_us: (!steps.is_empty())
                .then(|| middle(steps.len() - 1).midpoint(middle(steps.len()))),
            longest_us: steps.last().map(|step| step.after_us),
        }
    };
    let mut clusters: Vec<FrictionCluster> = people.into_iter().map(cluster).collect();
    clusters.sort_by_key(|cluster| Reverse((cluster.people.len(), cluster.times)));
    clusters
}

/// Counts each name, most frequent first.
fn count_by_name<'a>(names: impl Iterator<Item = &'a str>) -> Vec<FrictionCount> {
    let mut counts = BTreeMap::<&str, u64>::new();
    for name in names {
        *counts.entry(name).or_default() += 1;
    }
    let count = |(name, count): (&str, u64)| FrictionCount {
        name: name.to_owned(),
        count,
    };
    let mut counts: Vec<FrictionCount> = counts.into_iter().map(count).collect();
    counts.sort_by_key(|one| Reverse(one.count));
    counts
}

#[cfg(test)]
mod tests {
    use super::*;
    use FrictionCause::{Quota, TeamTag};
    use serde_json::json;

    #[test]
    fn ranks_causes_by_affected_users_and_measures_delay_from_first_event() {
        let mut events = vec![
            ("ana", 30, "platform run", TeamTag),
            ("ana", 10, "platform run", TeamTag),
            ("ben", 20, "platform deploy", TeamTag),
            ("eve", 40, "platform run", TeamTag),
        ];
        events.extend((0..9).map(|at_us| ("ana", at_us, "platform run", Quota)));
        let event = |(user, at_us, command, cause): (&str, u64, &str, FrictionCause)| {
            (
                user.to_owned(),
                FrictionEvent {
                    at_us,
                    command: command.to_owned(),
                    cause,
                },
            )
        };
        let events: Vec<_> = events.into_iter().map(event).collect();
        assert_eq!(first_occurrences(&events)[&(TeamTag, "ana")], 10);

        let step = |action: &str, after_us| NextStep {
            action: action.to_owned(),
            after_us,
        };
        let next = BTreeMap::from([
            ((TeamTag, "ana"), step("run.submit", 300)),
            ((TeamTag, "ben"), step("help.ask", 100)),
        ]);
        let expected = json!([
            {
                "cause": "team-tag", "words": "had a missing or invalid team tag", "description": "had a missing or invalid team tag",
                "people": ["ana", "ben", "eve"], "times": 4,
                "commands": [{"name": "platform run", "count": 3}, {"name": "platform deploy", "count": 1}],
                "next": [{"name": "help.ask", "count": 1}, {"name": "run.submit", "count": 1}],
                "stuck": ["eve"], "median_us": 200, "longest_us": 300,
            },
            {
                "cause": "quota", "words": Quota.words(), "description": Quota.words(),
                "people": ["ana"], "times": 9,
                "commands": [{"name": "platform run", "count": 9}], "next": [], "stuck": ["ana"],
            },
        ]);
        assert_eq!(json!(clusters(&events, &next)), expected);
    }
}
