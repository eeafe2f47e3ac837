//! Between the core's types and the HTTP types. Nothing else in the coordinator knows both.

use super::auth::Identity;
use super::error::ApiError;
use super::{
    convert_arrays, convert_deployments, convert_health, convert_idle, convert_priorities,
};
use crate::sessions::NodeSeen;
use coordinator_admission::policy::{
    IdlePolicy, Policy, PoolOrder, RetryPolicy, Role, ScheduledPrice, TagMode,
};
use coordinator_admission::quotas::{self, Meter};
use coordinator_admission::workload::{OnDisconnect, WorkloadSpec};
use coordinator_admission::{DeviceDescription, Refusal};
use coordinator_core::costs::run_ledger_rows;
use coordinator_core::nodes::{Node, NodeCondition};
use coordinator_core::placement::Preemption;
use coordinator_core::runs::{
    Attempt, DeviceGrant, EndKind, MemberEnd, MemberPhase, Run, RunOutcome, RunPhase, StopReason,
};
use coordinator_core::state::State;
use coordinator_scheduler::explain::missing_nodes;
use platform_proto::http::{
    AttemptView, DeviceView, DisconnectSpec, GrantView, MemberView, NodeView, PolicyView,
    PreemptedView, QuotaView, RunSpec, RunView, ScheduledPriceView, SignOnPolicy, TagRule,
};
use platform_proto::loader;
use platform_spec::{InvalidName, LedgerRow, MemberKey, PoolName, RunId, TenantName};
use std::collections::{BTreeMap, BTreeSet};

/// What a client submitted, in the core's words.
pub fn spec_from_http(spec: RunSpec) -> Result<WorkloadSpec, ApiError> {
    if let Some(image) = &spec.image {
        convert_deployments::check_image(image)?;
        check_loader(&spec.environment)?;
    }
    Ok(WorkloadSpec {
        name: spec.name,
        command: spec.command,
        source_sha256: spec.source_sha256,
        requirements_path: spec.requirements_path,
        working_folder: spec.working_folder,
        environment: spec.environment,
        secrets: spec.secrets,
        image: spec.image,
        gpus: spec.gpus,
        gpu_share_milli: spec.gpu_share_milli,
        gpu_memory_mib: spec.gpu_memory_mib,
        gpu_model: spec.gpu_model,
        nodes: spec.nodes,
        cpu_milli: spec.cpu_milli,
        memory_mib: spec.memory_mib,
        pool: spec.pool.map(|pool| PoolName::new(&pool)).transpose()?,
        fallback_pools: spec
            .fallback_pools
            .iter()
            .map(|pool| PoolName::new(pool))
            .collect::<Result<_, _>>()?,
        tags: spec.tags,
        model: spec.model,
        priority: spec.priority,
        priority_class: spec.priority_class,
        never_preempts: spec.never_preempts,
        time_limit_ms: spec.time_limit_ms,
        retries: spec.retries,
        tenant: spec
            .tenant
            .map(|tenant| TenantName::new(&tenant))
            .transpose()?,
        preemptible: spec.preemptible.unwrap_or(true),
        start_deadline_ms: spec.start_deadline_ms,
        warning: spec.warning,
        after: spec
            .after
            .iter()
            .map(|text| text.parse())
            .collect::<Result<_, InvalidName>>()?,
        spread: spec.spread,
        on_disconnect: spec
            .on_disconnect
            .map_or(Ok(OnDisconnect::Fence), on_disconnect_from_http)?,
        launch: spec.launch,
        // Deployments alone make runs that serve.
        files_sha256: None,
        serving: None,
        precedes_nodes: false,
    })
}

/// Whether a run in a container may have these variables.
pub fn check_loader(environment: &BTreeMap<String, String>) -> Result<(), Refusal> {
    let variables = environment.iter();
    let variables = variables.map(|(name, value)| (name.as_str(), value.as_str()));
    match loader::library_path("the run", variables) {
        Ok(_) => Ok(()),
        Err(why) => Err(Refusal::invalid(why)),
    }
}

