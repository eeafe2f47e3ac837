//! `platform deployments drift`: reports input columns that have drifted from the training data. Each replica computes
//! a population stability index (PSI) per column, and the report shows the highest across replicas.

use super::release::{path, select_release};
use cli_client::Client;
use cli_output::Printer;
use cli_output::failure::{Failure, Outcome, exit};
use cli_views::{ColumnDrift, Drift};
use platform_proto::http::{DeploymentView, MetricLatest, TrackedRun};
use std::collections::BTreeMap;
use std::path::Path;

/// Thresholds of the population stability index (PSI), a drift score, from N. Siddiqi, Credit Risk Scorecards (2006).
const PSI_WATCH_THRESHOLD: f64 = 0.1;
const PSI_DRIFT_THRESHOLD: f64 = 0.25;

/// Prefix of each column's drift score metric. Must match the metric names in the SDK's `drift_monitor.py`.
const PSI_METRIC_PREFIX: &str = "drift/psi/";
const STATISTICAL_TESTS: [&str; 4] = [
    "kolmogorov_smirnov",
    "chi_squared",
    "wasserstein",
    "jensen_shannon",
];

/// Prints the drift metrics of the live replicas, and optionally writes them as an HTML page.
pub async fn show(
    client: &Client,
    printer: &Printer,
    name: &str,
    version: Option<u64>,
    page: Option<&Path>,
) -> Outcome {
    let deployment: DeploymentView = client.get(&path(name)).await?;
    let release = select_release(&deployment, version)?;
    let mut replicas = Vec::new();
    for run in &release.runs {
        match client
            .get::<TrackedRun>(&format!("/v1/tracking/{run}"))
            .await
        {
            Ok(tracked) => replicas.push((run.clone(), tracked.metrics)),
            // Skip a replica that has just started and has no metrics yet.
            Err(failure) if failure.exit == exit::NOT_FOUND => {}
            Err(failure) => return Err(failure),
        }
    }
    let drift = Drift {
        model: deployment.model.clone(),
        version: release.version,
        columns: merge_replicas(&replicas),
    };
    if let Some(page) = page {
        std::fs::write(page, cli_views::drift_page(&drift)).map_err(|error| {
            Failure::error(format!("failed to write {}: {error}", page.display()))
                .hint("set --html to a path in a writable folder")
        })?;
        printer.note(&format!("written to {}", page.display()));
    }
    printer.finish(&drift, |paint| cli_views::drift(&drift, paint))
}

/// Returns each column's highest PSI across replicas, and the drift test statistic that was logged with that PSI.
fn merge_replicas(replicas: &[(String, BTreeMap<String, MetricLatest>)]) -> Vec<ColumnDrift> {
    let mut columns: BTreeMap<&str, ColumnDrift> = BTreeMap::new();
    for (run, metrics) in replicas {
        for (key, index) in metrics {
            let Some(column) = key.strip_prefix(PSI_METRIC_PREFIX) else {
                continue;
            };
            let existing = columns.get(column);
            if existing.is_some_and(|existing| existing.psi.total_cmp(&index.value).is_ge()) {
                continue;
            }
            let test = STATISTICAL_TESTS.into_iter().find_map(|test| {
                let statistic = metrics.get(&format!("drift/{test}/{column}"))?;
                (statistic.step == index.step).then_some((test, statistic.value))
            });
            let column_drift = ColumnDrift {
                column: column.to_owned(),
                psi: index.value,
                test: test.map(|(test, _)| test),
                figure: test.map(|(_, statistic)| statistic),
                verdict: verdict(index.value),
                run: run.clone(),
                // Convert to microseconds: drift metrics store a Unix time in seconds in their `step` field.
                at_us: u64::try_from(index.step)
                    .unwrap_or(0)
                    .saturating_mul(1_000_000),
            };
            columns.insert(column, column_drift);
        }
    }
    let mut columns: Vec<ColumnDrift> = columns.into_values().collect();
    columns.sort_by(|one, other| other.psi.total_cmp(&one.psi));
    columns
}

fn verdict(index: f64) -> &'static str {
    if index < PSI_WATCH_THRESHOLD {
        "steady"
    } else if index < PSI_DRIFT_THRESHOLD {
        "watch"
    } else {
        "moved"
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cli_output::Paint;

    fn replica(
        run: &str,
        metrics: &[(&str, i64, f64)],
    ) -> (String, BTreeMap<String, MetricLatest>) {
        let metrics = metrics.iter().map(|(key, step, value)| {
            let latest = MetricLatest {
                step: *step,
                value: *value,
                count: 1,
            };
            ((*key).to_owned(), latest)
        });
        (run.to_owned(), metrics.collect())
    }

    fn sample_drift() -> Drift {
        let replicas = [
            replica(
                "run-7",
                &[
                    ("drift/moved", 1_766_000_060, 1.0),
                    ("drift/psi/income", 1_766_000_060, 1.372),
                    ("drift/kolmogorov_smirnov/income", 1_766_000_000, 0.4),
                    ("drift/wasserstein/income", 1_766_000_060, 1.91),
                    ("drift/psi/age", 1_766_000_060, 0.004),
                    ("drift/wasserstein/age", 1_766_000_060, 0.03),
                    ("drift/psi/<b>city</b>", 1_766_000_060, 0.1),
                    ("drift/chi_squared/<b>city</b>", 1_766_000_060, 0.00002),
                ],
            ),
            replica(
                "run-8",
                &[
                    ("drift/psi/income", 1_766_000_030, 0.2),
                    ("drift/psi/age", 1_766_000_030, 0.031),
                    ("drift/kolmogorov_smirnov/age", 1_766_000_030, 0.61),
                ],
            ),
        ];
        Drift {
            model: "loans".to_owned(),
            version: 3,
            columns: merge_replicas(&replicas),
        }
    }

    #[test]
    fn reports_largest_drift_across_replicas() {
        insta::assert_snapshot!(cli_views::drift(&sample_drift(), Paint::default()));
        insta::assert_json_snapshot!(sample_drift());
    }

    #[test]
    fn html_report_is_self_contained_and_escapes_column_names() {
        let page = cli_views::drift_page(&sample_drift());
        assert!(!page.contains("<script") && !page.contains("<b>") && !page.contains("http"));
        insta::assert_snapshot!(page);
    }

    #[test]
    fn empty_drift_report_explains_its_prerequisites() {
        let drift = Drift {
            columns: Vec::new(),
            ..sample_drift()
        };
        insta::assert_snapshot!(cli_views::drift(&drift, Paint::default()));
    }
}
