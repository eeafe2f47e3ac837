//! Finance handlers: the time zone, price history, monthly FOCUS export and chargeback report.

use super::report::{PendingLedgerRows, milli_to_gpu_us};
use crate::server::streaming::OctetStream;
use crate::server::{ApiError, App, Call, Identity};
use axum::Json;
use axum::extract::{Query, State};
use coordinator_admission::{Rejection, RejectionKind};
use coordinator_core::costs::ChargebackRules;
use coordinator_core::state::State as Replicated;
use coordinator_finance::{
    CentreCost, Month, ServingRuns, Statement, discount_spans, focus_csv, focus_parquet,
    price_spans,
};
use coordinator_services::archive::{ArchiveFilter, RunKind};
use coordinator_services::time_zone::look_up;
use platform_proto::http::{
    ChargebackReport, ChargebackRow, DiscountPeriod, PriceHistory, PricePeriod, ReportWithGaps,
    TimeZoneView, UtcOffset,
};
use platform_spec::{PEOPLE_LEVEL, parse_month};
use schemars::JsonSchema;
use serde::Deserialize;

/// Selects a time zone.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TimeZoneQuery {
    /// Name of the time zone. Defaults to the policy's time zone.
    time_zone: Option<String>,
}

/// GET /v1/time-zone. Returns the requested time zone, by default the one used for costs, budgets and prices.
pub async fn time_zone(
    State(app): State<App>,
    Query(query): Query<TimeZoneQuery>,
) -> Result<Json<TimeZoneView>, ApiError> {
    let zone = match query.time_zone {
        Some(name) => look_up(&name)?,
        None => app.driver.read(|state| state.policy().time_zone.clone()),
    };
    let offsets = zone.offsets.iter();
    Ok(Json(TimeZoneView {
        time_zone: zone.label().to_owned(),
        offsets: offsets
            .map(|&(from_us, seconds)| UtcOffset { from_us, seconds })
            .collect(),
    }))
}

/// GET /v1/prices. Lists past, current and scheduled prices and discounts.
pub async fn prices(State(app): State<App>) -> Result<Json<PriceHistory>, ApiError> {
    let (lists, scheduled) = app.driver.read(|state| {
        let lists = state.finance_history().prices.clone();
        require_price_history(state).map(|()| (lists, state.policy().scheduled_prices.clone()))
    })?;
    let prices = price_spans(&lists, &scheduled)
        .into_iter()
        .map(|span| PricePeriod {
            gpu_model: Some(span.key).filter(|model| !model.is_empty()),
            price_micro: span.value.0,
            currency: span.value.1,
            from_us: span.from_us,
            until_us: span.until_us,
        });
    let discounts = discount_spans(&lists)
        .into_iter()
        .map(|span| DiscountPeriod {
            runs_of: span.key,
            percent: span.value,
            from_us: span.from_us,
            until_us: span.until_us,
        });
    Ok(Json(PriceHistory {
        prices: prices.collect(),
        discounts: discounts.collect(),
    }))
}

fn require_price_history(state: &Replicated) -> Result<(), ApiError> {
    if state.rules() >= PEOPLE_LEVEL {
        return Ok(());
    }
    let message = "price and device history is unavailable until all coordinators are upgraded";
    let rejection = Rejection::new(RejectionKind::Conflict, message);
    Err(rejection
        .hint("check the coordinator versions with: platform cluster status")
        .into())
}

/// Month and format of the file.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExportQuery {
    /// Month in the platform's time zone, such as `2026-11`.
    month: String,
    /// `focus` (CSV, the default) or `focus-parquet`.
    format: Option<String>,
    /// Use the current cost centres instead of those at the end of the month.
    current_rules: Option<bool>,
    /// Export even if the database lacks records of the month.
    allow_incomplete: Option<bool>,
}

/// GET /v1/cost/export. Returns a month's costs in the FOCUS 1.2 billing format, as CSV or Parquet.
pub async fn export(
    Call { app, identity }: Call,
    Query(query): Query<ExportQuery>,
) -> Result<OctetStream, ApiError> {
    let write = match query.format.as_deref() {
        None | Some("focus") => focus_csv,
        Some("focus-parquet") => focus_parquet,
        Some(other) => {
            let unknown = ApiError::invalid(format!("unknown format {other:?}"));
            return Err(unknown.allowed("focus, focus-parquet"));
        }
    };
    let statement = load_statement(&app, &identity, &query.month, query.current_rules).await?;
    // The exported file has no place for a warning, so reject incomplete data unless the caller allows it.
    let Json(completeness) = app.with_gaps(statement.month.start_us, ()).await?;
    if let Some(missing) = completeness
        .missing
        .filter(|_| query.allow_incomplete != Some(true))
    {
        let (records, month) = (missing.records, &query.month);
        let message =
            format!("the database lacks {records} records, so the cost of {month} may be too low");
        let rejection = Rejection::new(RejectionKind::Conflict, message);
        return Err(rejection
            .hint("export anyway with: --allow-incomplete")
            .into());
    }
    let file = run_blocking(move || write(&statement)).await?;
    Ok(OctetStream::new(
        file.map_err(|error| ApiError::internal(error.to_string()))?,
    ))
}

