//! Handles an agent's messages in an open session, and records its ranks, faults and caches in the Raft log.

use crate::costs::off_platform::UsageThrottle;
use crate::provisioning::ephemeral;
use crate::server::App;
use crate::server::auth::token_role;
use coordinator_core::commands::{self, Command, RankReport};
use coordinator_core::placement::{MAX_IMAGE_NAME_BYTES, MAX_IMAGES};
use coordinator_core::prefetch::DataCache;
use coordinator_core::runs::{EndKind, launch_failure_reason};
use coordinator_core::state::State;
use coordinator_driver::{AppliedCommand, ProposeError};
use coordinator_replica::Role as LeaderRole;
use coordinator_services::agents::convert::{fault, key_from_proto, report};
use coordinator_services::agents::data::cache_of;
use platform_proto::agent::{
    AgentMessage, CoordinatorMessage, ForeignProcess, GoodbyeAcknowledged, Lifetime,
    ReportAcknowledged, Telemetry, agent_message, coordinator_message,
};
use platform_spec::{
    ACTUAL_END_TIME_LEVEL, BACK_OFF_LEVEL, DATASETS_LEVEL, FAILED_LAUNCHES, Fault, HARDWARE_LEVEL,
    HEALTH_LEVEL, LOCALITY_LEVEL, NodeName, OFF_PLATFORM_LEVEL, Role, SILENT,
};
use std::collections::BTreeSet;
use std::time::Instant;
use tonic::{Status, Streaming};

/// Records a node's faults in the Raft log if they have changed.
async fn record_faults(
    app: &App,
    node: &NodeName,
    reported: Vec<platform_proto::agent::Fault>,
) -> Result<(), Status> {
    let mut faults: Vec<Fault> = reported.into_iter().map(fault).collect();
    faults.retain(|fault| fault.name != FAILED_LAUNCHES || app.supports(BACK_OFF_LEVEL));
    if !app.supports(HARDWARE_LEVEL) {
        faults.retain(|fault| fault.name != SILENT);
        faults
            .iter_mut()
            .for_each(|fault| fault.needs_reset = false);
    }
    let has_changed = || {
        app.driver
            .read(|state| state.updated_faults(node, &faults).is_some())
    };
    if !app.supports(HEALTH_LEVEL) || !has_changed() {
        return Ok(());
    }
    let command = Command::NoteFaults(commands::NoteFaults {
        node: node.clone(),
        faults,
    });
    propose_as_agent(app, node, command).await.map(drop)
}

/// Records changes to a node's cached images. The list stays in `pending` until all coordinators support the command.
async fn record_images(
    app: &App,
    node: &NodeName,
    pending: &mut Option<BTreeSet<String>>,
) -> Result<(), Status> {
    if !app.supports(LOCALITY_LEVEL) {
        return Ok(());
    }
    let has_changed = |images: &BTreeSet<String>| {
        let state = |state: &State| state.images_changed(node, images);
        app.driver.read(state)
    };
    let Some(images) = pending.take().filter(has_changed) else {
        return Ok(());
    };
    let command = Command::NoteImages(commands::NoteImages {
        node: node.clone(),
        images,
    });
    propose_as_agent(app, node, command).await.map(drop)
}

/// Records changes to a node's data cache. It stays in `pending` until all coordinators support the command.
async fn record_data_cache(
    app: &App,
    node: &NodeName,
    pending: &mut Option<DataCache>,
) -> Result<(), Status> {
    let has_changed = |cache: &DataCache| {
        app.driver.read(|state| {
            state
                .nodes()
                .get(node)
                .is_some_and(|node| *node.data != *cache)
        })
    };
    if let Some(cache) = pending
        .take_if(|_| app.supports(DATASETS_LEVEL))
        .filter(has_changed)
    {
        let command = Command::NoteDataCache(commands::NoteDataCache {
            node: node.clone(),
            cache,
        });
        propose_as_agent(app, node, command).await?;
        app.agent_sessions.data().notify();
    }
    Ok(())
}

/// Proposes a Raft command on an agent's behalf. On failure the session ends, and the agent resends its state.
pub(super) async fn propose_as_agent(
    app: &App,
    node: &NodeName,
    command: Command,
) -> Result<AppliedCommand, Status> {
    let proposed = app.driver.propose(format!("agent:{node}"), None, command);
    let unavailable = |error: ProposeError| Status::unavailable(error.to_string());
    proposed.await.map_err(unavailable)
}

/// Returns the error message if the rank failed to launch because of a node fault.
pub(super) fn launch_failure(report: &RankReport) -> Option<&String> {
    let end = report.end.as_ref()?;
    let is_node_fault = end.kind == EndKind::LaunchFailed { node_fault: true };
    is_node_fault.then_some(&end.message)
}

/// Cordons a node after repeated launch failures. The state machine does so only for ready nodes, so it misses a node
/// that is still backing off after its last failure.
pub(super) async fn cordon_if_launches_keep_failing(
    app: &App,
    node: &NodeName,
    reason: &str,
) -> Result<(), Status> {
    let failures = app.driver.read(|state| state.failed_launches(node));
    let Some(failures) = failures else {
        return Ok(());
    };
    let command = Command::Cordon(commands::Cordon {
        node: node.clone(),
        reason: launch_failure_reason(failures, reason),
    });
    propose_as_agent(app, node, command).await.map(drop)
}

