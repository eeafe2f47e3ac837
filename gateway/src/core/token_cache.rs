//! A short-lived cache of token validation results, keyed by token hash.

use super::SECOND_US;
use super::caller::Caller;
use std::collections::BTreeMap;
use std::sync::Arc;

/// How long a successful validation is cached, and therefore how long a revoked token may keep working.
const TTL_US: u64 = 30 * SECOND_US;
/// Age at which an entry is refreshed in the background, so that no request waits for the coordinator.
const REFRESH_AFTER_US: u64 = 20 * SECOND_US;
/// Extended TTL while the coordinator is unreachable, so that its outage does not take models down.
const OUTAGE_TTL_US: u64 = 600 * SECOND_US;
/// Minimum time between refresh attempts for one token.
const REFRESH_INTERVAL_US: u64 = SECOND_US;
/// How long a rejection is cached, so that repeated use of an invalid token does not flood the coordinator.
const NEGATIVE_TTL_US: u64 = 5 * SECOND_US;
/// Maximum entries in each of the two caches (valid and rejected tokens). The oldest entries are evicted.
const MAX_ENTRIES: usize = 10_000;

/// BLAKE3 hash of a token. The token itself is never cached.
pub type TokenHash = [u8; 32];

/// The result of validating a token with the coordinator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Validation {
    Valid(Arc<Caller>),
    Rejected,
    Unavailable,
}

/// The result of a cache lookup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TokenStatus {
    Valid {
        caller: Arc<Caller>,
        /// Whether this request should start a background refresh.
        needs_refresh: bool,
    },
    Rejected,
    /// The token must be validated with the coordinator.
    Unknown,
}

#[derive(Debug)]
struct CacheEntry {
    caller: Arc<Caller>,
    validated_us: u64,
    last_attempt_us: u64,
}

#[derive(Debug, Default)]
pub struct TokenCache {
    valid: BTreeMap<TokenHash, CacheEntry>,
    /// When each invalid token was rejected. Stored separately so that invalid tokens cannot evict valid ones.
    rejected: BTreeMap<TokenHash, u64>,
    in_outage: bool,
}

impl TokenCache {
    pub fn lookup(&mut self, token: &TokenHash, now_us: u64) -> TokenStatus {
        if let Some(valid) = self.valid.get_mut(token) {
            let age_us = now_us.saturating_sub(valid.validated_us);
            let ttl_us = match self.in_outage {
                true => OUTAGE_TTL_US,
                false => TTL_US,
            };
            if age_us < ttl_us {
                let needs_refresh = age_us >= REFRESH_AFTER_US
                    && now_us.saturating_sub(valid.last_attempt_us) >= REFRESH_INTERVAL_US;
                if needs_refresh {
                    valid.last_attempt_us = now_us;
                }
                return TokenStatus::Valid {
                    caller: Arc::clone(&valid.caller),
                    needs_refresh,
                };
            }
        }
        match self.rejected.get(token) {
            Some(validated_us) if now_us.saturating_sub(*validated_us) < NEGATIVE_TTL_US => {
                TokenStatus::Rejected
            }
            _ => TokenStatus::Unknown,
        }
    }

    pub fn record(
        &mut self,
        token: TokenHash,
        validation: &Validation,
        now_us: u64,
    ) -> TokenStatus {
        self.in_outage = *validation == Validation::Unavailable;
        match validation {
            Validation::Valid(caller) => {
                self.rejected.remove(&token);
                let valid = CacheEntry {
                    caller: Arc::clone(caller),
                    validated_us: now_us,
                    last_attempt_us: now_us,
                };
                evict_if_full(&mut self.valid, |valid| valid.validated_us);
                self.valid.insert(token, valid);
            }
            Validation::Rejected => {
                self.valid.remove(&token);
                evict_if_full(&mut self.rejected, |validated_us| *validated_us);
                self.rejected.insert(token, now_us);
            }
            Validation::Unavailable => {}
        }
        self.lookup(&token, now_us)
    }
}

