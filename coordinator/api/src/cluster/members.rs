//! Cluster membership: listing, joining, certificate renewal and removal.

use super::storage;
use crate::provisioning::ephemeral::is_ephemeral;
use crate::server::forwarding::{check_sender_is_known, subject};
use crate::server::streaming::OctetStream;
use crate::server::{ApiError, App, Call};
use axum::extract::{ConnectInfo, Path, Query, State};
use axum::http::HeaderMap;
use axum::{Extension, Json};
use coordinator_core::cluster::{CredentialHolder, JoinToken, Joiner, MAX_JOIN_TOKEN_TTL_US};
use coordinator_core::commands::{self, Command};
use coordinator_core::state::{Event, State as CoreState};
use coordinator_driver::Caller;
use coordinator_replica::{MemberStatus, Role as RaftRole};
use coordinator_services::credentials::member::Member;
use coordinator_services::credentials::secrets::{self, hash_secret};
use platform_proto::http::{
    AGENT_KEY, AuthorityView, ClusterView, CoordinatorAnnouncement, CoordinatorView, JoinAnswer,
    JoinRequest, JoinTokenCreated, JoinTokenRequest, LeaderRequest, NewCoordinator, RenewalAnswer,
    RenewalRequest,
};
use platform_spec::{FEATURE_LEVEL, LEADER, NodeName, Role};
use platform_transport::{CertificateAuthority, Party, Subject};
use std::collections::BTreeMap;
use std::time::SystemTime;

pub(super) fn member(app: &App) -> Result<&Member, ApiError> {
    app.member.as_deref().ok_or_else(|| {
        ApiError::not_found("this coordinator is standalone and belongs to no cluster").hint(
            "create a cluster in a new data folder with: platform coordinator init --address HOST:PORT",
        )
    })
}

pub(super) fn addresses(app: &App) -> BTreeMap<u64, String> {
    app.driver.read(|state| {
        let coordinators = state.cluster().coordinators.iter();
        coordinators
            .map(|(id, one)| (*id, one.address.clone()))
            .collect()
    })
}

/// GET /v1/cluster. Lists the coordinators. Served by the leader, or by any coordinator if there is no leader.
pub async fn show(Call { app, identity }: Call) -> Result<Json<ClusterView>, ApiError> {
    let mut view = membership(&app).await?;
    if view.leader != 0 {
        view.storage = Box::pin(storage::view(&app, identity.role)).await;
    }
    Ok(view)
}

async fn membership(app: &App) -> Result<Json<ClusterView>, ApiError> {
    let status = app.driver.status().await?;
    let raft_members: BTreeMap<u64, &MemberStatus> =
        status.members.iter().map(|one| (one.id, one)).collect();
    let view = |id: u64, address: String, feature_level: u32, is_registered: bool| {
        let member = raft_members.get(&id);
        let state = match member {
            Some(_) if !is_registered => "leaving",
            Some(_) if id == status.id && status.role == RaftRole::Leader => "leader",
            Some(member) if member.is_voter => "voter",
            Some(_) => "learner",
            None => "joining",
        };
        let matched = member.and_then(|member| member.matched_index).unwrap_or(0);
        CoordinatorView {
            id,
            address,
            state: state.to_owned(),
            heard: member.and_then(|member| member.is_active).unwrap_or(false),
            behind_entries: status.last_index.saturating_sub(matched),
            feature_level,
        }
    };
    let (mut coordinators, feature_level) = app.driver.read(|state| {
        let cluster = state.cluster();
        let known = cluster
            .coordinators
            .iter()
            .map(|(id, one)| view(*id, one.address.clone(), one.feature_level, true));
        (known.collect::<Vec<_>>(), cluster.feature_level)
    });
    if app.member.is_some() {
        for id in raft_members.keys() {
            if coordinators.iter().all(|known| known.id != *id) {
                coordinators.push(view(*id, String::new(), 0, false));
            }
        }
    }
    let leader = match status.role {
        RaftRole::Leader => status.id,
        RaftRole::Follower { .. } => 0,
    };
    Ok(Json(ClusterView {
        leader,
        term: status.term,
        commit_index: status.commit_index,
        feature_level,
        coordinators,
        storage: None,
        authority: app.member.as_ref().map(|member| member.ca().fingerprint()),
    }))
}

