//! Converts scheduling decisions to their HTTP views.

use coordinator_tracking::StoredDecision;
use platform_proto::http::{DecidedMember, DecisionView};
use platform_spec::Verdict;

pub fn decision_view(stored: &StoredDecision) -> DecisionView {
    let decision = &stored.decision;
    let mut view = DecisionView {
        id: stored.sequence,
        at_us: stored.at_us,
        index: decision.index,
        decided_us: decision.now_us,
        version: decision.version.clone(),
        run: decision.run.map(|run| run.to_string()),
        tenant: decision.tenant.to_string(),
        verdict: String::new(),
        attempt: None,
        members: Vec::new(),
        claimant: None,
        lost_gpu_us: None,
        tier: None,
        summary: None,
        reasons: Vec::new(),
        actor: None,
        plan: None,
    };
    let verdict = match &decision.verdict {
        Verdict::Granted {
            attempt,
            members,
            plan,
        } => {
            view.attempt = Some(*attempt);
            view.plan = Some(plan.clone());
            view.members = members
                .iter()
                .map(|rank| DecidedMember {
                    node: rank.node.to_string(),
                    devices: rank
                        .devices
                        .iter()
                        .map(|device| device.0.to_string())
                        .collect(),
                })
                .collect();
            "granted"
        }
        Verdict::Preempted {
            attempt,
            claimant,
            lost_gpu_us,
            plan,
        } => {
            view.attempt = Some(*attempt);
            view.claimant = Some(claimant.to_string());
            view.lost_gpu_us = Some(*lost_gpu_us);
            view.plan = Some(plan.clone());
            "preempted"
        }
        Verdict::Waits {
            tier,
            summary,
            reasons,
        } => {
            view.tier = Some(tier.clone());
            view.summary = Some(summary.clone());
            view.reasons = reasons.clone();
            "waits"
        }
        Verdict::Refused { actor, message } => {
            view.actor = Some(actor.clone());
            view.summary = Some(message.clone());
            "refused"
        }
    };
    verdict.clone_into(&mut view.verdict);
    view
}
