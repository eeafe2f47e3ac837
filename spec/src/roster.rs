//! Manually entered inputs of the adoption report: the engineer roster, and notes on off-platform work.

use crate::{NoteKind, UserName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Data that administrators enter for the adoption report.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Roster {
    /// Current and former engineers.
    pub people: BTreeMap<UserName, Person>,
    pub notes: BTreeMap<u64, AdoptionNote>,
    /// Number of the newest note. No number is used twice.
    pub last_note: u64,
}

impl Roster {
    pub fn is_empty(&self) -> bool {
        self.people.is_empty() && self.last_note == 0
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Person {
    pub details: PersonDetails,
    /// When the person joined the roster. After this time, they count as an engineer only during the periods in
    /// `stays`, regardless of their SSO account.
    pub listed_us: u64,
    /// Non-overlapping periods in which the person counts as an engineer, oldest first.
    pub stays: Vec<Tenure>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PersonDetails {
    pub name: Option<String>,
    pub email: Option<String>,
    pub team: Option<String>,
    /// The person's operating-system user names on the GPU nodes.
    pub os_users: Vec<String>,
}

/// A period in which a person counts as an engineer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tenure {
    /// Start time, or 0 if it predates all records.
    pub since_us: u64,
    /// Exclusive end time, if known.
    pub until_us: Option<u64>,
}

impl Tenure {
    /// Returns the end time, or `u64::MAX` if open-ended.
    pub fn end_us(self) -> u64 {
        self.until_us.unwrap_or(u64::MAX)
    }
}

impl Person {
    /// Creates a person who was added to the roster at `listed_us` and has no periods as an engineer yet.
    pub fn new(listed_us: u64) -> Self {
        Self {
            details: PersonDetails::default(),
            listed_us,
            stays: Vec::new(),
        }
    }

    /// Whether all of the person's periods as an engineer have ended by `now_us`.
    pub fn has_left(&self, now_us: u64) -> bool {
        self.stays.iter().all(|stay| stay.end_us() <= now_us)
    }

    /// Replaces the person's periods as an engineer from `from_us` onwards only, so that past reports do not change.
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

/// Work or a help request that happened outside the platform.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdoptionNote {
    pub kind: NoteKind,
    pub count: u32,
    pub at_us: u64,
    /// Description. May be empty.
    pub text: String,
    pub by: UserName,
}
