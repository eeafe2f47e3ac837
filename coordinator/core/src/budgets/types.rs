//! Budgets and exact spending arithmetic.

use platform_spec::{DAY_US, Date, HOUR_US, TenantName, UserName, WHOLE_DEVICE_MILLI, Zone};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Number of charge units in a millionth of the currency. A charge is the product of thousandths of a GPU,
/// microseconds, and the hourly price in millionths. That product is an integer, so sums never need rounding.
pub const CHARGE_PER_MICRO: u128 = WHOLE_DEVICE_MILLI as u128 * HOUR_US as u128;

/// A spending limit for a tenant, cost tag, user or token over a period.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Budget {
    pub name: String,
    pub scope: BudgetScope,
    /// Limit per period, in millionths of the currency.
    pub amount_micro: u64,
    pub period: BudgetPeriod,
    pub warn_at_percent: u32,
    /// Whether new runs are blocked once the budget is exhausted. Active runs continue, except a token's.
    pub stop: bool,
    /// Whether the replicas of deployments stop too, until the budget has room again. Needs `stop`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stop_production: bool,
    /// Creation time, which is the start of a one-off budget's period.
    pub created_us: u64,
}

/// The runs that a budget covers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BudgetScope {
    /// Runs of a tenant and its descendants.
    Tenant(TenantName),
    Tag {
        key: String,
        value: String,
    },
    /// One person's runs in one tenant. The same name in a descendant may be another person.
    User {
        tenant: TenantName,
        user: UserName,
    },
    /// Runs that were submitted with the token that has this id, or by those runs. The id is also the budget's name.
    Token(String),
}

impl BudgetScope {
    pub fn is_token(&self) -> bool {
        matches!(self, Self::Token(_))
    }
}

impl std::fmt::Display for BudgetScope {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Tenant(tenant) => write!(f, "tenant {tenant}"),
            Self::Tag { key, value } => write!(f, "tag {key}={value}"),
            Self::User { tenant, user } => write!(f, "user {user}@{tenant}"),
            Self::Token(_) => f.write_str("a token"),
        }
    }
}

/// A calendar period in the platform's time zone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BudgetPeriod {
    /// Starts on Monday (ISO 8601).
    Week,
    /// Starts on the first day of the month.
    Month,
    /// Starts on the first of January, April, July or October.
    Quarter,
    /// Starts when the budget is created and never resets.
    Once,
}

impl BudgetPeriod {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Week => "week",
            Self::Month => "month",
            Self::Quarter => "quarter",
            Self::Once => "once",
        }
    }

    /// Parses the output of [`Self::as_str`].
    pub fn parse(text: &str) -> Option<Self> {
        [Self::Week, Self::Month, Self::Quarter, Self::Once]
            .into_iter()
            .find(|period| period.as_str() == text)
    }

    /// Returns the start and end of the period containing `at_us`, in Unix microseconds. The end is `None` for `Once`
    /// and for the last period of the year 9999.
    pub fn window(self, zone: &Zone, at_us: u64, created_us: u64) -> (u64, Option<u64>) {
        let date = zone.date(at_us);
        let (start_us, end_us) = match self {
            Self::Once => return (created_us, None),
            Self::Week => {
                // Add 3 so that Monday is 0: the first of January 1970 was a Thursday.
                let weekday = (date.start_us() / DAY_US + 3) % 7;
                let start_us = date.start_us().saturating_sub(weekday * DAY_US);
                (start_us, date.start_us() + (7 - weekday) * DAY_US)
            }
            Self::Month => (
                date.month_start_after(0).start_us(),
                date.month_start_after(1).start_us(),
            ),
            Self::Quarter => {
                let start = Date {
                    month: (date.month - 1) / 3 * 3 + 1,
                    day: 1,
                    ..date
                };
                (start.start_us(), start.month_start_after(3).start_us())
            }
        };
        let (start_us, end_us) = (zone.utc_us(start_us), zone.utc_us(end_us));
        (start_us, (end_us > at_us).then_some(end_us))
    }
}

