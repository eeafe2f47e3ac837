//! Renders the changes of a settings file and their simulated effect.

use crate::cluster::policy_tested;
use crate::tracking::retention;
use cli_output::Paint;
use cli_output::amounts::count;
use cli_output::tables::{plain, table};
use platform_proto::http::{
    ChangeEffect, ReplayedWaits, SettingAction, SettingDifference, SettingsReport, WaitReplay,
};
use platform_spec::duration;

const MAX_NAMED_ENTRIES: usize = 5;

/// Renders `platform settings apply`.
pub fn settings_report(report: &SettingsReport, is_pruned: bool, paint: Paint) -> String {
    let mut parts = vec![setting_differences(&report.changes)];
    if let Some(simulation) = &report.simulation {
        parts.push(live_runs(&simulation.effect, paint));
        parts.extend(simulation.replay.iter().map(|replay| waits(replay, paint)));
        parts.extend(
            simulation
                .policy
                .iter()
                .map(|tested| policy_tested(tested, paint)),
        );
    }
    parts.extend(report.retention.iter().map(|view| retention(view, paint)));
    if !is_pruned && !report.omitted.is_empty() {
        parts.push(omissions(&report.omitted));
    }

    let changes = count(report.changes.len() as u64, "change", "changes");
    parts.push(if report.changes.is_empty() {
        "no changes".to_owned()
    } else if report.applied {
        format!("applied {changes}")
    } else {
        format!("dry run: {changes} to apply; nothing was changed")
    });

    let parts: Vec<&str> = parts
        .iter()
        .map(|part| part.trim_end())
        .filter(|part| !part.is_empty())
        .collect();
    parts.join("\n\n") + "\n"
}

/// Lists added (`+`), changed (`~`) and removed (`-`) entries with their keys.
pub fn setting_differences(differences: &[SettingDifference]) -> String {
    let mut text = String::new();
    for difference in differences {
        let sign = match difference.action {
            SettingAction::Add => '+',
            SettingAction::Change => '~',
            SettingAction::Remove => '-',
        };
        text += &format!("{sign} {}\n", plain(&difference.entry));

        for key in &difference.keys {
            let [before, after] =
                [&key.before, &key.after].map(|value| value.as_deref().unwrap_or("unset"));
            let value = match difference.action {
                SettingAction::Add => after.to_owned(),
                SettingAction::Change => format!("{before} -> {after}"),
                SettingAction::Remove => before.to_owned(),
            };
            text += &format!("    {} = {}\n", plain(&key.key), plain(&value));
        }
    }
    text
}

fn omissions(omitted: &[SettingDifference]) -> String {
    let name = |difference: &SettingDifference| match difference.keys.as_slice() {
        _ if difference.action == SettingAction::Remove => difference.entry.clone(),
        [only] => format!("{} ({})", difference.entry, only.key),
        keys => format!("{} ({} keys)", difference.entry, keys.len()),
    };
    let mut names: Vec<String> = omitted.iter().take(MAX_NAMED_ENTRIES).map(name).collect();
    if omitted.len() > MAX_NAMED_ENTRIES {
        names.push(format!("and {} more", omitted.len() - MAX_NAMED_ENTRIES));
    }
    format!(
        "not in the file, and left as it is without --prune: {}",
        plain(&names.join(", "))
    )
}

fn live_runs(effect: &ChangeEffect, paint: Paint) -> String {
    let mut rows = Vec::new();
    let mut notes = String::new();
    for group in &effect.groups {
        for run in &group.runs {
            let detail = run.detail.as_deref().unwrap_or("-");
            rows.push(
                [
                    run.run.as_str(),
                    &run.name,
                    &run.tenant,
                    &group.outcome,
                    detail,
                ]
                .map(plain)
                .to_vec(),
            );
        }
        let unlisted = group.count.saturating_sub(group.runs.len() as u64);
        if unlisted > 0 {
            notes += &format!("{unlisted} more would be {}\n", plain(&group.outcome));
        }
    }
    if effect.truncated {
        notes += "the simulation reached its limit, so more runs may be affected\n";
    }

    if rows.is_empty() {
        return format!("no run would start or stop right away\n{notes}");
    }
    table(
        &["run", "name", "tenant", "would be", "detail"],
        rows,
        paint,
    ) + &notes
}

fn waits(replay: &WaitReplay, paint: Paint) -> String {
    if replay.tenants.is_empty() {
        return String::new();
    }

    let figures = |waits: &ReplayedWaits| {
        [
            duration(waits.wait_mean_us),
            duration(waits.wait_p95_us),
            waits.preemptions.to_string(),
            waits.rejected.to_string(),
        ]
    };
    let mut rows = Vec::new();
    for tenant in replay
        .tenants
        .iter()
        .filter(|tenant| tenant.current != tenant.proposed)
    {
        let mut row = vec![plain(&tenant.tenant), tenant.runs.to_string()];
        for (before, after) in figures(&tenant.current)
            .into_iter()
            .zip(figures(&tenant.proposed))
        {
            row.push(if before == after {
                after
            } else {
                format!("{before} -> {after}")
            });
        }
        rows.push(row);
    }

    let title = format!("replay of the last {}", count(replay.days, "day", "days"));
    if rows.is_empty() {
        return format!("{title}: no tenant's waits would change");
    }
    format!(
        "{title}:\n{}",
        table(
            &[
                "tenant",
                "runs",
                "mean wait",
                "p95",
                "preemptions",
                "rejected"
            ],
            rows,
            paint
        )
    )
}
