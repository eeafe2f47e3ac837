//! Handlers to list, cordon, drain and give up nodes, and to quarantine and release their devices.

use super::convert::{health, node, reservation};
use crate::server::{ApiError, App, Call, IdempotencyKey};
use axum::Json;
use axum::extract::{Path, State};
use coordinator_core::commands::{self, Command};
use coordinator_core::nodes::{Node, unknown_node};
use coordinator_core::state::State as Replicated;
use platform_proto::http::{NodeChange, NodeList, NodeRequest, NodeView};
use platform_spec::{ACTUAL_END_TIME_LEVEL, DeviceId, NodeName, Role};

/// Default time until a drain stops the node's remaining runs. It is long enough for a run to save a checkpoint.
const DEFAULT_DRAIN_MS: u64 = 10 * 60 * 1000;

/// Returns the nodes that an agent has joined, which excludes the placeholders of provisioned pools.
fn joined(state: &Replicated) -> impl Iterator<Item = &Node> {
    state.nodes().values().filter(|node| node.has_agent())
}

fn find<'a>(state: &'a Replicated, name: &NodeName) -> Result<&'a Node, ApiError> {
    let problem = match state.nodes().get(name) {
        Some(node) if node.has_agent() => return Ok(node),
        Some(_) => "has not joined yet",
        None => "has left",
    };
    Err(match state.provisioned_pool_of(name) {
        Some(pool) => ApiError::not_found(format!("node {name} {problem}")).hint(format!(
            "see the pool's jobs with: platform pools show {pool}"
        )),
        None => unknown_node(
            name.as_str(),
            joined(state).map(|node| &node.description.name),
        )
        .into(),
    })
}

fn view(app: &App, name: &NodeName) -> Result<NodeView, ApiError> {
    let seen = app.agent_sessions.node_telemetry(name);
    app.driver.read(|state| {
        let node = find(state, name)?;
        Ok(node::node_view(
            node,
            seen.as_ref(),
            reservation::of_node(state, node),
        ))
    })
}

/// GET /v1/nodes. Lists all nodes.
pub async fn list(State(app): State<App>) -> Json<NodeList> {
    let nodes = app.driver.read(|state| {
        joined(state)
            .map(|node| {
                node::node_view(
                    node,
                    app.agent_sessions
                        .node_telemetry(&node.description.name)
                        .as_ref(),
                    reservation::of_node(state, node),
                )
            })
            .collect()
    });
    Json(NodeList { nodes })
}

/// GET /v1/nodes/{node}. Returns one node with its devices.
pub async fn show(
    State(app): State<App>,
    Path(node): Path<String>,
) -> Result<Json<NodeView>, ApiError> {
    Ok(Json(view(&app, &NodeName::new(&node)?)?))
}

/// An authorized request to change a node.
struct NodeOperation {
    call: Call,
    key: IdempotencyKey,
    name: NodeName,
    request: NodeRequest,
}

impl NodeOperation {
    fn authorize(
        call: Call,
        Path(node): Path<String>,
        key: IdempotencyKey,
        Json(request): Json<NodeRequest>,
    ) -> Result<Self, ApiError> {
        call.identity.require(Role::PlatformAdmin)?;
        let name = NodeName::new(&node)?;
        Ok(Self {
            call,
            key,
            name,
            request,
        })
    }

    fn reason(&self) -> String {
        let reason = self.request.reason.clone();
        reason.unwrap_or_else(|| "no reason given".to_owned())
    }

    /// Proposes `command` unless this is a dry run. With `evicts`, the node's runs are reported as affected.
    async fn apply(self, command: Command, evicts: bool) -> Result<Json<NodeChange>, ApiError> {
        let Call { app, identity } = &self.call;
        let before = view(app, &self.name)?;
        if !self.request.dry_run {
            app.propose(identity, self.key.validate()?, command).await?;
        }
        Ok(Json(NodeChange {
            node: view(app, &self.name)?,
            affected_runs: if evicts { before.runs } else { Vec::new() },
            dry_run: self.request.dry_run,
        }))
    }

