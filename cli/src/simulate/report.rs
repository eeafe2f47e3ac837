//! Renders `platform simulate --history`: each tenant's actual results next to the simulated results.

use super::assumptions::with_assumptions;
use cli_output::{Paint, amounts, tables};
use coordinator_simulation::history::{
    Calibration, Comparison, OrderResult, PeriodStats, TenantComparison,
};
use platform_spec::duration;
use serde::Serialize;
use std::collections::BTreeMap;

/// Output of `platform simulate --history`.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Report {
    pub since_us: u64,
    pub until_us: u64,
    pub currency: String,
    pub capacity_milli: u64,
    /// Number of runs that were already queued or running when the replayed period began.
    pub carried_over: usize,
    #[serde(flatten)]
    pub comparison: Comparison,
    /// Rejected runs by reason. When simulating proposed quotas, omits runs that the current quotas also reject.
    pub refusals: BTreeMap<String, usize>,
    /// Accuracy of the estimated start times of queued runs, under the current quotas.
    pub calibration: Calibration,
    /// Replay speed as a multiple of real time, measured without start estimates.
    pub times_real_time: f64,
    /// Queue order of the replay with the current settings. Names each pool if they differ.
    pub order: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proposed_order: Option<String>,
    /// What each order would have given, under the current quotas.
    pub orders: Vec<OrderResult>,
    pub assumptions: &'static [&'static str],
}

pub fn comparison(report: &Report, paint: Paint) -> String {
    let order = match &report.proposed_order {
        Some(proposed) if *proposed != report.order => {
            format!("{}; proposed: {proposed}", report.order)
        }
        _ => report.order.clone(),
    };
    let header = tables::pairs(&[
        (
            "period",
            format!(
                "{} to {}, {} GPUs",
                amounts::utc_timestamp(report.since_us),
                amounts::utc_timestamp(report.until_us),
                amounts::milli(report.capacity_milli)
            ),
        ),
        ("order", order),
        ("estimates", estimates(&report.calibration)),
    ]);
    let tenants = report.comparison.tenants.iter().flat_map(|tenant| {
        let name = tenant.tenant.clone();
        rows(tenant, name, &report.currency)
    });
    let total = rows(&report.comparison.total, "all".to_owned(), &report.currency);
    let table = tables::ranked_table(
        &[
            ("tenant", 0),
            ("quotas", 1),
            ("runs", 3),
            ("rejected", 5),
            ("unstarted", 6),
            ("mean wait", 2),
            ("p95", 3),
            ("preempted", 4),
            ("GPU hours", 8),
            ("used", 7),
            ("cost", 4),
        ],
        tenants.chain(total).collect(),
        paint,
    );
    let mut text = format!("{}\n\n{table}", header.trim_end());
    text.push_str("\nWith the current quotas and one order in all pools:\n");
    text.push_str(&orders(&report.orders, paint));
    if report.calibration.scored().0 > 0 {
        text.push('\n');
        text.push_str(&leads(&report.calibration, paint));
    }
    for (reason, runs) in &report.refusals {
        text.push_str(&format!("\nrejected {runs}: {reason}\n"));
    }
    with_assumptions(&text, report.assumptions)
}

fn orders(results: &[OrderResult], paint: Paint) -> String {
    let rows = results.iter().map(|result| {
        let suffix = if result.assumes_checkpoints {
            ", with checkpoints"
        } else {
            ""
        };
        vec![
            format!("{}{suffix}", result.order),
            result.total.not_started.to_string(),
            duration(result.total.wait_mean_us),
            duration(result.total.wait_p95_us),
            result.total.preemptions.to_string(),
        ]
    });
    tables::table(
        &["ORDER", "UNSTARTED", "MEAN WAIT", "P95", "PREEMPTED"],
        rows.collect(),
        paint,
    )
}

fn rows(tenant: &TenantComparison, name: String, currency: &str) -> Vec<Vec<String>> {
    let scenarios = [
        ("actual", Some(&tenant.happened)),
        ("current", Some(&tenant.replayed)),
        ("proposed", tenant.proposed.as_ref()),
    ];
    scenarios
        .into_iter()
        .filter_map(|(scenario, figures)| Some((scenario, figures?)))
        .map(|(scenario, figures)| row(&name, scenario, figures, currency))
        .collect()
}

fn row(name: &str, scenario: &str, figures: &PeriodStats, currency: &str) -> Vec<String> {
    vec![
        name.to_owned(),
        scenario.to_owned(),
        figures.runs.to_string(),
        figures.refused.to_string(),
        figures.not_started.to_string(),
        duration(figures.wait_mean_us),
        duration(figures.wait_p95_us),
        figures.preemptions.to_string(),
        amounts::gpu_hours(figures.gpu_us),
        format!("{:.1} %", figures.utilisation * 100.0),
        amounts::money(figures.cost_micro, currency),
    ]
}

fn estimates(calibration: &Calibration) -> String {
    let (scored, within) = calibration.scored();
    if scored == 0 {
        return format!(
            "no estimates to evaluate: {} queued runs had too little history for an estimate",
            calibration.unknown
        );
    }
    format!(
        "{within} of {scored} runs started within the estimated interval ({} %); {} without an estimate",
        within * 100 / scored,
        calibration.unknown
    )
}

fn leads(calibration: &Calibration, paint: Paint) -> String {
    let rows = calibration
        .leads
        .iter()
        .filter(|lead| lead.estimates > 0)
        .map(|lead| {
            vec![
                lead.lead.to_owned(),
                lead.estimates.to_string(),
                format!("{} %", lead.within * 100 / lead.estimates),
                lead.earlier.to_string(),
                lead.later.to_string(),
            ]
        })
        .collect();
    tables::table(
        &["ESTIMATED AHEAD", "ESTIMATES", "WITHIN", "EARLIER", "LATER"],
        rows,
        paint,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use coordinator_simulation::history::{Comparison, LeadTimeBucket};

    #[test]
    fn lists_actual_results_above_simulated_ones() {
        let figures = |wait_s: u64, preemptions| PeriodStats {
            runs: 12,
            refused: 0,
            not_started: 1,
            wait_mean_us: wait_s * 1_000_000,
            wait_p95_us: wait_s * 4_000_000,
            preemptions,
            gpu_us: 36 * 3_600_000_000,
            utilisation: 0.4567,
            cost_micro: 90_000_000,
        };
        let tenant = |name: &str| TenantComparison {
            tenant: name.to_owned(),
            happened: figures(300, 2),
            replayed: figures(290, 2),
            proposed: Some(figures(40, 0)),
        };
        let report = Report {
            since_us: 1_790_000_000_000_000,
            until_us: 1_792_592_000_000_000,
            currency: "EUR".to_owned(),
            capacity_milli: 16_000,
            carried_over: 3,
            comparison: Comparison {
                total: tenant(""),
                tenants: vec![tenant("nlp")],
            },
            refusals: [("a limit of 4 GPUs".to_owned(), 2)].into(),
            calibration: Calibration {
                unknown: 4,
                open: 1,
                leads: vec![LeadTimeBucket {
                    lead: "up to 1 h",
                    estimates: 10,
                    within: 8,
                    earlier: 1,
                    later: 1,
                }],
            },
            times_real_time: 123_456.0,
            order: "fifo".to_owned(),
            proposed_order: Some("shortest-predicted".to_owned()),
            orders: vec![OrderResult {
                order: "least-attained",
                assumes_checkpoints: true,
                total: figures(40, 9),
            }],
            assumptions: &["No node fails."],
        };
        insta::assert_snapshot!(comparison(&report, Paint::default()));
    }
}