/// POST /v1/cluster/tokens. Creates a token with which a coordinator or an agent can join the cluster.
pub async fn create_token(
    Call { app, identity }: Call,
    Json(request): Json<JoinTokenRequest>,
) -> Result<Json<JoinTokenCreated>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let member = member(&app)?;
    let joiner = match (request.role.as_str(), request.node) {
        ("coordinator", None) => Joiner::Coordinator,
        ("agent", Some(node)) => Joiner::Agent {
            node: NodeName::new(&node)?,
        },
        ("agent", None) => {
            return Err(
                ApiError::invalid("a join token for an agent requires a node name")
                    .hint("platform cluster token --role agent --node NAME"),
            );
        }
        (role, _) => {
            return Err(
                ApiError::invalid(format!("invalid join token request for role {role}"))
                    .allowed("coordinator, or agent with a node name"),
            );
        }
    };
    let secret = secrets::join_secret()?;
    // Expire the token a minute before its maximum lifetime, to allow for clock skew.
    let expires_us = coordinator_driver::now_us() + MAX_JOIN_TOKEN_TTL_US - 60_000_000;
    let token = JoinToken {
        id: format!("join-{}", secrets::credential_id()?),
        joiner,
        expires_us,
    };
    let hash = hash_secret(&secret);
    app.propose(
        &identity,
        None,
        Command::CreateJoinToken(commands::CreateJoinToken { hash, token }),
    )
    .await?;
    let authority = member.ca().fingerprint();
    Ok(Json(JoinTokenCreated {
        token: platform_transport::JoinToken {
            secret,
            ca_fingerprint: authority,
        }
        .to_string(),
        expires_us,
        addresses: addresses(&app).into_values().collect(),
    }))
}

/// GET /v1/authority. Returns the cluster's CA certificate.
pub async fn authority(State(app): State<App>) -> Result<Json<AuthorityView>, ApiError> {
    let certificate = member(&app)?.ca().certificate_pem().to_owned();
    Ok(Json(AuthorityView { certificate }))
}

/// POST /v1/join. Adds a coordinator or an agent to the cluster. Authenticated by the secret of a join token.
pub async fn join(
    State(app): State<App>,
    headers: HeaderMap,
    Json(request): Json<JoinRequest>,
) -> Result<Json<JoinAnswer>, ApiError> {
    let member = member(&app)?;
    let hash = hash_secret(&request.secret);
    check_no_other_agent(&app, &hash, &headers)?;
    // A join token can be used by only one key pair. Retries with that key succeed, in case a response was lost.
    let key = hash_secret(&format!("{hash}{}", request.certificate_request));
    let command = Command::Join(commands::Join {
        hash,
        credential: secrets::credential_id()?,
        address: request.address.clone(),
        feature_level: request.feature_level,
    });
    let applied = app.driver.propose("newcomer", Some(key), command).await?;
    let (credential, id) = match applied.events.first() {
        Some(Event::Joined {
            credential,
            coordinator,
        }) => (credential.clone(), *coordinator),
        Some(Event::Rejected { refusal: rejection }) => return Err(rejection.clone().into()),
        _ => {
            return Err(ApiError::internal(
                "internal error: the join command returned no result",
            ));
        }
    };
    let holder = app
        .driver
        .read(|state| state.cluster().credentials.get(&credential).cloned());
    let party = match holder {
        Some(CredentialHolder::Coordinator { id }) => Party::Coordinator(id),
        Some(CredentialHolder::Agent { node }) => {
            // Close the node's existing session, because joining has revoked the node's previous credential.
            app.agent_sessions.end_session(&node);
            // The node starts a run at once. If it confirmed later, a rotation would wait for that run to end.
            if member.ca().is_rotating() && is_ephemeral(&app, &node) {
                let command = Command::ConfirmCa(commands::ConfirmCa { node: node.clone() });
                app.driver
                    .propose(format!("agent:{node}"), None, command)
                    .await?;
            }
            Party::Agent(node.to_string())
        }
        None => {
            return Err(ApiError::forbidden(
                "the credential issued for this join has been revoked",
            ));
        }
    };
    let subject = Subject {
        party,
        credential: credential.clone(),
    };
    let ca = member.ca();
    Ok(Json(JoinAnswer {
        credential,
        certificate: sign_certificate(&ca, &request.certificate_request, &subject)?,
        authority: ca.trust_bundle(),
        coordinators: addresses(&app),
        coordinator: id.map(|id| NewCoordinator {
            id,
            authority_key: ca.key_pem().to_owned(),
            keys: Some(member.keys()),
        }),
    }))
}

/// Rejects a join if a different agent is connected for the node: both would start the node's runs.
fn check_no_other_agent(app: &App, hash: &str, headers: &HeaderMap) -> Result<(), ApiError> {
    let token = |state: &CoreState| state.cluster().join_tokens.get(hash).cloned();
    let Some(Joiner::Agent { node }) = app.driver.read(token).map(|token| token.joiner) else {
        return Ok(());
    };
    let live = app.agent_sessions.live_agent(&node, app.lease / 3);
    let is_another = match (agent_key_hash(headers), live.and_then(|live| live.key_hash)) {
        (Some(own), Some(live)) => own != live,
        // Allow the join if no agent is connected, or if either agent is too old to send a key.
        _ => false,
    };
    if !is_another {
        return Ok(());
    }
    Err(ApiError::new(
        http::StatusCode::CONFLICT,
        "conflict",
        format!("another agent is already connected as node {node}"),
    )
    .hint(format!(
        "to add a machine, use a new name: platform cluster token --role agent --node NAME; to replace the \
         node, first run: platform cluster revoke {node}"
    )))
}

