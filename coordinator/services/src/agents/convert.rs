//! Conversions between core types and the agent protocol. No other coordinator module depends on both.

use coordinator_admission::{DeviceDescription, DeviceTopology, NodeDescription};
use coordinator_core::commands::RankReport;
use coordinator_core::runs::{EndKind, RankEnd, Run, StopReason};
use coordinator_core::state::State;
use coordinator_scheduler::monitors::liveness;
use platform_proto::agent as proto;
use platform_spec::runs::outputs;
use platform_spec::{
    CHECKPOINTS_LEVEL, DeviceId, Epoch, Fault, InvalidName, NodeName, OnDisconnect, PoolName,
    RankKey, RankPhase, RunId, ServingRole, SweepParameter,
};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// Limit on a fault's message, chosen so that message and fault name fit the replicated state's length limit.
const MAX_FAULT_MESSAGE_BYTES: usize = 800;

/// Time between the stop signal and SIGKILL. Matches the default of Kubernetes and batch schedulers.
pub const STOP_GRACE: Duration = Duration::from_secs(30);
/// Minimum time that a service's stopping replica gets to finish its open streams.
const MIN_DRAIN: Duration = Duration::from_secs(5 * 60);
/// Time between the stop signal and SIGKILL for a dead replica, whose replacement may be waiting for its GPU.
const DEAD_REPLICA_GRACE: Duration = Duration::from_secs(5);

pub fn key_to_proto(key: RankKey) -> proto::MemberKey {
    proto::MemberKey {
        run: key.run.0,
        attempt: key.attempt,
        member: key.member,
    }
}

pub fn key_from_proto(key: &proto::MemberKey) -> RankKey {
    RankKey {
        run: RunId(key.run),
        attempt: key.attempt,
        member: key.member,
    }
}

pub fn fault(mut reported: proto::Fault) -> Fault {
    // Truncate the message, because one that is too long would get the whole fault report rejected.
    let length = reported.words.floor_char_boundary(MAX_FAULT_MESSAGE_BYTES);
    reported.words.truncate(length);
    Fault {
        device: (!reported.device.is_empty()).then(|| DeviceId(reported.device.into())),
        name: reported.name,
        words: reported.words,
        since_us: reported.since_us,
        needs_reset: reported.needs_reset,
    }
}

pub fn description(hello: &proto::Hello) -> Result<NodeDescription, InvalidName> {
    Ok(NodeDescription {
        name: NodeName::new(&hello.node)?,
        pool: PoolName::new(&hello.pool)?,
        boot_id: hello.boot_id.clone(),
        devices: hello
            .devices
            .iter()
            .map(|device| DeviceDescription {
                id: DeviceId(device.id.as_str().into()),
                index: device.index,
                model: device.model.clone(),
                memory_mib: device.memory_mib,
                simulated: device.simulated,
                wiring: DeviceTopology {
                    nvlink_island: device.nvlink_island,
                    pcie_switch: device.pcie_switch,
                    numa_node: device.numa_node,
                },
            })
            .collect(),
        cpu_milli: hello.cpu_milli,
        memory_mib: hello.memory_mib,
        runtimes: hello.runtimes.iter().cloned().collect(),
        agent_version: hello.agent_version.clone(),
        rack: (!hello.rack.is_empty()).then(|| hello.rack.clone()),
        gang_address: hello.gang_address.parse().ok(),
        address: hello.address.parse().ok(),
    })
}

