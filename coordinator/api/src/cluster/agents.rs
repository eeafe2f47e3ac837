//! The coordinator's side of the agent protocol.

use super::members::{agent_key_hash, is_known};
use crate::costs::off_platform::Booked;
use crate::runs::checkpoints::Restore;
use crate::server::App;
use crate::server::auth::{bearer, identify, role_of};
use crate::server::forwarding::subject;
use crate::tracking::permissions::{check_tracked_name, platform_run};
use coordinator_admission::{NodeDescription, Refusal, RefusalKind};
use coordinator_core::commands::{self, Command, MemberReport};
use coordinator_core::nodes::AgentIdentity;
use coordinator_core::placement::{LONGEST_IMAGE_BYTES, MOST_IMAGES};
use coordinator_core::runs::{EndKind, failed_launches_in_words};
use coordinator_core::state::{Event, State};
use coordinator_driver::{Applied, ProposeError};
use coordinator_replica::Role as LeaderRole;
use coordinator_services::agents::convert::{description, fault, key_from_proto, report};
use coordinator_services::agents::dispatch;
use coordinator_services::agents::exec::Visit;
use coordinator_services::agents::sessions::MESSAGES_IN_FLIGHT;
use coordinator_tracking::{Author, BlobError, Past, TrackingError};
use futures::{Stream, StreamExt, TryStreamExt};
use platform_proto::AGENT_PROTOCOL_VERSION;
use platform_proto::agent::agent_service_server::AgentService;
use platform_proto::agent::{
    AgentMessage, AppendJournalRequest, AppendJournalResponse, BlobChunk, CoordinatorMessage,
    ForeignProcess, GetBlobRequest, GetRestorePlanRequest, GetRestorePlanResponse,
    GetSecretsRequest, GetSecretsResponse, Inward, KnowsGatewayRequest, KnowsGatewayResponse,
    Outward, PutBlobChunk, PutBlobResponse, ReportAcknowledged, Telemetry, Welcome, agent_message,
    coordinator_message,
};
use platform_spec::{
    AGENT_KEYS_LEVEL, BACK_OFF_LEVEL, Epoch, FAILED_LAUNCHES, Fault, GANG_NETWORKS_LEVEL,
    HARDWARE_LEVEL, HEALTH_LEVEL, LARGEST_BLOB_BYTES, LOCALITY_LEVEL, MemberKey, NodeName,
    OFF_PLATFORM_LEVEL, Role, SILENT, TRUE_END_LEVEL,
};
use platform_transport::{Party, Subject};
use std::collections::BTreeSet;
use std::pin::Pin;
use std::time::Instant;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// Pieces under way to a program that reads slowly.
const VISIT_IN_FLIGHT: usize = 16;

/// The service.
pub struct Agents {
    app: App,
}

impl Agents {
    /// On the shared parts.
    pub fn new(app: App) -> Self {
        Self { app }
    }

