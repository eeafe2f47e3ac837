//! The cost report, as a table and as CSV.

use cli_output::Paint;
use cli_output::amounts::{gpu_hours, money, money_figure, utc_timestamp};
use cli_output::tables::{csv_cell, plain, ranked_table};
use platform_proto::http::*;
use platform_spec::{HostResource, Zone};

/// Renders `platform cost`.
pub fn cost(report: &CostReport, zone: &Zone, paint: Paint) -> String {
    let line = |row: &CostRow, key: &str| {
        vec![
            key.to_owned(),
            row.runs.to_string(),
            gpu_hours(row.gpu_us),
            money_figure(row.cost_micro),
        ]
    };
    let mut rows: Vec<Vec<String>> = report
        .rows
        .iter()
        .map(|row| {
            line(
                row,
                &if row.key.is_empty() {
                    "(none)".to_owned()
                } else {
                    plain(&row.key)
                },
            )
        })
        .collect();
    rows.push(line(&report.total, "total"));
    let cost = format!("cost ({})", report.currency);
    let mut text = ranked_table(
        &[
            (report.by.as_str(), 0),
            ("runs", 3),
            ("GPU hours", 2),
            (cost.as_str(), 1),
        ],
        rows,
        paint,
    );
    if let Some(part) = &report.node_overhead {
        text.push_str(&overhead_note(
            "the total",
            part.gpu_us,
            part.cost_micro,
            &report.currency,
        ));
    }
    if !report.rows.is_empty() && report.rows.iter().all(|row| row.key.is_empty()) {
        let by = plain(&report.by);
        let flag = match report.by.as_str() {
            "model" => "--model NAME".to_owned(),
            _ => format!("--tag {}=VALUE", by.strip_prefix("tag:").unwrap_or(&by)),
        };
        text.push_str(&format!(
            "no run in this period was submitted with {flag}\n"
        ));
    }
    if let Some(callers) = &report.callers {
        for (title, shares) in [
            ("language models, split by tokens", &callers.shares),
            (
                "your share of other tenants' models, which is not in the total",
                &callers.elsewhere,
            ),
        ] {
            if !shares.is_empty() {
                text.push_str(&format!(
                    "\n{title}\n{}",
                    caller_table(shares, &cost, paint)
                ));
            }
        }
    }
    if !report.rates.is_empty() {
        let rates = report
            .rates
            .iter()
            .map(|rate| {
                let (price, hours) = match HostResource::from_sku(&rate.gpu_model) {
                    Some(_) => (
                        super::finance::exact_price(rate.price_micro),
                        "-".to_owned(),
                    ),
                    None => (money_figure(rate.price_micro), gpu_hours(rate.gpu_us)),
                };
                vec![
                    plain(&rate.gpu_model),
                    price,
                    hours,
                    money_figure(rate.cost_micro),
                ]
            })
            .collect();
        text.push_str("\nat these prices\n");
        text.push_str(&ranked_table(
            &[
                ("GPU", 0),
                ("per hour", 2),
                ("GPU hours", 3),
                (cost.as_str(), 1),
            ],
            rates,
            paint,
        ));
        text.push('\n');
    }
    let [since, until] = [report.since_us, report.until_us].map(|at_us| match zone.is_utc() {
        true => utc_timestamp(at_us),
        false => zone.text(at_us),
    });
    text.push_str(&format!("from {since} to {until}\n"));
    if report.simulated {
        text.push_str("includes runs on simulated devices\n");
    }
    text
}

fn caller_table(shares: &[CallerCost], cost_heading: &str, paint: Paint) -> String {
    let rows = shares.iter().map(|share| {
        let caller = match share.caller.user.as_str() {
            "" => share.caller.tenant.clone(),
            user => format!("{user}@{}", share.caller.tenant),
        };
        vec![
            plain(&share.caller.model),
            plain(&caller),
            share.counts.total().to_string(),
            gpu_hours(share.gpu_us),
            money_figure(share.cost_micro),
        ]
    });
    let columns = [
        ("model", 0),
        ("caller", 0),
        ("tokens", 2),
        ("GPU hours", 3),
        (cost_heading, 1),
    ];
    ranked_table(&columns, rows.collect(), paint)
}

/// Says how much of a figure is the overhead of provisioned nodes.
pub(super) fn overhead_note(figure: &str, gpu_us: u64, cost_micro: u64, currency: &str) -> String {
    format!(
        "{figure} includes {} of node overhead: {} GPU hours of provisioned nodes that no run used\n",
        money(cost_micro, currency),
        gpu_hours(gpu_us)
    )
}

/// Renders `platform cost --format csv` (RFC 4180, exact amounts). Scripts depend on the header, so keep it stable.
pub fn cost_csv(report: &CostReport) -> String {
    let mut text = format!(
        "{},runs,gpu_us,cost_micro,currency\r\n",
        csv_cell(&report.by)
    );
    for row in &report.rows {
        text.push_str(&format!(
            "{},{},{},{},{}\r\n",
            csv_cell(&row.key),
            row.runs,
            row.gpu_us,
            row.cost_micro,
            csv_cell(&report.currency)
        ));
    }
    text
}