/// Spending in a budget's current period, stored as a total and a rate to avoid scanning runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BudgetMeter {
    pub period_start_us: u64,
    /// End of the period, if any.
    pub period_end_us: Option<u64>,
    /// Amount spent from the start of the period until `counted_us`, in charge units (see [`CHARGE_PER_MICRO`]).
    spent: u128,
    /// Time of the last update of `spent`.
    counted_us: u64,
    /// Spending per microsecond since `counted_us`, in the units of [`CHARGE_PER_MICRO`].
    rate: u128,
    /// Whether the warning was issued in this period.
    pub warned: bool,
    /// Whether the budget was exhausted in this period.
    pub reached: bool,
}

/// A budget's spending, and its projection at the current rate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BudgetForecast {
    pub spent_micro: u64,
    pub rate_micro_per_hour: u64,
    /// Projected spending at the end of the period. `None` if the period has no end.
    pub projected_micro: Option<u64>,
    /// When the budget will run out. `None` if it already has, or will last until the end of the period.
    pub reached_us: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BudgetEvent {
    Warning,
    Reached,
    PeriodEnd,
}

impl BudgetMeter {
    /// Creates a meter for the period containing `at_us`.
    pub fn new(budget: &Budget, zone: &Zone, at_us: u64, spent: u128, rate: u128) -> Self {
        let (period_start_us, period_end_us) = budget.period.window(zone, at_us, budget.created_us);
        Self {
            period_start_us,
            period_end_us,
            spent,
            counted_us: at_us,
            rate,
            warned: false,
            reached: false,
        }
    }

    /// Returns the period's spending up to `at_us`, in charge units.
    pub fn spent(&self, at_us: u64) -> u128 {
        let at_us = at_us.min(self.period_end_us.unwrap_or(u64::MAX));
        let since_us = u128::from(at_us.saturating_sub(self.counted_us));
        self.spent
            .saturating_add(self.rate.saturating_mul(since_us))
    }

    /// Returns the spending rate, in charge units per microsecond.
    pub fn rate(&self) -> u128 {
        self.rate
    }

    /// Adjusts the spending rate, starting at `at_us`.
    pub fn change_rate(&mut self, at_us: u64, removed_rate: u128, added_rate: u128) {
        self.spent = self.spent(at_us);
        self.counted_us = at_us;
        self.rate = self
            .rate
            .saturating_add(added_rate)
            .saturating_sub(removed_rate);
    }

    /// Adds a charge for time that has already passed.
    pub fn add(&mut self, now_us: u64, charge: u128) {
        self.spent = self.spent(now_us).saturating_add(charge);
        self.counted_us = now_us;
    }

    /// Subtracts `charge` from the spending. Clears `warned` and `reached` if spending falls below their thresholds.
    pub fn refund(&mut self, budget: &Budget, now_us: u64, charge: u128) {
        self.spent = self.spent(now_us).saturating_sub(charge);
        self.counted_us = now_us;
        self.warned &= self.spent >= budget.warning_charge();
        self.reached &= self.spent >= budget.amount_charge();
    }

    /// Returns the budget's next event (warning, exhaustion or period end) and its time, at the current spending rate.
    pub fn next_event(&self, budget: &Budget) -> Option<(u64, BudgetEvent)> {
        let end = self
            .period_end_us
            .map(|end_us| (end_us, BudgetEvent::PeriodEnd));
        let warns = (!self.warned)
            .then(|| self.reached_at_us(budget.warning_charge()))
            .flatten()
            .map(|at_us| (at_us, BudgetEvent::Warning));
        let reached = (!self.reached)
            .then(|| self.reached_at_us(budget.amount_charge()))
            .flatten()
            .map(|at_us| (at_us, BudgetEvent::Reached));
        // A threshold crossed exactly at the end of the period counts for that period.
        [warns, reached, end]
            .into_iter()
            .flatten()
            .min_by_key(|(at_us, _)| *at_us)
    }

    /// Returns when spending reaches `charge` at the current rate, ignoring the end of the period.
    pub fn reached_at_us(&self, charge: u128) -> Option<u64> {
        let missing = charge.saturating_sub(self.spent);
        if missing == 0 {
            return Some(self.counted_us);
        }
        let wait_us = missing
            .checked_add(self.rate.checked_sub(1)?)?
            .checked_div(self.rate)?;
        self.counted_us.checked_add(u64::try_from(wait_us).ok()?)
    }

