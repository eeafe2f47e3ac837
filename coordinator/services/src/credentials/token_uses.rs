//! When each token was last used. Requests note it in memory; the log gets it about once an hour for each token.

use coordinator_core::commands::{Command, NoteTokenUses};
use coordinator_core::state::State;
use coordinator_driver::DriverHandle;
use platform_spec::{LEADER, PEOPLE_LEVEL};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

const STORE_EVERY: Duration = Duration::from_secs(60);
/// After a restart or a change of leader, a last use can appear earlier than it was by this much.
const PRECISION_US: u64 = 3_600 * 1_000_000;

/// Uses that are newer than what the log has, by id of the token.
#[derive(Clone, Default)]
pub struct TokenUses(Arc<Mutex<BTreeMap<String, u64>>>);

impl TokenUses {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes a use.
    pub fn note(&self, token: &str, now_us: u64) {
        self.lock().insert(token.to_owned(), now_us);
    }

    /// The last use of a token.
    pub fn last_us(&self, state: &State, token: &str) -> Option<u64> {
        let noted_us = self.lock().get(token).copied();
        noted_us.max(state.last_use_us(token))
    }

    /// The uses to store now: the first of a token, one that is much newer than the stored one, and the last of a token
    /// that has gone quiet.
    fn due(&self, stored_us: &dyn Fn(&str) -> Option<u64>, now_us: u64) -> BTreeMap<String, u64> {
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

    /// Writes uses to the log, for as long as this coordinator leads.
    pub async fn store(self, driver: DriverHandle) {
        loop {
            tokio::time::sleep(STORE_EVERY).await;
            let used_us = driver.read(|state| match state.cluster().supports(PEOPLE_LEVEL) {
                true => self.due(
                    &|token| state.last_use_us(token),
                    coordinator_driver::now_us(),
                ),
                false => BTreeMap::new(),
            });
            if used_us.is_empty() {
                continue;
            }
            let command = Command::NoteTokenUses(NoteTokenUses { used_us });
            if let Err(error) = driver.propose(LEADER, None, command).await {
                tracing::warn!(%error, "the last use of tokens could not be stored");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_in_constant_use_is_stored_once_an_hour() {
        const MINUTE_US: u64 = 60 * 1_000_000;
        let (uses, mut stored) = (TokenUses::default(), Vec::<u64>::new());
        for minute in 0..200 {
            if minute <= 130 {
                uses.note("token-1", minute * MINUTE_US);
            }
            let last_us = stored.last().map(|minute| minute * MINUTE_US);
            let due = uses.due(&|_| last_us, minute * MINUTE_US);
            stored.extend(due.into_values().map(|used_us| used_us / MINUTE_US));
        }
        assert_eq!(stored, [0, 60, 120, 130]);
    }
}