/// Converts an agent's rank report. Returns `None` if the key or state is missing.
pub fn report(report: &proto::MemberReport) -> Option<RankReport> {
    let key = key_from_proto(report.key.as_ref()?);
    let phase = match report.state() {
        proto::MemberState::Unspecified => return None,
        proto::MemberState::Assigned => RankPhase::Assigned,
        proto::MemberState::Preparing => RankPhase::Preparing,
        proto::MemberState::Running => RankPhase::Running,
        proto::MemberState::Ended => RankPhase::Ended,
    };
    let end = (phase == RankPhase::Ended).then(|| RankEnd {
        kind: match report.end() {
            proto::EndKind::Exited => EndKind::Exited {
                code: report.exit_code,
            },
            proto::EndKind::Signaled => EndKind::Signaled {
                signal: report.signal,
            },
            proto::EndKind::Stopped | proto::EndKind::Evicted => EndKind::Stopped,
            proto::EndKind::TimeLimit => EndKind::TimeLimit,
            proto::EndKind::LaunchFailed => EndKind::LaunchFailed {
                node_fault: report.node_fault,
            },
            proto::EndKind::Fenced => EndKind::Fenced,
            proto::EndKind::OutOfMemory => EndKind::OutOfMemory,
            proto::EndKind::Lost | proto::EndKind::Unspecified => EndKind::Lost,
        },
        message: report.message.clone(),
    });
    let non_empty = |non_empty: &String| (!non_empty.is_empty()).then(|| non_empty.clone());
    Some(RankReport {
        key,
        epoch: Epoch(report.epoch),
        phase,
        detail: non_empty(&report.detail),
        end,
        enforcement: non_empty(&report.enforcement),
        checkpointed_us: (report.checkpointed_us > 0).then_some(report.checkpointed_us),
        endpoint: non_empty(&report.endpoint),
        held_us: report.held_us,
    })
}

/// Returns the user's environment variables plus those for array elements and replicas.
fn environment(state: &State, run: &Run) -> BTreeMap<String, String> {
    let mut variables = run.spec.environment.clone();
    variables.extend(run.spec.launch.array_variables.clone());
    if let Some(workspace) = &run.spec.launch.workspace {
        let path = platform_proto::http::workspace_path(
            run.submitter_tenant().as_str(),
            run.user.as_str(),
            &workspace.name,
        );
        variables.extend([
            ("PLATFORM_WORKSPACE".to_owned(), workspace.name.clone()),
            (
                "PLATFORM_WORKSPACE_IDE".to_owned(),
                workspace.ide.as_str().to_owned(),
            ),
            ("PLATFORM_WORKSPACE_PATH".to_owned(), path),
        ]);
    }
    if let Some(threads) = replica_threads(state, run) {
        let variable = variables.entry("OMP_NUM_THREADS".to_owned());
        variable.or_insert_with(|| threads.to_string());
    }
    if let Some(release) = state.release_of_replica(run) {
        let (name, value) = match release.spec.service() {
            Some(_) => (
                "PLATFORM_SERVICE_PREFIX",
                format!("/{}", release.spec.request.model),
            ),
            None => (
                "PLATFORM_REQUEST_TIMEOUT_MS",
                release.spec.request_timeout_ms().to_string(),
            ),
        };
        variables.insert(name.to_owned(), value);
    }
    let Some(element) = &run.element else {
        return variables;
    };
    let size = state.arrays().get(&element.array).map_or(0, |a| a.size);
    let mut set = |name: &str, value: String| variables.insert(name.to_owned(), value);
    set("PLATFORM_ARRAY_ID", element.array.to_string());
    set("PLATFORM_ARRAY_INDEX", element.index.to_string());
    set("PLATFORM_ARRAY_SIZE", size.to_string());
    if !element.parameters.is_empty() {
        let parameters = parameters_to_json(&element.parameters);
        set("PLATFORM_SWEEP", serde_json::json!(parameters).to_string());
    }
    variables
}

/// Returns a replica's thread count: its reserved cores, or its share of the node's cores if the node is too small to
/// reserve any. Otherwise ML libraries start a thread per machine core, and replicas compete for the CPU.
fn replica_threads(state: &State, run: &Run) -> Option<u64> {
    run.spec.serving.as_ref()?;
    let share_milli = run.spec.cpu_milli.or_else(|| {
        let node = state.nodes().get(&run.live_ranks().next()?.node)?;
        if node.provisioned.is_some() {
            return Some(node.reported().cpu_milli);
        }
        let replicas = state.policy().serving.replicas;
        node.description.cpu_milli.checked_div(replicas.into())
    })?;
    Some((share_milli / 1000).max(1))
}

