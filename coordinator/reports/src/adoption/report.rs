//! The report of one period, as the API returns it and the renderers take it.

use super::HOUR_US;
use super::counts::AdoptionCounts;
use super::facts::ReportInput;
use super::figures::{AdoptionFigure, FigureSummary};
use super::follow_up::FollowUp;
use super::outside::SERVICE_HOURS;
use super::period::{Period, date_of};
use super::savings::CostAvoided;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The adoption report of a week or a quarter.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PeriodReport {
    /// The period: `2026-W51` or `2026-Q4`.
    pub period: String,
    /// Its first day.
    pub first_day: String,
    /// Its last day, or today while it is in progress.
    pub last_day: String,
    /// Time zone of days and weeks.
    pub time_zone: String,
    /// Whether the period has not ended yet.
    pub in_progress: bool,
    /// The five figures.
    pub figures: Vec<FigureSummary>,
    /// What was counted in the period.
    pub counts: AdoptionCounts,
    /// What was counted in the period before.
    pub previous: AdoptionCounts,
    /// The last 12 weeks, or all weeks of the quarter, oldest first.
    pub trend: Vec<AdoptionCounts>,
    /// Engineers who are not on the platform. Absent in the report of a quarter.
    pub follow_up: Option<FollowUp>,
    /// Cost that the platform avoided. Absent in the report of a week.
    pub cost_avoided: Option<CostAvoided>,
    /// Whether the database lacks records of the reported time, so that the figures may be wrong.
    pub incomplete: bool,
}

/// The time from which the report of a period needs runs and GPU use.
pub fn input_since_us(period: &Period) -> u64 {
    let periods = period.trend().into_iter().chain([period.previous()]);
    let starts = periods.map(|one| one.range().start.min(one.recent().start));
    // A stretch that is cut off here is a service before any reported week begins, as the whole one is.
    let start_us = starts.min().unwrap_or(0);
    start_us.saturating_sub(SERVICE_HOURS * HOUR_US)
}

impl PeriodReport {
    /// Computes the report. The caller adds `cost_avoided` and `incomplete`, which other sources have.
    pub fn of(facts: &ReportInput, period: &Period, with_names: bool) -> Self {
        let (range, zone) = (period.range(), period.zone());
        let count = |period: &Period| AdoptionCounts::of(facts, period);
        let (counts, previous) = (count(period), count(&period.previous()));
        Self {
            period: period.label(),
            first_day: date_of(range.start, zone).to_string(),
            last_day: date_of(facts.now_us.min(range.end - 1), zone).to_string(),
            time_zone: zone.iana_name().unwrap_or("UTC").to_owned(),
            in_progress: facts.now_us < range.end,
            figures: AdoptionFigure::ALL
                .map(|figure| figure.summary(&counts, &previous))
                .into(),
            counts,
            previous,
            trend: period.trend().iter().map(count).collect(),
            follow_up: (!period.is_quarter()).then(|| FollowUp::of(facts, period, with_names)),
            cost_avoided: None,
            incomplete: false,
        }
    }

    /// `Platform Adoption Report - 2026-W51`.
    pub fn title(&self) -> String {
        format!("Platform Adoption Report - {}", self.period)
    }

    /// The line below the title.
    pub(super) fn subtitle(&self) -> String {
        let mut text = format!(
            "{} to {}, {}.",
            self.first_day, self.last_day, self.time_zone
        );
        if self.in_progress {
            text.push_str(" The period is in progress.");
        }
        if self.incomplete {
            text.push_str(
                " Some records for this period are missing, so the figures may be wrong.",
            );
        }
        text
    }

    pub(super) fn change_heading(&self) -> &'static str {
        match self.period.contains('Q') {
            true => "Quarter-over-Quarter",
            false => "Week-over-Week",
        }
    }
}