fn on_disconnect_from_http(asked: DisconnectSpec) -> Result<OnDisconnect, ApiError> {
    match (asked.mode.as_str(), asked.wait_ms) {
        ("fence", None) => Ok(OnDisconnect::Fence),
        ("keep", None) => Ok(OnDisconnect::Keep),
        ("wait", wait_ms) => Ok(OnDisconnect::Wait {
            for_ms: wait_ms.unwrap_or(OnDisconnect::DEFAULT_WAIT_MS),
        }),
        ("fence" | "keep", Some(_)) => Err(ApiError::invalid(format!(
            "a run that is to {} waits for no node",
            asked.mode
        ))
        .allowed("wait_ms with the mode wait alone")),
        (other, _) => Err(
            ApiError::invalid(format!("{other:?} is nothing to do on a disconnect"))
                .allowed("fence, keep, wait"),
        ),
    }
}

fn on_disconnect_to_http(on_disconnect: OnDisconnect) -> Option<DisconnectSpec> {
    let (mode, wait_ms) = match on_disconnect {
        OnDisconnect::Fence => return None,
        OnDisconnect::Keep => ("keep", None),
        OnDisconnect::Wait { for_ms } => ("wait", Some(for_ms)),
    };
    Some(DisconnectSpec {
        mode: mode.to_owned(),
        wait_ms,
    })
}

/// A spec as clients read it.
pub fn spec_to_http(spec: &WorkloadSpec) -> RunSpec {
    RunSpec {
        name: spec.name.clone(),
        command: spec.command.clone(),
        source_sha256: spec.source_sha256.clone(),
        requirements_path: spec.requirements_path.clone(),
        working_folder: spec.working_folder.clone(),
        environment: spec.environment.clone(),
        secrets: spec.secrets.clone(),
        image: spec.image.clone(),
        gpus: spec.gpus,
        gpu_share_milli: spec.gpu_share_milli,
        gpu_memory_mib: spec.gpu_memory_mib,
        gpu_model: spec.gpu_model.clone(),
        nodes: spec.nodes,
        cpu_milli: spec.cpu_milli,
        memory_mib: spec.memory_mib,
        pool: spec.pool.as_ref().map(ToString::to_string),
        fallback_pools: spec
            .fallback_pools
            .iter()
            .map(ToString::to_string)
            .collect(),
        tags: spec.tags.clone(),
        model: spec.model.clone(),
        priority: spec.priority,
        priority_class: spec.priority_class.clone(),
        never_preempts: spec.never_preempts,
        time_limit_ms: spec.time_limit_ms,
        retries: spec.retries,
        tenant: spec.tenant.as_ref().map(ToString::to_string),
        preemptible: Some(spec.preemptible),
        start_deadline_ms: spec.start_deadline_ms,
        warning: spec.warning,
        after: spec.after.iter().map(ToString::to_string).collect(),
        spread: spec.spread,
        on_disconnect: on_disconnect_to_http(spec.on_disconnect),
        launch: spec.launch.clone(),
    }
}

/// A spec as the caller may read it, and the environment variables of which they may only know the names: to members a
/// value is no secret, for what they run reads their tenant's secrets.
pub fn shown_spec(identity: &Identity, run: &Run) -> (RunSpec, Vec<String>) {
    let mut spec = spec_to_http(&run.spec);
    let is_member = identity.role.includes(Role::Member) && identity.may_see(&run.tenant);
    if is_member || identity.owns(&run.user, run.users_tenant()) {
        return (spec, Vec::new());
    }
    let hidden = std::mem::take(&mut spec.environment).into_keys().collect();
    (spec, hidden)
}

