//! Tracks when each token was last used. Uses are buffered in memory and written to the log about hourly.

use coordinator_core::state::State;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// How far out of date a token's last-use time can be after a restart or leader change.
const PRECISION_US: u64 = 3_600 * 1_000_000;

/// Last-use times not yet written to the Raft log, by token id.
#[derive(Clone, Default)]
pub struct TokenUses(Arc<Mutex<BTreeMap<String, u64>>>);

impl TokenUses {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn record(&self, token: &str, now_us: u64) {
        self.lock().insert(token.to_owned(), now_us);
    }

    pub fn last_us(&self, state: &State, token: &str) -> Option<u64> {
        let buffered_us = self.lock().get(token).copied();
        buffered_us.max(state.last_use_us(token))
    }

    /// Removes and returns the buffered uses of tokens whose stored time is missing or at least an hour old.
    pub fn take_due(
        &self,
        stored_us: &dyn Fn(&str) -> Option<u64>,
        now_us: u64,
    ) -> BTreeMap<String, u64> {
        let mut due = BTreeMap::new();
        self.lock().retain(|token, used_us| {
            let is_due =
                stored_us(token).is_none_or(|stored_us| stored_us + PRECISION_US <= now_us);
            if is_due {
                due.insert(token.clone(), *used_us);
            }
            !is_due
        });
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_use_time_of_frequently_used_token_is_stored_once_per_hour() {
        const MINUTE_US: u64 = 60 * 1_000_000;
        let (uses, mut stored) = (TokenUses::default(), Vec::<u64>::new());
        for minute in 0..200 {
            if minute <= 130 {
                uses.record("token-1", minute * MINUTE_US);
            }
            let last_us = stored.last().map(|minute| minute * MINUTE_US);
            let due = uses.take_due(&|_| last_us, minute * MINUTE_US);
            stored.extend(due.into_values().map(|used_us| used_us / MINUTE_US));
        }
        assert_eq!(stored, [0, 60, 120, 130]);
    }
}
