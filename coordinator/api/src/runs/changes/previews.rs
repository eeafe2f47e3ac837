//! Counts the runs that an update, a hold or a release would change, and warns of its side effects.

use crate::server::{ApiError, App};
use coordinator_admission::{Rejection, RejectionKind, discount_percent};
use coordinator_core::commands::{HoldRuns, ReleaseRuns, UpdateRuns};
use coordinator_core::runs::RunPhase;
use coordinator_core::state::State;
use platform_spec::{NodeName, QUOTAS_LEVEL, RunId};
use std::collections::BTreeSet;

pub(super) struct Preview {
    pub changed: usize,
    pub warnings: Vec<String>,
}

impl Preview {
    fn new(changed: usize) -> Self {
        Self {
            changed,
            warnings: Vec::new(),
        }
    }

    /// Adds one warning for all of `runs`, if there are any.
    fn warn(&mut self, mut runs: impl Iterator<Item = RunId>, text: &str) {
        let Some(first) = runs.next() else {
            return;
        };
        self.warnings.push(match runs.count() {
            0 => format!("{first}: {text}"),
            more => format!("{first} and {more} more: {text}"),
        });
    }
}

/// Also returns the nodes whose agents must apply a new time limit.
pub(super) fn update(
    state: &State,
    command: &UpdateRuns,
) -> Result<(Preview, BTreeSet<NodeName>), ApiError> {
    let runs = command.select(state)?;
    let mut preview = Preview::new(runs.len());

    let now_us = coordinator_driver::now_us();
    let timed_out = runs.iter().filter(|updated| updated.times_out_by(now_us));
    preview.warn(
        timed_out.map(|updated| updated.run.id),
        "the current attempt is past its time limit, and stops now",
    );

    let dearer = runs.iter().filter(|updated| {
        let discount =
            |spec| discount_percent(state.policy(), state.tenants(), &updated.run.tenant, spec);
        discount(&updated.spec) < discount(&updated.run.spec)
    });
    preview.warn(
        dearer.map(|updated| updated.run.id),
        "the discount of the previous priority ends now",
    );

    let nodes = runs
        .iter()
        .filter(|updated| updated.new_attempt_limit_ms().is_some() && !updated.run.awaits_host())
        .flat_map(|updated| updated.run.live_ranks())
        .map(|rank| rank.node.clone());
    Ok((preview, nodes.collect()))
}

/// Rejects a new time limit that one of the agents would not apply.
pub(super) fn check_agents(app: &App, nodes: &BTreeSet<NodeName>) -> Result<(), ApiError> {
    for node in nodes {
        let (problem, hint) = match app.agent_sessions.feature_level(node) {
            Some(level) if level >= QUOTAS_LEVEL => continue,
            Some(_) => ("is too old", "ask an administrator to upgrade the agent"),
            None => ("is not connected", "try again when it has reconnected"),
        };
        let message = format!(
            "the time limit of a running attempt cannot be changed: the agent of node {node} {problem}"
        );
        return Err(Rejection::new(RejectionKind::Conflict, message)
            .hint(hint)
            .into());
    }
    Ok(())
}

pub(super) fn hold(state: &State, command: &HoldRuns) -> Result<Preview, ApiError> {
    let runs = command.select(state)?;
    let mut preview = Preview::new(runs.len());

    let active = runs.iter().filter(|run| run.phase == RunPhase::Active);
    preview.warn(
        active.map(|run| run.id),
        "the current attempt continues; the hold only prevents another one",
    );

    let with_deadline = runs
        .iter()
        .filter(|run| run.phase != RunPhase::Active && run.start_by_us().is_some());
    preview.warn(
        with_deadline.map(|run| run.id),
        "the deadline of --start-within still applies",
    );
    Ok(preview)
}

pub(super) fn release(state: &State, command: &ReleaseRuns) -> Result<Preview, ApiError> {
    let selection = command.select(state)?;
    if selection.released.is_empty()
        && let Some((run, hold)) = selection.denied.first()
    {
        return Err(ApiError::forbidden(format!(
            "only an administrator can release {run}, which is {}",
            hold.describe()
        ))
        .allowed(format!("role {} or above", hold.release_role.as_str()))
        .hint(format!(
            "ask {} to run: platform runs release {}",
            hold.by, command.target
        )));
    }

    let mut preview = Preview::new(selection.released.len());
    preview.warn(
        selection.denied.iter().map(|(run, _)| *run),
        "still held by an administrator",
    );
    Ok(preview)
}
