//! Buddies and the support calendar.

use platform_spec::{Buddy, CalendarEntry, UserName};
use serde::{Deserialize, Serialize};

/// Buddies and the calendar. The lists are short and rarely change, so they are searched.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Support {
    /// Users who are given newcomers, in the order in which they volunteered.
    pub volunteers: Vec<UserName>,
    /// At most one for each user.
    pub buddies: Vec<Buddy>,
    /// Entries with their numbers, oldest first.
    pub calendar: Vec<(u64, CalendarEntry)>,
    /// Whether friction is not counted.
    pub counting_off: bool,
    /// When counting was last switched on. Nothing earlier is counted.
    pub counting_since_us: u64,
    pub(super) last_entry: u64,
    pub(super) last_request: u64,
}

impl Support {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The buddy of a user.
    pub fn buddy_of(&self, user: &UserName) -> Option<&UserName> {
        let pair = self.buddies.iter().find(|pair| pair.user == *user);
        pair.map(|pair| &pair.buddy)
    }

    pub(super) fn pair(&mut self, user: &UserName, buddy: &UserName, since_us: u64) {
        self.buddies.retain(|pair| pair.user != *user);
        self.buddies.push(Buddy {
            user: user.clone(),
            buddy: buddy.clone(),
            since_us,
        });
    }
}
