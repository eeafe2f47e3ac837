//! Records of problems that users ran into ("friction events"), and how long they are kept.

use super::FrictionCause;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Event retention time, long enough to compare a quarter with the previous one.
pub const RETENTION_US: u64 = 190 * 86_400 * 1_000_000;
pub const MAX_EVENTS_PER_USER: usize = 500;

/// One occurrence of a problem that a user ran into.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FrictionEvent {
    /// Time of the event.
    pub at_us: u64,
    /// Name of the command without its arguments, such as `platform runs list`, or the route, such as `POST /v1/runs`.
    pub command: String,
    /// Kind of problem.
    pub cause: FrictionCause,
}

/// Events of one user.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FrictionBatch {
    /// The events, at most 500.
    pub events: Vec<FrictionEvent>,
}

impl FrictionEvent {
    /// Returns whether `command` looks like a bare command name, without flags, paths or free text.
    pub fn has_valid_command(&self) -> bool {
        let is_word = |word: &str| {
            word.starts_with(|ch: char| ch.is_ascii_lowercase())
                && word.len() <= 20
                && word
                    .bytes()
                    .all(|byte| byte.is_ascii_lowercase() || byte == b'-')
        };
        let words: Vec<&str> = self.command.split(' ').collect();
        words[0] == "platform" && words.len() <= 4 && words.into_iter().all(is_word)
    }
}

/// Merges new events into a user's stored events, oldest first, dropping duplicates and expired events.
pub fn merge(
    mut stored: Vec<FrictionEvent>,
    new: Vec<FrictionEvent>,
    now_us: u64,
) -> Vec<FrictionEvent> {
    stored.extend(new);
    stored.retain(|event| event.at_us.saturating_add(RETENTION_US) > now_us);
    stored.sort();
    stored.dedup();
    let mut counts = BTreeMap::<FrictionCause, usize>::new();
    for event in &stored {
        *counts.entry(event.cause).or_default() += 1;
    }
    // Evict the oldest events of the most frequent cause, so that a looping script cannot displace other causes.
    while stored.len() > MAX_EVENTS_PER_USER
        && let Some((cause, count)) = counts.iter_mut().max_by_key(|(_, count)| **count)
        && let Some(oldest) = stored.iter().position(|event| event.cause == *cause)
    {
        *count -= 1;
        stored.remove(oldest);
    }
    stored
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(at_us: u64, cause: FrictionCause) -> FrictionEvent {
        FrictionEvent {
            at_us,
            command: "platform run".to_owned(),
            cause,
        }
    }

    #[test]
    fn merge_deduplicates_and_expires_events() {
        let [old, new] = [1, 2].map(|at_us| event(at_us, FrictionCause::Quota));
        let both = merge(
            vec![new.clone()],
            vec![old.clone(), new.clone()],
            RETENTION_US,
        );
        assert_eq!(both, [old, new.clone()]);
        assert_eq!(merge(both, Vec::new(), RETENTION_US + 1), [new]);
    }

    #[test]
    fn when_event_list_is_full_events_with_most_frequent_cause_are_dropped_first() {
        let rare = event(0, FrictionCause::TeamTag);
        let flood = (1..=900).map(|at_us| event(at_us, FrictionCause::NotFound));
        let stored = merge(vec![rare.clone()], flood.collect(), 1_000);
        assert_eq!(
            (stored.len(), &stored[0], stored[1].at_us),
            (MAX_EVENTS_PER_USER, &rare, 402)
        );
    }

    #[test]
    fn command_name_is_accepted_only_without_arguments_or_flags() {
        for (command, is_name) in [
            ("platform", true),
            ("platform cluster snapshot save", true),
            ("platform port-forward", true),
            ("platform run train.py", false),
            ("platform run --json", false),
            ("platform help how do i", false),
            ("platform ", false),
            ("run", false),
            ("", false),
        ] {
            let event = FrictionEvent {
                command: command.to_owned(),
                ..event(0, FrictionCause::Other)
            };
            assert_eq!(event.has_valid_command(), is_name, "{command:?}");
        }
    }
}
