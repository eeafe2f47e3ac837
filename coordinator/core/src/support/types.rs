//! Onboarding buddies (volunteers who help new users) and the support calendar.

use platform_spec::{Buddy, CalendarEntry, UserName};
use serde::{Deserialize, Serialize};

/// Onboarding buddies and the support calendar. The lists are short, so lookups use linear search.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Support {
    /// Users who can be assigned to new users as buddies, in sign-up order.
    pub volunteers: Vec<UserName>,
    /// Buddy assignments, at most one per user.
    pub buddies: Vec<Buddy>,
    /// Calendar entries with their ids, oldest first.
    pub calendar: Vec<(u64, CalendarEntry)>,
    /// Whether friction statistics (counts of the errors that users hit) are disabled.
    pub counting_off: bool,
    /// Time when friction statistics were last enabled. Earlier events are not counted.
    pub counting_since_us: u64,
    pub last_entry: u64,
    pub last_request: u64,
}

impl Support {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub fn buddy_of(&self, user: &UserName) -> Option<&UserName> {
        let pair = self.buddies.iter().find(|pair| pair.user == *user);
        pair.map(|pair| &pair.buddy)
    }

    pub fn pair(&mut self, user: &UserName, buddy: &UserName, since_us: u64) {
        self.buddies.retain(|pair| pair.user != *user);
        self.buddies.push(Buddy {
            user: user.clone(),
            buddy: buddy.clone(),
            since_us,
        });
    }
}