/// Returns the time from a stop request until the kill. A replica also gets the time that its requests may take. Its
/// agent ends it as soon as they are complete.
fn stop_grace(state: &State, run: &Run) -> Duration {
    let Some(release) = state.release_of_replica(run) else {
        return STOP_GRACE;
    };
    if liveness::was_declared_dead(run) {
        return DEAD_REPLICA_GRACE;
    }

    let drain = match release.spec.service() {
        Some(_) => Duration::from_millis(release.spec.request_timeout_ms()).max(MIN_DRAIN),
        None => Duration::from_millis(release.spec.request.timeout_ms.unwrap_or(0)),
    };
    STOP_GRACE + drain
}

/// Returns the container security exceptions granted to the run's tenant.
fn exceptions(state: &State, run: &Run) -> Vec<String> {
    let tenant = state.tenants().get(&run.tenant).into_iter();
    tenant
        .flat_map(|tenant| tenant.exceptions.keys())
        .map(|exception| exception.as_str().to_owned())
        .collect()
}

fn outputs_limit_bytes(state: &State, run: &Run) -> Option<u64> {
    let is_saved = run.spec.serving.is_none() && state.cluster().supports(CHECKPOINTS_LEVEL);
    let limit_bytes = state.policy().runs.outputs_limit_bytes;
    is_saved.then_some(limit_bytes.unwrap_or(outputs::DEFAULT_LIMIT_BYTES))
}

