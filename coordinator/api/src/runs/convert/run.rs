//! Converts runs and attempts to their HTTP views.

use super::spec::redacted_spec;
use super::{array, idle};
use crate::costs::report::milli_to_gpu_us;
use crate::provisioning::convert::{describe_departure, provisioner_problem};
use crate::server::{App, Identity};
use coordinator_admission::{DeviceDescription, discount_percent};
use coordinator_core::costs::run_ledger_rows;
use coordinator_core::runs::{
    Attempt, DeviceGrant, EndKind, RankEnd, Run, RunOutcome, RunPhase, StopReason,
};
use coordinator_core::state::State;
use coordinator_scheduler::explain::{missing_nodes, waiting_for_data, waiting_for_host};
use platform_proto::http::{AttemptView, GrantView, MemberView, RunHoldView, RunSpec, RunView};
use platform_spec::{LedgerRow, RankPhase, TenantName, WorkloadSpec};

/// Builds a run's HTTP view. Devices still in use are charged up to `now_us`.
pub fn run_view(state: &State, identity: &Identity, run: &Run, now_us: u64) -> RunView {
    let rows = run_ledger_rows(run, now_us.max(state.time_us()));
    let end = run.last_end();
    let (mut exit_code, mut client_exit_code, mut ended_us) = (None, None, None);
    if let RunPhase::Ended { outcome, at_us } = &run.phase {
        ended_us = Some(*at_us);
        if let Some(RankEnd {
            kind: EndKind::Exited { code },
            ..
        }) = end
        {
            exit_code = Some(*code);
        }
        client_exit_code = Some(if run.was_stopped_early() {
            0
        } else {
            cli_exit_code(outcome, end)
        });
    }
    let (spec, hidden_environment) = redacted_spec(identity, run);
    RunView {
        id: run.id.to_string(),
        spec: RunSpec {
            command: run.command(),
            ..spec
        },
        hidden_environment,
        tenant: run.tenant.to_string(),
        user: run.user.to_string(),
        state: run_state(run).to_owned(),
        detail: run_detail(state, run, now_us),
        submitted_us: run.submitted_us,
        started_us: run.last_attempt().and_then(|attempt| attempt.started_us),
        ended_us,
        exit_code,
        client_exit_code,
        element: array::element_view(state, run),
        attempts: run
            .attempts
            .iter()
            .map(|attempt| attempt_view(run, attempt))
            .collect(),
        cost_micro: rows.iter().map(LedgerRow::cost_micro).sum(),
        gpu_us: milli_to_gpu_us(rows.iter().map(LedgerRow::gpu_milli_us).sum()),
        currency: state.policy().currency.clone(),
        simulated: rows.iter().any(|row| row.simulated),
        idle: idle::idle_view(state, run, now_us),
        justification: run.justification.as_deref().cloned(),
        hold: run.hold.as_ref().map(|hold| RunHoldView {
            by: hold.by.to_string(),
            reason: hold.reason.clone(),
            at_us: hold.at_us,
            release_role: hold.release_role.as_str().to_owned(),
        }),
        unsent: Vec::new(),
        added_tags: Default::default(),
        counted_gpu_milli: counted_gpu_milli(run),
        warnings: run.warnings.clone(),
        note: None,
    }
}

fn counted_gpu_milli(run: &Run) -> Option<u64> {
    let requested_milli = u64::from(run.spec.gpu_share_milli?) * u64::from(run.spec.nodes);
    let counted_milli = match run
        .last_attempt()
        .filter(|_| !matches!(run.phase, RunPhase::Queued | RunPhase::Held))
    {
        Some(attempt) => {
            let grants = attempt.members.iter().flat_map(|rank| &rank.devices);
            grants.map(|grant| u64::from(grant.share_milli)).sum()
        }
        None => run.spec.gpu_milli(),
    };
    (counted_milli > requested_milli).then_some(counted_milli)
}

/// Like [`run_view`], with what only the leader knows: the progress of a prefetch, and a missing or failing provisioner.
pub fn live_run_view(
    app: &App,
    state: &State,
    identity: &Identity,
    run: &Run,
    now_us: u64,
) -> RunView {
    let mut view = run_view(state, identity, run, now_us);
    if let (Some(detail), Some(progress)) =
        (&mut view.detail, app.agent_sessions.data().progress(run))
    {
        *detail = format!("{detail}: {progress}");
    }
    RunView {
        detail: provisioner_problem(app, run).or(view.detail),
        ..view
    }
}

