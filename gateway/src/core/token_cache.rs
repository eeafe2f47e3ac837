//! Who may call: what the coordinator has said of each token, kept for a short while by its hash.

use super::SECOND_US;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A token that is revoked opens nothing after so long.
const GOOD_FOR_US: u64 = 30 * SECOND_US;
/// From then on the coordinator is asked again beside the requests, so that none of them waits for it.
const ASKED_AGAIN_AFTER_US: u64 = 20 * SECOND_US;
/// While nobody answers, a token known good stays so for this long: an outage of the coordinator is none of
/// the models.
const GOOD_UNASKED_FOR_US: u64 = 600 * SECOND_US;
/// While nobody answers, this often is tried.
const PAUSE_US: u64 = SECOND_US;
/// A token that was refused is not asked for again at once: whoever guesses would ask as often.
const REFUSED_FOR_US: u64 = 5 * SECOND_US;
/// Tokens that are kept of each kind; of more, those known longest are asked for again.
const MOST_KEPT: usize = 10_000;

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
pub enum Verdict {
    /// It speaks for this caller.
    Good(Arc<Caller>),
    /// It opens nothing here.
    Refused,
    /// Nobody answered.
    Away,
}

/// What is known of a token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Known {
    /// It is good; where `ask_again`, this request is to have it asked for, and not to wait for that.
    Good {
        /// Who calls.
        caller: Arc<Caller>,
        /// The coordinator is to be asked again.
        ask_again: bool,
    },
    /// It was refused a moment ago.
    Refused,
    /// The coordinator must be asked.
    Unknown,
}

#[derive(Debug)]
struct Good {
    caller: Arc<Caller>,
    said_us: u64,
    asked_us: u64,
}

/// What the coordinator has said of tokens.
#[derive(Debug, Default)]
pub struct Callers {
    good: BTreeMap<TokenHash, Good>,
    /// Apart from the good ones, so that no stranger can push those out.
    refused: BTreeMap<TokenHash, u64>,
    away: bool,
}

impl Callers {
    /// Looks a token up.
    pub fn look(&mut self, token: &TokenHash, now_us: u64) -> Known {
        if let Some(good) = self.good.get_mut(token) {
            let age_us = now_us.saturating_sub(good.said_us);
            let good_for_us = match self.away {
                true => GOOD_UNASKED_FOR_US,
                false => GOOD_FOR_US,
            };
            if age_us < good_for_us {
                let ask_again = age_us >= ASKED_AGAIN_AFTER_US
                    && now_us.saturating_sub(good.asked_us) >= PAUSE_US;
                if ask_again {
                    good.asked_us = now_us;
                }
                return Known::Good {
                    caller: Arc::clone(&good.caller),
                    ask_again,
                };
            }
        }
        match self.refused.get(token) {
            Some(said_us) if now_us.saturating_sub(*said_us) < REFUSED_FOR_US => Known::Refused,
            _ => Known::Unknown,
        }
    }

    /// Takes note of what the coordinator said, or that it said nothing. Answers who calls, if that is known.
    pub fn learn(&mut self, token: TokenHash, verdict: &Verdict, now_us: u64) -> Known {
        self.away = *verdict == Verdict::Away;
        match verdict {
            Verdict::Good(caller) => {
                self.refused.remove(&token);
                let good = Good {
                    caller: Arc::clone(caller),
                    said_us: now_us,
                    asked_us: now_us,
                };
                make_room(&mut self.good, |good| good.said_us);
                self.good.insert(token, good);
            }
            Verdict::Refused => {
                self.good.remove(&token);
                make_room(&mut self.refused, |said_us| *said_us);
                self.refused.insert(token, now_us);
            }
            Verdict::Away => {}
        }
        self.look(&token, now_us)
    }
}

/// Forgets the older half of what is full, so that it is not looked through for each newcomer.
fn make_room<T>(kept: &mut BTreeMap<TokenHash, T>, said_us: impl Fn(&T) -> u64) {
    if kept.len() < MOST_KEPT {
        return;
    }
    let mut times: Vec<u64> = kept.values().map(&said_us).collect();
    let (_, middle, _) = times.select_nth_unstable(MOST_KEPT / 2);
    let middle = *middle;
    kept.retain(|_, known| said_us(known) > middle);
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANA: TokenHash = [1; 32];
    const STRANGER: TokenHash = [2; 32];

    fn ana() -> Arc<Caller> {
        Arc::new(Caller {
            tenant: "research".to_owned(),
        })
    }

    fn good(ask_again: bool) -> Known {
        Known::Good {
            caller: ana(),
            ask_again,
        }
    }

    #[test]
    fn a_token_is_asked_for_again_beside_the_requests_and_never_believed_for_longer_than_half_a_minute()
     {
        let mut callers = Callers::default();
        assert_eq!(callers.look(&ANA, 0), Known::Unknown);
        assert_eq!(callers.learn(ANA, &Verdict::Good(ana()), 0), good(false));
        assert_eq!(callers.look(&ANA, ASKED_AGAIN_AFTER_US - 1), good(false));
        assert_eq!(callers.look(&ANA, ASKED_AGAIN_AFTER_US), good(true));
        assert_eq!(
            callers.look(&ANA, ASKED_AGAIN_AFTER_US + 1),
            good(false),
            "one asks"
        );
        assert_eq!(callers.look(&ANA, GOOD_FOR_US), Known::Unknown);
    }

    #[test]
    fn a_revoked_token_is_refused_as_soon_as_that_is_said() {
        let mut callers = Callers::default();
        callers.learn(ANA, &Verdict::Good(ana()), 0);
        assert_eq!(callers.learn(ANA, &Verdict::Refused, 1), Known::Refused);
        assert_eq!(callers.look(&ANA, REFUSED_FOR_US), Known::Refused);
        assert_eq!(callers.look(&ANA, REFUSED_FOR_US + 1), Known::Unknown);
        assert_eq!(callers.learn(ANA, &Verdict::Good(ana()), 2), good(false));
    }

    #[test]
    fn while_nobody_answers_a_known_token_stays_good_for_ten_minutes_and_a_new_one_does_not_begin_to()
     {
        let mut callers = Callers::default();
        callers.learn(ANA, &Verdict::Good(ana()), 0);
        assert_eq!(callers.learn(ANA, &Verdict::Away, GOOD_FOR_US), good(true));
        assert_eq!(callers.look(&ANA, GOOD_FOR_US + 1), good(false), "one asks");
        assert_eq!(callers.look(&ANA, GOOD_FOR_US + PAUSE_US), good(true));
        assert_eq!(
            callers.learn(STRANGER, &Verdict::Away, GOOD_FOR_US),
            Known::Unknown
        );
        assert_eq!(callers.look(&ANA, GOOD_UNASKED_FOR_US), Known::Unknown);
        // It is back: its word is needed again.
        callers.learn(STRANGER, &Verdict::Refused, GOOD_FOR_US + PAUSE_US);
        assert_eq!(callers.look(&ANA, GOOD_FOR_US + PAUSE_US), Known::Unknown);
    }

    #[test]
    fn strangers_fill_their_own_room_and_push_nobody_out() {
        let mut callers = Callers::default();
        callers.learn(ANA, &Verdict::Good(ana()), 0);
        for guess in 0..3 * MOST_KEPT as u64 {
            let mut token = STRANGER;
            token[..8].copy_from_slice(&guess.to_le_bytes());
            callers.learn(token, &Verdict::Refused, guess);
            assert!(callers.refused.len() <= MOST_KEPT);
        }
        assert_eq!(callers.look(&ANA, 1), good(false));
    }
}