    /// Returns the spending at `now_us` and its projection at the current rate.
    pub fn forecast(&self, budget: &Budget, now_us: u64) -> BudgetForecast {
        let spent = self.spent(now_us);
        let reached_us = self
            .reached_at_us(budget.amount_charge())
            .filter(|at_us| self.period_end_us.is_none_or(|end_us| *at_us <= end_us))
            .filter(|_| spent < budget.amount_charge());
        BudgetForecast {
            spent_micro: charge_micro(spent),
            rate_micro_per_hour: charge_micro(self.rate.saturating_mul(u128::from(HOUR_US))),
            projected_micro: self
                .period_end_us
                .map(|end_us| charge_micro(self.spent(end_us.max(now_us)))),
            reached_us,
        }
    }

    /// Starts a new period that contains `at_us`. The current period must have ended by then.
    pub fn begin_period(&mut self, budget: &Budget, zone: &Zone, at_us: u64) {
        *self = Self::new(budget, zone, at_us, 0, self.rate);
        self.counted_us = self.period_start_us;
    }
}

impl Budget {
    pub fn amount_charge(&self) -> u128 {
        u128::from(self.amount_micro) * CHARGE_PER_MICRO
    }

    pub fn warning_charge(&self) -> u128 {
        self.amount_charge() / 100 * u128::from(self.warn_at_percent)
    }
}

/// Converts charge units to millionths of the currency, rounding down.
pub fn charge_micro(charge: u128) -> u64 {
    u64::try_from(charge / CHARGE_PER_MICRO).unwrap_or(u64::MAX)
}

/// Formats an amount, rounded down to the cent: `12.50`.
pub fn format_amount(micro: u64) -> String {
    format!("{}.{:02}", micro / 1_000_000, micro % 1_000_000 / 10_000)
}

/// Formats an amount with its currency: `12.50 EUR`.
pub fn format_money(micro: u64, currency: &str) -> String {
    format!("{} {currency}", format_amount(micro))
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct BudgetAccount {
    pub budget: Budget,
    pub meter: BudgetMeter,
    /// Time of the budget's next warning, exhaustion or period end. Computed from the other fields.
    #[serde(skip)]
    pub due_us: Option<u64>,
}

impl BudgetAccount {
    pub fn blocks_runs(&self) -> bool {
        self.budget.stop && self.meter.reached
    }

    pub fn stops_production(&self) -> bool {
        self.blocks_runs() && self.budget.stop_production
    }

    /// Whether active runs and staged releases stop too. Nobody watches what a token's program spends.
    pub fn stops_active_runs(&self) -> bool {
        self.blocks_runs() && self.budget.scope.is_token()
    }

    /// Whether the budget keeps a run that it covers from starting.
    pub fn blocks(&self, spec: &platform_spec::WorkloadSpec) -> bool {
        self.blocks_runs() && (self.budget.stop_production || !spec.is_replacement())
    }

    /// Sets `warned` and `reached` as of `at_us`. Needed for previews, in which no budget event sets these flags.
    pub fn with_thresholds_at(mut self, at_us: u64) -> Self {
        let spent = self.meter.spent(at_us);
        self.meter.warned |= spent >= self.budget.warning_charge();
        self.meter.reached |= spent >= self.budget.amount_charge();
        self
    }
}

/// A token that was created with a budget or a GPU limit. It outlives revocation, as the token's runs do.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct LimitedToken {
    pub max_gpu_milli: Option<u64>,
    /// Charges of its archived runs and of their node overhead.
    pub archived_charge: u128,
}

/// All budgets, indexed by scope and due time.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Budgets {
    pub accounts: BTreeMap<String, BudgetAccount>,
    /// By token id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub limited_tokens: BTreeMap<String, LimitedToken>,
    /// The tenant for which a cost tag is reserved, by key and then value.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tag_owners: BTreeMap<String, BTreeMap<String, TenantName>>,
    #[serde(skip)]
    pub of_users: BTreeMap<TenantName, BTreeMap<UserName, BTreeSet<String>>>,
    #[serde(skip)]
    pub of_tokens: BTreeMap<String, BTreeSet<String>>,
    #[serde(skip)]
    pub of_tenants: BTreeMap<TenantName, BTreeSet<String>>,
    /// Budget names by tag key, then tag value.
    #[serde(skip)]
    pub of_tags: BTreeMap<String, BTreeMap<String, BTreeSet<String>>>,
    #[serde(skip)]
    pub due: BTreeSet<(u64, String)>,
}