    fn device(&self) -> Result<DeviceId, ApiError> {
        let text = self.request.device.as_ref().ok_or_else(|| {
            ApiError::invalid("a device is required")
                .allowed("the device's index on the node, or its id")
        })?;
        self.call.app.driver.read(|state| {
            let device = health::resolve_device(find(state, &self.name)?, text);
            state.node_faults_for_device(&self.name, &device)?;
            Ok(device)
        })
    }
}

/// POST /v1/nodes/{node}/cordon. Stops scheduling new runs on the node.
pub async fn cordon(
    call: Call,
    node: Path<String>,
    key: IdempotencyKey,
    request: Json<NodeRequest>,
) -> Result<Json<NodeChange>, ApiError> {
    let operation = NodeOperation::authorize(call, node, key, request)?;
    let node = operation.name.clone();
    let reason = operation.reason();
    let command = Command::Cordon(commands::Cordon { node, reason });
    operation.apply(command, false).await
}

/// POST /v1/nodes/{node}/uncordon. Allows new runs on the node again.
pub async fn uncordon(
    call: Call,
    node: Path<String>,
    key: IdempotencyKey,
    request: Json<NodeRequest>,
) -> Result<Json<NodeChange>, ApiError> {
    let operation = NodeOperation::authorize(call, node, key, request)?;
    let node = operation.name.clone();
    let command = Command::Uncordon(commands::Uncordon { node });
    operation.apply(command, false).await
}

/// POST /v1/nodes/{node}/give-up. Stops waiting for a lost node to return, so that its runs can start elsewhere.
pub async fn give_up(
    call: Call,
    node: Path<String>,
    key: IdempotencyKey,
    request: Json<NodeRequest>,
) -> Result<Json<NodeChange>, ApiError> {
    let operation = NodeOperation::authorize(call, node, key, request)?;
    let node = operation.name.clone();
    let silent_since_us = operation.call.app.driver.read(|state| {
        let lost_us = state.nodes().get(&node)?.lost_us;
        lost_us.filter(|_| state.cluster().supports(ACTUAL_END_TIME_LEVEL))
    });
    let command = Command::GiveUp(commands::GiveUp {
        silent_since_us,
        node,
        reason: operation.reason(),
    });
    operation.apply(command, true).await
}

/// POST /v1/nodes/{node}/drain. Blocks new runs on the node, and stops its remaining runs after a deadline.
pub async fn drain(
    call: Call,
    node: Path<String>,
    key: IdempotencyKey,
    request: Json<NodeRequest>,
) -> Result<Json<NodeChange>, ApiError> {
    let operation = NodeOperation::authorize(call, node, key, request)?;
    let node = operation.name.clone();
    let command = Command::Drain(commands::Drain {
        node,
        reason: operation.reason(),
        grace_ms: operation.request.deadline_ms.unwrap_or(DEFAULT_DRAIN_MS),
    });
    operation.apply(command, true).await
}

/// POST /v1/nodes/{node}/quarantine. Takes one of the node's devices out of service.
pub async fn quarantine(
    call: Call,
    node: Path<String>,
    key: IdempotencyKey,
    request: Json<NodeRequest>,
) -> Result<Json<NodeChange>, ApiError> {
    let operation = NodeOperation::authorize(call, node, key, request)?;
    let node = operation.name.clone();
    let device = operation.device()?;
    let mut devices = view(&operation.call.app, &node)?.devices.into_iter();
    let found = devices.find(|known| *known.id == *device.0);
    let command = Command::Quarantine(commands::Quarantine {
        node,
        device,
        reason: operation.reason(),
    });
    let Json(change) = operation.apply(command, false).await?;
    Ok(Json(NodeChange {
        affected_runs: found.map(|found| found.runs).unwrap_or_default(),
        ..change
    }))
}

/// POST /v1/nodes/{node}/release. Returns a quarantined device to service.
pub async fn release(
    call: Call,
    node: Path<String>,
    key: IdempotencyKey,
    request: Json<NodeRequest>,
) -> Result<Json<NodeChange>, ApiError> {
    let operation = NodeOperation::authorize(call, node, key, request)?;
    let node = operation.name.clone();
    let device = operation.device()?;
    let command = Command::ReleaseDevice(commands::ReleaseDevice { node, device });
    operation.apply(command, false).await
}
