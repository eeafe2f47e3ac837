//! Holds token counts and engine load until they are reported.
//!
//! Tokens are billed, so each must be stored exactly once, although a report or its response may be lost. Reports
//! therefore carry running totals, of which the database keeps the highest. Everything else is sent once.

use platform_proto::http::{AnswerSpeeds, EngineLoad, UsageReport, latency_bucket};
use platform_spec::{CallerTokens, ModelCaller, TOKEN_PERIOD_US, TokenBatch, TokenCounts};
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

/// Keeps a report below the coordinator's size limit, also after a long outage.
const MAX_REPORTED_CALLERS: usize = 1_000;
/// The duration of a shorter answer mostly depends on its prompt.
const MIN_TIMED_TOKENS: u64 = 16;
/// Time per token that is assumed until a deployment has completed an answer.
const DEFAULT_TOKEN_US: u64 = 50_000;

/// What the gateway has measured of language models.
#[derive(Debug, Default)]
pub struct Usage {
    /// Oldest first. Only the last one changes.
    periods: Vec<Period>,
    spent: BTreeMap<ModelCaller, TokenCounts>,
    speeds: BTreeMap<(String, u64), BTreeMap<u32, u64>>,
    engines: BTreeMap<String, EngineLoad>,
    /// Moving average of the time per generated token, by deployment.
    token_us: BTreeMap<String, u64>,
}

#[derive(Debug, Default)]
struct Period {
    sequence: u64,
    from_us: u64,
    totals: BTreeMap<ModelCaller, TokenCounts>,
    unconfirmed: BTreeSet<ModelCaller>,
}

impl Usage {
    /// Counts a request that ended at `unix_us`.
    pub fn record_tokens(&mut self, caller: ModelCaller, counts: TokenCounts, unix_us: u64) {
        let from_us = unix_us - unix_us % TOKEN_PERIOD_US;
        let current = self.periods.pop_if(|last| last.from_us == from_us);
        let mut period = current.unwrap_or_else(|| Period {
            sequence: self.periods.last().map_or(0, |last| last.sequence + 1),
            from_us,
            ..Period::default()
        });
        *self.spent.entry(caller.clone()).or_default() += counts;
        *period.totals.entry(caller.clone()).or_default() += counts;
        period.unconfirmed.insert(caller);
        self.periods.push(period);
    }

    /// Records an answer's time per generated token, by which canaries are compared.
    pub fn record_speed(
        &mut self,
        model: &str,
        version: u64,
        counts: TokenCounts,
        elapsed_us: u64,
    ) {
        if counts.completion_tokens >= MIN_TIMED_TOKENS && counts.estimated_requests == 0 {
            let token_us = elapsed_us / counts.completion_tokens;
            if let Some(average) = self.token_us.get_mut(model) {
                *average = (*average * 7 + token_us) / 8;
            } else {
                self.token_us.insert(model.to_owned(), token_us);
            }

            let bucket = latency_bucket(token_us);
            let histogram = self.speeds.entry((model.to_owned(), version)).or_default();
            *histogram.entry(bucket).or_default() += 1;
        }
    }

    /// Estimates how many tokens a deployment generates for one answer in `elapsed_us`.
    pub fn generated_in(&self, model: &str, elapsed_us: u64) -> u64 {
        let token_us = self
            .token_us
            .get(model)
            .copied()
            .unwrap_or(DEFAULT_TOKEN_US);
        elapsed_us / token_us.max(1)
    }

    /// Records the latest metrics of a replica's engine.
    pub fn record_load(&mut self, replica: &str, load: EngineLoad) {
        self.engines.insert(replica.to_owned(), load);
    }

    /// Builds the next report. Later ones repeat its `tokens` until [`Self::confirm`] is called.
    pub fn take_report(&mut self, stopping: bool) -> UsageReport {
        let speeds = take(&mut self.speeds).into_iter();
        let speeds = speeds.map(|((model, version), token_latencies)| AnswerSpeeds {
            model,
            version,
            token_latencies,
        });
        UsageReport {
            engines: take(&mut self.engines),
            speeds: speeds.collect(),
            spent: take(&mut self.spent).into_iter().map(Into::into).collect(),
            tokens: self.unconfirmed(MAX_REPORTED_CALLERS),
            stopping,
            cohorts: Vec::new(),
        }
    }

