//! Renders a deployed model's drift as a table or an HTML report.

use cli_output::Paint;
use cli_output::amounts::metric;
use cli_output::tables::{escape_markup, plain, ranked_table};
use serde::Serialize;
use std::fmt::Write as _;

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Drift {
    pub model: String,
    pub version: u64,
    /// Drift per column, largest first.
    pub columns: Vec<ColumnDrift>,
}

/// Drift of one data column, as measured by the replica that saw the most drift in that column.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ColumnDrift {
    pub column: String,
    /// Population stability index: how much the column's distribution in requests differs from the training data.
    pub psi: f64,
    /// Statistical test, chosen by sample size.
    pub test: Option<&'static str>,
    /// Test result: a p-value or a distance.
    pub figure: Option<f64>,
    /// Drift level: `steady`, `watch` or `moved`.
    pub verdict: &'static str,
    /// Run ID of the replica that measured the drift.
    pub run: String,
    pub at_us: u64,
}

const HEADING: [&str; 4] = ["column", "PSI", "test", "verdict"];

const NO_DATA_MESSAGE: &str = "no drift data yet: register the model with reference=, send it at least 200 rows, and wait a minute";

/// Inline CSS, so that the report works offline.
const STYLE: &str = "body{font:16px/1.5 system-ui,sans-serif;margin:3rem auto;max-width:50rem;padding:0 1rem;\
color:#222;background:#fff}table{border-collapse:collapse;width:100%}th,td{text-align:left;padding:.4rem .8rem \
.4rem 0;border-bottom:1px solid #ddd}.moved{color:#b00020;font-weight:600}.watch{color:#8a5a00}.steady{color:#2e6b34}";

/// Renders `platform deployments drift`.
pub fn drift(drift: &Drift, paint: Paint) -> String {
    if drift.columns.is_empty() {
        return format!("{NO_DATA_MESSAGE}\n");
    }
    let rows = drift.columns.iter().map(|column| cells(column).to_vec());
    let heading: Vec<_> = HEADING.into_iter().zip([0, 2, 3, 1]).collect();
    ranked_table(&heading, rows.collect(), paint)
}

fn cells(column: &ColumnDrift) -> [String; 4] {
    let test = column
        .test
        .zip(column.figure)
        .map(|(test, figure)| match test {
            "kolmogorov_smirnov" => format!("Kolmogorov-Smirnov {}", p_value(figure)),
            "chi_squared" => format!("chi-squared {}", p_value(figure)),
            "wasserstein" => format!("Wasserstein {}", metric(figure)),
            _ => format!("Jensen-Shannon {}", metric(figure)),
        });
    [
        plain(&column.column),
        format!("{:.3}", column.psi),
        test.unwrap_or_default(),
        column.verdict.to_owned(),
    ]
}

fn p_value(figure: f64) -> String {
    if figure < 0.001 {
        "p < 0.001".to_owned()
    } else {
        format!("p {figure:.3}")
    }
}

/// Renders the drift report as a standalone HTML page without scripts.
pub fn drift_page(drift: &Drift) -> String {
    let title = format!("{} v{}", escape_markup(&drift.model), drift.version);
    let mut page = format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n<title>Drift of {title}</title>\n\
         <style>{STYLE}</style>\n<h1>Drift of {title}</h1>\n"
    );
    if drift.columns.is_empty() {
        let _ = writeln!(page, "<p>{}", escape_markup(NO_DATA_MESSAGE));
        return page;
    }
    page.push_str(
        "<p>Recent inputs and predictions, compared with the training data. The population stability index \
         (PSI) measures the drift of a column: below 0.1 is steady, and 0.25 or more is significant.\n<table>\n<tr>",
    );
    for title in HEADING {
        let _ = write!(page, "<th>{title}");
    }
    page.push('\n');
    for column in &drift.columns {
        let _ = write!(page, "<tr class=\"{}\">", column.verdict);
        for cell in cells(column) {
            let _ = write!(page, "<td>{}", escape_markup(&cell));
        }
        page.push('\n');
    }
    page.push_str("</table>\n");
    page
}
