//! Splits the cost of language models among their callers.
//!
//! What a deployment's replicas cost in each quarter of an hour is split by that period's tokens. The rest is idle time.
//! Splitting the whole window at once would bill a month of GPUs to whoever sent the only request, and days would not
//! add up to months.

use crate::chargeback::apportion;
use platform_spec::{
    LedgerRow, ModelCaller, RunId, TOKEN_PERIOD_US, TokenCounts, TokenRow, gpu_milli_us,
};
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

/// A part of the ledger.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Share {
    pub counts: TokenCounts,
    pub runs: BTreeSet<RunId>,
    pub gpu_milli_us: u128,
    pub cost_micro: u128,
}

impl Share {
    fn add_row(&mut self, row: &LedgerRow, (since_us, until_us): (u64, u64)) {
        let (since_us, until_us) = (since_us.max(row.start_us), until_us.min(row.end_us));
        if since_us < until_us {
            self.runs
                .extend((!row.is_node_overhead()).then_some(row.run));
            self.gpu_milli_us += gpu_milli_us(row.gpu_milli(), since_us, until_us);
            self.cost_micro += u128::from(row.cost_within_micro(since_us, until_us));
        }
    }

    fn add_rows(&mut self, rows: &[LedgerRow], window: (u64, u64)) {
        rows.iter().for_each(|row| self.add_row(row, window));
    }
}

/// What a share was spent on.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum SpentOn {
    Caller(ModelCaller),
    /// A language model, in the periods in which it had no tokens.
    Idle {
        model: String,
    },
    /// Everything but the replicas of language models.
    OtherRuns,
}

/// Shares by the tenant that the ledger charges. Each tenant's shares add up to its ledger rows.
pub type Shares = BTreeMap<(String, SpentOn), Share>;

/// Receives a window's ledger rows, and then its token counts.
#[derive(Debug, Default)]
pub struct CallerSplit {
    window: (u64, u64),
    /// By tenant and name.
    deployments: BTreeMap<(String, String), Replicas>,
    /// Start of the period whose counts are in `tokens`.
    period_us: u64,
    tokens: BTreeMap<(String, String), BTreeMap<ModelCaller, TokenCounts>>,
    shares: Shares,
}

#[derive(Debug, Default)]
struct Replicas {
    rows: Vec<LedgerRow>,
    /// End of the last period that had tokens. The time before it is in `idle` or in the callers' shares.
    split_until_us: Option<u64>,
    idle: Share,
}

/// Returns the deployment whose replica a row is for. The ledger marks replicas only by their name, `MODEL vN`.
fn served_model(row: &LedgerRow) -> Option<&str> {
    let model = row.model.as_deref().filter(|_| !row.is_node_overhead())?;
    let version = row.run_name.strip_prefix(model)?.strip_prefix(" v")?;
    version.parse::<u64>().is_ok().then_some(model)
}

impl CallerSplit {
    pub fn new(window: (u64, u64)) -> Self {
        Self {
            window,
            ..Self::default()
        }
    }

    /// Adds the part of a ledger row that lies within the window.
    pub fn add_ledger_row(&mut self, row: &LedgerRow) {
        let owner = row.tenant.to_string();
        if let Some(model) = served_model(row) {
            let replicas = self
                .deployments
                .entry((owner, model.to_owned()))
                .or_default();
            replicas.rows.push(row.clone());
        } else {
            let other = self.shares.entry((owner, SpentOn::OtherRuns)).or_default();
            other.add_row(row, self.window);
        }
    }

    /// Adds the counts of a period that overlaps the window. Rows must come oldest first.
    pub fn add_tokens(&mut self, row: TokenRow) {
        if row.from_us != self.period_us {
            self.split_period();
            self.period_us = row.from_us;
        }
        let callers = self
            .tokens
            .entry((row.owner, row.caller.model.clone()))
            .or_default();
        *callers.entry(row.caller).or_default() += row.counts;
    }

