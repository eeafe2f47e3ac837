//! Cost reports. Finished allocations come from the cost ledger, and ongoing allocations from the replicated state.

use super::callers;
use crate::server::{ApiError, App, Call, Identity};
use crate::serving::token_usage::read_counts;
use axum::Json;
use axum::extract::Query;
use coordinator_core::state::State;
use coordinator_finance::{CallerSplit, Shares};
use coordinator_tracking::{CostBy, CostTotal};
use platform_proto::http::{
    CostRate, CostReport, CostRow, CostTagKeys, ReportWithGaps, exact_amount,
};
use platform_spec::{LedgerRow, OutboxBody, Role, TenantName};
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeSet;

/// Groups by caller even if runs have a cost tag `caller`.
const BY_CALLER: &str = "tokens:caller";
const DEFAULT_WINDOW_US: u64 = 7 * 24 * 3_600 * 1_000_000;

/// Grouping and period of the report.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CostQuery {
    /// Grouping key: `tenant`, `team` (the default), `project`, `user`, `model`, `run`, `month`, `day`, or a cost tag
    /// key, optionally as `tag:KEY`. A cost tag named `month` or `day` takes precedence; use `calendar:month` or
    /// `calendar:day` to group by date instead. `GET /v1/cost` also takes `caller`, which splits the cost of language
    /// models by tokens. Use `tokens:caller` if runs have a cost tag `caller`.
    pub by: Option<String>,
    /// Start of the period. Defaults to a week before its end.
    pub since_us: Option<u64>,
    /// End of the period. Defaults to now.
    pub until_us: Option<u64>,
    /// Include only the runs and replicas of this model.
    pub model: Option<String>,
    /// Include only this tenant, and those below it that the caller may see.
    pub tenant: Option<String>,
}

impl CostQuery {
    /// Narrows what the caller sees to the `tenant` filter.
    pub(crate) fn reader(&self, app: &App, mut identity: Identity) -> Result<Identity, ApiError> {
        let Some(tenant) = &self.tenant else {
            return Ok(identity);
        };
        let tenant = TenantName::new(tenant)?;
        if !identity.may_see(&tenant) {
            identity.require_tenant(&tenant)?;
        }

        if app
            .driver
            .read(|state| state.tenants().get(&tenant).is_none())
        {
            return Err(ApiError::not_found(format!("no tenant `{tenant}`")));
        }

        let mut descendants = app
            .driver
            .read(|state| state.tenants().descendants(&tenant));
        descendants.retain(|below| identity.may_see(below));
        identity.descendants = descendants;
        identity.tenant = tenant;
        identity.role = Role::Member;
        Ok(identity)
    }

    /// Whether a ledger row passes the `model` filter.
    pub(crate) fn selects(&self, row: &LedgerRow) -> bool {
        self.model.is_none() || row.model == self.model
    }

    /// Returns the period's start and end. An explicit end is not adjusted, so adjacent periods have no gap or overlap.
    pub(crate) fn period(&self, app: &App) -> Result<(u64, u64), ApiError> {
        let (since_us, until_us) = window(self.since_us, self.until_us)?;
        // Use the Raft log's time if it is later, which happens after the system clock is set back.
        let latest = || until_us.max(app.driver.read(State::time_us));
        Ok((since_us, self.until_us.unwrap_or_else(latest)))
    }
}

/// Parses `by`. For backward compatibility, `month` or `day` names a cost tag if any run in the period has that tag.
pub(crate) async fn grouping(
    app: &App,
    by: &str,
    period: (u64, u64),
    tenants: Option<&BTreeSet<TenantName>>,
) -> Result<CostBy, ApiError> {
    if matches!(by, "month" | "day") {
        let tag = CostBy::Tag(by.to_owned());
        let (tagged, _) = load_costs(app, tag.clone(), period, tenants).await?;
        if tagged.rows().iter().any(|group| !group.key.is_empty()) {
            return Ok(tag);
        }
    }
    Ok(CostBy::in_zone(
        by,
        app.driver.read(|state| state.policy().time_zone.clone()),
    ))
}

