//! The platform's time zone, as a table of offsets from UTC.
//!
//! Coordinators may have different time zone databases, and must still agree on when a budget's month ends. So the leader
//! looks the offsets up once, the log carries them, and every day and month is computed from this table.

use crate::{DAY_US, Date};
use serde::{Deserialize, Serialize};

/// A time zone. The default is UTC.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Zone {
    /// IANA name; empty for UTC.
    pub name: String,
    /// From a moment on, in microseconds since 1970: so many seconds ahead of UTC. In order of time, the first from 0.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub offsets: Vec<(u64, i32)>,
}

impl Zone {
    /// Whether it is the default.
    pub fn is_utc(&self) -> bool {
        self.name.is_empty()
    }

    /// Its name as people read it.
    pub fn label(&self) -> &str {
        if self.is_utc() { "UTC" } else { &self.name }
    }

    /// What its clocks show at a moment, in microseconds since they showed 1970-01-01 00:00.
    pub fn local_us(&self, at_us: u64) -> u64 {
        let past_transitions = self
            .offsets
            .partition_point(|(from_us, _)| *from_us <= at_us);
        let seconds = self.offsets[..past_transitions]
            .last()
            .map_or(0, |(_, seconds)| *seconds);
        at_us.saturating_add_signed(i64::from(seconds) * 1_000_000)
    }

    /// The first moment at which its clocks show this time or a later one: they may skip a time, or show it twice.
    pub fn utc_us(&self, local_us: u64) -> u64 {
        for (index, (from_us, seconds)) in self.offsets.iter().enumerate() {
            let at_us = local_us.saturating_add_signed(i64::from(*seconds) * -1_000_000);
            let next = self.offsets.get(index + 1);
            if next.is_none_or(|(next_us, _)| at_us < *next_us) {
                return at_us.max(*from_us);
            }
        }
        local_us
    }

    /// The day in which a moment lies.
    pub fn date(&self, at_us: u64) -> Date {
        Date::from_unix_us(self.local_us(at_us))
    }

    /// Start and end of the day in which a moment lies.
    pub fn day(&self, at_us: u64) -> (u64, u64) {
        let local_us = self.date(at_us).start_us();
        (self.utc_us(local_us), self.utc_us(local_us + DAY_US))
    }

    /// Start and end of the month in which a date lies.
    pub fn month(&self, date: Date) -> (u64, u64) {
        let [first, next] = [0, 1].map(|months| date.month_start_after(months).start_us());
        (self.utc_us(first), self.utc_us(next))
    }

    /// A moment as people write it: `2027-01-01 08:30 Europe/Berlin`, the time left out at midnight.
    pub fn text(&self, at_us: u64) -> String {
        let local_us = self.local_us(at_us);
        let (date, name) = (Date::from_unix_us(local_us), self.label());
        let minutes = local_us % DAY_US / 60_000_000;
        if local_us.is_multiple_of(DAY_US) {
            format!("{date} {name}")
        } else {
            format!("{date} {:02}:{:02} {name}", minutes / 60, minutes % 60)
        }
    }
}

/// A moment as people write it: `2027-01-01 08:30 UTC`, the time left out at midnight.
pub fn utc_text(at_us: u64) -> String {
    Zone::default().text(at_us)
}
