//! Renders the adoption report as Markdown that is also readable as plain text.

use super::figures::AdoptionFigure;
use super::follow_up::FollowUp;
use super::report::PeriodReport;

const TREND_HEADING: [&str; 6] = [
    "Week",
    "Users",
    "Deployments",
    "Experiments",
    "First deployment",
    "Help",
];

/// Escapes Markdown syntax and replaces control characters with spaces.
fn escape(text: &str) -> String {
    let mut safe = String::new();
    for ch in text.chars() {
        if "\\`*_[]<>|~&".contains(ch) {
            safe.push('\\');
        }
        safe.push(if ch.is_control() { ' ' } else { ch });
    }
    safe
}

fn section(heading: &str, lines: impl IntoIterator<Item = String>) -> String {
    let lines: Vec<String> = lines.into_iter().collect();
    format!("\n### {heading}\n\n{}\n", lines.join("\n"))
}

pub fn markdown(report: &PeriodReport) -> String {
    let mut text = format!("## {}\n\n{}\n", report.title(), report.subtitle());
    let figures = || report.figures.iter();
    let summary = figures().map(|one| {
        let value = one.figure.format_value(&report.counts);
        format!(
            "- {}: {} {}; {}",
            one.figure.name(),
            value.as_deref().unwrap_or("not measured"),
            one.figure.detail(&report.counts),
            one.target_status(),
        )
    });
    text += &section("Summary", summary);
    let changes = figures().map(|one| format!("- {}: {}", one.figure.name(), one.change_text()));
    text += &section(report.change_heading(), changes);
    if let Some(follow_up) = &report.follow_up {
        text += &section(
            "Follow-up Required",
            people(follow_up, report.counts.engineers),
        );
    }
    if let Some(avoided) = &report.cost_avoided {
        let parts = avoided
            .parts()
            .map(|(name, how)| format!("- {name}: {}", escape(&how)));
        let total = format!("- Total: {}", escape(&avoided.total()));
        text += &section("Cost Avoided", [total].into_iter().chain(parts));
    }
    text += &section("Trend", trend(report));
    let methods = figures().map(|one| format!("- {}: {}", one.figure.name(), one.method));
    text + &section("Method", methods)
}

fn people(follow_up: &FollowUp, engineers: u64) -> Vec<String> {
    let mut lines = vec![follow_up.intro(engineers)];
    let people = follow_up.people.as_deref().unwrap_or_default();
    if !people.is_empty() {
        lines.push(String::new());
    }
    for person in people {
        lines.push(format!(
            "- {}: {}",
            escape(&person.label()),
            escape(&person.activity_summary())
        ));
    }
    if let Some(unlinked) = follow_up.unlinked_text() {
        lines.extend([String::new(), escape(&unlinked)]);
    }
    lines
}

fn trend(report: &PeriodReport) -> Vec<String> {
    let widths = TREND_HEADING.map(|heading| heading.len().max("2026-W51".len()));
    let row = |cells: &[String]| {
        let cells = cells.iter().zip(widths);
        let cells: Vec<String> = cells
            .map(|(cell, width)| format!("{cell:>width$}"))
            .collect();
        format!("| {} |", cells.join(" | "))
    };
    let mut lines = vec![
        row(&TREND_HEADING.map(str::to_owned)),
        row(&widths.map(|width| format!("{}:", "-".repeat(width - 1)))),
    ];
    for week in &report.trend {
        let values = AdoptionFigure::ALL
            .map(|figure| figure.format_value(week).unwrap_or_else(|| "-".to_owned()));
        lines.push(row(&[std::slice::from_ref(&week.period), &values].concat()));
    }
    lines
}