/// GET /v1/cost. Reports a period's costs. Users see their own tenant, tenant administrators also see its descendants,
/// and platform administrators see all tenants.
pub async fn cost(
    Call { app, identity }: Call,
    Query(query): Query<CostQuery>,
) -> Result<Json<ReportWithGaps<CostReport>>, ApiError> {
    let identity = query.reader(&app, identity)?;
    let (since_us, until_us) = query.period(&app)?;
    let by = query.by.clone().unwrap_or_else(|| "team".to_owned());
    let tenants = identity.visible_tenants();
    let window = (since_us, until_us);
    let grouping = grouping(&app, &by, window, tenants.as_ref()).await?;
    let (pending, currency) = read_state(&app);
    let mut report = coordinator_tracking::CostReport::new(grouping, since_us, until_us);
    let mut split = matches!(by.as_str(), "caller" | BY_CALLER).then(|| CallerSplit::new(window));
    // A tenant's share of another's model depends on that one's ledger.
    let tenants = tenants.filter(|_| split.is_none());
    let mut add = |row: &LedgerRow| {
        if !query.selects(row) {
            return;
        }
        if identity.may_see(&row.tenant) {
            report.add(row);
        }
        if let Some(split) = &mut split {
            split.add_ledger_row(row);
        }
    };
    let stored = app
        .tracking
        .ledger(window, pending.through, tenants.as_ref(), &mut add)
        .await?;
    pending.rows(stored, tenants.as_ref()).for_each(add);
    let rows: Vec<CostRow> = report.rows().iter().map(row).collect();
    // For backward compatibility, `caller` names a cost tag if any run in the report has that tag.
    let is_tag = by != BY_CALLER && rows.iter().any(|row| !row.key.is_empty());
    let (by, rows, callers) = match split.filter(|_| !is_tag) {
        Some(split) => {
            let shares = split_by_tokens(&app, split, window, query.model.as_deref()).await?;
            let (rows, details) = callers::rows(shares, |tenant| identity.may_see_named(tenant));
            ("caller", rows, Some(details))
        }
        None => (by.trim_start_matches("calendar:"), rows, None),
    };
    let report = CostReport {
        by: by.to_owned(),
        since_us,
        until_us,
        rows,
        total: row(&report.total()),
        node_overhead: report.node_overhead().as_ref().map(row),
        rates: report
            .rates()
            .map(|(gpu_model, price_micro, total)| {
                let CostRow {
                    gpu_us, cost_micro, ..
                } = row(&total);
                CostRate {
                    gpu_model: gpu_model.to_owned(),
                    price_micro,
                    gpu_us,
                    cost_micro,
                }
            })
            .collect(),
        callers,
        currency,
        simulated: report.simulated(),
    };
    app.with_gaps(since_us, report).await
}

/// Period in which to look for cost tags.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TagKeysQuery {
    /// Start of the period. Defaults to a week before its end.
    since_us: Option<u64>,
    /// End of the period. Defaults to now.
    until_us: Option<u64>,
}

/// GET /v1/cost/tags. Lists the keys of the cost tags in a period, for the same tenants as GET /v1/cost.
pub async fn tag_keys(
    Call { app, identity }: Call,
    Query(query): Query<TagKeysQuery>,
) -> Result<Json<CostTagKeys>, ApiError> {
    let window = window(query.since_us, query.until_us)?;
    let mut keys = BTreeSet::<String>::new();
    let mut add = |row: &LedgerRow| keys.extend(row.tags.keys().cloned());
    read_ledger(&app, &identity, window, &mut add).await?;
    Ok(Json(CostTagKeys {
        keys: keys.into_iter().collect(),
    }))
}

/// Passes to `add` each ledger row that overlaps the window and that the caller may see, including open allocations.
pub async fn read_ledger(
    app: &App,
    identity: &Identity,
    window: (u64, u64),
    add: &mut (dyn FnMut(&LedgerRow) + Send),
) -> Result<(), ApiError> {
    let tenants = identity.visible_tenants();
    let (pending, _) = read_state(app);
    let stored = app
        .tracking
        .ledger(window, pending.through, tenants.as_ref(), add)
        .await?;
    for row in pending.rows(stored, tenants.as_ref()) {
        if row.end_us >= window.0 && row.start_us <= window.1 {
            add(row);
        }
    }
    Ok(())
}