/// One run as the caller reads it; what it holds is charged until `now_us`.
pub fn run_view(state: &State, identity: &Identity, run: &Run, now_us: u64) -> RunView {
    let rows = run_ledger_rows(run, now_us.max(state.time_us()));
    let end = run.last_attempt().and_then(|attempt| attempt.end.as_ref());
    let (mut exit_code, mut client_exit_code, mut ended_us) = (None, None, None);
    if let RunPhase::Ended { outcome, at_us } = &run.phase {
        ended_us = Some(*at_us);
        if let Some(MemberEnd {
            kind: EndKind::Exited { code },
            ..
        }) = end
        {
            exit_code = Some(*code);
        }
        client_exit_code = Some(client_code(outcome, end));
    }
    let (spec, hidden_environment) = shown_spec(identity, run);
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
        element: convert_arrays::element_view(state, run),
        attempts: run
            .attempts
            .iter()
            .map(|attempt| attempt_view(run, attempt))
            .collect(),
        cost_micro: rows.iter().map(LedgerRow::cost_micro).sum(),
        gpu_us: whole_gpu_us(rows.iter().map(LedgerRow::gpu_milli_us).sum()),
        currency: state.policy().currency.clone(),
        simulated: rows.iter().any(|row| row.simulated),
        idle: convert_idle::idle_view(state, run, now_us),
        justification: convert_idle::justification_view(run),
        unsent: Vec::new(),
    }
}

/// GPU-microseconds from thousandths of them.
pub fn whole_gpu_us(gpu_milli_us: u128) -> u64 {
    u64::try_from(gpu_milli_us / 1000).unwrap_or(u64::MAX)
}

/// The state of a run, in one word.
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
    if attempt.is_over() {
        return "ended";
    }
    if attempt.stopping.is_some() {
        return "stopping";
    }
    match attempt.members.iter().map(|member| member.phase).min() {
        Some(MemberPhase::Assigned) => "assigned",
        Some(MemberPhase::Preparing) => "preparing",
        _ => "running",
    }
}

/// What its node is preparing, why a run waits, or how it ended.
pub fn run_detail(state: &State, run: &Run, now_us: u64) -> Option<String> {
    match &run.phase {
        RunPhase::Queued if state.is_held(run) => run.held_words(now_us),
        RunPhase::Held => Some(match (&run.element, run.spec.after.as_slice()) {
            (Some(element), []) => format!("waits for its turn in {}", element.array),
            (_, after) => {
                let after: Vec<String> = after.iter().map(ToString::to_string).collect();
                format!("follows {}", after.join(", "))
            }
        }),
        RunPhase::Queued => run
            .last_attempt()
            .and_then(|attempt| attempt.end.as_ref())
            .map(|end| format!("waits again: {}", end.words()))
            .or_else(|| absent_nodes(state, run)),
        RunPhase::Active => state
            .kept_on(run)
            .next()
            .map(|node| format!("node {node} is not heard; the run was told to go on there"))
            .or_else(|| {
                let members = &run.last_attempt()?.members;
                members.iter().find_map(|member| member.detail.clone())
            })
            .or_else(|| convert_idle::idle_words(state, run, now_us))
            .or_else(|| run.stall_notice()),
        RunPhase::Ended { outcome, .. } => match (outcome, &run.cancelled) {
            (RunOutcome::Cancelled, Some(cancelled)) => Some(match &cancelled.reason {
                Some(reason) => format!("cancelled by {}: {reason}", cancelled.by),
                None => format!("cancelled by {}", cancelled.by),
            }),
            _ => run
                .last_attempt()
                .and_then(|attempt| attempt.end.as_ref())
                .map(MemberEnd::words),
        },
    }
}

/// That a run waits for nodes which have yet to join, and how to add one.
fn absent_nodes(state: &State, run: &Run) -> Option<String> {
    let waiting = missing_nodes::explain(state, &run.spec, &run.tenant)?;
    let hint = waiting.hint.unwrap_or_default();
    Some(format!("{}; {hint}", waiting.summary))
}