pub fn run_state(run: &Run) -> &'static str {
    match &run.phase {
        RunPhase::Held => "held",
        RunPhase::Queued => "queued",
        RunPhase::Active => run.last_attempt().map_or("queued", attempt_state),
        RunPhase::Ended { outcome, .. } => match outcome {
            RunOutcome::Succeeded => "succeeded",
            RunOutcome::Failed => "failed",
            RunOutcome::Cancelled => "cancelled",
        },
    }
}

fn attempt_state(attempt: &Attempt) -> &'static str {
    if attempt.is_ended() {
        return "ended";
    }
    if attempt.awaits_host {
        return "queued";
    }
    if attempt.stopping.is_some() {
        return "stopping";
    }
    match attempt.members.iter().map(|rank| rank.phase).min() {
        Some(RankPhase::Assigned) => "assigned",
        Some(RankPhase::Preparing) => "preparing",
        _ => "running",
    }
}

/// Describes why a run is waiting, what its node is preparing, or how it ended.
pub fn run_detail(state: &State, run: &Run, now_us: u64) -> Option<String> {
    let hold = run.hold.as_ref().map(|hold| hold.describe());
    match &run.phase {
        RunPhase::Held if hold.is_some() => hold,
        RunPhase::Queued if run.prefetch.is_some() => waiting_for_data(state, run)
            .map(|wait| wait.summary)
            .or_else(|| explain_missing_nodes(state, run)),
        RunPhase::Queued if state.is_held(run) => run.describe_hold(now_us),
        RunPhase::Held => Some(match (&run.element, run.spec.after.as_slice()) {
            (Some(element), []) => format!("waiting for a free slot in {}", element.array),
            (_, after) => {
                let after: Vec<String> = after.iter().map(ToString::to_string).collect();
                format!("follows {}", after.join(", "))
            }
        }),
        RunPhase::Queued => run
            .last_attempt()
            .and_then(|attempt| attempt.end.as_ref())
            .map(|end| format!("requeued: {}", end.describe()))
            .or_else(|| explain_missing_nodes(state, run)),
        RunPhase::Active if run.awaits_host() => {
            waiting_for_host(state, run).map(|wait| wait.summary)
        }
        RunPhase::Active => state
            .lost_nodes_of(run)
            .next()
            .map(|node| {
                format!("node {node} is unreachable; the run is configured to keep running there")
            })
            .or_else(|| describe_departure(state, run))
            .or_else(|| {
                let members = &run.last_attempt()?.members;
                members.iter().find_map(|rank| rank.detail.clone())
            })
            .or_else(|| idle::idle_warning(state, run, now_us))
            .or_else(|| run.stall_notice())
            .or_else(|| hold.map(|hold| format!("further attempts are {hold}"))),
        RunPhase::Ended { outcome, .. } => match (outcome, &run.cancelled) {
            (RunOutcome::Cancelled, Some(cancelled)) => Some(match &cancelled.reason {
                Some(reason) if run.was_stopped_early() => format!("stopped early: {reason}"),
                Some(reason) => format!("cancelled by {}: {reason}", cancelled.by),
                None => format!("cancelled by {}", cancelled.by),
            }),
            _ => run.last_end().map(RankEnd::describe),
        },
    }
}

/// Explains that a run is waiting for nodes to join, and how to add one.
fn explain_missing_nodes(state: &State, run: &Run) -> Option<String> {
    let waiting = missing_nodes::explain(state, &run.spec, &run.tenant)?;
    let hint = waiting.hint.unwrap_or_default();
    Some(format!("{}; {hint}", waiting.summary))
}

/// Returns the exit code that `platform run` gives for a run with this outcome.
fn cli_exit_code(outcome: &RunOutcome, end: Option<&RankEnd>) -> i32 {
    match (outcome, end.map(|end| &end.kind)) {
        (RunOutcome::Succeeded, _) => 0,
        (RunOutcome::Cancelled, _) | (RunOutcome::Failed, Some(EndKind::Stopped)) => 143,
        (RunOutcome::Failed, Some(EndKind::Exited { code })) => *code,
        (RunOutcome::Failed, Some(EndKind::Signaled { signal })) => 128 + signal,
        (RunOutcome::Failed, Some(EndKind::TimeLimit)) => 124,
        (RunOutcome::Failed, Some(EndKind::OutOfMemory)) => 137,
        (RunOutcome::Failed, _) => 125,
    }
}