/// Builds the assignment for a rank. Returns `None` if the rank has ended, does not exist or still waits for its job.
pub fn assignment(state: &State, key: RankKey) -> Option<proto::Assignment> {
    let run = state.runs().get(&key.run)?;
    let attempt = run
        .last_attempt()
        .filter(|attempt| attempt.number == key.attempt && !attempt.awaits_host)?;
    let rank = attempt
        .members
        .get(key.member as usize)
        .filter(|rank| rank.phase != RankPhase::Ended)?;
    let spec = &run.spec;
    let (intent, stop_reason) = match &attempt.stopping {
        None => (proto::Intent::Run, String::new()),
        Some(reason) => (
            proto::Intent::Stop,
            match (reason, &run.cancelled) {
                (StopReason::Cancelled, Some(cancelled)) => {
                    format!("cancelled by {}", cancelled.by)
                }
                (StopReason::Cancelled, None) => "cancelled".to_owned(),
                (StopReason::MemberFailed, _) => {
                    "the run's process on another node ended".to_owned()
                }
                (StopReason::Idle, _) => match run
                    .cancelled
                    .as_ref()
                    .and_then(|cancelled| cancelled.reason.as_deref())
                {
                    Some(reason) => reason.to_owned(),
                    None => "its GPUs were idle".to_owned(),
                },
                (StopReason::Stalled, _) => {
                    "the run stalled for longer than its --stall-timeout".to_owned()
                }
                (StopReason::Evicted, _) => {
                    let leaving = state
                        .nodes()
                        .get(&rank.node)
                        .and_then(|node| node.provisioned.as_ref()?.leaving.as_deref());
                    leaving.unwrap_or("its node is being drained").to_owned()
                }
                (StopReason::Reserved { reservation }, _) => {
                    format!("its node or GPUs are needed for reservation {reservation}")
                }
                (StopReason::Quarantined { why }, _) => {
                    format!("requeued because one of its devices is unhealthy: {why}")
                }
                (StopReason::Preempted { claimant }, _) => {
                    format!("preempted by higher-priority {claimant}")
                }
                (StopReason::Reclaimed { claimant }, _) => {
                    format!("borrowed quota was reclaimed for {claimant}")
                }
                (StopReason::FairShare { claimant }, _) => {
                    format!("preempted by {claimant}: the tenant borrowed more than its fair share")
                }
                (StopReason::TimeSlice { claimant }, _) => format!(
                    "preempted by {claimant}, which has used less GPU time; this run will resume later"
                ),
                (StopReason::Moved { claimant }, _) => {
                    format!("moving to another node so that {claimant} fits on this one")
                }
            },
        ),
    };
    let (mounts, hidden_volume_paths) = state.volumes_on(run, &rank.node);
    let volumes = mounts.into_iter().map(|mount| proto::VolumeMount {
        name: mount.name,
        path: mount.path,
        writable: mount.writable,
    });
    Some(proto::Assignment {
        key: Some(key_to_proto(key)),
        epoch: attempt.epoch.0,
        intent: intent.into(),
        stop_reason,
        grace_ms: u64::try_from(stop_grace(state, run).as_millis()).unwrap_or(u64::MAX),
        stop_warning_ms: run.stop_warning_ms(),
        workload: Some(proto::Workload {
            name: spec.name.clone(),
            command: run.command(),
            environment: environment(state, run).into_iter().collect(),
            source_sha256: spec.source_sha256.clone().unwrap_or_default(),
            requirements_path: spec.requirements_path.clone().unwrap_or_default(),
            image: spec.image.clone().unwrap_or_default(),
            time_limit_ms: run.time_limit_ms().unwrap_or(0),
            tags: spec.tags.clone().into_iter().collect(),
            model: spec.model.clone().unwrap_or_default(),
            tenant: run.tenant.to_string(),
            user: run.user.to_string(),
            display_id: run.id.to_string(),
            working_folder: spec.working_folder.clone().unwrap_or_default(),
            warn_before_ms: spec.warning.map_or(0, |warning| warning.before_ms),
            warn_signal: spec
                .warning
                .map_or_else(String::new, |warning| warning.signal.as_str().to_owned()),
            files_sha256: spec.files_sha256.clone().unwrap_or_default(),
            serves: spec
                .serving
                .is_some_and(|serving| serving.part == ServingRole::Replica),
            secrets: spec.secrets.clone(),
            exceptions: exceptions(state, run),
            // Filled in by `AgentSessions::send_desired`, which has the key that signs run tokens.
            token: String::new(),
            launch: spec.launch.to_wire(),
            volumes: volumes.collect(),
            hidden_volume_paths,
            outputs_limit_bytes: outputs_limit_bytes(state, run),
            package_indexes: state.policy().package_indexes.clone().into_iter().collect(),
        }),
        devices: rank
            .devices
            .iter()
            .map(|grant| proto::GrantedDevice {
                id: grant.device.to_string(),
                index: grant.index,
                share_milli: grant.share_milli,
                memory_mib: grant.memory_mib,
                model: grant.model.clone(),
                simulated: grant.simulated,
            })
            .collect(),
        member_count: u32::try_from(attempt.members.len()).unwrap_or(u32::MAX),
        member_nodes: attempt
            .members
            .iter()
            .map(|rank| rank.node.to_string())
            .collect(),
        fence: spec.on_disconnect != OnDisconnect::Keep,
        cpu_milli: match state.job_of(&rank.node) {
            // The rank reserves all CPUs of the pool's shape only to have the node to itself.
            Some(_) => state.policy().demand(spec).cpu_milli,
            None => rank.cpu_milli,
        },
        memory_mib: rank.memory_mib,
        notice: state
            .idle_notice(run)
            .or_else(|| run.stall_notice())
            .unwrap_or_default(),
        gang_addresses: attempt
            .gang_addresses
            .iter()
            .map(ToString::to_string)
            .collect(),
        master_address: attempt
            .members
            .first()
            .and_then(|first| state.nodes().get(&first.node)?.reported().address)
            .map_or_else(String::new, |address| address.to_string()),
    })
}

/// Converts an array element's parameters back to the submitted JSON values.
pub fn parameters_to_json(
    parameters: &BTreeMap<String, SweepParameter>,
) -> BTreeMap<String, Value> {
    parameters
        .iter()
        .map(|(name, value)| {
            let value = match value {
                SweepParameter::Text(text) => Value::String(text.clone()),
                SweepParameter::Number(number) => {
                    serde_json::from_str(number).unwrap_or_else(|_| Value::String(number.clone()))
                }
                SweepParameter::Flag(flag) => Value::Bool(*flag),
            };
            (name.clone(), value)
        })
        .collect()
}