/// Month of the report.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ChargebackQuery {
    /// Month in the platform's time zone, such as `2026-11`.
    month: String,
    /// Use the current cost centres and shared cost rule instead of those at the end of the month.
    current_rules: Option<bool>,
}

/// GET /v1/cost/chargeback. Reports a month's costs by cost centre.
pub async fn chargeback(
    Call { app, identity }: Call,
    Query(query): Query<ChargebackQuery>,
) -> Result<Json<ReportWithGaps<ChargebackReport>>, ApiError> {
    let statement = load_statement(&app, &identity, &query.month, query.current_rules).await?;
    let report = run_blocking(move || report(&statement)).await?;
    app.with_gaps(report.since_us, report).await
}

/// Runs `work` on the blocking pool: a large cluster's monthly report is too slow for a request thread.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ApiError> {
    let result = tokio::task::spawn_blocking(work).await;
    result.map_err(|error| ApiError::internal(error.to_string()))
}

/// Loads the month's ledger rows, with the same visibility rules as GET /v1/cost.
async fn load_statement(
    app: &App,
    identity: &Identity,
    month: &str,
    current_rules: Option<bool>,
) -> Result<Statement, ApiError> {
    let date = parse_month(month).ok_or_else(|| {
        ApiError::invalid(format!("invalid month {month:?}"))
            .allowed("year and month, as in 2026-11")
    })?;
    let tenants = identity.visible_tenants();
    let (month, currency, unstored) = app.driver.read(|state| {
        require_price_history(state)?;
        let now_us = coordinator_driver::now_us().max(state.time_us());
        let policy = state.policy();
        let mut month = Month::new(&policy.time_zone, date, now_us, state.finance_history());
        if now_us < month.start_us {
            let current = policy.time_zone.date(now_us).month_text();
            let early = ApiError::invalid(format!("month {} has not begun", month.name));
            return Err(early.allowed(format!("{current} or an earlier month")));
        }
        if current_rules == Some(true) {
            month.rules = ChargebackRules::of(&policy.finance, state.tenants());
        }
        let unstored = PendingLedgerRows::from_state(state, now_us);
        Ok((month, policy.currency.clone(), unstored))
    })?;
    let mut scan = app.archive().scan(ArchiveFilter {
        kind: Some(RunKind::Serving),
        ended_since_us: Some(month.start_us),
        ..ArchiveFilter::default()
    });
    let mut served = ServingRuns::new();
    while let Some(record) = scan.try_next().await? {
        let (id, spec) = (record.run.id, record.run.spec);
        served.extend(
            spec.serving
                .map(|serving| (id, (spec.name.clone(), serving.version))),
        );
    }
    let mut statement = Statement::new(month, currency, served, tenants.is_none());
    let window = (statement.month.start_us, statement.month.until_us);
    let add = &mut |row: &_| statement.add(row);
    let stored = app
        .tracking
        .ledger(window, unstored.through, tenants.as_ref(), add)
        .await?;
    unstored
        .rows(stored, tenants.as_ref())
        .for_each(|row| statement.add(row));
    Ok(statement)
}

fn report(statement: &Statement) -> ChargebackReport {
    let chargeback = statement.chargeback();
    let unallocated = CentreCost {
        shared: chargeback.unallocated,
        ..CentreCost::default()
    };
    let month = &statement.month;
    let centres = chargeback.centres.iter();
    let all: Vec<CentreCost> = chargeback
        .centres
        .values()
        .copied()
        .chain([unallocated])
        .collect();
    ChargebackReport {
        month: month.name.clone(),
        since_us: month.start_us,
        until_us: month.until_us,
        finished: month.until_us == month.end_us,
        currency: statement.currency.clone(),
        shared_cost: statement
            .has_all_tenants
            .then_some(month.rules.policy.shared_cost),
        rows: centres
            .map(|(name, cost)| row(name.as_deref(), &[*cost]))
            .collect(),
        kept: row(None, &[unallocated]),
        total: row(None, &all),
    }
}

/// Sums `costs` into one report row.
fn row(cost_centre: Option<&str>, costs: &[CentreCost]) -> ChargebackRow {
    let sum = |micro: fn(&CentreCost) -> u64| costs.iter().map(micro).fold(0, u64::saturating_add);
    let usage_micro = sum(|cost| cost.usage_micro);
    let idle_micro = sum(|cost| cost.shared.idle_micro);
    let platform_micro = sum(|cost| cost.shared.platform_micro);
    ChargebackRow {
        cost_centre: cost_centre.unwrap_or_default().to_owned(),
        gpu_us: milli_to_gpu_us(costs.iter().map(|cost| cost.gpu_milli_us).sum()),
        discount_micro: sum(|cost| cost.discount_micro),
        usage_micro,
        idle_micro,
        platform_micro,
        total_micro: usage_micro
            .saturating_add(idle_micro)
            .saturating_add(platform_micro),
    }
}
