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
    /// Changes of the UTC offset in order, as (Unix time in microseconds, offset in seconds). The first is at time 0.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub offsets: Vec<(u64, i32)>,
}

impl Zone {
    /// Returns whether this is the default zone, UTC.
    pub fn is_utc(&self) -> bool {
        self.name.is_empty()
    }

    pub fn label(&self) -> &str {
        if self.is_utc() { "UTC" } else { &self.name }
    }

    /// Converts a Unix timestamp to local time, in microseconds since local 1970-01-01 00:00.
    pub fn local_us(&self, at_us: u64) -> u64 {
        let past_transitions = self
            .offsets
            .partition_point(|(from_us, _)| *from_us <= at_us);
        let seconds = self.offsets[..past_transitions]
            .last()
            .map_or(0, |(_, seconds)| *seconds);
        at_us.saturating_add_signed(i64::from(seconds) * 1_000_000)
    }

    /// Returns the first Unix timestamp whose local time is at least `local_us`. This handles DST gaps and overlaps.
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

    /// Returns the local date of a timestamp.
    pub fn date(&self, at_us: u64) -> Date {
        Date::from_unix_us(self.local_us(at_us))
    }

    /// Returns the start and end of the local day that contains a timestamp.
    pub fn day(&self, at_us: u64) -> (u64, u64) {
        let local_us = self.date(at_us).start_us();
        (self.utc_us(local_us), self.utc_us(local_us + DAY_US))
    }

    /// Returns the start and end of the local month that contains a date.
    pub fn month(&self, date: Date) -> (u64, u64) {
        let [first, next] = [0, 1].map(|months| date.month_start_after(months).start_us());
        (self.utc_us(first), self.utc_us(next))
    }

    /// Formats a timestamp as `2027-01-01 08:30 Europe/Berlin`. Omits the time at midnight.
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

/// Formats a timestamp as `2027-01-01 08:30 UTC`. Omits the time at midnight.
pub fn utc_text(at_us: u64) -> String {
    Zone::default().text(at_us)
}
