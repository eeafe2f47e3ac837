//! Renders the adoption report as CSV, one row per week. Contains no names or user-supplied text.

use super::counts::AdoptionCounts;
use super::figures::AdoptionFigure;
use super::hours;
use super::report::PeriodReport;

const HEADING: &str = "period,user_adoption_percent,active_engineers,engineers,\
    deployment_adoption_percent,platform_deployments,all_deployments,\
    experiment_adoption_percent,logged_experiments,all_experiments,\
    median_first_deployment_hours,worst_first_deployment_hours,first_deployments,\
    help_per_person_week,help_requests,active_person_weeks";

/// Renders one row per trend week, plus a total row in a quarterly report. Missing values are empty fields.
pub fn csv(report: &PeriodReport) -> String {
    let quarter = Some(&report.counts).filter(|counts| !report.trend.contains(counts));
    let rows: String = report.trend.iter().chain(quarter).map(row).collect();
    format!("{HEADING}\r\n{rows}")
}

fn row(counts: &AdoptionCounts) -> String {
    let decimal = |value: Option<f64>| value.map(|value| format!("{value:.2}")).unwrap_or_default();
    let [users, deployments, experiments, median, help] =
        AdoptionFigure::ALL.map(|figure| decimal(figure.value(counts)));
    let cells = [
        counts.period.clone(),
        users,
        counts.active_engineers.to_string(),
        counts.engineers.to_string(),
        deployments,
        counts.platform_deployments.to_string(),
        counts.all_deployments().to_string(),
        experiments,
        counts.logged_experiments.to_string(),
        counts.all_experiments().to_string(),
        median,
        decimal(counts.worst_first_deployment_us.map(hours)),
        counts.first_deployments.to_string(),
        help,
        counts.all_help_requests().to_string(),
        counts.active_person_weeks.to_string(),
    ];
    cells.join(",") + "\r\n"
}
