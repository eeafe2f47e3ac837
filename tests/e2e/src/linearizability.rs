//! What many clients wrote to one value and read from it, and whether a single order explains it all
//! (I12): every call took effect at one moment between its beginning and its end.
//!
//! Each value is written once, so it is known which write a read has seen, and no search is needed:
//! Gibbons and Korach, Testing Shared Memories, SIAM Journal on Computing 26 (1997).

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

/// What a call did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Did {
    /// Wrote this value, or perhaps did: nobody answered.
    Write(u64),
    /// Found this value.
    Read(u64),
}

/// One call: from when to when, in nanoseconds since any moment. One that nobody answered never ends.
#[derive(Debug, Clone, Copy)]
pub struct Call {
    /// When it was asked.
    pub asked: u64,
    /// When it was answered.
    pub answered: u64,
    /// What it did.
    pub did: Did,
}

/// Takes down calls from many threads.
pub struct History {
    began: Instant,
    calls: Mutex<Vec<Call>>,
}

impl History {
    /// Of a value that is this one at first.
    pub fn of(first: u64) -> History {
        let written = Call {
            asked: 0,
            answered: 0,
            did: Did::Write(first),
        };
        History {
            began: Instant::now(),
            calls: Mutex::new(vec![written]),
        }
    }

    /// Now, for [`History::note`].
    pub fn now(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Takes down a call that began at `asked` and ends now, or whose answer never came.
    pub fn note(&self, asked: u64, did: Did, is_answered: bool) {
        let answered = if is_answered { self.now() } else { u64::MAX };
        let call = Call {
            asked,
            answered,
            did,
        };
        self.calls().push(call);
    }

    /// Every call so far.
    pub fn calls(&self) -> std::sync::MutexGuard<'_, Vec<Call>> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// When a value surely was the newest, or could have been for a moment.
#[derive(Debug, Clone, Copy)]
struct Zone {
    value: u64,
    written: Option<Call>,
    /// End of the first call that knew of it.
    first_end: u64,
    /// Beginning of the last call that knew of it.
    last_begin: u64,
}

/// Says what no order of the calls explains, if there is something.
///
/// # Errors
///
/// The values that contradict each other.
pub fn judge(calls: &[Call]) -> Result<(), String> {
    let mut zones: BTreeMap<u64, Zone> = BTreeMap::new();
    for call in calls {
        let (Did::Write(value) | Did::Read(value)) = call.did;
        let zone = zones.entry(value).or_insert(Zone {
            value,
            written: None,
            first_end: u64::MAX,
            last_begin: 0,
        });
        zone.first_end = zone.first_end.min(call.answered);
        zone.last_begin = zone.last_begin.max(call.asked);
        if call.did == Did::Write(value) && zone.written.replace(*call).is_some() {
            return Err(format!("{value} was written twice"));
        }
    }
    for zone in zones.values() {
        let Some(written) = zone.written else {
            return Err(format!("{} was read, and nobody wrote it", zone.value));
        };
        if zone.first_end < written.asked {
            return Err(format!("{} was read before it was written", zone.value));
        }
    }
    // From its first end to its last beginning a value stood without a break.
    let (mut stood, passing): (Vec<Zone>, Vec<Zone>) = zones
        .into_values()
        .partition(|zone| zone.first_end < zone.last_begin);
    stood.sort_by_key(|zone| zone.first_end);
    for two in stood.windows(2) {
        if two[1].first_end < two[0].last_begin {
            let (one, other) = (two[0].value, two[1].value);
            return Err(format!("{one} was still read after {other} had been known"));
        }
    }
    for zone in passing {
        let around = stood.partition_point(|other| other.first_end < zone.last_begin);
        let around = around.checked_sub(1).map(|at| stood[at]);
        if let Some(around) = around.filter(|around| zone.first_end < around.last_begin) {
            let (one, other) = (zone.value, around.value);
            return Err(format!("{one} was written while {other} stood"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    fn call(asked: u64, answered: u64, did: Did) -> Call {
        Call {
            asked,
            answered,
            did,
        }
    }

    #[test]
    fn a_value_that_was_replaced_is_not_read_again() {
        let first = call(0, 0, Did::Write(0));
        let write = call(1, 4, Did::Write(1));
        let either = |did| judge(&[first, write, call(2, 3, did)]);
        assert_eq!(either(Did::Read(0)), Ok(()));
        assert_eq!(either(Did::Read(1)), Ok(()));
        assert!(judge(&[first, write, call(5, 6, Did::Read(0))]).is_err());
        let back = [call(2, 3, Did::Read(1)), call(4, 5, Did::Read(0))];
        assert!(judge(&[&[first, write], &back[..]].concat()).is_err());
        // A write that nobody answered may be seen late, or never.
        let lost = call(1, u64::MAX, Did::Write(1));
        assert_eq!(judge(&[first, lost, call(5, 6, Did::Read(0))]), Ok(()));
        let late = [call(5, 6, Did::Read(0)), call(7, 8, Did::Read(1))];
        assert_eq!(judge(&[&[first, lost], &late[..]].concat()), Ok(()));
    }

    /// Tries every order.
    fn some_order_explains(calls: &[Call], value: Option<u64>) -> bool {
        let is_next = |call: &&Call| calls.iter().all(|other| other.answered >= call.asked);
        calls.is_empty()
            || calls.iter().enumerate().any(|(at, call)| {
                let after = match call.did {
                    Did::Write(written) => Some(written),
                    Did::Read(read) if value == Some(read) => value,
                    Did::Read(_) => return false,
                };
                let rest = [&calls[..at], &calls[at + 1..]].concat();
                is_next(&call) && some_order_explains(&rest, after)
            })
    }

    #[test]
    fn its_judgement_is_that_of_whoever_tries_every_order() {
        let mut random = Random::seeded("histories");
        let mut explained = 0;
        for _ in 0..3_000 {
            // Moments are all different, as those of a clock in nanoseconds are.
            let mut moments: Vec<u64> = (1..=12).collect();
            for at in (1..moments.len()).rev() {
                moments.swap(at, random.between(0, at as u64 + 1) as usize);
            }
            let mut calls = vec![call(0, 0, Did::Write(0))];
            for (number, two) in (1..).zip(moments.chunks(2)) {
                let did = if number <= 3 {
                    Did::Write(number)
                } else {
                    Did::Read(random.between(0, 4))
                };
                calls.push(call(two[0].min(two[1]), two[0].max(two[1]), did));
            }
            let expected = some_order_explains(&calls, None);
            assert_eq!(judge(&calls).is_ok(), expected, "{calls:?}");
            explained += usize::from(expected);
        }
        assert!((300..2_700).contains(&explained), "{explained} of 3,000");
    }
}
