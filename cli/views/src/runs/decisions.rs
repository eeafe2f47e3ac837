//! Renders scheduling and admission decisions.

use cli_output::{Paint, amounts, tables};
use platform_proto::http::{DecisionList, DecisionReplay, DecisionView};

/// Renders decisions in chronological order. `run` is the run that the list was filtered by, if any.
pub fn decisions(list: &DecisionList, run: Option<&str>, paint: Paint) -> String {
    if list.decisions.is_empty() {
        return "no decisions in the last month\n".to_owned();
    }
    let rows = list
        .decisions
        .iter()
        .map(|decision| {
            vec![
                decision.id.to_string(),
                amounts::utc_timestamp(decision.decided_us),
                decision.run.clone().unwrap_or_default(),
                decision.tenant.clone(),
                decision.verdict.clone(),
                reason(decision, run),
            ]
        })
        .collect();
    tables::ranked_table(
        &[
            ("id", 0),
            ("when", 4),
            ("run", 1),
            ("tenant", 5),
            ("decision", 2),
            ("reason", 3),
        ],
        rows,
        paint,
    )
}

fn reason(decision: &DecisionView, run: Option<&str>) -> String {
    let placed = decision.members.iter().map(|rank| {
        if rank.devices.is_empty() {
            return rank.node.clone();
        }
        format!("{}: {}", rank.node, rank.devices.join(", "))
    });
    let mut parts: Vec<String> = placed.collect();
    if let Some(claimant) = &decision.claimant {
        let lost = amounts::gpu_hours(decision.lost_gpu_us.unwrap_or(0));
        let prefix = if run == Some(claimant) {
            "for this run"
        } else {
            "for"
        };
        let name = if run == Some(claimant) { "" } else { claimant };
        parts.push(format!("{prefix} {name}").trim_end().to_owned());
        parts.push(format!("{lost} GPU hours lost"));
    }
    if let Some(tier) = &decision.tier {
        parts.push(tier.clone());
    }
    parts.extend(decision.summary.iter().map(|text| tables::plain(text)));
    parts.extend(decision.reasons.iter().map(|text| tables::plain(text)));
    if let Some(actor) = &decision.actor {
        parts.push(tables::plain(actor));
    }
    parts.join("; ")
}

/// Renders a replayed decision and whether it matches the original.
pub fn replay(replay: &DecisionReplay) -> String {
    let decision = &replay.decision;
    let versions = if replay.version == decision.version {
        format!("version {}", replay.version)
    } else {
        format!(
            "decided by version {}, replayed by {}",
            decision.version, replay.version
        )
    };
    let result = match &replay.instead {
        None => "same result".to_owned(),
        Some(instead) => format!("different result: {}", tables::plain(instead)),
    };
    tables::pairs(&[
        ("decision", decision.id.to_string()),
        (
            "run",
            decision.run.clone().unwrap_or_else(|| "-".to_owned()),
        ),
        (
            "decided",
            format!("{}: {}", decision.verdict, reason(decision, None)),
        ),
        (
            "on",
            format!(
                "log index {}, at {}",
                decision.index,
                amounts::utc_timestamp(decision.decided_us)
            ),
        ),
        ("replay", result),
        ("by", versions),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;
    use platform_proto::http::DecidedMember;

    fn view(id: u64, verdict: &str) -> DecisionView {
        DecisionView {
            id,
            at_us: 1_790_000_000_000_000,
            index: 40 + id,
            decided_us: 1_790_000_000_000_000,
            version: "0.1.0".to_owned(),
            run: Some("run-7".to_owned()),
            tenant: "nlp".to_owned(),
            verdict: verdict.to_owned(),
            attempt: None,
            members: Vec::new(),
            claimant: None,
            lost_gpu_us: None,
            tier: None,
            summary: None,
            reasons: Vec::new(),
            actor: None,
            plan: None,
        }
    }

    fn all() -> DecisionList {
        DecisionList {
            decisions: vec![
                DecisionView {
                    tier: Some("waiting-for-capacity".to_owned()),
                    summary: Some("no node of pool default has room for 2 GPUs now".to_owned()),
                    reasons: vec!["4 of 4 nodes: devices exhausted".to_owned()],
                    ..view(1, "waits")
                },
                DecisionView {
                    run: Some("run-3".to_owned()),
                    tenant: "guests".to_owned(),
                    claimant: Some("run-7".to_owned()),
                    lost_gpu_us: Some(7_200_000_000),
                    ..view(2, "preempted")
                },
                DecisionView {
                    members: vec![DecidedMember {
                        node: "node-1".to_owned(),
                        devices: vec!["GPU-a".to_owned(), "GPU-b".to_owned()],
                    }],
                    ..view(3, "granted")
                },
                DecisionView {
                    run: None,
                    actor: Some("user:ana".to_owned()),
                    summary: Some("the cost tag team is missing".to_owned()),
                    ..view(4, "refused")
                },
            ],
        }
    }

    #[test]
    fn decisions_are_told_in_order_with_their_reasons() {
        insta::assert_snapshot!(decisions(&all(), Some("run-7"), Paint::default()));
    }

    #[test]
    fn differing_replay_shows_both_platform_versions() {
        let decision = all().decisions.remove(2);
        let alike = DecisionReplay {
            decision: decision.clone(),
            same: true,
            instead: None,
            version: "0.1.0".to_owned(),
        };
        let otherwise = DecisionReplay {
            same: false,
            instead: Some("granted on node-2".to_owned()),
            version: "0.2.0".to_owned(),
            ..alike.clone()
        };
        insta::assert_snapshot!(format!("{}\n{}", replay(&alike), replay(&otherwise)));
    }
}
