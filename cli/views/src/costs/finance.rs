//! Renders and exports chargeback reports and the price history.

use cli_output::Paint;
use cli_output::amounts::{gpu_hours, money, money_figure};
use cli_output::sheet::{Cell, Sheet};
use cli_output::tables::{plain, ranked_table, table};
use platform_proto::http::{
    ChargebackReport, ChargebackRow, CostReport, CostRow, PolicyView, PriceHistory, SharedCost,
    exact_amount,
};
use platform_spec::Zone;

pub(crate) const US_PER_MICRO_HOUR: u64 = 3_600;

fn describe_rule(rule: SharedCost) -> &'static str {
    match rule {
        SharedCost::Keep => "are not charged to cost centres",
        SharedCost::Usage => "are spread in proportion to usage",
        SharedCost::Even => "are spread evenly over the cost centres",
    }
}

/// Returns the finance rows of `platform policy show`. Unset values are empty.
pub(crate) fn finance_policy(policy: &PolicyView) -> [(&'static str, String); 3] {
    let finance = policy.finance.clone().unwrap_or_default();
    let discounts = finance.discounts.iter();
    let discounts =
        discounts.map(|(selector, percent)| format!("{}  {percent} %\n", plain(selector)));
    let centres = finance.cost_centres.iter();
    let centres =
        centres.map(|(selector, centre)| format!("{}  {}\n", plain(selector), plain(centre)));
    let shared = policy.finance.as_ref().map(|finance| {
        let overhead = money(finance.platform_cost_micro, &policy.currency);
        format!(
            "idle GPU costs and a monthly overhead of {overhead} {}",
            describe_rule(finance.shared_cost)
        )
    });
    [
        ("discounts", discounts.collect()),
        ("cost centres", centres.collect()),
        ("shared cost", shared.unwrap_or_default()),
    ]
}

/// Renders `platform cost --format spreadsheet`.
pub fn cost_sheet(report: &CostReport) -> Sheet {
    let heading = [
        &report.by,
        "runs",
        "gpu_hours",
        "cost",
        "currency",
        "gpu_us",
        "cost_micro",
    ];
    let row = |row: &CostRow| {
        vec![
            Cell::Text(row.key.clone()),
            Cell::Integer(row.runs),
            Cell::Micro(row.gpu_us / US_PER_MICRO_HOUR),
            Cell::Micro(row.cost_micro),
            Cell::Text(report.currency.clone()),
            Cell::Integer(row.gpu_us),
            Cell::Integer(row.cost_micro),
        ]
    };
    Sheet {
        heading: heading.map(str::to_owned).into(),
        rows: report.rows.iter().map(row).collect(),
    }
}

/// Labels the rows for cost centres and unallocated shared cost. Parentheses set built-in labels apart from real names.
fn centres(report: &ChargebackReport) -> impl Iterator<Item = (&str, &ChargebackRow)> {
    let unallocated =
        Some(("(platform)", &report.kept)).filter(|(_, unallocated)| unallocated.total_micro > 0);
    let rows = report
        .rows
        .iter()
        .map(|row| match row.cost_centre.as_str() {
            "" => ("(none)", row),
            name => (name, row),
        });
    rows.chain(unallocated)
}

fn amounts(row: &ChargebackRow) -> [u64; 5] {
    [
        row.discount_micro,
        row.usage_micro,
        row.idle_micro,
        row.platform_micro,
        row.total_micro,
    ]
}

/// Renders `platform cost chargeback`: a month's costs by cost centre.
pub fn chargeback(report: &ChargebackReport, zone: &Zone, paint: Paint) -> String {
    let heading = [
        ("cost centre", 0),
        ("GPU hours", 3),
        ("saved", 6),
        ("usage", 2),
        ("idle GPUs", 4),
        ("platform", 5),
        ("total", 1),
    ];
    let column_count = if report.shared_cost.is_some() {
        heading.len()
    } else {
        4
    };
    let rows = centres(report)
        .chain([("total", &report.total)])
        .map(|(name, row)| {
            let cells = [plain(name), gpu_hours(row.gpu_us)].into_iter();
            cells
                .chain(amounts(row).map(money_figure))
                .take(column_count)
                .collect()
        });
    let shared = match report.shared_cost {
        Some(rule) => format!(
            "idle GPUs and the platform's own cost {}",
            describe_rule(rule)
        ),
        None => "excludes shared costs, which only platform administrators can see".to_owned(),
    };
    format!(
        "{}in {}, from {} to {}{}\n{shared}\n",
        ranked_table(&heading[..column_count], rows.collect(), paint),
        plain(&report.currency),
        zone.text(report.since_us),
        zone.text(report.until_us),
        if report.finished {
            ""
        } else {
            "; the month is not over"
        },
    )
}

/// Builds the spreadsheet export of `platform cost chargeback`.
pub fn chargeback_sheet(report: &ChargebackReport) -> Sheet {
    let heading =
        "month cost_centre gpu_hours saved usage idle platform total currency total_micro";
    let rows = centres(report).map(|(name, row)| {
        let mut cells = vec![
            Cell::Text(report.month.clone()),
            Cell::Text(name.to_owned()),
            Cell::Micro(row.gpu_us / US_PER_MICRO_HOUR),
        ];
        cells.extend(amounts(row).map(Cell::Micro));
        cells.extend([
            Cell::Text(report.currency.clone()),
            Cell::Integer(row.total_micro),
        ]);
        cells
    });
    Sheet {
        heading: heading.split(' ').map(str::to_owned).collect(),
        rows: rows.collect(),
    }
}

/// Renders `platform cost prices`.
pub fn price_history(history: &PriceHistory, zone: &Zone, paint: Paint) -> String {
    let until = |until_us: Option<u64>| until_us.map_or_else(|| "-".to_owned(), |us| zone.text(us));
    let prices = history.prices.iter().map(|price| {
        let figure = exact_price(price.price_micro);
        vec![
            price
                .gpu_model
                .as_deref()
                .map_or_else(|| "any other".to_owned(), plain),
            format!("{figure} {}", plain(&price.currency)),
            zone.text(price.from_us),
            until(price.until_us),
        ]
    });
    let text = table(
        &["GPU", "per hour", "from", "until"],
        prices.collect(),
        paint,
    );
    if history.discounts.is_empty() {
        return text;
    }
    let discounts = history.discounts.iter().map(|discount| {
        vec![
            plain(&discount.runs_of),
            format!("{} %", discount.percent),
            zone.text(discount.from_us),
            until(discount.until_us),
        ]
    });
    let discounts = table(
        &["runs of", "applies to", "from", "until"],
        discounts.collect(),
        paint,
    );
    format!("{text}\n{discounts}")
}

/// Formats a price without rounding: 2.125 must not be shown as 2.13.
pub fn exact_price(micro: u64) -> String {
    let exact = exact_amount(micro);
    exact[..exact.trim_end_matches('0').len().max(exact.len() - 4)].to_owned()
}