/// Returns the machine-readable reason why an attempt ended.
fn end_kind(attempt: &Attempt, end: &RankEnd) -> String {
    let kind = match (&end.kind, &attempt.stopping) {
        (EndKind::Exited { .. }, _) => "exited",
        (EndKind::Signaled { .. }, _) => "signaled",
        (EndKind::TimeLimit, _) => "time-limit",
        (EndKind::OutOfMemory, _) => "out-of-memory",
        (EndKind::LaunchFailed { .. }, _) => "launch-failed",
        (EndKind::Fenced, _) => "fenced",
        (EndKind::Lost, _) => "lost",
        (EndKind::Stopped, Some(reason)) => match reason {
            StopReason::Cancelled => "cancelled",
            StopReason::MemberFailed => "member-failed",
            StopReason::Idle => "idle",
            StopReason::Stalled => "stalled",
            StopReason::Evicted | StopReason::Reserved { .. } => "evicted",
            StopReason::Quarantined { .. } => "quarantined",
            StopReason::Preempted { .. }
            | StopReason::Reclaimed { .. }
            | StopReason::FairShare { .. }
            | StopReason::TimeSlice { .. }
            | StopReason::Moved { .. } => "preempted",
        },
        (EndKind::Stopped, None) => "stopped",
    };
    kind.to_owned()
}

fn attempt_view(run: &Run, attempt: &Attempt) -> AttemptView {
    AttemptView {
        number: attempt.number,
        epoch: attempt.epoch.0,
        state: attempt_state(attempt).to_owned(),
        pool: run.pool_of(attempt).map(ToString::to_string),
        placed_us: attempt.placed_us,
        started_us: attempt.started_us,
        ended_us: attempt.ended_us,
        checkpointed_us: attempt.checkpointed_us,
        end: attempt.end.as_ref().map(RankEnd::describe),
        end_kind: attempt.end.as_ref().map(|end| end_kind(attempt, end)),
        members: attempt
            .members
            .iter()
            .map(|rank| MemberView {
                node: rank.node.to_string(),
                state: match rank.phase {
                    RankPhase::Assigned => "assigned",
                    RankPhase::Preparing => "preparing",
                    RankPhase::Running => "running",
                    RankPhase::Ended => "ended",
                }
                .to_owned(),
                devices: rank.devices.iter().map(grant_view).collect(),
                enforcement: rank.enforcement.clone(),
            })
            .collect(),
    }
}

fn grant_view(grant: &DeviceGrant) -> GrantView {
    GrantView {
        device: grant.device.to_string(),
        index: grant.index,
        model: grant.model.clone(),
        share_milli: grant.share_milli,
        memory_mib: grant.memory_mib,
        simulated: grant.simulated,
    }
}

/// Returns the devices in a run's pools. Visits one node per hardware configuration, to stay fast on large clusters.
fn devices_for<'a>(
    state: &'a State,
    spec: &'a WorkloadSpec,
) -> impl Iterator<Item = &'a DeviceDescription> {
    spec.pools()
        .filter_map(|pool| state.node_types().get(pool))
        .flat_map(|makes| makes.keys())
        .flat_map(|make| &make.devices)
}

/// Whether any GPU that a run may get is simulated.
pub fn is_simulated(state: &State, spec: &WorkloadSpec) -> bool {
    spec.gpu_milli() > 0 && devices_for(state, spec).any(|device| device.simulated)
}

/// The hourly price of all of a run's GPUs, CPUs and memory.
pub struct HourlyPrice {
    /// Price on the most expensive suitable device, in millionths of the currency.
    pub micro: u64,
    /// Whether the price is an upper bound, because cheaper devices also fit.
    pub is_upper_bound: bool,
}

/// Computes a run's hourly price, including discounts.
pub fn price_per_hour(state: &State, tenant: &TenantName, spec: &WorkloadSpec) -> HourlyPrice {
    let discount = discount_percent(state.policy(), state.tenants(), tenant, spec);
    let demand = state.policy().demand(spec);
    let (min_price, max_price) = devices_for(state, spec)
        .filter(|device| {
            demand.accepts(&device.model)
                && demand.memory_on(device.memory_mib)
                    <= demand.allocatable_memory(device.memory_mib)
        })
        .map(|device| {
            let price = state.policy().charged_price_micro(&device.model, discount);
            u128::from(price) * u128::from(demand.share_on(device.memory_mib))
        })
        .fold((u128::MAX, 0), |(min_price, max_price), price| {
            (price.min(min_price), price.max(max_price))
        });

    let of_gpus = max_price * u128::from(demand.devices) * u128::from(spec.nodes) / 1000;
    let exact = of_gpus + state.host_cost_per_hour_micro(spec, discount);
    HourlyPrice {
        micro: u64::try_from(exact).unwrap_or(u64::MAX),
        is_upper_bound: min_price < max_price && of_gpus > 0,
    }
}
