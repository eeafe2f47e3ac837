//! The coordinator's side of the agent protocol: authenticates agents, opens their sessions and serves their calls.

use super::data::data_access;
use super::reports::{
    cordon_if_launches_keep_failing, launch_failure, prepare_reports, propose_as_agent, run_session,
};
use crate::cluster::members::{agent_key_hash, has_valid_credential};
use crate::provisioning::ephemeral;
use crate::provisioning::files::FileScope;
use crate::runs::checkpoints::RestoreRequest;
use crate::server::App;
use crate::server::auth::{bearer, identify, token_role};
use crate::server::forwarding::subject;
use crate::tracking::permissions::{check_tracked_name, platform_run};
use crate::workspaces::saves;
use coordinator_admission::{NodeDescription, Rejection, RejectionKind};
use coordinator_core::commands::{self, Command};
use coordinator_core::nodes::AgentIdentity;
use coordinator_core::prefetch::add_runtime_variants;
use coordinator_core::state::Event;
use coordinator_services::agents::convert::{description, key_from_proto};
use coordinator_services::agents::dispatch;
use coordinator_services::agents::exec::ExecStreams;
use coordinator_services::agents::sessions::MESSAGES_IN_FLIGHT;
use coordinator_tracking::{AttemptFence, Author, BlobError, TrackingError};
use futures::{Stream, StreamExt, TryStreamExt};
use platform_proto::AGENT_PROTOCOL_VERSION;
use platform_proto::agent::agent_service_server::AgentService;
use platform_proto::agent::{
    AgentMessage, AppendJournalRequest, AppendJournalResponse, BlobChunk, CoordinatorMessage,
    GetBlobRequest, GetDataAccessRequest, GetDataAccessResponse, GetRestorePlanRequest,
    GetRestorePlanResponse, GetSecretsRequest, GetSecretsResponse, Inward, KnowsGatewayRequest,
    KnowsGatewayResponse, LocateBlobRequest, LocateBlobResponse, OpenFolderRequest,
    OpenFolderResponse, Outward, PutBlobChunk, PutBlobResponse, SaveFolderRequest,
    SaveFolderResponse, UploadBlobRequest, UploadBlobResponse, Welcome, agent_message,
    coordinator_message,
};
use platform_proto::http::{BlobLocation, UploadState};
use platform_spec::{
    AGENT_KEYS_LEVEL, Epoch, GANG_NETWORKS_LEVEL, LOCALITY_LEVEL, MAX_BLOB_BYTES, NodeName,
    RankKey, Role,
};
use platform_transport::{Party, Subject};
use std::pin::Pin;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// Maximum input chunks buffered per exec session.
const EXEC_CHANNEL_CAPACITY: usize = 16;

/// The gRPC service that agents connect to.
pub struct AgentServer {
    app: App,
}

impl AgentServer {
    pub fn new(app: App) -> Self {
        Self { app }
    }

    /// Identifies the calling agent by its key and a credential: a certificate in a cluster, or a token over loopback.
    fn authenticate<T>(&self, request: &Request<T>) -> Result<AuthenticatedAgent, Status> {
        let key_hash = agent_key_hash(request.metadata().as_ref());
        let agent = |credential, node, files| AuthenticatedAgent {
            identity: AgentIdentity {
                credential,
                key_hash,
            },
            node,
            files,
        };
        if self.app.member.is_some() {
            let headers = request.metadata().as_ref();
            let subject = subject(request.extensions().get(), headers);
            // Read the scope first: a node that has left looks like a permanent one, but has no valid credential.
            let files = ephemeral::file_scope(&self.app, subject.as_ref());
            return match subject.filter(|subject| has_valid_credential(&self.app, subject)) {
                Some(Subject {
                    party: Party::Agent(node),
                    credential,
                }) => Ok(agent(credential, Some(node), files)),
                Some(_) => Err(Status::permission_denied(
                    "an agent certificate is required",
                )),
                None => Err(Status::unauthenticated(
                    "the certificate is missing or revoked",
                )),
            };
        }
        let secret = bearer(
            request
                .metadata()
                .get("authorization")
                .and_then(|value| value.to_str().ok()),
        );
        let identity =
            secret.and_then(|secret| identify(&self.app, secret, coordinator_driver::now_us()));
        match identity {
            Some(identity) if identity.role == Role::Agent => {
                Ok(agent(identity.token, None, FileScope::All))
            }
            Some(_) => Err(Status::permission_denied("an agent token is required")),
            None => Err(Status::unauthenticated(
                "the token is missing, unknown, expired or revoked",
            )),
        }
    }
}

