//! Commands for the engineer roster and adoption notes.
//!
//! The audit log records only user names, not full names or addresses, so that personal data can be erased.

use crate::audit::Record;
use crate::state::{ApplyResult, CommandHandler, Event, State};
use coordinator_admission::{Rejection, RejectionKind, ensure};
use platform_spec::roster::{AdoptionNote, Person, PersonDetails, Roster, Tenure};
use platform_spec::{PEOPLE_LEVEL, UserName};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of people in the engineer directory, including former engineers.
const MAX_PEOPLE: usize = 10_000;
const MAX_OS_USERS: usize = 16;
const MAX_NOTES: usize = 10_000;
/// Maximum value of a note's `count`.
const MAX_NOTE_COUNT: u32 = 100_000;
/// Maximum length of a person's name, e-mail address or team, and of a note's text.
const MAX_TEXT_CHARS: usize = 200;

impl State {
    /// The list of engineers, and the notes for the adoption report.
    pub fn roster(&self) -> &Roster {
        &self.roster
    }
}

fn check_text(what: &str, text: &str) -> Result<(), Rejection> {
    ensure(
        text.chars().count() <= MAX_TEXT_CHARS && !text.contains(char::is_control),
        || {
            Rejection::invalid(format!("{what} is too long or has control characters"))
                .allowed(format!("one line of at most {MAX_TEXT_CHARS} characters"))
        },
    )
}

fn check_size(people: usize) -> Result<(), Rejection> {
    ensure(people <= MAX_PEOPLE, || {
        Rejection::refused(format!(
            "too many people: the people directory would have {people} entries"
        ))
        .allowed(format!("at most {MAX_PEOPLE}, including former engineers"))
        .hint(
            "import engineers only; erase a former one with: platform people remove USER --forget",
        )
    })
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ListedPerson {
    pub user: UserName,
    /// Name, e-mail address, team, and user names on the GPU nodes.
    pub details: PersonDetails,
    /// Join and leave dates.
    pub stay: Tenure,
}

impl ListedPerson {
    fn check(&self) -> Result<(), Rejection> {
        let Self {
            user,
            details,
            stay,
        } = self;
        let texts = [&details.name, &details.email, &details.team];
        for text in texts.into_iter().flatten().chain(&details.os_users) {
            check_text(&format!("a field of {user}"), text)?;
        }
        ensure(details.os_users.len() <= MAX_OS_USERS, || {
            let count = details.os_users.len();
            Rejection::invalid(format!("{user} has {count} operating-system users"))
                .allowed(format!("at most {MAX_OS_USERS}"))
        })?;
        ensure(stay.since_us < stay.end_us(), || {
            Rejection::invalid(format!(
                "the leave date of {user} is not after the join date"
            ))
        })
    }
}

/// Add engineers to the directory, or update them.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ImportPeople {
    pub people: Vec<ListedPerson>,
    /// Whether people who are missing from the import are marked as having left.
    pub replace: bool,
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct ImportPlan {
    /// The roster after the import.
    pub people: BTreeMap<UserName, Person>,
    /// Whether this is the first import, whose dates apply retroactively.
    pub is_first: bool,
    /// New or returning users.
    pub added: Vec<UserName>,
    /// Users whose details or dates change.
    pub changed: Vec<UserName>,
    /// Users who no longer count as engineers.
    pub left: Vec<UserName>,
}

impl ImportPeople {
    /// Validates the import and computes its effect at `now_us`.
    pub fn plan(&self, state: &State, now_us: u64) -> Result<ImportPlan, Rejection> {
        self.check()?;
        let known = &state.roster.people;
        let is_first = known.values().all(|person| person.stays.is_empty());
        let from_us = if is_first { 0 } else { now_us };
        let mut plan = ImportPlan {
            people: known.clone(),
            is_first,
            ..ImportPlan::default()
        };
        if self.replace {
            for person in plan.people.values_mut() {
                person.set_tenure_from(now_us, None);
            }
        }
        for listed in &self.people {
            let entry = plan.people.entry(listed.user.clone());
            let person = entry.or_insert_with(|| Person::new(from_us));
            person.details.clone_from(&listed.details);
            person.set_tenure_from(from_us, Some(listed.stay));
        }
        check_size(plan.people.len())?;
        for (user, person) in &plan.people {
            let list = match known.get(user) {
                Some(before) if before == person => continue,
                None => &mut plan.added,
                Some(before) => match (before.has_left(now_us), person.has_left(now_us)) {
                    (true, false) => &mut plan.added,
                    (false, true) => &mut plan.left,
                    _ => &mut plan.changed,
                },
            };
            list.push(user.clone());
        }
        Ok(plan)
    }

    fn check(&self) -> Result<(), Rejection> {
        ensure(!self.people.is_empty(), || {
            Rejection::invalid("the import is empty")
        })?;
        check_size(self.people.len())?;
        let mut users = BTreeSet::new();
        let mut owners = BTreeMap::new();
        for listed in &self.people {
            listed.check()?;
            let user = &listed.user;
            ensure(users.insert(user), || {
                Rejection::invalid(format!("{user} is listed twice"))
            })?;
            for os_user in &listed.details.os_users {
                if let Some(other) = owners.insert(os_user, user).filter(|other| *other != user) {
                    return Err(Rejection::invalid(format!(
                        "{other} and {user} both have the operating-system user {os_user:?}"
                    ))
                    .hint(
                        "omit shared accounts: the adoption report lists their usage separately",
                    ));
                }
            }
        }
        Ok(())
    }
}

impl CommandHandler for ImportPeople {
    fn feature_level(&self) -> u32 {
        PEOPLE_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.roster.people = self.plan(state, state.time_us)?.people;
        Ok(vec![Event::SettingsChanged])
    }

    fn subject(&self, _events: &[Event]) -> String {
        "people".to_owned()
    }

    fn record(&self, before: &State) -> Record {
        let plan = self.plan(before, before.time_us).unwrap_or_default();
        Record::default()
            .with("added", &plan.added)
            .with("changed", &plan.changed)
            .with("left", &plan.left)
    }
}

/// Stop counting a person as an engineer, even one known only through SSO.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RemovePerson {
    pub user: UserName,
    /// Whether to erase the entry, which also removes the person from past reports.
    pub forget: bool,
}