/// Uncordons a node that was cordoned for launch failures. Called once the agent stops reporting that fault.
async fn lift_launch_failure_cordon(app: &App, node: &NodeName) -> Result<(), Status> {
    let is_cordoned = |state: &State| state.is_cordoned_for_launches(node);
    if !app.driver.read(is_cordoned) {
        return Ok(());
    }
    let command = Command::Uncordon(commands::Uncordon { node: node.clone() });
    propose_as_agent(app, node, command).await.map(drop)
}

/// Converts an agent's reports on its runs, dropping fields that older coordinators cannot read in the Raft log.
///
/// If the host cluster has evicted a rank, first records that the node is leaving, so that the end uses no retry.
pub(super) async fn prepare_reports(
    app: &App,
    node: &NodeName,
    reported: &[platform_proto::agent::MemberReport],
) -> Result<Vec<RankReport>, Status> {
    let mut reports: Vec<_> = reported.iter().filter_map(report).collect();
    let is_measured = app.supports(ACTUAL_END_TIME_LEVEL);
    let is_ephemeral = ephemeral::is_ephemeral(app, node);
    for report in &mut reports {
        report.held_us.take_if(|_| !is_measured);
        if is_ephemeral {
            ephemeral::restrict_endpoint(node, report);
        }
    }
    let evicted = reported
        .iter()
        .find(|report| report.end() == platform_proto::agent::EndKind::Evicted);
    if let Some(evicted) = evicted.filter(|_| is_ephemeral) {
        record_lifetime(app, node, None, Some(evicted.message.clone())).await?;
    }
    Ok(reports)
}

/// Records when an ephemeral agent must leave, or why it is leaving now.
async fn record_lifetime(
    app: &App,
    node: &NodeName,
    remaining_ms: Option<u64>,
    leaving: Option<String>,
) -> Result<(), Status> {
    if remaining_ms.is_none() && leaving.is_none() {
        return Ok(());
    }
    let command = Command::NoteLifetime(commands::NoteLifetime {
        node: node.clone(),
        remaining_ms,
        leaving,
    });
    propose_as_agent(app, node, command).await.map(drop)
}

/// Removes the node of an ephemeral agent that has uploaded everything.
async fn handle_goodbye(app: &App, node: &NodeName) -> Result<(), Status> {
    // Keep the stream open for the response, because the leader closes the sessions of removed nodes.
    let sender = app.agent_sessions.sender(node);
    let command = Command::RemoveNode(commands::RemoveNode { node: node.clone() });
    propose_as_agent(app, node, command).await?;
    app.agent_sessions.forget(node);
    if let Some(sender) = sender {
        let message = Some(coordinator_message::Message::GoodbyeAcknowledged(
            GoodbyeAcknowledged {},
        ));
        // An agent that misses this learns that its node is gone when it reconnects.
        let _ = sender.try_send(Ok(CoordinatorMessage { message }));
        // Let the agent hang up, or it would log a lost session.
        let _ = tokio::time::timeout(app.lease, sender.closed()).await;
    }
    Ok(())
}