/// What `platform run` exits with.
fn client_code(outcome: &RunOutcome, end: Option<&MemberEnd>) -> i32 {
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

/// How an attempt ended, for programs.
fn end_kind(attempt: &Attempt, end: &MemberEnd) -> String {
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
            StopReason::Evicted => "evicted",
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
        end: attempt.end.as_ref().map(MemberEnd::words),
        end_kind: attempt.end.as_ref().map(|end| end_kind(attempt, end)),
        members: attempt
            .members
            .iter()
            .map(|member| MemberView {
                node: member.node.to_string(),
                state: match member.phase {
                    MemberPhase::Assigned => "assigned",
                    MemberPhase::Preparing => "preparing",
                    MemberPhase::Running => "running",
                    MemberPhase::Ended => "ended",
                }
                .to_owned(),
                devices: member.devices.iter().map(grant_view).collect(),
                enforcement: member.enforcement.clone(),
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

/// What a lost node had to send, behind the reason for its state.
fn unsent(node: &Node) -> String {
    const MOST_NAMED: usize = 3;
    let runs: BTreeSet<RunId> = node.unsent.iter().map(|key| key.run).collect();
    let named = runs.iter().take(MOST_NAMED).map(RunId::to_string);
    let named = named.collect::<Vec<_>>().join(", ");
    match runs.len() {
        0 => String::new(),
        1..=MOST_NAMED => format!(", with files, metrics or logs of {named}"),
        all => format!(
            ", with files, metrics or logs of {named} and {} more",
            all - MOST_NAMED
        ),
    }
}

/// One node as clients read it, with what was last heard of it.
pub fn node_view(node: &Node, seen: Option<&NodeSeen>) -> NodeView {
    let description = &node.description;
    // An operator's word outlives the loss, and must not hide it.
    let silence = if node.is_lost() {
        Some(format!("not heard past its lease{}", unsent(node)))
    } else if node.is_unheard {
        Some("not heard since the cluster was restored".to_owned())
    } else {
        None
    };
    let and_silence = |reason: &str| match &silence {
        Some(silence) => format!("{reason}; {silence}"),
        None => reason.to_owned(),
    };
    let (state, reason) = match &node.condition {
        NodeCondition::Ready if node.is_unheard => ("lost", silence.clone()),
        NodeCondition::Ready => match node.unfit() {
            Some(known) => ("unfit", Some(known.fault.words.clone())),
            None => ("ready", None),
        },
        NodeCondition::Cordoned { reason } => ("cordoned", Some(and_silence(reason))),
        NodeCondition::Draining { reason, .. } => ("draining", Some(and_silence(reason))),
        NodeCondition::Lost => ("lost", silence.clone()),
    };
    let runs = |keys: &mut dyn Iterator<Item = &MemberKey>| -> Vec<String> {
        keys.map(|key| key.run)
            .collect::<BTreeSet<_>>()
            .iter()
            .map(ToString::to_string)
            .collect()
    };
    NodeView {
        name: description.name.to_string(),
        pool: description.pool.to_string(),
        rack: description.rack.clone(),
        gang_address: description.gang_address.map(|address| address.to_string()),
        state: state.to_owned(),
        reason,
        devices: description
            .devices
            .iter()
            .zip(&node.devices)
            .map(|(device, grants)| {
                let sample = seen.and_then(|seen| seen.samples.get(&*device.id.0));
                DeviceView {
                    id: device.id.to_string(),
                    index: device.index,
                    model: device.model.clone(),
                    memory_mib: device.memory_mib,
                    memory_allocated_mib: grants.memory_mib,
                    share_allocated_milli: grants.share_milli,
                    withheld: grants.is_withheld,
                    unknown: sample.is_some_and(|sample| sample.is_unknown),
                    simulated: device.simulated,
                    nvlink_island: device.wiring.nvlink_island,
                    pcie_switch: device.wiring.pcie_switch,
                    numa_node: device.wiring.numa_node,
                    runs: runs(&mut grants.holders.keys()),
                    utilization_percent: sample.and_then(|sample| sample.utilization_percent),
                    memory_used_mib: sample.and_then(|sample| sample.memory_used_mib),
                }
            })
            .collect(),
        cpu_milli: description.cpu_milli,
        cpu_reserved_milli: node.cpu_reserved_milli,
        memory_mib: description.memory_mib,
        memory_reserved_mib: node.memory_reserved_mib,
        runs: runs(&mut node.members.iter()),
        agent_version: description.agent_version.clone(),
        driver_version: seen
            .map(|seen| seen.driver_version.clone())
            .filter(|version| !version.is_empty()),
        runtimes: description.runtimes.iter().cloned().collect(),
        heard_ago_ms: seen
            .map(|seen| u64::try_from(seen.heard.elapsed().as_millis()).unwrap_or(u64::MAX)),
        faults: node
            .faults
            .iter()
            .map(|known| convert_health::fault_view(node, known))
            .collect(),
        off_platform: seen.map(|seen| seen.foreign.clone()).unwrap_or_default(),
        simulated: node.is_simulated(),
    }
}

/// A tenant's lines in a pool as clients read them: that over all models, and of each model for which
/// it has a line or holds devices that others have one for.
pub fn quota_views(state: &State, tenant: &TenantName, pool: &PoolName) -> Vec<QuotaView> {
    let of_models = state
        .tenants()
        .metered_models(pool)
        .map(|model| Meter::of_model(pool, model))
        .filter(|meter| {
            quotas::line(state.tenants(), tenant, *meter).is_some()
                || state.used_on(tenant, *meter) > 0
        });
    std::iter::once(Meter::from(pool))
        .chain(of_models)
        .map(|meter| quota_view(state, tenant, meter))
        .collect()
}

/// One such line, with what its tenant holds, borrows and lends now.
pub fn quota_view(state: &State, tenant: &TenantName, meter: Meter<'_>) -> QuotaView {
    let pool = meter.pool;
    let waiting_milli = state
        .queues()
        .of_tenant(pool, tenant)
        .into_iter()
        .filter_map(|run| state.runs().get(&run))
        .filter(|run| meter.is_open_to(run.spec.gpu_model.as_deref()))
        .map(|run| run.spec.gpu_milli())
        .sum();
    let use_of_line = state.use_of_line(tenant, meter);
    let line = quotas::line(state.tenants(), tenant, meter);
    QuotaView {
        tenant: tenant.to_string(),
        pool: pool.to_string(),
        model: meter.model.map(str::to_owned),
        gpu_milli: line.map(|line| line.quota_milli),
        limit_milli: line.and_then(|line| line.limit_milli),
        lend_milli: line.and_then(|line| line.lend_milli),
        used_milli: state.used_on(tenant, meter),
        // What was held of late is remembered of a pool, for the turns, and of no model.
        recent_milli: meter
            .model
            .map_or_else(|| state.recent_milli(tenant, pool), |_| 0),
        borrowed_milli: use_of_line.borrowed_milli,
        lent_milli: use_of_line.lent_milli,
        waiting_milli,
        preempts: Vec::new(),
    }
}

/// A run that gives way, as clients read it.
pub fn preempted_view(state: &State, preemption: Preemption) -> PreemptedView {
    let find = |id| state.runs().get(&id);
    let tenant = |id| find(id).map_or_else(String::new, |run| run.tenant.to_string());
    PreemptedView {
        run: preemption.run.to_string(),
        name: find(preemption.run).map_or_else(String::new, |run| run.spec.name.clone()),
        tenant: tenant(preemption.run),
        claimant: preemption.claimant.to_string(),
        claimant_tenant: tenant(preemption.claimant),
    }
}

/// The policy as clients read it.
pub fn policy_view(policy: &Policy, sign_on: Option<SignOnPolicy>) -> PolicyView {
    PolicyView {
        sign_on,
        version: policy.version,
        required_tags: policy
            .required_tags
            .iter()
            .map(|(key, allowed)| {
                (
                    key.clone(),
                    TagRule {
                        allowed: allowed.clone(),
                    },
                )
            })
            .collect(),
        tag_mode: match policy.tag_mode {
            TagMode::Off => "off",
            TagMode::Warn => "warn",
            TagMode::Enforce => "enforce",
        }
        .to_owned(),
        gpu_memory_caps_mib: policy.gpu_memory_caps_mib.clone(),
        gpu_memory_cap_sums_mib: policy.gpu_memory_cap_sums_mib.clone(),
        gpu_memory_reserve_mib: Some(policy.gpu_memory_reserve_mib),
        gpu_hour_price_micro: policy.gpu_hour_price_micro.clone(),
        default_gpu_hour_price_micro: policy.default_gpu_hour_price_micro,
        scheduled_prices: policy
            .scheduled_prices
            .iter()
            .map(|price| ScheduledPriceView {
                from_us: price.from_us,
                gpu_model: price.gpu_model.clone(),
                price_micro: price.price_per_gpu_hour_micro,
            })
            .collect(),
        currency: policy.currency.clone(),
        minimum_run_ms: policy.minimum_run_ms,
        fair_share_half_life_ms: policy.fair_share_half_life_ms,
        reservation_after_ms: policy.reservation_after_ms,
        retry_wait_ms: policy.retry.first_wait_ms,
        retry_wait_longest_ms: policy.retry.longest_wait_ms,
        priority_classes: Some(convert_priorities::classes_view(&policy.priority_classes)),
        idle_below_percent: policy.idle.below_percent,
        idle_warn_after_ms: policy.idle.warn_after_ms,
        idle_stop_after_ms: policy.idle.stop_after_ms,
        longest_justification_ms: policy.idle.longest_justification_ms,
        serving: Some(policy.serving.clone()),
        fault_responses: Some(convert_health::responses_view(&policy.health)),
        default_image: policy.default_image.clone(),
        // Clients of earlier releases refuse what they do not know.
        package_indexes: Some(policy.package_indexes.clone()).filter(|bound| !bound.is_empty()),
        runs: Some(policy.runs.clone()).filter(|runs| !runs.is_default()),
        time_zone: Some(policy.time_zone.name.clone()).filter(|name| !name.is_empty()),
        finance: Some(policy.finance.clone()).filter(|finance| !finance.is_default()),
    }
}

/// A policy that a client sent; what an older client does not know of stays as it was before.
pub fn policy_from_http(view: PolicyView, before: &Policy) -> Result<Policy, ApiError> {
    let tag_mode = match view.tag_mode.as_str() {
        "off" => TagMode::Off,
        "warn" => TagMode::Warn,
        "enforce" => TagMode::Enforce,
        other => {
            return Err(
                ApiError::invalid(format!("tag mode {other:?} is not known"))
                    .allowed("off, warn, enforce"),
            );
        }
    };
    Ok(Policy {
        version: view.version,
        required_tags: view
            .required_tags
            .into_iter()
            .map(|(key, rule)| (key, rule.allowed))
            .collect(),
        tag_mode,
        gpu_memory_caps_mib: view.gpu_memory_caps_mib,
        gpu_memory_cap_sums_mib: view.gpu_memory_cap_sums_mib,
        gpu_memory_reserve_mib: view
            .gpu_memory_reserve_mib
            .unwrap_or(before.gpu_memory_reserve_mib),
        gpu_hour_price_micro: view.gpu_hour_price_micro,
        default_gpu_hour_price_micro: view.default_gpu_hour_price_micro,
        scheduled_prices: view
            .scheduled_prices
            .into_iter()
            .map(|price| ScheduledPrice {
                from_us: price.from_us,
                gpu_model: price.gpu_model,
                price_per_gpu_hour_micro: price.price_micro,
            })
            .collect(),
        currency: view.currency,
        minimum_run_ms: view.minimum_run_ms,
        fair_share_half_life_ms: view.fair_share_half_life_ms,
        reservation_after_ms: view.reservation_after_ms,
        retry: RetryPolicy {
            first_wait_ms: view.retry_wait_ms,
            longest_wait_ms: view.retry_wait_longest_ms,
        },
        priority_classes: match view.priority_classes {
            Some(classes) => convert_priorities::classes_from_http(classes)?,
            None => before.priority_classes.clone(),
        },
        idle: IdlePolicy {
            below_percent: view.idle_below_percent,
            warn_after_ms: view.idle_warn_after_ms,
            stop_after_ms: view.idle_stop_after_ms,
            longest_justification_ms: view.longest_justification_ms,
        },
        serving: view.serving.map_or_else(
            || Ok(before.serving.clone()),
            convert_deployments::checked_serving,
        )?,
        health: view.fault_responses.map_or_else(
            || Ok(before.health.clone()),
            |responses| convert_health::policy_from_http(responses, &before.health),
        )?,
        default_image: match view.default_image {
            Some(image) if image.is_empty() => None,
            Some(image) => {
                convert_deployments::check_image(&image)?;
                Some(image)
            }
            None => before.default_image.clone(),
        },
        package_indexes: view
            .package_indexes
            .unwrap_or_else(|| before.package_indexes.clone()),
        runs: view.runs.unwrap_or_else(|| before.runs.clone()),
        time_zone: match view.time_zone {
            Some(name) => crate::calendar::look_up(&name)?,
            None => before.time_zone.clone(),
        },
        finance: view.finance.unwrap_or_else(|| before.finance.clone()),
    })
}

/// The devices of the pools in which a run may start, those of each make of nodes once: a submit must not
/// cost more where there are more nodes.
fn devices_for<'a>(
    state: &'a State,
    spec: &'a WorkloadSpec,
) -> impl Iterator<Item = &'a DeviceDescription> {
    spec.pools()
        .filter_map(|pool| state.makes().get(pool))
        .flat_map(|makes| makes.keys())
        .flat_map(|make| &make.devices)
}

/// Whether any GPU that a run may get is simulated.
pub fn is_simulated(state: &State, spec: &WorkloadSpec) -> bool {
    spec.gpu_milli() > 0 && devices_for(state, spec).any(|device| device.simulated)
}

/// The price of an hour of a whole run.
pub struct HourPrice {
    /// In millionths of the currency: of the dearest device that fits.
    pub micro: u64,
    /// Cheaper devices fit too.
    pub at_most: bool,
}

/// What an hour of the whole run costs.
pub fn price_per_hour(state: &State, tenant: &TenantName, spec: &WorkloadSpec) -> HourPrice {
    let discount = state
        .policy()
        .discount_percent(state.tenants(), tenant, spec);
    let demand = state.policy().demand(spec);
    let (least, dearest) = devices_for(state, spec)
        .filter(|device| {
            demand.accepts(&device.model)
                && demand.memory_on(device.memory_mib) <= demand.memory_given_out(device.memory_mib)
        })
        .map(|device| state.policy().charged_price_micro(&device.model, discount))
        .fold((u64::MAX, 0), |(least, dearest), price| {
            (price.min(least), price.max(dearest))
        });
    let exact = u128::from(dearest) * u128::from(spec.gpu_milli()) / 1000;
    HourPrice {
        micro: u64::try_from(exact).unwrap_or(u64::MAX),
        at_most: least < dearest && exact > 0,
    }
}

/// The order of a pool, as clients write it.
pub fn pool_order(text: &str) -> Result<PoolOrder, ApiError> {
    PoolOrder::parse(text).ok_or_else(|| {
        ApiError::invalid(format!("order {text:?} is not one of a pool"))
            .allowed(PoolOrder::ALL.map(|(_, name)| name).join(", "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use coordinator_admission::NodeDescription;
    use platform_spec::NodeName;

    #[test]
    fn a_node_that_takes_no_runs_and_is_dead_does_not_look_alive() {
        let mut node = Node::new(NodeDescription {
            name: NodeName::new("rig").unwrap(),
            pool: PoolName::new("default").unwrap(),
            boot_id: String::new(),
            devices: Vec::new(),
            cpu_milli: 0,
            memory_mib: 0,
            runtimes: BTreeSet::new(),
            agent_version: String::new(),
            rack: None,
            gang_address: None,
            address: None,
        });
        let reason = "new driver".to_owned();
        for condition in [
            NodeCondition::Cordoned {
                reason: reason.clone(),
            },
            NodeCondition::Draining {
                reason,
                deadline_us: 1,
            },
        ] {
            node.condition = condition;
            for (lost_us, told) in [
                (None, "new driver"),
                (Some(1), "new driver; not heard past its lease"),
            ] {
                node.lost_us = lost_us;
                assert_eq!(node_view(&node, None).reason.as_deref(), Some(told));
            }
        }
    }
}