/// Signs a certificate request. Coordinators choose the host names in their own certificates.
fn sign_certificate(
    ca: &CertificateAuthority,
    request: &str,
    subject: &Subject,
) -> Result<String, ApiError> {
    ca.issue(request, subject, &[], SystemTime::now())
        .map_err(|error| {
            ApiError::invalid(format!("invalid certificate request: {error}"))
                .allowed("PKCS #10 in PEM, signed by its own key")
        })
}

/// Authenticates a coordinator or agent by its client certificate.
pub(super) fn authenticate_certificate(
    app: &App,
    caller: Option<&ConnectInfo<Caller>>,
    headers: &HeaderMap,
) -> Result<Subject, ApiError> {
    let unknown = || {
        ApiError::new(
            http::StatusCode::UNAUTHORIZED,
            "unauthenticated",
            "the client certificate is missing, unknown or revoked",
        )
        .hint("join again with a new token from: platform cluster token")
    };
    let subject = subject(caller, headers).ok_or_else(unknown)?;
    has_valid_credential(app, &subject)
        .then_some(subject)
        .ok_or_else(unknown)
}

/// Whether the coordinator or agent named in a certificate has a registered credential that is not revoked.
pub fn has_valid_credential(app: &App, subject: &Subject) -> bool {
    let holder = match &subject.party {
        Party::Coordinator(id) => CredentialHolder::Coordinator { id: *id },
        Party::Agent(node) => match NodeName::new(node) {
            Ok(node) => CredentialHolder::Agent { node },
            Err(_) => return false,
        },
        // A gateway's certificate is only for connecting to nodes. Coordinators identify gateways by token.
        Party::Gateway(_) => return false,
    };
    let credential = &subject.credential;
    app.driver
        .read(|state| state.cluster().is_credential_of(credential, &holder))
}

/// POST /v1/certificates. Renews the certificate of the calling coordinator or agent.
pub async fn renew(
    State(app): State<App>,
    caller: Option<Extension<ConnectInfo<Caller>>>,
    headers: HeaderMap,
    Json(request): Json<RenewalRequest>,
) -> Result<Json<RenewalAnswer>, ApiError> {
    let subject = authenticate_certificate(&app, caller.as_deref(), &headers)?;
    check_sender_is_known(&headers)?;
    renewal(&app, &request, &subject)
}

fn renewal(
    app: &App,
    request: &RenewalRequest,
    subject: &Subject,
) -> Result<Json<RenewalAnswer>, ApiError> {
    let ca = member(app)?.ca();
    Ok(Json(RenewalAnswer {
        authority: Some(ca.trust_bundle()),
        certificate: sign_certificate(&ca, &request.certificate_request, subject)?,
        coordinators: addresses(app),
    }))
}

/// POST /v1/routes/certificate. Issues a gateway's client certificate. Nodes accept it while the gateway's token is
/// valid.
pub async fn certify_gateway(
    Call { app, identity }: Call,
    Json(request): Json<RenewalRequest>,
) -> Result<Json<RenewalAnswer>, ApiError> {
    identity.require(Role::Gateway)?;
    let subject = Subject {
        party: Party::Gateway(identity.user.to_string()),
        credential: identity.token,
    };
    renewal(&app, &request, &subject)
}

/// PUT /v1/cluster/self. Records the address and version that a coordinator announces when it starts.
pub async fn announce(
    State(app): State<App>,
    caller: Option<Extension<ConnectInfo<Caller>>>,
    headers: HeaderMap,
    Json(announcement): Json<CoordinatorAnnouncement>,
) -> Result<Json<ClusterView>, ApiError> {
    let Party::Coordinator(id) = authenticate_certificate(&app, caller.as_deref(), &headers)?.party
    else {
        return Err(ApiError::forbidden("a coordinator certificate is required"));
    };
    // An old follower's own announcement names no sender either, but keeps its address and an earlier feature level.
    let is_change = announcement.feature_level >= platform_spec::OPERATIONS_LEVEL
        || addresses(&app).get(&id) != Some(&announcement.address);
    if is_change {
        check_sender_is_known(&headers)?;
    }
    let command = Command::SetCoordinator(commands::SetCoordinator {
        id,
        address: announcement.address,
        feature_level: announcement.feature_level,
    });
    let actor = format!("coordinator:{id}");
    let applied = app.driver.propose(actor, None, command).await?;
    if let Some(Event::Rejected { refusal: rejection }) = applied.events.first() {
        return Err(rejection.clone().into());
    }
    membership(&app).await
}