    fn split_period(&mut self) {
        let since_us = self.period_us.max(self.window.0);
        let until_us = self
            .period_us
            .saturating_add(TOKEN_PERIOD_US)
            .min(self.window.1);
        for (deployment, callers) in take(&mut self.tokens) {
            let weights: Vec<u64> = callers.values().map(TokenCounts::total).collect();
            let mut bill = Share::default();
            if let Some(replicas) = self.deployments.get_mut(&deployment)
                && weights.iter().any(|weight| *weight > 0)
            {
                let idle_since_us = replicas
                    .split_until_us
                    .replace(until_us)
                    .unwrap_or(self.window.0);
                replicas
                    .idle
                    .add_rows(&replicas.rows, (idle_since_us, since_us));
                bill.add_rows(&replicas.rows, (since_us, until_us));
                replicas.rows.retain(|row| row.end_us > until_us);
            }
            let [times, costs] = [bill.gpu_milli_us, bill.cost_micro]
                .map(|amount| apportion(u64::try_from(amount).unwrap_or(u64::MAX), &weights));
            for (index, (caller, counts)) in callers.into_iter().enumerate() {
                let key = (deployment.0.clone(), SpentOn::Caller(caller));
                let share = self.shares.entry(key).or_default();
                share.counts += counts;
                share.runs.extend(&bill.runs);
                share.gpu_milli_us += u128::from(times[index]);
                share.cost_micro += u128::from(costs[index]);
            }
        }
    }

