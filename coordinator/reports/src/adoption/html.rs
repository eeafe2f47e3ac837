//! Renders the adoption report as a self-contained HTML page without scripts, for email and print.

use super::counts::AdoptionCounts;
use super::figures::{AdoptionFigure, FigureSummary};
use super::follow_up::FollowUp;
use super::report::PeriodReport;

const STYLE: &str = include_str!("page.css");
/// Edges of the plot area within the 340 by 76 SVG view box.
const LEFT: f64 = 38.0;
const RIGHT: f64 = 334.0;
const TOP: f64 = 7.0;
const BOTTOM: f64 = 60.0;

fn escape(text: &str) -> String {
    let text = text.replace(char::is_control, " ").replace('&', "&amp;");
    text.replace('<', "&lt;").replace('>', "&gt;")
}

fn list<'a>(items: impl IntoIterator<Item = (&'a str, String)>) -> String {
    let item = |(name, text): (&str, String)| {
        format!("<li><b>{}</b>: {}</li>\n", escape(name), escape(&text))
    };
    let items: String = items.into_iter().map(item).collect();
    format!("<ul>\n{items}</ul>\n")
}

pub fn html(report: &PeriodReport) -> String {
    let (title, subtitle) = (escape(&report.title()), escape(&report.subtitle()));
    let figures = || report.figures.iter();
    let mut body = "<h2>Summary</h2>\n".to_owned();
    body.extend(figures().map(|summary| figure(summary, report)));
    body += &format!("<h2>{}</h2>\n", report.change_heading());
    body += &list(figures().map(|one| (one.figure.name(), one.change_text())));
    if let Some(follow_up) = &report.follow_up {
        body += &people(follow_up, report.counts.engineers);
    }
    if let Some(avoided) = &report.cost_avoided {
        body += &format!("<h2>Cost Avoided: {}</h2>\n", escape(&avoided.total()));
        body += &list(avoided.parts());
    }
    let methods = list(figures().map(|one| (one.figure.name(), one.method.clone())));
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <title>{title}</title>\n<style>\n{STYLE}</style>\n\
         <h1>{title}</h1>\n<p class=\"quiet\">{subtitle}</p>\n{body}\
         <h2>Method</h2>\n<div class=\"method\">{methods}</div>\n</html>\n"
    )
}

fn figure(summary: &FigureSummary, report: &PeriodReport) -> String {
    let figure = summary.figure;
    let value = match figure.format_value(&report.counts) {
        Some(value) => format!("<strong>{value}</strong>"),
        None => "not measured".to_owned(),
    };
    let class = summary
        .met
        .map_or("quiet", |met| if met { "met" } else { "missed" });
    format!(
        "<div class=\"figure\"><div><p><b>{}</b>: {value} {}</p><p class=\"{class}\">{}</p></div>\n{}</div>\n",
        figure.name(),
        figure.detail(&report.counts),
        escape(&summary.target_status()),
        chart(figure, &report.trend),
    )
}

fn people(follow_up: &FollowUp, engineers: u64) -> String {
    let mut text = format!(
        "<h2>Follow-up Required</h2>\n<p>{}</p>\n",
        follow_up.intro(engineers)
    );
    if let Some(people) = &follow_up.people {
        let names: Vec<String> = people.iter().map(|person| person.label()).collect();
        let summaries = people.iter().map(|person| person.activity_summary());
        text += &list(names.iter().map(String::as_str).zip(summaries));
    }
    if let Some(unlinked) = follow_up.unlinked_text() {
        text += &format!("<p>{}</p>\n", escape(&unlinked));
    }
    text
}

/// Draws a zero-based SVG line chart with a dashed target line. Weeks without a value leave a gap.
fn chart(figure: AdoptionFigure, weeks: &[AdoptionCounts]) -> String {
    let values: Vec<Option<f64>> = weeks.iter().map(|week| figure.value(week)).collect();
    let highest = values
        .iter()
        .copied()
        .chain([figure.target_value()])
        .flatten()
        .fold(0.1, f64::max);
    let (top, unit) = match figure {
        _ if figure.is_percent() => (100.0, "%"),
        AdoptionFigure::FirstDeployment => (highest.ceil(), "h"),
        _ => ((highest * 10.0).ceil() / 10.0, ""),
    };
    let y = |value: f64| BOTTOM - (BOTTOM - TOP) * value / top;
    let level = |value: f64, class: &str| {
        format!(
            "<line class=\"{class}\" x1=\"{LEFT}\" x2=\"{RIGHT}\" y1=\"{0:.1}\" y2=\"{0:.1}\"/>",
            y(value)
        )
    };
    let label = |x: f64, y: f64, anchor: &str, text: &str| {
        format!(
            "<text x=\"{x}\" y=\"{y}\" text-anchor=\"{anchor}\">{}</text>",
            escape(text)
        )
    };
    let mut marks = level(0.0, "axis") + &level(top, "axis");
    marks.extend(figure.target_value().map(|target| level(target, "target")));
    marks += &label(LEFT - 6.0, TOP + 3.0, "end", &format!("{top}{unit}"));
    marks += &label(LEFT - 6.0, BOTTOM + 3.0, "end", "0");
    if let (Some(first), Some(last)) = (weeks.first(), weeks.last()) {
        marks += &label(LEFT, BOTTOM + 14.0, "start", &first.period);
        marks += &label(RIGHT, BOTTOM + 14.0, "end", &last.period);
    }
    let step = (RIGHT - LEFT) / (weeks.len().max(2) - 1) as f64;
    let (mut path, mut pen) = (String::new(), 'M');
    for (index, (week, value)) in weeks.iter().zip(values).enumerate() {
        let Some(value) = value else {
            pen = 'M';
            continue;
        };
        let (x, y) = (LEFT + step * index as f64, y(value));
        path += &format!("{pen}{x:.1} {y:.1}");
        pen = 'L';
        marks += &format!(
            "<circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"2.5\"><title>{}: {} {}</title></circle>",
            escape(&week.period),
            figure.format_value(week).unwrap_or_default(),
            figure.detail(week),
        );
    }
    format!(
        "<svg viewBox=\"0 0 340 76\" role=\"img\" aria-label=\"{} by week\">{marks}<path d=\"{path}\"/></svg>",
        figure.name()
    )
}