impl Budgets {
    pub fn reindex(&mut self) {
        let accounts = std::mem::take(&mut self.accounts);
        *self = Self {
            limited_tokens: std::mem::take(&mut self.limited_tokens),
            tag_owners: std::mem::take(&mut self.tag_owners),
            ..Self::default()
        };
        for account in accounts.into_values() {
            self.insert(account);
        }
    }

    /// Returns the earliest time at which any budget reaches its warning threshold, runs out or ends its period.
    pub fn due_us(&self) -> Option<u64> {
        self.due.first().map(|(at_us, _)| *at_us)
    }

    pub fn insert(&mut self, account: BudgetAccount) {
        let name = account.budget.name.clone();
        self.remove(&name);
        self.names_in_scope(&account.budget.scope)
            .insert(name.clone());
        self.accounts.insert(name.clone(), account);
        self.reschedule(&name);
    }

    pub fn remove(&mut self, name: &str) -> Option<BudgetAccount> {
        let account = self.accounts.remove(name)?;
        let names = self.names_in_scope(&account.budget.scope);
        names.remove(name);
        if names.is_empty() {
            self.remove_scope(&account.budget.scope);
        }
        if let Some(due_us) = account.due_us {
            self.due.remove(&(due_us, name.to_owned()));
        }
        Some(account)
    }

    fn names_in_scope(&mut self, scope: &BudgetScope) -> &mut BTreeSet<String> {
        match scope {
            BudgetScope::Tenant(tenant) => self.of_tenants.entry(tenant.clone()).or_default(),
            BudgetScope::Tag { key, value } => self
                .of_tags
                .entry(key.clone())
                .or_default()
                .entry(value.clone())
                .or_default(),
            BudgetScope::User { tenant, user } => {
                let users = self.of_users.entry(tenant.clone()).or_default();
                users.entry(user.clone()).or_default()
            }
            BudgetScope::Token(id) => self.of_tokens.entry(id.clone()).or_default(),
        }
    }

    fn remove_scope(&mut self, scope: &BudgetScope) {
        match scope {
            BudgetScope::Tenant(tenant) => {
                self.of_tenants.remove(tenant);
            }
            BudgetScope::User { tenant, user } => {
                if let Some(users) = self.of_users.get_mut(tenant) {
                    users.remove(user);
                    if users.is_empty() {
                        self.of_users.remove(tenant);
                    }
                }
            }
            BudgetScope::Token(id) => {
                self.of_tokens.remove(id);
            }
            BudgetScope::Tag { key, value } => {
                if let Some(values) = self.of_tags.get_mut(key) {
                    values.remove(value);
                    if values.is_empty() {
                        self.of_tags.remove(key);
                    }
                }
            }
        }
    }

