//! The edge: HTTP/JSON for people and the SDK, gRPC for agents, one port for both.
//!
//! Handlers check the caller's rights, propose a change or read the state, and convert. They decide nothing: rules are
//! in `coordinator_core::policy`, changes in `State::apply`.

mod adoption;
mod adoption_report;
mod agents;
mod arrays;
mod audit;
mod auth;
mod blobs;
mod budgets;
mod changes;
mod checkpoints;
mod cluster;
mod convert;
pub(crate) mod convert_arrays;
mod convert_budgets;
mod convert_decisions;
mod convert_deployments;
mod convert_health;
mod convert_history;
mod convert_idle;
mod convert_outlook;
mod convert_priorities;
mod cost;
mod decisions;
mod deployments;
mod enter;
mod error;
mod finance;
mod friction;
mod history;
mod idempotency;
mod invitations;
mod lines;
mod logins;
mod logs;
mod media;
mod methods;
mod missing;
mod mlflow;
mod notifications;
mod off_platform;
mod offboarding;
mod openapi;
mod operations;
mod outlook;
mod outputs;
mod pages;
mod passing_on;
mod people;
mod pipelines;
mod queue;
mod refusals;
mod routes;
mod routing;
mod runs;
mod schedules;
mod search;
mod secrets;
mod sessions;
mod settings;
mod sign_on;
mod slow_bodies;
mod storage;
mod support;
#[cfg(test)]
mod tests;
mod tickets;
mod tokens;
mod tracking;
mod unsent;
mod visibility;
mod waste;
mod watch;

mod nodes;

pub use adoption_report::post_weekly;
pub use blobs::LARGEST_BLOB_BYTES;
pub use cluster::found;
pub use convert_history::{array_from_http, run_from_http};
pub use error::ApiError;
pub use history::read_frame;
pub use openapi::reference as http_reference;
pub use passing_on::PassingOn;
pub use refusals::Refusals;
pub use sessions::Codes;
pub use tickets::Logins;

use crate::blobs::{Blobs, Replication};
use crate::driver::DriverHandle;
use crate::member::Member;
use crate::run_tokens::RunTokens;
use crate::seal::Seal;
use crate::sessions::Hub;
use crate::sign_on::SignOnClient;
use crate::token_uses::TokenUses;
use crate::traffic::Traffic;
use crate::visits::Visits;
use auth::Identity;
use axum::extract::DefaultBodyLimit;
use axum::{Router, middleware};
use coordinator_core::commands::Command;
use coordinator_core::state::Event;
use coordinator_tracking::Tracking;
use metrics_exporter_prometheus::PrometheusHandle;
use operations::{of_blobs, of_health, of_process, of_visits, with_certificate, with_token};
use platform_proto::agent::agent_service_server::AgentServiceServer;
use std::sync::Arc;
use std::time::Duration;

/// Largest JSON body. A submit is at most a few hundred KiB, a journal call 4 MiB.
const LARGEST_BODY_BYTES: usize = 8 * 1024 * 1024;
/// Largest message to an agent: everything that should run on a node full of runs, whose specs are up to
/// 256 KiB each. Agents take as much.
const LARGEST_SESSION_MESSAGE_BYTES: usize = 64 * 1024 * 1024;
/// A certificate request with its join token.
const LARGEST_CERTIFICATE_BYTES: usize = 64 * 1024;

/// What every handler may use.
#[derive(Clone)]
pub struct App(Arc<Parts>);

/// The parts behind [`App`].
pub struct Parts {
    /// Proposals and reads.
    pub driver: DriverHandle,
    /// Experiments, metrics, registry, ledger.
    pub tracking: Tracking,
    /// Content-addressed bytes.
    pub blobs: Blobs,
    /// Where the copies of the blobs are.
    pub replication: Arc<Replication>,
    /// Agents' sessions.
    pub hub: Hub,
    /// Connections of users to live runs (`platform exec`).
    pub visits: Visits,
    /// Encrypts and decrypts tenants' secrets.
    pub seal: Seal,
    /// Recognises the tokens that runs use.
    pub run_tokens: RunTokens,
    /// Identity of this coordinator in its cluster. Absent if it belongs to none.
    pub member: Option<Arc<Member>>,
    /// Connections to the other coordinators.
    pub passing_on: Option<PassingOn>,
    /// Reports of gateways about served models.
    pub traffic: Traffic,
    /// Recently recorded refusals of submits.
    pub refusals: Refusals,
    /// Codes that begin sessions of the console.
    pub codes: Codes,
    /// The client of the sign-on provider.
    pub sign_on: Arc<SignOnClient>,
    /// Limits logins through the provider.
    pub logins: Logins,
    /// When tokens were last used.
    pub token_uses: TokenUses,
    /// Lease granted to agents.
    pub lease: Duration,
    /// The process's metrics; absent when the process has no recorder.
    pub metrics: Option<PrometheusHandle>,
}

