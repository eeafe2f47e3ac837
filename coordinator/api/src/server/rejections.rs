//! Deduplicates rejections before they are recorded, so that a script in a retry loop cannot flood the database.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

/// Period within which identical rejections for the same actor are recorded only once.
const DEDUP_WINDOW_US: u64 = 60 * 1_000_000;
/// Maximum rejections remembered. Beyond this, the oldest is forgotten, so a repeat of it is recorded again.
const MAX_ENTRIES: usize = 1_024;

/// The time at which each (actor, message) pair was last recorded.
#[derive(Default)]
pub struct RecentRejections(Mutex<BTreeMap<(String, String), u64>>);

impl RecentRejections {
    /// Returns whether a rejection should be recorded, and if so remembers it. Repeats within the window return
    /// `false`.
    pub(crate) fn should_record(&self, actor: &str, message: &str, now_us: u64) -> bool {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        last.retain(|_, at_us| at_us.saturating_add(DEDUP_WINDOW_US) > now_us);
        let key = (actor.to_owned(), message.to_owned());
        if last.contains_key(&key) {
            return false;
        }
        if last.len() >= MAX_ENTRIES {
            let oldest = last.iter().min_by_key(|(_, at_us)| **at_us);
            if let Some(oldest) = oldest.map(|(key, _)| key.clone()) {
                last.remove(&oldest);
            }
        }
        last.insert(key, now_us);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deduplicates_rejections_within_window_and_bounds_memory() {
        let rejections = RecentRejections::default();
        assert!(rejections.should_record("user:ana", "too much", 0));
        assert!(!rejections.should_record("user:ana", "too much", DEDUP_WINDOW_US - 1));
        assert!(rejections.should_record("user:ben", "too much", 1));
        assert!(rejections.should_record("user:ana", "no tag", 1));
        assert!(rejections.should_record("user:ana", "too much", DEDUP_WINDOW_US));
        for nth in 0..3 * MAX_ENTRIES {
            assert!(rejections.should_record("user:ana", &nth.to_string(), DEDUP_WINDOW_US));
        }
        assert_eq!(
            rejections.0.lock().map(|last| last.len()).ok(),
            Some(MAX_ENTRIES)
        );
    }
}