    pub fn reschedule(&mut self, name: &str) {
        let Some(account) = self.accounts.get_mut(name) else {
            return;
        };
        let next_us = account
            .meter
            .next_event(&account.budget)
            .map(|(at_us, _)| at_us);
        let before_us = std::mem::replace(&mut account.due_us, next_us);
        if let Some(before_us) = before_us {
            self.due.remove(&(before_us, name.to_owned()));
        }
        if let Some(next_us) = next_us {
            self.due.insert((next_us, name.to_owned()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budget(period: BudgetPeriod) -> Budget {
        Budget {
            name: "b".to_owned(),
            scope: BudgetScope::Tenant(TenantName::default_tenant()),
            amount_micro: 100,
            period,
            warn_at_percent: 80,
            stop: true,
            stop_production: false,
            created_us: 77,
        }
    }

    #[test]
    fn periods_follow_calendar_boundaries() {
        let at = |year, month, day| Date { year, month, day }.start_us();
        let noon = |year, month, day| at(year, month, day) + DAY_US / 2;
        for (period, moment, start, end) in [
            // 2026-11-24 is a Tuesday; 2027-01-01 a Friday.
            (
                BudgetPeriod::Week,
                noon(2026, 11, 24),
                at(2026, 11, 23),
                at(2026, 11, 30),
            ),
            (
                BudgetPeriod::Week,
                at(2026, 11, 30),
                at(2026, 11, 30),
                at(2026, 12, 7),
            ),
            (
                BudgetPeriod::Week,
                noon(2027, 1, 1),
                at(2026, 12, 28),
                at(2027, 1, 4),
            ),
            (BudgetPeriod::Week, 0, 0, at(1970, 1, 5)),
            (
                BudgetPeriod::Month,
                noon(2028, 2, 29),
                at(2028, 2, 1),
                at(2028, 3, 1),
            ),
            (
                BudgetPeriod::Month,
                noon(2026, 12, 31),
                at(2026, 12, 1),
                at(2027, 1, 1),
            ),
            (
                BudgetPeriod::Quarter,
                noon(2026, 11, 24),
                at(2026, 10, 1),
                at(2027, 1, 1),
            ),
            (
                BudgetPeriod::Quarter,
                at(2026, 4, 1),
                at(2026, 4, 1),
                at(2026, 7, 1),
            ),
        ] {
            assert_eq!(
                period.window(&Zone::default(), moment, 77),
                (start, Some(end)),
                "{period:?} of {}",
                Date::from_unix_us(moment)
            );
        }
        assert_eq!(
            BudgetPeriod::Once.window(&Zone::default(), 5_000, 77),
            (77, None)
        );
        for period in [BudgetPeriod::Week, BudgetPeriod::Month] {
            assert_eq!(
                period.window(&Zone::default(), u64::MAX, 0).1,
                None,
                "periods beyond the calendar have no end"
            );
        }
    }

    #[test]
    fn time_at_which_spending_reaches_threshold_is_exact_to_the_microsecond() {
        let budget = budget(BudgetPeriod::Once);
        let mut meter = BudgetMeter::new(&budget, &Zone::default(), 1_000, 0, 0);
        assert_eq!(meter.next_event(&budget), None, "nothing is spent");
        // A rate of 7 does not divide either threshold evenly.
        meter.change_rate(1_000, 0, 7);
        let warns_us =
            1_000 + u64::try_from(budget.warning_charge().div_ceil(7)).expect("fits in u64");
        assert_eq!(
            meter.next_event(&budget),
            Some((warns_us, BudgetEvent::Warning))
        );
        assert!(meter.spent(warns_us) >= budget.warning_charge());
        assert!(meter.spent(warns_us - 1) < budget.warning_charge());
        meter.warned = true;
        let reached_us =
            1_000 + u64::try_from(budget.amount_charge().div_ceil(7)).expect("fits in u64");
        assert_eq!(
            meter.next_event(&budget),
            Some((reached_us, BudgetEvent::Reached))
        );
        meter.change_rate(2_000, 7, 0);
        assert_eq!((meter.spent(9_000), meter.rate()), (7_000, 0));
    }

    #[test]
    fn forecast_assumes_spending_continues_at_current_rate() {
        let budget = budget(BudgetPeriod::Week);
        // One milli-GPU at a price of 1 per GPU-hour costs 1000 millionths per hour.
        let mut meter = BudgetMeter::new(
            &budget,
            &Zone::default(),
            4 * DAY_US - HOUR_US,
            0,
            1_000_000,
        );
        let now_us = 4 * DAY_US - HOUR_US + HOUR_US / 20;
        assert_eq!(
            meter.forecast(&budget, now_us),
            BudgetForecast {
                spent_micro: 50,
                rate_micro_per_hour: 1_000,
                projected_micro: Some(1_000),
                reached_us: Some(4 * DAY_US - HOUR_US + HOUR_US / 10),
            }
        );
        assert_eq!(
            meter.forecast(&budget, 4 * DAY_US - 1).reached_us,
            None,
            "budget is already exhausted"
        );
        meter.change_rate(now_us, 1_000_000, 10);
        assert_eq!(
            meter.forecast(&budget, now_us).reached_us,
            None,
            "budget is not exhausted within the period"
        );
    }

    #[test]
    fn new_period_charges_active_runs_from_its_start() {
        let budget = budget(BudgetPeriod::Week);
        let mut meter = BudgetMeter::new(&budget, &Zone::default(), 4 * DAY_US - 10, 500, 3);
        let end_us = 4 * DAY_US;
        assert_eq!(
            meter.next_event(&budget),
            Some((end_us, BudgetEvent::PeriodEnd))
        );
        assert_eq!(
            meter.spent(end_us + 99),
            530,
            "spending stops at the end of the period"
        );
        meter.begin_period(&budget, &Zone::default(), end_us + 5);
        assert_eq!(meter.period_start_us, end_us);
        assert_eq!(meter.spent(end_us + 5), 15);
    }
}