struct AuthenticatedAgent {
    identity: AgentIdentity,
    /// The node that the agent's certificate is bound to.
    node: Option<String>,
    files: FileScope,
}

type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl AgentService for AgentServer {
    type SessionStream = ResponseStream<CoordinatorMessage>;
    type GetBlobStream = ResponseStream<BlobChunk>;
    type VisitStream = ResponseStream<Inward>;

    async fn session(
        &self,
        request: Request<Streaming<AgentMessage>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        // An ephemeral agent exits if it is rejected, so first make sure that its credential is not merely unapplied.
        if self.app.member.is_some() && self.authenticate(&request).is_err() {
            let confirmed = self.app.driver.linearize().await;
            confirmed.map_err(|error| Status::unavailable(error.to_string()))?;
        }
        let agent = self.authenticate(&request)?;
        let mut incoming = request.into_inner();
        let Some(AgentMessage {
            message: Some(agent_message::Message::Hello(hello)),
        }) = incoming.message().await?
        else {
            return Err(Status::failed_precondition(
                "the first message of a session must be Hello",
            ));
        };
        if hello.protocol_version != AGENT_PROTOCOL_VERSION {
            return Err(Status::failed_precondition(format!(
                "protocol version mismatch: the agent uses {}, the coordinator {AGENT_PROTOCOL_VERSION}",
                hello.protocol_version
            )));
        }
        let mut description = description(&hello).map_err(|error| {
            Status::invalid_argument(format!("{error} (allowed: {})", error.allowed))
        })?;
        if !self.app.supports(GANG_NETWORKS_LEVEL) {
            description.gang_address = None;
        }
        add_runtime_variants(&mut description, hello.feature_level);
        let is_fully_registered = self.app.supports(LOCALITY_LEVEL);
        if !is_fully_registered {
            description.address = None;
        }
        let node = description.name.clone();
        if let Some(bound) = agent.node.filter(|bound| *bound != *node.as_str()) {
            return Err(Status::permission_denied(format!(
                "the certificate was issued for node {bound}, not {node}"
            )));
        }
        // Verify the agent first: a connection from another machine must not count as a heartbeat of this node.
        self.check_boot_id(&description)?;
        self.bind(&node, &agent.identity).await?;
        self.check_job(&description).await?;
        self.advance_epoch(&node, hello.session_epoch).await?;
        // Record pending uploads first, so that clients never see a finished rank without its pending uploads.
        let unsent = hello.unsent.unwrap_or_default().members;
        let unsent = unsent.iter().map(key_from_proto);
        self.app.agent_sessions.set_unsent(&node, unsent);
        if !self.app.agent_sessions.accept_hello(&node) {
            return Err(Status::unavailable(
                "the node is being marked as lost; reconnect",
            ));
        }
        let (outgoing, receiver) = mpsc::channel(MESSAGES_IN_FLIGHT);
        let app = self.app.clone();
        // Apply the agent's reports before sending assignments, so that a rank that has exited is not restarted. Also
        // apply them before registering the node: registering after a reboot ends all the node's ranks, which would
        // lose the exit statuses and times that the agent reports.
        let held = prepare_reports(&app, &node, &hello.held).await?;
        let held_keys: Vec<_> = held.iter().map(|report| report.key).collect();
        let failure = held.iter().rev().find_map(launch_failure).cloned();
        if !held.is_empty() {
            let command = Command::Report(commands::Report {
                node: node.clone(),
                members: held,
            });
            self.propose(&node, command).await?;
        }
        self.propose(
            &node,
            Command::RegisterNode(commands::RegisterNode {
                description: Box::new(description),
            }),
        )
        .await?;
        if let Some(reason) = failure {
            cordon_if_launches_keep_failing(&self.app, &node, &reason).await?;
        }
        let id = app
            .agent_sessions
            .open(&node, &agent.identity, hello.feature_level, outgoing);
        app.agent_sessions
            .set_driver_version(&node, hello.driver_version);
        let epoch = app.driver.read(|state| state.highest_epoch());
        app.agent_sessions.send(
            &node,
            coordinator_message::Message::Welcome(Welcome {
                lease_ms: u64::try_from(app.lease.as_millis()).unwrap_or(u64::MAX),
                heartbeat_ms: u64::try_from(app.lease.as_millis() / 6).unwrap_or(u64::MAX),
                feature_level: platform_spec::FEATURE_LEVEL,
                session_epoch: epoch.0,
            }),
        );
        dispatch::send_full_state(&app.driver, &app.agent_sessions, &node, &held_keys);
        tracing::info!(%node, held = held_keys.len(), "agent session opened");
        tokio::spawn(async move {
            let ended = run_session(
                &app,
                &node,
                id,
                is_fully_registered,
                incoming,
                &agent.identity.credential,
            )
            .await;
            app.agent_sessions.close(&node, id);
            match ended {
                Ok(()) => tracing::info!(%node, "agent session closed"),
                Err(status) => tracing::warn!(%node, %status, "agent session failed"),
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn get_blob(
        &self,
        request: Request<GetBlobRequest>,
    ) -> Result<Response<Self::GetBlobStream>, Status> {
        let files = self.authenticate(&request)?.files;
        let GetBlobRequest { sha256, offset } = request.into_inner();
        files
            .check_read(&self.app, &sha256)
            .await
            .map_err(blob_status)?;
        let blobs = &self.app.blobs;
        let size_bytes = match offset {
            0 => None,
            _ => blobs.size(&sha256).await.map_err(blob_status)?,
        };
        let rest = size_bytes
            .map(|end| offset..end)
            .filter(|rest| !rest.is_empty());
        let content = match rest.clone() {
            Some(rest) => blobs.get_range(&sha256, rest).await,
            None => blobs.get(&sha256).await,
        };
        let chunks = content
            .map_err(blob_status)?
            .map_ok(|content| BlobChunk { content });
        let mut response = Response::new(chunks.map_err(blob_status).boxed());
        if rest.is_some() {
            response
                .metadata_mut()
                .insert(platform_proto::BLOB_OFFSET_HEADER, offset.into());
        }
        Ok(response)
    }

    async fn locate_blob(
        &self,
        request: Request<LocateBlobRequest>,
    ) -> Result<Response<LocateBlobResponse>, Status> {
        let files = self.authenticate(&request)?.files;
        let sha256 = request.into_inner().sha256;
        // Without a location the agent calls `get_blob`, which reports the error.
        let location = match files.check_read(&self.app, &sha256).await {
            Ok(()) => self.app.direct.locate(&sha256).await,
            Err(_) => None,
        };
        let BlobLocation { url, size_bytes } = location.unwrap_or_default();
        Ok(Response::new(LocateBlobResponse { url, size_bytes }))
    }

    async fn upload_blob(
        &self,
        request: Request<UploadBlobRequest>,
    ) -> Result<Response<UploadBlobResponse>, Status> {
        let AuthenticatedAgent {
            identity: agent,
            files,
            ..
        } = self.authenticate(&request)?;
        let UploadBlobRequest { sha256, size_bytes } = request.into_inner();
        let uploader = agent.credential + &agent.key_hash.unwrap_or_default();
        let direct = &self.app.direct;
        let status = direct.advance_upload(uploader.as_bytes(), &sha256, size_bytes);
        let status = status.await.map_err(blob_status)?;
        self.app.blobs.guard().protect_until_recorded(&sha256);
        if status.state == UploadState::Stored {
            files
                .grant(&self.app, [sha256].into())
                .await
                .map_err(blob_status)?;
        }
        let status_json = serde_json::json!(status).to_string();
        Ok(Response::new(UploadBlobResponse { status_json }))
    }

    async fn visit(
        &self,
        request: Request<Streaming<Outward>>,
    ) -> Result<Response<Self::VisitStream>, Status> {
        let agent = self.authenticate(&request)?;
        let mut outward = request.into_inner();
        let first = outward.message().await?.unwrap_or_default();
        let node = self.app.exec_sessions.node(first.request);
        let owns_node = |node| {
            self.app
                .agent_sessions
                .was_opened_by(&node, &agent.identity)
                == Some(true)
        };
        if !node.is_some_and(owns_node) {
            return Err(Status::not_found(
                "no pending exec session matches this request",
            ));
        }
        let (inward, receiver) = mpsc::channel(EXEC_CHANNEL_CAPACITY);
        let visit = ExecStreams { outward, inward };
        self.app.exec_sessions.attach(first.request, visit);
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn get_secrets(
        &self,
        request: Request<GetSecretsRequest>,
    ) -> Result<Response<GetSecretsResponse>, Status> {
        let agent = self.authenticate(&request)?;
        let request = request.into_inner();
        let key = request.key.as_ref().map(key_from_proto);
        let key = key.ok_or_else(|| Status::invalid_argument("missing rank key"))?;
        let (node, values) = self.app.driver.read(|state| {
            let grant = state
                .rank_secrets(key, Epoch(request.epoch))
                .ok_or_else(|| stale_epoch(request.epoch))?;
            let secrets = grant.secrets.into_iter();
            let values = secrets
                .map(|(name, secret)| {
                    let secret = secret.ok_or_else(|| {
                        Status::not_found(format!("secret {name} was removed after the run was submitted"))
                    })?;
                    let value = self.app.cipher.decrypt(grant.tenant, name, &secret.sealed);
                    let value = value.ok_or_else(|| {
                        Status::not_found(format!(
                            "secret {name} was encrypted in another cluster or with another key: set it again"
                        ))
                    })?;
                    Ok((name.to_owned(), value))
                })
                .collect::<Result<_, Status>>()?;
            Ok::<_, Status>((grant.node.clone(), values))
        })?;
        self.check_session(&agent, &node, key)?;
        Ok(Response::new(GetSecretsResponse { values }))
    }

    async fn get_data_access(
        &self,
        request: Request<GetDataAccessRequest>,
    ) -> Result<Response<GetDataAccessResponse>, Status> {
        let agent = self.authenticate(&request)?;
        data_access(&self.app, &agent.identity, request.get_ref()).map(Response::new)
    }

    async fn get_restore_plan(
        &self,
        request: Request<GetRestorePlanRequest>,
    ) -> Result<Response<GetRestorePlanResponse>, Status> {
        let agent = self.authenticate(&request)?;
        let GetRestorePlanRequest { key, epoch } = request.into_inner();
        let key = key_from_proto(&key.unwrap_or_default());
        let restore = RestoreRequest::new(&self.app, key, Epoch(epoch))
            .await?
            .ok_or_else(|| stale_epoch(epoch))?;
        self.check_session(&agent, &restore.node, key)?;
        restore
            .plan(&self.app, &agent.files)
            .await
            .map(Response::new)
    }

    async fn open_folder(
        &self,
        request: Request<OpenFolderRequest>,
    ) -> Result<Response<OpenFolderResponse>, Status> {
        let agent = self.authenticate(&request)?;
        let OpenFolderRequest { key, epoch } = request.into_inner();
        let key = key_from_proto(&key.unwrap_or_default());
        let check_node = |node: &NodeName| self.check_session(&agent, node, key);
        saves::open(&self.app, (key, epoch), &agent.files, &check_node)
            .await
            .map(Response::new)
    }

    async fn save_folder(
        &self,
        request: Request<SaveFolderRequest>,
    ) -> Result<Response<SaveFolderResponse>, Status> {
        let agent = self.authenticate(&request)?;
        let request = request.into_inner();
        let key = key_from_proto(&request.key.unwrap_or_default());
        let report = serde_json::from_str(&request.report_json)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let check_node = |node: &NodeName| self.check_session(&agent, node, key);
        let outcome = saves::save(
            &self.app,
            &request.folder,
            (key, request.epoch),
            report,
            &agent.files,
            &check_node,
        )
        .await?;
        let outcome_json = serde_json::json!(outcome).to_string();
        Ok(Response::new(SaveFolderResponse { outcome_json }))
    }

    async fn knows_gateway(
        &self,
        request: Request<KnowsGatewayRequest>,
    ) -> Result<Response<KnowsGatewayResponse>, Status> {
        self.authenticate(&request)?;
        let KnowsGatewayRequest { credential } = request.into_inner();
        let known = token_role(&self.app, &credential) == Some(Role::Gateway);
        Ok(Response::new(KnowsGatewayResponse { known }))
    }

    async fn put_blob(
        &self,
        request: Request<Streaming<PutBlobChunk>>,
    ) -> Result<Response<PutBlobResponse>, Status> {
        let files = self.authenticate(&request)?.files;
        let mut incoming = request.into_inner();
        let first = incoming
            .message()
            .await?
            .ok_or_else(|| Status::invalid_argument("empty upload stream"))?;
        let sha256 = first.sha256;
        let rest = incoming.map(|chunk| match chunk {
            Ok(chunk) => Ok(chunk.content),
            Err(status) => Err(std::io::Error::other(status)),
        });
        let content = futures::stream::iter([Ok(first.content)]).chain(rest);
        self.app
            .blobs
            .put(&sha256, content, MAX_BLOB_BYTES)
            .await
            .map_err(blob_status)?;
        self.app.blobs.guard().protect_until_recorded(&sha256);
        files
            .grant(&self.app, [sha256].into())
            .await
            .map_err(blob_status)?;
        Ok(Response::new(PutBlobResponse {}))
    }

    async fn append_journal(
        &self,
        request: Request<AppendJournalRequest>,
    ) -> Result<Response<AppendJournalResponse>, Status> {
        let agent = self.authenticate(&request)?;
        let request = request.into_inner();
        let key = key_from_proto(
            request
                .key
                .as_ref()
                .ok_or_else(|| Status::invalid_argument("missing rank key"))?,
        );
        if platform_run(&request.tracked_run) != Some(key.run)
            || check_tracked_name(&request.tracked_run).is_err()
        {
            return Err(Status::invalid_argument(format!(
                "tracked run {:?} does not belong to {}",
                request.tracked_run, key.run
            )));
        }
        // Allow writer IDs chosen by the workload, and the agent's ID for this rank. Reject the IDs of other ranks.
        let agent_writer = format!("agent-{}-{}", key.attempt, key.member);
        if request.writer != agent_writer
            && !crate::tracking::permissions::is_workload_writer(&request.writer)
        {
            return Err(Status::invalid_argument(format!(
                "invalid writer {:?} for this rank: expected {agent_writer}, or w- followed by 16 hexadecimal digits",
                request.writer
            )));
        }
        let found = self.app.archive().read_run(key.run, |state| {
            let stale = || stale_epoch(request.epoch);
            let permission = state.recording_right(key, Epoch(request.epoch));
            let permission = permission.ok_or_else(stale)?;
            let run = state.runs().get(&key.run).ok_or_else(stale)?;
            let member = run
                .attempt(key.attempt)
                .and_then(|attempt| attempt.members.get(key.member as usize))
                .ok_or_else(stale)?;
            let author = Author {
                user: run.user.to_string(),
                tenant: run.tenant.to_string(),
            };
            Ok::<_, Status>((author, member.node.clone(), permission))
        });
        let (author, node, permission) = found.await.map_err(tracking_status)??;
        self.check_session(&agent, &node, key)?;
        let past = AttemptFence {
            until_us: permission
                .until_us
                .map(|until_us| to_node_time(request.sent_us, until_us)),
            is_superseded: permission.is_superseded,
        };
        let outcome = self
            .app
            .tracking
            .append(
                &request.tracked_run,
                &author,
                &request.writer,
                request.lines.into(),
                past,
                |hashes| async move {
                    let forbidden = agent.files.forbidden(&self.app, hashes.clone()).await;
                    let forbidden =
                        forbidden.map_err(|error| TrackingError::Unavailable(error.to_string()))?;
                    let missing = self
                        .app
                        .collector
                        .protect_recorded(key.run, &hashes - &forbidden)
                        .await;
                    Ok(&forbidden | &missing)
                },
            )
            .await
            .map_err(tracking_status)?;
        self.app
            .archive()
            .note_upload(key.run)
            .await
            .map_err(tracking_status)?;
        Ok(Response::new(AppendJournalResponse {
            watermark: outcome.watermark,
            results: outcome.results,
        }))
    }
}

impl AgentServer {
    /// Checks that `agent` owns the session of the node that runs the rank.
    fn check_session(
        &self,
        agent: &AuthenticatedAgent,
        node: &NodeName,
        key: RankKey,
    ) -> Result<(), Status> {
        match self.app.agent_sessions.was_opened_by(node, &agent.identity) {
            Some(true) => Ok(()),
            Some(false) => Err(Status::permission_denied(format!(
                "{} is on node {node}, whose session belongs to another agent",
                key.run
            ))),
            None => Err(Status::unavailable(format!(
                "node {node} has not opened its session yet"
            ))),
        }
    }

    /// Rejects a second machine that uses a copy of a connected agent's data folder, since both would start the same
    /// runs. A reboot also changes the boot ID, but it interrupts the heartbeats for more than one interval.
    fn check_boot_id(&self, description: &NodeDescription) -> Result<(), Status> {
        let node = &description.name;
        let is_other_boot = self.app.driver.read(|state| {
            let known = state.nodes().get(node);
            known.is_some_and(|known| known.reported().boot_id != description.boot_id)
        });
        let live = self.app.agent_sessions.live_agent(node, self.app.lease / 3);
        if !is_other_boot || live.is_none() {
            return Ok(());
        }
        Err(Status::failed_precondition(format!(
            "{node} is connected from another machine. If this machine just rebooted, the agent will \
             reconnect shortly. If the data folder was copied, start the agent with an empty folder and \
             another --node NAME"
        )))
    }

    /// Rejects an agent that does not match its job, for example because the host gave it other GPUs.
    async fn check_job(&self, description: &NodeDescription) -> Result<(), Status> {
        let Err(rejection) = self
            .app
            .driver
            .read(|state| state.check_job_agent(description))
        else {
            return Ok(());
        };
        // Registering such a node fails its job, which shows the cause to the run's owner.
        let command = Command::RegisterNode(commands::RegisterNode {
            description: Box::new(description.clone()),
        });
        propose_as_agent(&self.app, &description.name, command).await?;
        Err(bind_rejection_status(&rejection))
    }

    /// Reserves the node name for this agent. Fails if the name already belongs to another agent.
    async fn bind(&self, node: &NodeName, agent: &AgentIdentity) -> Result<(), Status> {
        if !self.app.supports(AGENT_KEYS_LEVEL) {
            return Ok(());
        }
        let checked = self.app.driver.read(|state| state.check_agent(node, agent));
        if !checked.map_err(|rejection| bind_rejection_status(&rejection))? {
            return Ok(());
        }
        let command = Command::BindAgent(commands::BindAgent {
            node: node.clone(),
            agent: agent.clone(),
        });
        match propose_as_agent(&self.app, node, command)
            .await?
            .events
            .first()
        {
            Some(Event::Rejected { refusal: rejection }) => Err(bind_rejection_status(rejection)),
            _ => Ok(()),
        }
    }

    /// Raises the cluster's epoch to the highest epoch that the agent has seen. Restoring a backup can lower the
    /// cluster's epoch, and agents ignore lower epochs, so no run would start on the node.
    async fn advance_epoch(&self, node: &NodeName, agent_epoch: u64) -> Result<(), Status> {
        let is_caught_up = || self.app.driver.read(|state| state.highest_epoch().0) >= agent_epoch;
        if is_caught_up() || !self.app.supports(AGENT_KEYS_LEVEL) {
            return Ok(());
        }
        // Catch up first: a newly elected leader may not have applied all of the previous leader's log entries.
        let confirmed = self.app.driver.linearize().await;
        confirmed.map_err(|error| Status::unavailable(error.to_string()))?;
        if !is_caught_up() {
            tracing::warn!(%node, agent_epoch, "node has seen a higher epoch; advancing the cluster's epoch");
            let epoch = Epoch(agent_epoch);
            self.propose(node, Command::PassEpoch(commands::PassEpoch { epoch }))
                .await?;
        }
        Ok(())
    }

    async fn propose(
        &self,
        node: &NodeName,
        command: Command,
    ) -> Result<std::sync::Arc<Vec<Event>>, Status> {
        let applied = propose_as_agent(&self.app, node, command).await?;
        match applied.events.first() {
            Some(Event::Rejected { refusal: rejection }) => {
                Err(Status::failed_precondition(rejection.message.clone()))
            }
            _ => Ok(applied.events),
        }
    }
}

fn bind_rejection_status(rejection: &Rejection) -> Status {
    let hint = rejection.hint.as_ref();
    let message = hint.map_or_else(
        || rejection.message.clone(),
        |hint| format!("{}: {hint}", rejection.message),
    );
    match rejection.kind {
        // Conflicts are transient, so use a status code after which the agent retries soon.
        RejectionKind::Conflict => Status::failed_precondition(message),
        _ => Status::permission_denied(message),
    }
}

/// Converts `at_us` from the coordinator's clock to the node's. `sent_us` is the node's current time, or 0 if unknown.
fn to_node_time(sent_us: u64, at_us: u64) -> u64 {
    match sent_us {
        0 => at_us,
        sent_us => at_us
            .saturating_add(sent_us)
            .saturating_sub(coordinator_driver::now_us()),
    }
}

fn stale_epoch(epoch: u64) -> Status {
    Status::failed_precondition(format!("epoch {epoch} is stale"))
}

fn tracking_status(error: TrackingError) -> Status {
    match error {
        TrackingError::Gap { watermark, .. } => {
            let mut status = Status::aborted(error.to_string());
            if let Ok(value) = watermark.to_string().parse() {
                status.metadata_mut().insert("watermark", value);
            }
            status
        }
        TrackingError::Invalid(_) | TrackingError::TooLarge { .. } => {
            Status::invalid_argument(error.to_string())
        }
        other => Status::unavailable(other.to_string()),
    }
}

fn blob_status(error: BlobError) -> Status {
    match error {
        BlobError::NotFound(_) | BlobError::Damaged { .. } => Status::not_found(error.to_string()),
        BlobError::Name(_) | BlobError::Mismatch { .. } => {
            Status::invalid_argument(error.to_string())
        }
        BlobError::TooLarge { .. } => Status::out_of_range(error.to_string()),
        BlobError::Unavailable(_) => {
            let mut status = Status::unavailable(error.to_string());
            status
                .metadata_mut()
                .insert(platform_proto::STORE_OUTAGE_HEADER, 1_u32.into());
            status
        }
        other => Status::unavailable(other.to_string()),
    }
}