    /// Which agent calls: in a cluster by its certificate, on loopback by its token, and by its own key.
    fn authenticate<T>(&self, request: &Request<T>) -> Result<Agent, Status> {
        let key_hash = agent_key_hash(request.metadata().as_ref());
        let agent = |credential, node| Agent {
            identity: AgentIdentity {
                credential,
                key_hash,
            },
            node,
        };
        if self.app.member.is_some() {
            let headers = request.metadata().as_ref();
            let subject = subject(request.extensions().get(), headers)
                .filter(|subject| is_known(&self.app, subject));
            return match subject {
                Some(Subject {
                    party: Party::Agent(node),
                    credential,
                }) => Ok(agent(credential, Some(node))),
                Some(_) => Err(Status::permission_denied(
                    "only an agent's certificate opens an agent's session",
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
            Some(identity) if identity.role == Role::Agent => Ok(agent(identity.token, None)),
            Some(_) => Err(Status::permission_denied(
                "only an agent's token opens an agent's session",
            )),
            None => Err(Status::unauthenticated(
                "the token is missing, unknown, expired or revoked",
            )),
        }
    }
}

/// Who calls.
struct Agent {
    /// What tells it from every other agent.
    identity: AgentIdentity,
    /// The node to which its certificate is bound.
    node: Option<String>,
}

type Sending<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl AgentService for Agents {
    type SessionStream = Sending<CoordinatorMessage>;
    type GetBlobStream = Sending<BlobChunk>;
    type VisitStream = Sending<Inward>;

    async fn session(
        &self,
        request: Request<Streaming<AgentMessage>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let agent = self.authenticate(&request)?;
        let mut incoming = request.into_inner();
        let Some(AgentMessage {
            message: Some(agent_message::Message::Hello(hello)),
        }) = incoming.message().await?
        else {
            return Err(Status::failed_precondition("a session begins with hello"));
        };
        if hello.protocol_version != AGENT_PROTOCOL_VERSION {
            return Err(Status::failed_precondition(format!(
                "the agent speaks protocol {}, and this coordinator {AGENT_PROTOCOL_VERSION}",
                hello.protocol_version
            )));
        }
        let mut description = description(&hello).map_err(|error| {
            Status::invalid_argument(format!("{error}: allowed are {}", error.allowed))
        })?;
        if !self.app.supports(GANG_NETWORKS_LEVEL) {
            description.gang_address = None;
        }
        let is_whole = self.app.supports(LOCALITY_LEVEL);
        if !is_whole {
            description.address = None;
        }
        let node = description.name.clone();
        if let Some(bound) = agent.node.filter(|bound| *bound != *node.as_str()) {
            return Err(Status::permission_denied(format!(
                "the certificate is of node {bound}, not of {node}"
            )));
        }
        // Before anything else: a stranger is no sign that the node lives.
        self.check_boot(&description)?;
        self.bind(&node, &agent.identity).await?;
        self.pass_epoch(&node, hello.session_epoch).await?;
        // Before the node is shown as heard, and before anybody can read of an end that is news.
        let unsent = hello.unsent.unwrap_or_default().members;
        let unsent = unsent.iter().map(key_from_proto);
        self.app.hub.has_only_unsent(&node, unsent);
        if !self.app.hub.greets(&node) {
            return Err(Status::unavailable(
                "the node is being declared lost; say hello again",
            ));
        }
        let (outgoing, receiver) = mpsc::channel(MESSAGES_IN_FLIGHT);
        let app = self.app.clone();
        // What the agent holds is believed before it is told what to hold: an end that was never
        // acknowledged must not be started again. And before a restart of the node ends what it held: the agent knows
        // how that ended, and when.
        let held = reports(&app, &hello.held);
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
        if let Some(why) = failure {
            cordon_where_nothing_starts(&self.app, &node, &why).await?;
        }
        let id = app
            .hub
            .open(&node, &agent.identity, hello.feature_level, outgoing);
        app.hub.has_driver(&node, hello.driver_version);
        let epoch = app.driver.read(|state| state.highest_epoch());
        app.hub.send(
            &node,
            coordinator_message::Message::Welcome(Welcome {
                lease_ms: u64::try_from(app.lease.as_millis()).unwrap_or(u64::MAX),
                heartbeat_ms: u64::try_from(app.lease.as_millis() / 6).unwrap_or(u64::MAX),
                session_epoch: epoch.0,
            }),
        );
        dispatch::send_everything(&app.driver, &app.hub, &node, &held_keys);
        tracing::info!(%node, held = held_keys.len(), "an agent opened its session");
        tokio::spawn(async move {
            let ended = listen(
                &app,
                &node,
                id,
                is_whole,
                incoming,
                &agent.identity.credential,
            )
            .await;
            app.hub.close(&node, id);
            match ended {
                Ok(()) => tracing::info!(%node, "an agent closed its session"),
                Err(status) => tracing::warn!(%node, %status, "an agent's session broke"),
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn get_blob(
        &self,
        request: Request<GetBlobRequest>,
    ) -> Result<Response<Self::GetBlobStream>, Status> {
        self.authenticate(&request)?;
        let sha256 = request.into_inner().sha256;
        let stream = self.app.blobs.get(&sha256).await.map_err(blob_status)?;
        Ok(Response::new(Box::pin(
            stream
                .map_ok(|content| BlobChunk { content })
                .map_err(blob_status),
        )))
    }

    async fn visit(
        &self,
        request: Request<Streaming<Outward>>,
    ) -> Result<Response<Self::VisitStream>, Status> {
        let agent = self.authenticate(&request)?;
        let mut outward = request.into_inner();
        let first = outward.message().await?.unwrap_or_default();
        let node = self.app.visits.node(first.request);
        let is_its = |node| self.app.hub.was_opened_by(&node, &agent.identity) == Some(true);
        if !node.is_some_and(is_its) {
            return Err(Status::not_found("nobody waits there to be led in"));
        }
        let (inward, receiver) = mpsc::channel(VISIT_IN_FLIGHT);
        let visit = Visit { outward, inward };
        self.app.visits.led_in(first.request, visit);
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn get_secrets(
        &self,
        request: Request<GetSecretsRequest>,
    ) -> Result<Response<GetSecretsResponse>, Status> {
        let agent = self.authenticate(&request)?;
        let request = request.into_inner();
        let key = request.key.as_ref().map(key_from_proto);
        let key = key.ok_or_else(|| Status::invalid_argument("the member's key is missing"))?;
        let (node, values) = self.app.driver.read(|state| {
            let given = state
                .secrets_of(key, Epoch(request.epoch))
                .ok_or_else(|| stale(request.epoch))?;
            let secrets = given.secrets.into_iter();
            let values = secrets
                .map(|(name, secret)| {
                    let secret = secret.ok_or_else(|| {
                        Status::not_found(format!("secret {name} was removed since it was asked for"))
                    })?;
                    let value = self.app.seal.open(given.tenant, name, &secret.sealed);
                    let value = value.ok_or_else(|| {
                        Status::not_found(format!(
                            "secret {name} was set in another cluster, or with another key: set it again"
                        ))
                    })?;
                    Ok((name.to_owned(), value))
                })
                .collect::<Result<_, Status>>()?;
            Ok::<_, Status>((given.node.clone(), values))
        })?;
        self.check_session(&agent, &node, key)?;
        Ok(Response::new(GetSecretsResponse { values }))
    }

    async fn get_restore_plan(
        &self,
        request: Request<GetRestorePlanRequest>,
    ) -> Result<Response<GetRestorePlanResponse>, Status> {
        let agent = self.authenticate(&request)?;
        let GetRestorePlanRequest { key, epoch } = request.into_inner();
        let key = key_from_proto(&key.unwrap_or_default());
        let restore = Restore::of(&self.app, key, Epoch(epoch)).ok_or_else(|| stale(epoch))?;
        self.check_session(&agent, &restore.node, key)?;
        restore.plan(&self.app).await.map(Response::new)
    }

    async fn knows_gateway(
        &self,
        request: Request<KnowsGatewayRequest>,
    ) -> Result<Response<KnowsGatewayResponse>, Status> {
        self.authenticate(&request)?;
        let KnowsGatewayRequest { credential } = request.into_inner();
        let known = role_of(&self.app, &credential) == Some(Role::Gateway);
        Ok(Response::new(KnowsGatewayResponse { known }))
    }

    async fn put_blob(
        &self,
        request: Request<Streaming<PutBlobChunk>>,
    ) -> Result<Response<PutBlobResponse>, Status> {
        self.authenticate(&request)?;
        let mut incoming = request.into_inner();
        let first = incoming
            .message()
            .await?
            .ok_or_else(|| Status::invalid_argument("nothing was sent"))?;
        let sha256 = first.sha256;
        let rest = incoming.map(|chunk| match chunk {
            Ok(chunk) => Ok(chunk.content),
            Err(status) => Err(std::io::Error::other(status)),
        });
        let content = futures::stream::iter([Ok(first.content)]).chain(rest);
        self.app
            .blobs
            .put(&sha256, content, LARGEST_BLOB_BYTES)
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
                .ok_or_else(|| Status::invalid_argument("the member's key is missing"))?,
        );
        if platform_run(&request.tracked_run) != Some(key.run)
            || check_tracked_name(&request.tracked_run).is_err()
        {
            return Err(Status::invalid_argument(format!(
                "tracked run {:?} does not belong to {}",
                request.tracked_run, key.run
            )));
        }
        // A workload's writers are its own to name; of the agents' names, a node has this member's alone.
        let own = format!("agent-{}-{}", key.attempt, key.member);
        if request.writer != own
            && !crate::tracking::permissions::is_workload_writer(&request.writer)
        {
            return Err(Status::invalid_argument(format!(
                "writer {:?} is not one of this member: allowed are {own}, and w- with 16 hexadecimal digits",
                request.writer
            )));
        }
        let (author, node, right) = self.app.driver.read(|state| {
            let stale = || stale(request.epoch);
            let right = state.recording_right(key, Epoch(request.epoch));
            let right = right.ok_or_else(stale)?;
            let run = state.runs().get(&key.run).ok_or_else(stale)?;
            let member = run
                .attempt(key.attempt)
                .and_then(|attempt| attempt.members.get(key.member as usize))
                .ok_or_else(stale)?;
            let author = Author {
                user: run.user.to_string(),
                tenant: run.tenant.to_string(),
            };
            Ok::<_, Status>((author, member.node.clone(), right))
        })?;
        self.check_session(&agent, &node, key)?;
        let past = Past {
            until_us: right
                .until_us
                .map(|until_us| by_clock_of(request.sent_us, until_us)),
            is_superseded: right.is_superseded,
        };
        let outcome = self
            .app
            .tracking
            .append_past(
                &request.tracked_run,
                &author,
                &request.writer,
                request.lines.into(),
                past,
            )
            .await
            .map_err(tracking_status)?;
        Ok(Response::new(AppendJournalResponse {
            watermark: outcome.watermark,
            results: outcome.results,
        }))
    }
}

impl Agents {
    /// Whether this agent has the session of the node where a member is.
    fn check_session(&self, agent: &Agent, node: &NodeName, key: MemberKey) -> Result<(), Status> {
        match self.app.hub.was_opened_by(node, &agent.identity) {
            Some(true) => Ok(()),
            Some(false) => Err(Status::permission_denied(format!(
                "{} is on node {node}, whose session another agent opened",
                key.run
            ))),
            None => Err(Status::unavailable(format!(
                "node {node} has not opened its session yet"
            ))),
        }
    }

    /// Refuses an agent whose data folder is a copy of another's: both have its key, and two machines would be told to run
    /// the same. A machine that was rebooted is silent for longer than the other one between two heartbeats.
    fn check_boot(&self, description: &NodeDescription) -> Result<(), Status> {
        let node = &description.name;
        let is_other_boot = self.app.driver.read(|state| {
            let known = state.nodes().get(node);
            known.is_some_and(|known| known.description.boot_id != description.boot_id)
        });
        let live = self.app.hub.live_agent(node, self.app.lease / 3);
        if !is_other_boot || live.is_none() {
            return Ok(());
        }
        Err(Status::failed_precondition(format!(
            "{node} is connected from another machine, or from this one before it was rebooted: then this agent is let in \
             within moments. If its data folder was copied from there, start it with an empty one and another --node NAME"
        )))
    }

    /// Makes sure that the node's name is this agent's.
    async fn bind(&self, node: &NodeName, agent: &AgentIdentity) -> Result<(), Status> {
        if !self.app.supports(AGENT_KEYS_LEVEL) {
            return Ok(());
        }
        let checked = self.app.driver.read(|state| state.check_agent(node, agent));
        if !checked.map_err(|refusal| not_its_node(&refusal))? {
            return Ok(());
        }
        let command = Command::BindAgent(commands::BindAgent {
            node: node.clone(),
            agent: agent.clone(),
        });
        match log(&self.app, node, command).await?.events.first() {
            Some(Event::Rejected { refusal }) => Err(not_its_node(refusal)),
            _ => Ok(()),
        }
    }

    /// Makes sure that an agent follows this coordinator: it listens to nobody whose epochs are below those it has met, so
    /// that a cluster which was set back would give its node runs, and none would ever start.
    async fn pass_epoch(&self, node: &NodeName, met: u64) -> Result<(), Status> {
        let is_passed = || self.app.driver.read(|state| state.highest_epoch().0) >= met;
        if is_passed() || !self.app.supports(AGENT_KEYS_LEVEL) {
            return Ok(());
        }
        // A leader that was just elected may not have applied all that the one before it has told.
        let confirmed = self.app.driver.linearize().await;
        confirmed.map_err(|error| Status::unavailable(error.to_string()))?;
        if !is_passed() {
            tracing::warn!(%node, met, "the node has met later epochs than this cluster has: they go on from there");
            let epoch = Epoch(met);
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
        let applied = log(&self.app, node, command).await?;
        match applied.events.first() {
            Some(Event::Rejected { refusal }) => {
                Err(Status::failed_precondition(refusal.message.clone()))
            }
            _ => Ok(applied.events),
        }
    }
}

/// Why an agent is not let in under a node's name, and what to do.
fn not_its_node(refusal: &Refusal) -> Status {
    let hint = refusal.hint.as_ref();
    let words = hint.map_or_else(
        || refusal.message.clone(),
        |hint| format!("{}: {hint}", refusal.message),
    );
    match refusal.kind {
        // It passes by itself, and the agent asks again soon.
        RefusalKind::Conflict => Status::failed_precondition(words),
        _ => Status::permission_denied(words),
    }
}

/// What the clock of a node showed at a time of ours, by what it shows now; 0: it does not say.
fn by_clock_of(sent_us: u64, at_us: u64) -> u64 {
    match sent_us {
        0 => at_us,
        sent_us => at_us
            .saturating_add(sent_us)
            .saturating_sub(coordinator_driver::now_us()),
    }
}

fn stale(epoch: u64) -> Status {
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
        other => Status::unavailable(other.to_string()),
    }
}

/// Writes down what is wrong with a node, where that is news.
async fn note_faults(
    app: &App,
    node: &NodeName,
    seen: Vec<platform_proto::agent::Fault>,
) -> Result<(), Status> {
    let mut faults: Vec<Fault> = seen.into_iter().map(fault).collect();
    faults.retain(|fault| fault.name != FAILED_LAUNCHES || app.supports(BACK_OFF_LEVEL));
    if !app.supports(HARDWARE_LEVEL) {
        faults.retain(|fault| fault.name != SILENT);
        faults
            .iter_mut()
            .for_each(|fault| fault.needs_reset = false);
    }
    let is_news = || {
        app.driver
            .read(|state| state.faults_after(node, &faults).is_some())
    };
    if !app.supports(HEALTH_LEVEL) || !is_news() {
        return Ok(());
    }
    let command = Command::NoteFaults(commands::NoteFaults {
        node: node.clone(),
        faults,
    });
    log(app, node, command).await.map(drop)
}

/// Writes down which images lie on a node, where that is news. What the log cannot have yet is kept for then.
async fn note_images(
    app: &App,
    node: &NodeName,
    untold: &mut Option<BTreeSet<String>>,
) -> Result<(), Status> {
    if !app.supports(LOCALITY_LEVEL) {
        return Ok(());
    }
    let is_news = |images: &BTreeSet<String>| {
        let state = |state: &State| state.images_are_news(node, images);
        app.driver.read(state)
    };
    let Some(images) = untold.take().filter(is_news) else {
        return Ok(());
    };
    let command = Command::NoteImages(commands::NoteImages {
        node: node.clone(),
        images,
    });
    log(app, node, command).await.map(drop)
}

/// Puts into the log what an agent says. Where that fails its session ends, and the agent says all of it again.
async fn log(app: &App, node: &NodeName, command: Command) -> Result<Applied, Status> {
    let proposed = app.driver.propose(format!("agent:{node}"), None, command);
    let unavailable = |error: ProposeError| Status::unavailable(error.to_string());
    proposed.await.map_err(unavailable)
}

/// Why a member never started, where that is its node's own fault.
fn launch_failure(report: &MemberReport) -> Option<&String> {
    let end = report.end.as_ref()?;
    let is_of_node = end.kind == EndKind::LaunchFailed { node_fault: true };
    is_of_node.then_some(&end.message)
}

/// Withdraws a node on which launches fail again and again. The log's own rule knows only nodes that are ready, and
/// after a failure this one is left alone for a while.
async fn cordon_where_nothing_starts(app: &App, node: &NodeName, why: &str) -> Result<(), Status> {
    let failures = app.driver.read(|state| state.failed_launches(node));
    let Some(failures) = failures else {
        return Ok(());
    };
    let command = Command::Cordon(commands::Cordon {
        node: node.clone(),
        reason: failed_launches_in_words(failures, why),
    });
    log(app, node, command).await.map(drop)
}

/// Takes back the cordon of a node on which launches failed: its agent has left it alone since, has tried it, and says
/// no more that they would.
async fn uncordon_where_launches_work(app: &App, node: &NodeName) -> Result<(), Status> {
    let is_cordoned = |state: &State| state.is_cordoned_for_launches(node);
    if !app.driver.read(is_cordoned) {
        return Ok(());
    }
    let command = Command::Uncordon(commands::Uncordon { node: node.clone() });
    log(app, node, command).await.map(drop)
}

/// What an agent says of its members, without what a coordinator of an older release could not read in the log.
fn reports(app: &App, said: &[platform_proto::agent::MemberReport]) -> Vec<MemberReport> {
    let is_measured = app.supports(TRUE_END_LEVEL);
    let reports = said.iter().filter_map(report);
    reports
        .map(|report| MemberReport {
            held_us: report.held_us.filter(|_| is_measured),
            ..report
        })
        .collect()
}

/// Reads an agent's messages until its session ends or a newer one replaces it, or until all coordinators know what they
/// did not when it said hello, where not all of that `is_whole`.
async fn listen(
    app: &App,
    node: &NodeName,
    id: u64,
    is_whole: bool,
    mut incoming: Streaming<AgentMessage>,
    credential: &str,
) -> Result<(), Status> {
    let mut booked = Booked::default();
    let mut images = None;
    while let Some(message) = incoming.message().await? {
        if !app.hub.is_current(node, id) {
            return Ok(());
        }
        if app.driver.role() != LeaderRole::Leader {
            return Err(Status::unavailable("another coordinator leads now"));
        }
        // In a cluster whoever revokes its credential ends the session.
        if app.member.is_none() && role_of(app, credential) != Some(Role::Agent) {
            return Err(Status::unauthenticated("the token is expired or revoked"));
        }
        app.hub.heard(node);
        match message.message {
            Some(agent_message::Message::Heartbeat(_))
                if !is_whole && app.supports(LOCALITY_LEVEL) =>
            {
                return Err(Status::unavailable(
                    "all coordinators know now what was left out of hello: say it again",
                ));
            }
            Some(agent_message::Message::Heartbeat(heartbeat)) => {
                app.hub.beat(node, id, heartbeat.sent_boottime_us);
            }
            Some(agent_message::Message::Report(batch)) => take_reports(app, node, &batch).await?,
            Some(agent_message::Message::LogChunk(chunk)) => app.hub.log_chunk(node, chunk),
            Some(agent_message::Message::Telemetry(telemetry)) => {
                take_telemetry(app, node, telemetry, &mut booked, &mut images).await?;
            }
            Some(agent_message::Message::Activity(activity)) => {
                app.hub.set_activity(node, activity.members)
            }
            Some(agent_message::Message::Drained(drained)) => {
                if let Some(key) = &drained.key {
                    app.hub.drained(key_from_proto(key));
                }
            }
            Some(agent_message::Message::Hello(_)) | None => {
                return Err(Status::failed_precondition(
                    "hello comes once, at the beginning",
                ));
            }
        }
    }
    Ok(())
}

/// Has the log record what became of members, and acknowledges it.
async fn take_reports(
    app: &App,
    node: &NodeName,
    batch: &platform_proto::agent::Report,
) -> Result<(), Status> {
    let members = reports(app, &batch.members);
    let failure = members.iter().rev().find_map(launch_failure).cloned();
    let ended = members.iter().filter(|member| member.end.is_some());
    // Before anybody can read of the end.
    app.hub.ended(node, ended.map(|member| member.key));
    let command = Command::Report(commands::Report {
        node: node.clone(),
        members,
    });
    let applied = log(app, node, command).await?;
    if let Some(why) = failure {
        cordon_where_nothing_starts(app, node, &why).await?;
    }
    let sequence = batch.sequence;
    let acknowledged = ReportAcknowledged { sequence };
    let acknowledged = coordinator_message::Message::ReportAcknowledged(acknowledged);
    app.hub.send(node, acknowledged);
    tracing::trace!(%node, index = applied.index, "report applied");
    Ok(())
}

/// Keeps the newest readings of a node, and has the log record what is to outlive this leader.
async fn take_telemetry(
    app: &App,
    node: &NodeName,
    telemetry: Telemetry,
    booked: &mut Booked,
    images: &mut Option<BTreeSet<String>>,
) -> Result<(), Status> {
    if app.supports(OFF_PLATFORM_LEVEL) {
        let rows = booked.news(
            node,
            &telemetry,
            coordinator_driver::now_us(),
            Instant::now(),
        );
        if !rows.is_empty() {
            let command = Command::KeepOffPlatform(commands::KeepOffPlatform { rows });
            log(app, node, command).await?;
        }
    }
    let foreign = telemetry.foreign.iter().map(in_words).collect();
    app.hub.telemetry(node, telemetry.devices, foreign);
    if let Some(told) = telemetry.images {
        let names = told.names.into_iter();
        let names = names.filter(|name| name.len() <= LONGEST_IMAGE_BYTES);
        *images = Some(names.take(MOST_IMAGES).collect());
    }
    note_images(app, node, images).await?;
    let mut faults = telemetry.faults.iter();
    let works = !faults.any(|fault| fault.name == FAILED_LAUNCHES);
    note_faults(app, node, telemetry.faults).await?;
    if works {
        uncordon_where_launches_work(app, node).await?;
    }
    Ok(())
}

/// A process that uses a device without the platform.
fn in_words(process: &ForeignProcess) -> String {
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
