//! A linearizability checker for a single register (I12): every call must appear to take effect at one instant between
//! its invocation and its response.
//!
//! Each value is written once, so each read maps to a known write and no search is needed. See Gibbons and Korach,
//! Testing Shared Memories, SIAM Journal on Computing 26 (1997).

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// A write of this value. A write that got no response may or may not have taken effect.
    Write(u64),
    /// A read that returned this value.
    Read(u64),
}

/// An operation and its time interval, in nanoseconds since an arbitrary origin.
#[derive(Debug, Clone, Copy)]
pub struct Call {
    pub start_ns: u64,
    /// Time of the response, or `u64::MAX` if there was none.
    pub end_ns: u64,
    pub operation: Operation,
}

/// A thread-safe record of calls.
pub struct History {
    origin: Instant,
    calls: Mutex<Vec<Call>>,
}

impl History {
    pub fn new(first: u64) -> History {
        let written = Call {
            start_ns: 0,
            end_ns: 0,
            operation: Operation::Write(first),
        };
        History {
            origin: Instant::now(),
            calls: Mutex::new(vec![written]),
        }
    }

    /// Returns the current timestamp, for [`History::record`].
    pub fn now(&self) -> u64 {
        u64::try_from(self.origin.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Records a call that started at `start_ns` and either completes now or got no response.
    pub fn record(&self, start_ns: u64, operation: Operation, completed: bool) {
        let end_ns = if completed { self.now() } else { u64::MAX };
        let call = Call {
            start_ns,
            end_ns,
            operation,
        };
        self.calls().push(call);
    }

    pub fn calls(&self) -> std::sync::MutexGuard<'_, Vec<Call>> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The interval in which the register must have held a value: throughout if `first_end < last_begin` (a forward zone),
/// else at some instant (a backward zone).
#[derive(Debug, Clone, Copy)]
struct Zone {
    value: u64,
    written: Option<Call>,
    /// Earliest end of a call that read or wrote the value.
    first_end: u64,
    /// Latest start of a call that read or wrote the value.
    last_begin: u64,
}

/// Checks that the calls are linearizable.
///
/// # Errors
///
/// Returns a description of the conflicting values.
pub fn check(calls: &[Call]) -> Result<(), String> {
    let mut zones: BTreeMap<u64, Zone> = BTreeMap::new();
    for call in calls {
        let (Operation::Write(value) | Operation::Read(value)) = call.operation;
        let zone = zones.entry(value).or_insert(Zone {
            value,
            written: None,
            first_end: u64::MAX,
            last_begin: 0,
        });
        zone.first_end = zone.first_end.min(call.end_ns);
        zone.last_begin = zone.last_begin.max(call.start_ns);
        if call.operation == Operation::Write(value) && zone.written.replace(*call).is_some() {
            return Err(format!("{value} was written twice"));
        }
    }
    for zone in zones.values() {
        let Some(written) = zone.written else {
            return Err(format!("{} was read but never written", zone.value));
        };
        if zone.first_end < written.start_ns {
            return Err(format!("{} was read before it was written", zone.value));
        }
    }
    // In a forward zone, the register must hold the value from `first_end` to `last_begin`.
    let (mut forward, backward): (Vec<Zone>, Vec<Zone>) = zones
        .into_values()
        .partition(|zone| zone.first_end < zone.last_begin);
    forward.sort_by_key(|zone| zone.first_end);
    for pair in forward.windows(2) {
        if pair[1].first_end < pair[0].last_begin {
            let (one, other) = (pair[0].value, pair[1].value);
            return Err(format!("stale read of {one} after {other} was observed"));
        }
    }
    for zone in backward {
        let enclosing = forward.partition_point(|other| other.first_end < zone.last_begin);
        let enclosing = enclosing.checked_sub(1).map(|at| forward[at]);
        if let Some(enclosing) = enclosing.filter(|enclosing| zone.first_end < enclosing.last_begin)
        {
            let (one, other) = (zone.value, enclosing.value);
            return Err(format!(
                "{one} was written while {other} must have been current"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    fn call(start_ns: u64, end_ns: u64, operation: Operation) -> Call {
        Call {
            start_ns,
            end_ns,
            operation,
        }
    }

    #[test]
    fn detects_stale_reads() {
        let first = call(0, 0, Operation::Write(0));
        let write = call(1, 4, Operation::Write(1));
        let either = |operation| check(&[first, write, call(2, 3, operation)]);
        assert_eq!(either(Operation::Read(0)), Ok(()));
        assert_eq!(either(Operation::Read(1)), Ok(()));
        assert!(check(&[first, write, call(5, 6, Operation::Read(0))]).is_err());
        let back = [
            call(2, 3, Operation::Read(1)),
            call(4, 5, Operation::Read(0)),
        ];
        assert!(check(&[&[first, write], &back[..]].concat()).is_err());
        // An unacknowledged write may take effect late, or never.
        let lost = call(1, u64::MAX, Operation::Write(1));
        assert_eq!(
            check(&[first, lost, call(5, 6, Operation::Read(0))]),
            Ok(())
        );
        let late = [
            call(5, 6, Operation::Read(0)),
            call(7, 8, Operation::Read(1)),
        ];
        assert_eq!(check(&[&[first, lost], &late[..]].concat()), Ok(()));
    }

    fn is_linearizable_brute_force(calls: &[Call], value: Option<u64>) -> bool {
        let is_next = |call: &&Call| calls.iter().all(|other| other.end_ns >= call.start_ns);
        calls.is_empty()
            || calls.iter().enumerate().any(|(at, call)| {
                let after = match call.operation {
                    Operation::Write(written) => Some(written),
                    Operation::Read(read) if value == Some(read) => value,
                    Operation::Read(_) => return false,
                };
                let rest = [&calls[..at], &calls[at + 1..]].concat();
                is_next(&call) && is_linearizable_brute_force(&rest, after)
            })
    }

    #[test]
    fn linearizability_check_agrees_with_brute_force_search_on_random_operations() {
        let mut random = Random::seeded("histories");
        let mut linearizable = 0;
        for _ in 0..3_000 {
            // Timestamps are distinct, as with a nanosecond clock.
            let mut timestamps: Vec<u64> = (1..=12).collect();
            for at in (1..timestamps.len()).rev() {
                timestamps.swap(at, random.between(0, at as u64 + 1) as usize);
            }
            let mut calls = vec![call(0, 0, Operation::Write(0))];
            for (number, pair) in (1..).zip(timestamps.chunks(2)) {
                let operation = if number <= 3 {
                    Operation::Write(number)
                } else {
                    Operation::Read(random.between(0, 4))
                };
                calls.push(call(pair[0].min(pair[1]), pair[0].max(pair[1]), operation));
            }
            let expected = is_linearizable_brute_force(&calls, None);
            assert_eq!(check(&calls).is_ok(), expected, "{calls:?}");
            linearizable += usize::from(expected);
        }
        assert!(
            (300..2_700).contains(&linearizable),
            "{linearizable} of 3,000 histories are linearizable"
        );
    }
}