    /// Returns the shares. A deployment without tokens is idle if it is among `language_models`, by tenant and name.
    pub fn finish(mut self, language_models: &BTreeSet<(String, String)>) -> Shares {
        self.split_period();
        for (deployment, replicas) in self.deployments {
            let is_language_model =
                replicas.split_until_us.is_some() || language_models.contains(&deployment);
            let (owner, model) = deployment;
            let spent_on = match is_language_model {
                true => SpentOn::Idle { model },
                false => SpentOn::OtherRuns,
            };
            let rest = (
                replicas.split_until_us.unwrap_or(self.window.0),
                self.window.1,
            );
            let share = self
                .shares
                .entry((owner, spent_on))
                .or_insert(replicas.idle);
            share.add_rows(&replicas.rows, rest);
        }
        self.shares.retain(|_, share| *share != Share::default());
        self.shares
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use platform_spec::{HOUR_US, NodeName, PoolName, TenantName, UserName};
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    const OWNERS: &[&str] = &["ml", "nlp"];

    fn ledger_row(owner: &str, name: &str, start_us: u64, end_us: u64) -> LedgerRow {
        LedgerRow {
            run: RunId(start_us),
            run_name: name.to_owned(),
            attempt: 1,
            member: 0,
            tenant: TenantName::new(owner).unwrap(),
            user: UserName::new("ana").unwrap(),
            pool: PoolName::new("default").unwrap(),
            node: NodeName::new("node").unwrap(),
            device: None,
            device_model: None,
            simulated: false,
            share_milli: 1_000,
            memory_mib: 0,
            tags: BTreeMap::new(),
            model: name.split(' ').next().map(str::to_owned),
            start_us,
            end_us,
            price_per_gpu_hour_micro: 400,
        }
    }

    fn tokens(owner: &str, period: u64, tenant: &str, prompt_tokens: u64) -> TokenRow {
        TokenRow {
            from_us: period * TOKEN_PERIOD_US,
            owner: owner.to_owned(),
            caller: ModelCaller {
                model: "chat".to_owned(),
                tenant: tenant.to_owned(),
                user: "bo".to_owned(),
            },
            counts: TokenCounts {
                requests: 1,
                prompt_tokens,
                ..TokenCounts::default()
            },
        }
    }

    fn split(ledger: &[LedgerRow], tokens: &[TokenRow], window: (u64, u64)) -> Shares {
        let mut split = CallerSplit::new(window);
        ledger.iter().for_each(|row| split.add_ledger_row(row));
        let mut tokens = tokens.to_vec();
        tokens.retain(|row| row.from_us + TOKEN_PERIOD_US > window.0 && row.from_us < window.1);
        tokens.sort_by_key(|row| row.from_us);
        tokens.into_iter().for_each(|row| split.add_tokens(row));
        split.finish(
            &OWNERS
                .iter()
                .map(|owner| (owner.to_string(), "chat".to_owned()))
                .collect(),
        )
    }

    #[test]
    fn callers_pay_only_for_replicas_in_the_periods_that_they_used() {
        let ledger = ["chat v1", "chat v2 training", "churn v1"]
            .map(|name| ledger_row("ml", name, 0, HOUR_US));
        let counts = [(0, "ads", 30), (0, "nlp", 10), (1, "ads", 0), (2, "nlp", 1)]
            .map(|(period, tenant, count)| tokens("ml", period, tenant, count));
        let shares = split(&ledger, &counts, (0, HOUR_US)).into_iter();
        let costs: Vec<_> = shares
            .map(|((_, spent_on), share)| (spent_on, share.cost_micro))
            .collect();
        let expected = [
            (SpentOn::Caller(counts[0].caller.clone()), 75),
            (SpentOn::Caller(counts[1].caller.clone()), 25 + 100),
            (
                SpentOn::Idle {
                    model: "chat".to_owned(),
                },
                200,
            ),
            (SpentOn::OtherRuns, 800),
        ];
        assert_eq!(costs, expected);
    }

    prop_compose! {
        fn any_ledger_row()(
            owner in select(OWNERS),
            name in select(vec!["chat v1", "chat v2", "chat training", "churn v1"]),
            (start_us, length_us) in (0..2 * HOUR_US, 0..2 * HOUR_US),
            (attempt, share_milli, price_per_gpu_hour_micro) in (0..4_u32, 0..=1_000_u32, 0..99_000_000_u64),
        ) -> LedgerRow {
            let row = ledger_row(owner, name, start_us, start_us + length_us);
            LedgerRow { attempt, share_milli, price_per_gpu_hour_micro, ..row }
        }
    }

    prop_compose! {
        fn any_tokens()(
            owner in select(OWNERS),
            period in 0..12_u64,
            tenant in select(vec!["ads", "ml", "nlp"]),
            count in prop_oneof![0..3_u64, 0..1_u64 << 50],
        ) -> TokenRow {
            tokens(owner, period, tenant, count)
        }
    }

    proptest! {
        #[test]
        fn shares_add_up_to_the_ledger_and_across_windows(
            ledger in vec(any_ledger_row(), 0..12),
            counts in vec(any_tokens(), 0..30),
            (since_us, until_us) in (0..HOUR_US, HOUR_US + 1..3 * HOUR_US),
        ) {
            let whole = split(&ledger, &counts, (since_us, until_us));
            for owner in OWNERS {
                let rows = ledger.iter().filter(|row| row.tenant.as_str() == *owner);
                let cost: u64 = rows.clone().map(|row| row.cost_within_micro(since_us, until_us)).sum();
                let time: u128 = rows.filter_map(|row| Some(row.clipped(since_us, until_us)?.gpu_milli_us())).sum();
                let shares = whole.iter().filter(|(key, _)| key.0 == *owner).map(|(_, share)| share);
                prop_assert_eq!(shares.clone().map(|share| share.cost_micro).sum::<u128>(), u128::from(cost));
                prop_assert_eq!(shares.map(|share| share.gpu_milli_us).sum::<u128>(), time);
            }
            let parts = [(since_us, HOUR_US), (HOUR_US, until_us)].map(|window| split(&ledger, &counts, window));
            for (key, share) in &whole {
                let costs = parts.iter().filter_map(|part| Some(part.get(key)?.cost_micro));
                prop_assert_eq!(costs.sum::<u128>(), share.cost_micro);
            }
        }
    }
}
