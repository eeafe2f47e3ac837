//! The platform's time zone.

use coordinator_core::state::State;
use jiff::tz::TimeZone;

/// The platform's time zone. The policy names none, so it is UTC.
pub fn zone(_state: &State) -> TimeZone {
    TimeZone::UTC
}