    /// Returns the oldest `limit` totals that the coordinator has not confirmed.
    pub fn unconfirmed(&self, mut limit: usize) -> Vec<TokenBatch> {
        let batches = self.periods.iter().filter_map(|period| {
            let callers = period.unconfirmed.iter().take(limit);
            let callers: Vec<CallerTokens> = callers
                .map(|caller| (caller.clone(), period.totals[caller]).into())
                .collect();
            limit -= callers.len();
            (!callers.is_empty()).then_some(TokenBatch {
                sequence: period.sequence,
                from_us: period.from_us,
                callers,
            })
        });
        batches.collect()
    }

    /// Records that the coordinator has stored these totals. Those that have grown since stay unconfirmed.
    pub fn confirm(&mut self, stored: &[TokenBatch]) {
        for period in &mut self.periods {
            let batches = stored
                .iter()
                .filter(|batch| batch.sequence == period.sequence);
            for CallerTokens { caller, counts } in batches.flat_map(|batch| &batch.callers) {
                if period.totals.get(caller) == Some(counts) {
                    period.unconfirmed.remove(caller);
                }
            }
        }
        let current = self.periods.pop();
        self.periods.retain(|period| !period.unconfirmed.is_empty());
        self.periods.extend(current);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REQUEST: TokenCounts = TokenCounts {
        requests: 1,
        estimated_requests: 0,
        prompt_tokens: 7,
        cached_tokens: 0,
        completion_tokens: 3,
    };

    fn caller(user: usize) -> ModelCaller {
        ModelCaller {
            model: "chat".to_owned(),
            tenant: "nlp".to_owned(),
            user: user.to_string(),
        }
    }

    /// Keeps the highest total of each counter, as the database does.
    fn store(database: &mut BTreeMap<(u64, ModelCaller), u64>, batches: &[TokenBatch]) {
        for batch in batches {
            for row in &batch.callers {
                let stored = database
                    .entry((batch.sequence, row.caller.clone()))
                    .or_default();
                *stored = row.counts.total().max(*stored);
            }
        }
    }

    #[test]
    fn tokens_are_stored_once_in_every_order_of_lost_messages_and_clock_steps() {
        const EVENTS: u32 = 5;
        const STEPS: u32 = 7;
        for history in 0..EVENTS.pow(STEPS) {
            let (mut usage, mut database) = (Usage::default(), BTreeMap::new());
            let (mut sent, mut expected) = (Vec::new(), 0);
            for step in 0..STEPS {
                match history / EVENTS.pow(step) % EVENTS {
                    period @ (0 | 1) => {
                        usage.record_tokens(
                            caller(0),
                            REQUEST,
                            u64::from(period) * TOKEN_PERIOD_US,
                        );
                        expected += REQUEST.total();
                    }
                    2 => sent = usage.take_report(false).tokens,
                    3 => store(&mut database, &sent),
                    _ => {
                        store(&mut database, &sent);
                        usage.confirm(&sent);
                    }
                }
            }
            let last = usage.take_report(true).tokens;
            store(&mut database, &last);
            usage.confirm(&last);
            assert_eq!(database.values().sum::<u64>(), expected, "{history}");
            assert!(usage.unconfirmed(1).is_empty() && usage.periods.len() <= 1);
        }
    }

    #[test]
    fn backlog_is_reported_in_parts() {
        let mut usage = Usage::default();
        for user in 0..2_500 {
            usage.record_tokens(caller(user), REQUEST, user as u64 / 700 * TOKEN_PERIOD_US);
        }
        let sizes = [(); 4].map(|()| {
            let tokens = usage.take_report(false).tokens;
            usage.confirm(&tokens);
            tokens
                .iter()
                .map(|batch| batch.callers.len())
                .sum::<usize>()
        });
        assert_eq!(sizes, [1_000, 1_000, 500, 0]);
    }
}