/// Completes a split that has received its ledger rows.
async fn split_by_tokens(
    app: &App,
    mut split: CallerSplit,
    window: (u64, u64),
    model: Option<&str>,
) -> Result<Shares, ApiError> {
    read_counts(app, window, model, &mut |row| split.add_tokens(row)).await?;
    let language_models: BTreeSet<_> = app.driver.read(|state| {
        let deployments = state.deployments().values();
        deployments
            .filter(|deployment| {
                deployment
                    .releases
                    .values()
                    .any(|release| release.spec.llm().is_some())
            })
            .map(|deployment| (deployment.tenant.to_string(), deployment.model.to_string()))
            .collect()
    });
    Ok(split.finish(&language_models))
}

/// Validates a period, which defaults to the last week.
pub(crate) fn window(since_us: Option<u64>, until_us: Option<u64>) -> Result<(u64, u64), ApiError> {
    let until_us = until_us.unwrap_or_else(coordinator_driver::now_us);
    let since_us = since_us.unwrap_or_else(|| until_us.saturating_sub(DEFAULT_WINDOW_US));
    if since_us < until_us {
        return Ok((since_us, until_us));
    }
    let empty = format!("the time range from {since_us} to {until_us} is empty");
    Err(ApiError::invalid(empty).allowed("a 'since' before 'until'"))
}

/// Returns a period's costs, including devices still in use, and the currency. `None` selects all tenants.
pub(crate) async fn load_costs(
    app: &App,
    by: CostBy,
    (since_us, until_us): (u64, u64),
    tenants: Option<&BTreeSet<TenantName>>,
) -> Result<(coordinator_tracking::CostReport, String), ApiError> {
    let (pending, currency) = read_state(app);
    let reading = app
        .tracking
        .cost(by, since_us, until_us, pending.through, tenants);
    let mut report = reading.await?;
    for row in pending.rows(report.through(), tenants) {
        report.add(row);
    }
    Ok((report, currency))
}

/// Reads from the replicated state the currency, and the cost rows that may not be in the database yet.
pub(crate) fn read_state(app: &App) -> (PendingLedgerRows, String) {
    let now_us = coordinator_driver::now_us();
    app.driver.read(|state| {
        (
            PendingLedgerRows::from_state(state, now_us.max(state.time_us())),
            state.policy().currency.clone(),
        )
    })
}

/// Ledger rows that may not be in the database yet. Read these rows first, then query the database only up to
/// `through`, so that a device released between the two reads is counted exactly once.
pub(crate) struct PendingLedgerRows {
    /// Sequence number of the latest record in the outbox, the queue of records to write to the database.
    pub through: u64,
    /// Rows still in the outbox, with their sequence numbers.
    unexported: Vec<(u64, LedgerRow)>,
    open: Vec<LedgerRow>,
}

impl PendingLedgerRows {
    pub fn from_state(state: &State, now_us: u64) -> Self {
        let unexported = state
            .outbox()
            .iter()
            .filter_map(|record| match &record.body {
                OutboxBody::Ledger(row) => Some((record.sequence, row.clone())),
                _ => None,
            });
        Self {
            through: state.outbox_sequence(),
            unexported: unexported.collect(),
            open: state.open_ledger_rows(now_us),
        }
    }

    /// Returns the rows that the database lacks, optionally for `tenants` only. `stored` is its last sequence number.
    pub fn rows(
        &self,
        stored: u64,
        tenants: Option<&BTreeSet<TenantName>>,
    ) -> impl Iterator<Item = &LedgerRow> {
        let unexported = self.unexported.iter();
        unexported
            .filter_map(move |(sequence, row)| (*sequence > stored).then_some(row))
            .chain(&self.open)
            .filter(move |row| tenants.is_none_or(|tenants| tenants.contains(&row.tenant)))
    }
}

pub(crate) fn row(total: &CostTotal) -> CostRow {
    let cost_micro = u64::try_from(total.cost_micro).unwrap_or(u64::MAX);
    CostRow {
        key: total.key.clone(),
        runs: total.runs,
        gpu_us: milli_to_gpu_us(total.gpu_milli_us),
        cost_micro,
        cost: exact_amount(cost_micro),
    }
}

pub fn milli_to_gpu_us(gpu_milli_us: u128) -> u64 {
    u64::try_from(gpu_milli_us / 1000).unwrap_or(u64::MAX)
}
