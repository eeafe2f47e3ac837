//! The denominators of adoption that the platform cannot measure: the list of engineers, and notes of work elsewhere.

use platform_spec::{NoteKind, UserName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What administrators have entered for the adoption report.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Roster {
    /// Engineers, with those who have left.
    pub people: BTreeMap<UserName, Person>,
    /// Notes by their number.
    pub notes: BTreeMap<u64, AdoptionNote>,
    /// Number of the newest note. No number is used twice.
    pub last_note: u64,
}

impl Roster {
    /// Whether nothing was ever entered.
    pub fn is_empty(&self) -> bool {
        self.people.is_empty() && self.last_note == 0
    }
}

/// One engineer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Person {
    /// From the newest import.
    pub details: PersonDetails,
    /// From this time on `stays` decides whether the person counts. Before it, their sign-on account does.
    pub listed_us: u64,
    /// When the person counts as an engineer, oldest first, without overlap.
    pub stays: Vec<Tenure>,
}

/// What an import says about a person beside their dates.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PersonDetails {
    /// Full name.
    pub name: Option<String>,
    /// E-mail address.
    pub email: Option<String>,
    /// Team.
    pub team: Option<String>,
    /// Their user names on the GPU nodes.
    pub os_users: Vec<String>,
}

/// A time in which a person counts as an engineer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tenure {
    /// Start. 0: before anything that the platform has recorded.
    pub since_us: u64,
    /// End, exclusive. Absent: none is known.
    pub until_us: Option<u64>,
}

impl Tenure {
    /// The end, as a number that compares.
    pub fn end_us(self) -> u64 {
        self.until_us.unwrap_or(u64::MAX)
    }
}

impl Person {
    /// A person who is entered at `listed_us`, without any stay.
    pub fn new(listed_us: u64) -> Self {
        Self {
            details: PersonDetails::default(),
            listed_us,
            stays: Vec::new(),
        }
    }

    /// Whether no stay reaches beyond `now_us`.
    pub fn has_left(&self, now_us: u64) -> bool {
        self.stays.iter().all(|stay| stay.end_us() <= now_us)
    }

    /// Replaces the stays from `from_us` on by `wanted`. Earlier time is untouched, so past reports stay as they were.
    pub fn set_tenure_from(&mut self, from_us: u64, tenure: Option<Tenure>) {
        self.stays.retain(|stay| stay.since_us < from_us);
        if let Some(last) = self.stays.last_mut() {
            last.until_us = Some(last.end_us().min(from_us));
        }
        let Some(mut tenure) = tenure else {
            return;
        };
        tenure.since_us = tenure.since_us.max(from_us);
        if tenure.since_us >= tenure.end_us() {
            return;
        }
        match self.stays.last_mut() {
            Some(last) if last.end_us() == tenure.since_us => last.until_us = tenure.until_us,
            _ => self.stays.push(tenure),
        }
    }
}

/// Work or a request for help that the platform could not see.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdoptionNote {
    /// What is counted.
    pub kind: NoteKind,
    /// How many.
    pub count: u32,
    /// When it happened.
    pub at_us: u64,
    /// What it was; may be empty.
    pub text: String,
    /// Who noted it.
    pub by: UserName,
}