impl std::ops::Deref for App {
    type Target = Parts;
    fn deref(&self) -> &Parts {
        &self.0
    }
}

impl App {
    /// Wraps the parts.
    pub fn new(parts: Parts) -> Self {
        Self(Arc::new(parts))
    }

    /// Proposes a command on behalf of a caller. A rejected one becomes an error.
    async fn propose(
        &self,
        identity: &Identity,
        idempotency_key: Option<String>,
        command: Command,
    ) -> Result<std::sync::Arc<Vec<Event>>, ApiError> {
        let submits = matches!(command, Command::Submit(_) | Command::SubmitArray(_));
        let applied = self
            .driver
            .propose(identity.actor(), idempotency_key, command)
            .await?;
        match applied.events.first() {
            Some(Event::Rejected { refusal }) => {
                if submits {
                    self.keep_refusal(identity, applied.index, refusal);
                }
                Err(refusal.clone().into())
            }
            _ => Ok(applied.events),
        }
    }
}

impl App {
    /// Whether every coordinator supports this feature level.
    fn supports(&self, level: u32) -> bool {
        self.driver.read(|state| state.cluster().supports(level))
    }
}

/// Every route.
pub fn router(app: App) -> Router {
    let authenticated = with_token()
        .into_router()
        .merge(mlflow::router())
        .layer(DefaultBodyLimit::max(LARGEST_BODY_BYTES))
        .merge(of_blobs().into_router())
        .layer(middleware::from_fn(slow_bodies::give_up))
        .merge(of_visits().into_router())
        .fallback(unknown_route)
        .layer(middleware::map_response(error::in_one_shape))
        .layer(middleware::from_fn_with_state(
            app.clone(),
            friction::count_refusals,
        ))
        .layer(middleware::from_fn_with_state(
            app.clone(),
            auth::authenticate,
        ));
    let own = of_process()
        .into_router()
        .layer(middleware::from_fn_with_state(
            app.clone(),
            auth::authenticate,
        ))
        .with_state(app.clone());
    let agents = AgentServiceServer::new(agents::Agents::new(app.clone()))
        .max_decoding_message_size(LARGEST_BODY_BYTES)
        .max_encoding_message_size(LARGEST_SESSION_MESSAGE_BYTES);
    let certified = with_certificate()
        .into_router()
        .layer(DefaultBodyLimit::max(LARGEST_CERTIFICATE_BYTES))
        .layer(middleware::map_response(error::in_one_shape));
    Router::new()
        .merge(certified.with_state(app.clone()))
        .merge(authenticated.with_state(app.clone()))
        .route_service("/platform.agent.v1.AgentService/{*method}", agents)
        .layer(middleware::from_fn_with_state(
            app.clone(),
            passing_on::to_the_leader,
        ))
        .merge(own)
        .merge(of_health().into_router().with_state(app.clone()))
        .merge(mlflow::open().with_state(app.clone()))
        .merge(pages::router().with_state(app.clone()))
        .layer(middleware::from_fn_with_state(app, auth::greet))
}

async fn health() -> &'static str {
    "ok"
}

async fn unknown_route(request: axum::extract::Request) -> ApiError {
    ApiError::not_found(format!(
        "{} {} is not a route",
        request.method(),
        request.uri().path()
    ))
}

async fn prometheus(
    axum::extract::State(app): axum::extract::State<App>,
) -> Result<String, ApiError> {
    let Some(handle) = &app.metrics else {
        return Err(ApiError::not_found("this process records no metrics"));
    };
    let (live, queued, nodes) = app.driver.read(|state| {
        (
            state.live().len(),
            state
                .pools()
                .keys()
                .map(|pool| state.queues().waiting(pool))
                .sum::<usize>(),
            state.nodes().len(),
        )
    });
    metrics::gauge!("coordinator_runs_live").set(live as f64);
    metrics::gauge!("coordinator_runs_queued").set(queued as f64);
    metrics::gauge!("coordinator_nodes").set(nodes as f64);
    Ok(handle.render())
}
