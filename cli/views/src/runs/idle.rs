//! Renders a run's idle-GPU status.

use cli_output::amounts::{money, utc};
use cli_output::tables::plain;
use platform_proto::http::RunView;

/// Renders the idle row of `runs show`. Empty if the GPUs are busy or their utilization is unknown.
pub fn idle(run: &RunView) -> String {
    let Some(idle) = &run.idle else {
        return String::new();
    };
    let stop = match idle.stop_at_us {
        Some(at_us) => format!(", will be stopped at {} if still idle", utc(at_us)),
        None => String::new(),
    };
    format!(
        "since {}, {}{stop}",
        utc(idle.since_us),
        money(idle.cost_micro, &run.currency)
    )
}

/// Renders the row of `runs show` that says who allowed the run's GPUs to idle, and why. Empty if nobody did.
pub fn justification(run: &RunView) -> String {
    run.justification
        .as_ref()
        .map(|justification| {
            format!(
                "until {}, exempted by {}: {}",
                utc(justification.until_us),
                plain(&justification.by),
                plain(&justification.reason)
            )
        })
        .unwrap_or_default()
}

/// Formats the cost of a run's idle GPUs as a suffix for the devices column. Empty until the run gets an idle warning.
pub fn cost_suffix(run: &RunView) -> String {
    match &run.idle {
        Some(idle) if idle.warned_us.is_some() => {
            format!(", idle: {}", money(idle.cost_micro, &run.currency))
        }
        _ => String::new(),
    }
}

/// Renders the confirmation of `platform runs justify`, which allows a run's GPUs to stay idle for a time.
pub fn justified(run: &RunView) -> String {
    format!("{} may idle {}\n", run.id, justification(run))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures::{self, NOW_US};
    use cli_output::Paint;
    use platform_proto::http::{IdleView, Justification, RunList};

    const MINUTE_US: u64 = 60 * 1_000_000;

    fn warned() -> RunView {
        RunView {
            state: "running".to_owned(),
            ended_us: None,
            exit_code: None,
            idle: Some(IdleView {
                since_us: NOW_US - 40 * MINUTE_US,
                warned_us: Some(NOW_US - 10 * MINUTE_US),
                stop_at_us: Some(NOW_US + 80 * MINUTE_US),
                cost_micro: 3_333_333,
            }),
            justification: Some(Justification {
                by: "user:ada".to_owned(),
                reason: "shown at noon".to_owned(),
                at_us: NOW_US - MINUTE_US,
                until_us: NOW_US + 240 * MINUTE_US,
            }),
            ..fixtures::run()
        }
    }

    #[test]
    fn idle_run_shows_duration_cost_and_exemption() {
        let list = RunList {
            runs: vec![warned()],
            arrays: Vec::new(),
            next: None,
            notice: None,
        };
        insta::assert_snapshot!(crate::runs(&list, NOW_US, Paint::default()));
        insta::assert_snapshot!(crate::run(Some(&warned()), None, NOW_US, Paint::default()));
        insta::assert_snapshot!(justified(&warned()));
    }

    #[test]
    fn run_list_omits_cost_of_idle_gpus_until_run_has_been_warned() {
        let mut run = warned();
        run.idle.as_mut().expect("idle").warned_us = None;
        assert_eq!(cost_suffix(&run), "");
        assert_eq!(cost_suffix(&fixtures::run()), "");
    }
}
