//! Rotates the certificate authority (CA) of a running cluster.
//!
//! 1. `rotate` creates a CA that signs all certificates from then on. The old CA cross-signs it and stays trusted, so
//!    machines can switch in any order.
//! 2. Each agent notices the change, renews its certificate and confirms.
//! 3. `finish` ends the trust in the old CA.

use super::members::{addresses, authenticate_certificate, member};
use crate::server::{ApiError, App, Call};
use axum::extract::{ConnectInfo, State};
use axum::http::{HeaderMap, StatusCode};
use axum::{Extension, Json};
use coordinator_core::cluster::CredentialHolder;
use coordinator_core::commands::{Command, ConfirmCa, SetCa};
use coordinator_core::state::State as CoreState;
use coordinator_driver::Caller;
use coordinator_services::credentials::keys::seal_ca;
use coordinator_services::credentials::maintenance::adopt_ca;
use platform_proto::http::{CaKeys, CaStatus, FinishRotation, NodeTrust};
use platform_spec::{NodeName, Role};
use platform_transport::{CertificateAuthority, Party};
use std::sync::Arc;
use std::time::SystemTime;

fn internal(error: impl ToString) -> ApiError {
    ApiError::internal(error.to_string())
}

/// Returns the newest CA, without waiting for the background task that adopts it.
fn current(app: &App) -> Result<Arc<CertificateAuthority>, ApiError> {
    let member = member(app)?;
    adopt_ca(member, &app.driver).map_err(internal)?;
    Ok(member.ca())
}

fn confirmed_us(state: &CoreState, node: &NodeName) -> Option<u64> {
    state.cluster().ca.as_ref()?.confirmed_us.get(node).copied()
}

async fn status(app: &App, ca: &CertificateAuthority) -> Result<CaStatus, ApiError> {
    let mut status = CaStatus {
        fingerprint: ca.fingerprint(),
        certificate: ca.certificate_pem().to_owned(),
        rotating: ca.is_rotating(),
        pending_coordinators: Vec::new(),
        pending_nodes: Vec::new(),
        pending_runs: Vec::new(),
    };
    if !status.rotating {
        return Ok(status);
    }
    let group = app.driver.status().await?;
    app.driver.read(|state| {
        let index = state.cluster().ca.as_ref().map(|ca| ca.index);
        for peer in &group.members {
            if peer.is_active != Some(true) || peer.matched_index < index {
                status.pending_coordinators.push(peer.id);
            }
        }
        for holder in state.cluster().credentials.values() {
            if let CredentialHolder::Agent { node } = holder
                && confirmed_us(state, node).is_none()
            {
                status.pending_nodes.push(node.to_string());
            }
        }
        let rotated_by_us = state
            .cluster()
            .ca
            .as_ref()
            .and_then(|ca| ca.confirmed_us.values().min());
        // A run gets its node's CA when it starts. Served models do not call the API.
        for run in state.active_runs().filter(|run| run.spec.serving.is_none()) {
            let has_old_ca = run.last_attempt().is_some_and(|attempt| {
                // A job's join tokens name the CA of the time at which it was claimed.
                if let Some(job) = state.awaited_job(run) {
                    return job.is_claimed
                        && rotated_by_us.is_none_or(|time_us| job.requested_us < *time_us);
                }
                let mut confirmed = attempt
                    .members
                    .iter()
                    .map(|rank| confirmed_us(state, &rank.node));
                confirmed.any(|time_us| time_us.is_none_or(|time_us| attempt.placed_us < time_us))
            });
            if has_old_ca {
                status.pending_runs.push(run.id.to_string());
            }
        }
    });
    status.pending_nodes.sort();
    Ok(status)
}

async fn replace(Call { app, identity }: &Call, keys: CaKeys) -> Result<(), ApiError> {
    let ca = CertificateAuthority::from_keys(keys).map_err(internal)?;
    let command = Command::SetCa(SetCa {
        generation: ca.keys().generation,
        fingerprint: ca.fingerprint(),
        is_rotating: ca.is_rotating(),
        sealed: seal_ca(&app.cipher, ca.keys())?,
    });
    app.propose(identity, None, command).await.map(drop)
}

/// GET /v1/cluster/ca. Shows the CA, and who still depends on the previous one.
pub async fn show(Call { app, identity }: Call) -> Result<Json<CaStatus>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let ca = current(&app)?;
    status(&app, &ca).await.map(Json)
}

/// POST /v1/cluster/ca/rotate. Begins a rotation, unless one is in progress.
pub async fn rotate(call: Call) -> Result<Json<CaStatus>, ApiError> {
    call.identity.require(Role::PlatformAdmin)?;
    let ca = current(&call.app)?;
    if !ca.is_rotating() {
        let next = ca.begin_rotation(SystemTime::now()).map_err(internal)?;
        replace(&call, next).await?;
    }
    show(call).await
}

/// POST /v1/cluster/ca/finish. Stops trusting the previous CA, if there is one.
pub async fn finish(
    call: Call,
    Json(request): Json<FinishRotation>,
) -> Result<Json<CaStatus>, ApiError> {
    call.identity.require(Role::PlatformAdmin)?;
    let ca = current(&call.app)?;
    let status = status(&call.app, &ca).await?;
    let coordinators = status.pending_coordinators.len();
    let (nodes, runs) = (status.pending_nodes.len(), status.pending_runs.len());
    if coordinators + nodes + runs > 0 && !request.force {
        let message = format!(
            "the previous CA is still in use (coordinators: {coordinators}, nodes: {nodes}, runs: {runs})"
        );
        return Err(ApiError::new(StatusCode::CONFLICT, "conflict", message)
            .hint("list them with `platform cluster ca status` and wait, or lock them out with --force"));
    }
    if ca.is_rotating() {
        replace(&call, ca.finish_rotation()).await?;
    }
    show(call).await
}

/// POST /v1/cluster/trust. Takes the CAs that a node has stored, and returns the current CAs and addresses.
pub async fn sync_node(
    State(app): State<App>,
    caller: Option<Extension<ConnectInfo<Caller>>>,
    headers: HeaderMap,
    Json(stored): Json<NodeTrust>,
) -> Result<Json<NodeTrust>, ApiError> {
    let Party::Agent(node) = authenticate_certificate(&app, caller.as_deref(), &headers)?.party
    else {
        return Err(ApiError::forbidden("an agent certificate is required"));
    };
    let (node, ca) = (NodeName::new(&node)?, current(&app)?);
    let authority = ca.trust_bundle();
    if ca.is_rotating()
        && stored.authority == authority
        && app
            .driver
            .read(|state| confirmed_us(state, &node))
            .is_none()
    {
        let actor = format!("agent:{node}");
        let command = Command::ConfirmCa(ConfirmCa { node });
        app.driver.propose(actor, None, command).await?;
    }
    Ok(Json(NodeTrust {
        authority,
        coordinators: addresses(&app),
    }))
}
