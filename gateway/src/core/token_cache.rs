//! Who may call: what the coordinator has said of each token, kept for a short while by its hash.

use super::SECOND_US;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A token that is revoked opens nothing after so long.
const TTL_US: u64 = 30 * SECOND_US;
/// From then on the coordinator is asked again beside the requests, so that none of them waits for it.
const REFRESH_AFTER_US: u64 = 20 * SECOND_US;
/// While nobody answers, a token known good stays so for this long: an outage of the coordinator is none of
/// the models.
const OUTAGE_TTL_US: u64 = 600 * SECOND_US;
/// While nobody answers, this often is tried.
const REFRESH_INTERVAL_US: u64 = SECOND_US;
/// A token that was refused is not asked for again at once: whoever guesses would ask as often.
const NEGATIVE_TTL_US: u64 = 5 * SECOND_US;
/// Tokens that are kept of each kind; of more, those known longest are asked for again.
const MAX_ENTRIES: usize = 10_000;

/// BLAKE3 of a token: the token itself is not kept.
pub type TokenHash = [u8; 32];

/// Who a token speaks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    /// Tenant whose allowance is used.
    pub tenant: String,
}

/// What the coordinator said of a token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Validation {
    /// It speaks for this caller.
    Valid(Arc<Caller>),
    /// It opens nothing here.
    Rejected,
    /// Nobody answered.
    Unavailable,
}

/// What is known of a token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TokenStatus {
    /// It is good; where `ask_again`, this request is to have it asked for, and not to wait for that.
    Valid {
        /// Who calls.
        caller: Arc<Caller>,
        /// The coordinator is to be asked again.
        needs_refresh: bool,
    },
    /// It was refused a moment ago.
    Rejected,
    /// The coordinator must be asked.
    Unknown,
}

#[derive(Debug)]
struct CacheEntry {
    caller: Arc<Caller>,
    validated_us: u64,
    last_attempt_us: u64,
}

/// What the coordinator has said of tokens.
#[derive(Debug, Default)]
pub struct TokenCache {
    valid: BTreeMap<TokenHash, CacheEntry>,
    /// Apart from the good ones, so that no stranger can push those out.
    rejected: BTreeMap<TokenHash, u64>,
    in_outage: bool,
}

impl TokenCache {
    /// Looks a token up.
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

    /// Takes note of what the coordinator said, or that it said nothing. Answers who calls, if that is known.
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

/// Forgets the older half of what is full, so that it is not looked through for each newcomer.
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
        Arc::new(Caller {
            tenant: "research".to_owned(),
        })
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
    fn outage_extends_cached_tokens_but_admits_no_new_ones() {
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
        // It is back: its word is needed again.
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