/// Handles an agent's messages until the session ends or is replaced. If registration omitted fields that older
/// coordinators cannot read, ends the session once they are upgraded, so that the agent registers again in full.
pub(super) async fn run_session(
    app: &App,
    node: &NodeName,
    id: u64,
    is_fully_registered: bool,
    mut incoming: Streaming<AgentMessage>,
    credential: &str,
) -> Result<(), Status> {
    let mut off_platform_usage = UsageThrottle::default();
    let (mut images, mut data_cache) = (None, None);
    let is_ephemeral = ephemeral::is_ephemeral(app, node);
    while let Some(message) = incoming.message().await? {
        if !app.agent_sessions.is_current(node, id) {
            return Ok(());
        }
        if app.driver.role() != LeaderRole::Leader {
            return Err(Status::unavailable(
                "this coordinator is no longer the leader",
            ));
        }
        // Only a standalone coordinator rechecks the token. In a cluster, revoking a credential closes its session.
        if app.member.is_none() && token_role(app, credential) != Some(Role::Agent) {
            return Err(Status::unauthenticated("the token is expired or revoked"));
        }
        if is_ephemeral && ephemeral::has_left(app, node) {
            return Ok(());
        }
        app.agent_sessions.mark_alive(node);
        match message.message {
            Some(agent_message::Message::Heartbeat(_))
                if !is_fully_registered && app.supports(LOCALITY_LEVEL) =>
            {
                return Err(Status::unavailable(
                    "the cluster's feature level was raised; reconnect to register again",
                ));
            }
            Some(agent_message::Message::Heartbeat(heartbeat)) => {
                app.agent_sessions
                    .queue_heartbeat(node, id, heartbeat.sent_boottime_us);
            }
            Some(agent_message::Message::Report(batch)) => {
                handle_reports(app, node, &batch).await?
            }
            Some(agent_message::Message::LogChunk(chunk)) => {
                app.agent_sessions.forward_log_chunk(node, id, chunk)
            }
            Some(agent_message::Message::Telemetry(mut telemetry)) => {
                if is_ephemeral {
                    ephemeral::restrict_telemetry(app, node, &mut telemetry);
                }
                handle_telemetry(app, node, telemetry, &mut off_platform_usage, &mut images)
                    .await?;
            }
            // The host cluster chooses the machines, so their caches have no effect on placement.
            Some(agent_message::Message::DataStatus(_)) if is_ephemeral => {}
            Some(agent_message::Message::DataStatus(status)) => {
                data_cache = Some(cache_of(&status));
                app.agent_sessions.data().set(node, status);
            }
            Some(agent_message::Message::Activity(activity)) => {
                app.agent_sessions.set_activity(node, activity.members)
            }
            Some(agent_message::Message::Drained(drained)) => {
                if let Some(key) = &drained.key {
                    app.agent_sessions.mark_drained(node, key_from_proto(key));
                }
            }
            Some(agent_message::Message::Lifetime(_) | agent_message::Message::Goodbye(_))
                if !is_ephemeral =>
            {
                let error = Status::failed_precondition(
                    "only the agent of a provisioned pool may use --ephemeral",
                );
                // Send the error to the agent, which would otherwise reconnect forever.
                if let Some(sender) = app.agent_sessions.sender(node) {
                    let _ = sender.try_send(Err(error.clone()));
                }
                return Err(error);
            }
            Some(agent_message::Message::Lifetime(Lifetime {
                remaining_ms,
                leaving,
            })) => {
                record_lifetime(
                    app,
                    node,
                    remaining_ms,
                    (!leaving.is_empty()).then_some(leaving),
                )
                .await?;
            }
            Some(agent_message::Message::Goodbye(_)) => return handle_goodbye(app, node).await,
            Some(agent_message::Message::Hello(_)) | None => {
                return Err(Status::failed_precondition(
                    "unexpected message: Hello is only valid at the start of a session",
                ));
            }
        }
        record_data_cache(app, node, &mut data_cache).await?;
    }
    Ok(())
}

async fn handle_reports(
    app: &App,
    node: &NodeName,
    batch: &platform_proto::agent::Report,
) -> Result<(), Status> {
    let members = prepare_reports(app, node, &batch.members).await?;
    let failure = members.iter().rev().find_map(launch_failure).cloned();
    let ended = members.iter().filter(|member| member.end.is_some());
    // Mark uploads as pending before clients can see that the ranks have finished.
    app.agent_sessions
        .mark_ended(node, ended.map(|member| member.key));
    let command = Command::Report(commands::Report {
        node: node.clone(),
        members,
    });
    let applied = propose_as_agent(app, node, command).await?;
    if let Some(reason) = failure {
        cordon_if_launches_keep_failing(app, node, &reason).await?;
    }
    let sequence = batch.sequence;
    let acknowledged = ReportAcknowledged { sequence };
    let acknowledged = coordinator_message::Message::ReportAcknowledged(acknowledged);
    app.agent_sessions.send(node, acknowledged);
    tracing::trace!(%node, index = applied.index, "report applied");
    Ok(())
}

/// Caches a node's latest telemetry, and commits the parts that must survive a leader change.
async fn handle_telemetry(
    app: &App,
    node: &NodeName,
    telemetry: Telemetry,
    off_platform_usage: &mut UsageThrottle,
    images: &mut Option<BTreeSet<String>>,
) -> Result<(), Status> {
    if app.supports(OFF_PLATFORM_LEVEL) {
        let rows = off_platform_usage.due_rows(
            node,
            &telemetry,
            coordinator_driver::now_us(),
            Instant::now(),
        );
        if !rows.is_empty() {
            let command = Command::KeepOffPlatform(commands::KeepOffPlatform { rows });
            propose_as_agent(app, node, command).await?;
        }
    }
    let foreign = telemetry
        .foreign
        .iter()
        .map(format_foreign_process)
        .collect();
    app.agent_sessions
        .record_telemetry(node, telemetry.devices, foreign);
    if let Some(reported) = telemetry.images {
        let names = reported.names.into_iter();
        let names = names.filter(|name| name.len() <= MAX_IMAGE_NAME_BYTES);
        *images = Some(names.take(MAX_IMAGES).collect());
    }
    record_images(app, node, images).await?;
    let mut faults = telemetry.faults.iter();
    let can_launch = !faults.any(|fault| fault.name == FAILED_LAUNCHES);
    record_faults(app, node, telemetry.faults).await?;
    if can_launch {
        lift_launch_failure_cordon(app, node).await?;
    }
    Ok(())
}

/// Describes a process that uses a GPU outside the platform.
fn format_foreign_process(process: &ForeignProcess) -> String {
    let memory = process.memory_mib.map(|mib| format!(": {mib} MiB"));
    format!(
        "{} {} (process {}) on {}{}",
        process.operating_system_user,
        process.command,
        process.process,
        process.device,
        memory.unwrap_or_default()
    )
}