impl CommandHandler for RemovePerson {
    fn feature_level(&self) -> u32 {
        PEOPLE_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        let now_us = state.time_us;
        let people = &mut state.roster.people;
        if self.forget {
            people.remove(&self.user);
        } else {
            check_size(people.len() + usize::from(!people.contains_key(&self.user)))?;
            let entry = people.entry(self.user.clone());
            let person = entry.or_insert_with(|| Person::new(now_us));
            person.set_tenure_from(now_us, None);
        }
        Ok(vec![Event::SettingsChanged])
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.user.to_string()
    }

    fn record(&self, _before: &State) -> Record {
        Record::default().with("forget", &self.forget)
    }
}

/// Record work or help requests that happened outside the platform.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct AddNote {
    pub note: AdoptionNote,
}

impl CommandHandler for AddNote {
    fn feature_level(&self) -> u32 {
        PEOPLE_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        let note = &self.note;
        check_text("the text of the note", &note.text)?;
        ensure((1..=MAX_NOTE_COUNT).contains(&note.count), || {
            Rejection::invalid(format!("the count {} is out of range", note.count))
                .allowed(format!("1 to {MAX_NOTE_COUNT}"))
        })?;
        let roster = &mut state.roster;
        ensure(roster.notes.len() < MAX_NOTES, || {
            Rejection::refused(format!("the limit of {MAX_NOTES} notes has been reached"))
                .hint("remove old ones with: platform adoption note remove NUMBER")
        })?;
        roster.last_note += 1;
        let number = roster.last_note;
        roster.notes.insert(number, note.clone());
        Ok(vec![Event::NoteAdded { number }])
    }

    fn subject(&self, events: &[Event]) -> String {
        match events.first() {
            Some(Event::NoteAdded { number }) => format!("note-{number}"),
            _ => String::new(),
        }
    }

    fn record(&self, _before: &State) -> Record {
        Record::default().with("note", &self.note)
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RemoveNote {
    pub number: u64,
}

impl RemoveNote {
    pub fn note<'a>(&self, state: &'a State) -> Result<&'a AdoptionNote, Rejection> {
        state.roster.notes.get(&self.number).ok_or_else(|| {
            let message = format!("note {} does not exist", self.number);
            Rejection::new(RejectionKind::NotFound, message)
                .hint("see the notes with: platform adoption note list")
        })
    }
}

impl CommandHandler for RemoveNote {
    fn feature_level(&self) -> u32 {
        PEOPLE_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        self.note(state)?;
        state.roster.notes.remove(&self.number);
        Ok(vec![Event::SettingsChanged])
    }

    fn subject(&self, _events: &[Event]) -> String {
        format!("note-{}", self.number)
    }

    fn record(&self, before: &State) -> Record {
        Record::default().with("note", &before.roster.notes.get(&self.number))
    }
}