/// Evicts the older half of a full map, which amortizes the scan over many inserts.
fn evict_if_full<T>(entries: &mut BTreeMap<TokenHash, T>, validated_us: impl Fn(&T) -> u64) {
    if entries.len() < MAX_ENTRIES {
        return;
    }
    let mut times: Vec<u64> = entries.values().map(&validated_us).collect();
    let (_, median, _) = times.select_nth_unstable(MAX_ENTRIES / 2);
    let median = *median;
    entries.retain(|_, entry| validated_us(entry) > median);
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANA: TokenHash = [1; 32];
    const UNKNOWN_TOKEN: TokenHash = [2; 32];

    fn ana() -> Arc<Caller> {
        Arc::new(Caller::new("research".to_owned(), "ana".to_owned(), None))
    }

    fn valid(needs_refresh: bool) -> TokenStatus {
        TokenStatus::Valid {
            caller: ana(),
            needs_refresh,
        }
    }

    #[test]
    fn token_is_refreshed_in_background_and_expires_after_ttl() {
        let mut cache = TokenCache::default();
        assert_eq!(cache.lookup(&ANA, 0), TokenStatus::Unknown);
        assert_eq!(
            cache.record(ANA, &Validation::Valid(ana()), 0),
            valid(false)
        );
        assert_eq!(cache.lookup(&ANA, REFRESH_AFTER_US - 1), valid(false));
        assert_eq!(cache.lookup(&ANA, REFRESH_AFTER_US), valid(true));
        assert_eq!(
            cache.lookup(&ANA, REFRESH_AFTER_US + 1),
            valid(false),
            "only one request should trigger the refresh"
        );
        assert_eq!(cache.lookup(&ANA, TTL_US), TokenStatus::Unknown);
    }

    #[test]
    fn rejection_invalidates_cached_token_immediately() {
        let mut cache = TokenCache::default();
        cache.record(ANA, &Validation::Valid(ana()), 0);
        assert_eq!(
            cache.record(ANA, &Validation::Rejected, 1),
            TokenStatus::Rejected
        );
        assert_eq!(cache.lookup(&ANA, NEGATIVE_TTL_US), TokenStatus::Rejected);
        assert_eq!(
            cache.lookup(&ANA, NEGATIVE_TTL_US + 1),
            TokenStatus::Unknown
        );
        assert_eq!(
            cache.record(ANA, &Validation::Valid(ana()), 2),
            valid(false)
        );
    }

    #[test]
    fn coordinator_outage_keeps_cached_tokens_valid_but_accepts_no_new_ones() {
        let mut cache = TokenCache::default();
        cache.record(ANA, &Validation::Valid(ana()), 0);
        assert_eq!(
            cache.record(ANA, &Validation::Unavailable, TTL_US),
            valid(true)
        );
        assert_eq!(
            cache.lookup(&ANA, TTL_US + 1),
            valid(false),
            "only one request should trigger the refresh"
        );
        assert_eq!(
            cache.lookup(&ANA, TTL_US + REFRESH_INTERVAL_US),
            valid(true)
        );
        assert_eq!(
            cache.record(UNKNOWN_TOKEN, &Validation::Unavailable, TTL_US),
            TokenStatus::Unknown
        );
        assert_eq!(cache.lookup(&ANA, OUTAGE_TTL_US), TokenStatus::Unknown);
        // Once the coordinator is back, the normal TTL applies again.
        cache.record(
            UNKNOWN_TOKEN,
            &Validation::Rejected,
            TTL_US + REFRESH_INTERVAL_US,
        );
        assert_eq!(
            cache.lookup(&ANA, TTL_US + REFRESH_INTERVAL_US),
            TokenStatus::Unknown
        );
    }

    #[test]
    fn rejected_tokens_do_not_evict_valid_ones() {
        let mut cache = TokenCache::default();
        cache.record(ANA, &Validation::Valid(ana()), 0);
        for guess in 0..3 * MAX_ENTRIES as u64 {
            let mut token = UNKNOWN_TOKEN;
            token[..8].copy_from_slice(&guess.to_le_bytes());
            cache.record(token, &Validation::Rejected, guess);
            assert!(cache.rejected.len() <= MAX_ENTRIES);
        }
        assert_eq!(cache.lookup(&ANA, 1), valid(false));
    }
}