/// POST /v1/cluster/leader. Transfers Raft leadership to another coordinator.
pub async fn set_leader(
    Call { app, identity }: Call,
    Json(request): Json<LeaderRequest>,
) -> Result<Json<ClusterView>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let status = app.driver.status().await?;
    let to = request.coordinator;
    let can_lead =
        |one: &&MemberStatus| one.id == to && one.is_voter && one.is_active == Some(true);
    if !status.members.iter().any(|one| can_lead(&one)) {
        return Err(ApiError::new(
            http::StatusCode::CONFLICT,
            "conflict",
            format!("cannot transfer leadership to coordinator {to}"),
        )
        .allowed("a voting coordinator that is reachable")
        .hint("list the coordinators with: platform cluster status"));
    }
    app.driver.transfer_leader(to)?;
    membership(&app).await
}

/// Options for removing a coordinator.
#[derive(serde::Deserialize, schemars::JsonSchema)]
pub struct RemovalQuery {
    /// Remove it even if it has the last copy of a file.
    #[serde(default)]
    force: bool,
    /// Only check whether it can be removed.
    #[serde(default)]
    dry_run: bool,
}

/// DELETE /v1/cluster/coordinators/{id}. Permanently removes a coordinator from the cluster.
pub async fn remove(
    Call { app, identity }: Call,
    Path(id): Path<u64>,
    Query(query): Query<RemovalQuery>,
) -> Result<Json<ClusterView>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let removal = app.replication.lock_removal().await;
    let status = app.driver.status().await?;
    let remaining = status
        .members
        .iter()
        .filter(|one| one.is_voter && one.id != id);
    let (voters, reachable) = remaining.fold((0, 0), |(voters, reachable), one| {
        (
            voters + 1,
            reachable + usize::from(one.is_active == Some(true)),
        )
    });
    if reachable <= voters / 2 {
        return Err(ApiError::new(
            http::StatusCode::CONFLICT,
            "conflict",
            format!("removing coordinator {id} would lose quorum: only {reachable} of {voters} remaining voters are reachable"),
        )
        .allowed("a removal that leaves a majority of the voting coordinators reachable")
        .hint("first restart another coordinator, or add one"));
    }
    if !query.force {
        Box::pin(storage::check_removal(&app, &status, id)).await?;
    }
    if query.dry_run {
        return match addresses(&app).contains_key(&id) {
            true => membership(&app).await,
            false => Err(ApiError::not_found(format!("coordinator {id} not found"))),
        };
    }
    app.propose(
        &identity,
        None,
        Command::RemoveCoordinator(commands::RemoveCoordinator { id }),
    )
    .await?;
    drop(removal);
    show(Call { app, identity }).await
}

/// DELETE /v1/cluster/agents/{node}. Revokes the certificates of a node's agent.
pub async fn revoke(
    Call { app, identity }: Call,
    Path(node): Path<String>,
) -> Result<Json<ClusterView>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let node = NodeName::new(&node)?;
    app.propose(
        &identity,
        None,
        Command::RevokeAgent(commands::RevokeAgent { node: node.clone() }),
    )
    .await?;
    app.agent_sessions.end_session(&node);
    membership(&app).await
}

/// GET /v1/cluster/snapshot. Returns the current state as a file that `platform cluster restore` reads.
pub async fn snapshot(Call { app, identity }: Call) -> Result<OctetStream, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let file = app.driver.snapshot().await?;
    let file = tokio::fs::File::from_std(file);
    let body = axum::body::Body::from_stream(tokio_util::io::ReaderStream::new(file));
    Ok(OctetStream::new(body))
}

/// Records the first coordinator in the state, unless the cluster is already initialized.
pub async fn bootstrap(app: &App, member: &Member) -> Result<(), ApiError> {
    let is_initialized = app
        .driver
        .read(|state| !state.cluster().coordinators.is_empty());
    if is_initialized {
        return Ok(());
    }
    let command = Command::FoundCluster(commands::FoundCluster {
        address: member.info.address.clone(),
        feature_level: FEATURE_LEVEL,
        credential: member.info.credential.clone(),
    });
    let applied = app.driver.propose(LEADER, None, command).await?;
    match applied.events.first() {
        Some(Event::Rejected { refusal: rejection }) => Err(rejection.clone().into()),
        _ => Ok(()),
    }
}

/// Returns the hash of the agent's unique key. Older agents send none.
pub fn agent_key_hash(headers: &HeaderMap) -> Option<String> {
    let key = headers.get(AGENT_KEY)?.to_str().ok()?;
    Some(hash_secret(key))
}
