//! The state that all handlers share.

use super::error::{ApiError, shorten};
use super::identity::Identity;
use super::login_tickets::LoginLimiter;
use super::rejections::RecentRejections;
use super::session_codes::SessionCodes;
use axum::Router;
use coordinator_admission::Rejection;
use coordinator_core::commands::Command;
use coordinator_core::state::Event;
use coordinator_driver::DriverHandle;
use coordinator_scheduler::decisions::from_rejection;
use coordinator_services::agents::exec::ExecSessions;
use coordinator_services::agents::sessions::AgentSessions;
use coordinator_services::archive::Archive;
use coordinator_services::blobs::direct::DirectTransfers;
use coordinator_services::blobs::{Blobs, Collector, Replication};
use coordinator_services::credentials::encryption::SecretCipher;
use coordinator_services::credentials::member::Member;
use coordinator_services::credentials::run_tokens::RunTokens;
use coordinator_services::credentials::sso::SsoClient;
use coordinator_services::credentials::token_uses::TokenUses;
use coordinator_services::datasets::DataResolver;
use coordinator_services::decisions::record_decisions;
use coordinator_services::provisioners::Provisioners;
use coordinator_services::traffic::Traffic;
use coordinator_tracking::Tracking;
use metrics_exporter_prometheus::PrometheusHandle;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// A cheaply cloneable handle to the shared application state.
#[derive(Clone)]
pub struct App(Arc<AppState>);

/// The services behind [`App`].
pub struct AppState {
    /// Proposes commands and reads the replicated state.
    pub driver: DriverHandle,
    /// Database of experiments, metrics, registered models and the ledger.
    pub tracking: Tracking,
    pub blobs: Blobs,
    pub direct: Arc<DirectTransfers>,
    /// Tracks which coordinators have a copy of each blob.
    pub replication: Arc<Replication>,
    /// Deletes unreferenced blobs, and measures storage.
    pub collector: Arc<Collector>,
    pub data: Arc<DataResolver>,
    pub agent_sessions: AgentSessions,
    pub exec_sessions: ExecSessions,
    pub provisioners: Provisioners,
    pub cipher: SecretCipher,
    pub run_tokens: RunTokens,
    /// This coordinator's cluster identity, or `None` if it is standalone.
    pub member: Option<Arc<Member>>,
    pub traffic: Traffic,
    /// Recently rejected submissions, kept so that repeats are not recorded in the database again.
    pub recent_rejections: RecentRejections,
    /// One-time codes that start console sessions.
    pub session_codes: SessionCodes,
    /// One-time codes of links to web apps and workspaces.
    pub browser_links: SessionCodes,
    pub sso: Arc<SsoClient>,
    /// Replay protection and concurrency limit for SSO logins.
    pub logins: LoginLimiter,
    pub token_uses: TokenUses,
    /// Held while a quota or budget is checked and changed.
    pub limit_changes: tokio::sync::Mutex<()>,
    /// Takes requests for sample data, each with a channel for its result. Only `platform up` sets it.
    pub demo_host: OnceLock<mpsc::Sender<oneshot::Sender<Result<(), ApiError>>>>,
    pub lease: Duration,
    /// Prometheus recorder, if the process has one.
    pub metrics: Option<PrometheusHandle>,
}

impl std::ops::Deref for App {
    type Target = AppState;
    fn deref(&self) -> &AppState {
        &self.0
    }
}

impl App {
    pub fn new(parts: AppState) -> Self {
        Self(Arc::new(parts))
    }

    /// Returns access to all runs, archived or not.
    pub fn archive(&self) -> Archive<'_> {
        Archive {
            driver: &self.driver,
            tracking: &self.tracking,
        }
    }

    /// Proposes a command on behalf of a caller. Returns an error if the state machine rejects the command.
    pub async fn propose(
        &self,
        identity: &Identity,
        idempotency_key: Option<String>,
        command: Command,
    ) -> Result<Arc<Vec<Event>>, ApiError> {
        self.check_command_within_token_limits(identity, &command)?;

        let is_submission = matches!(command, Command::Submit(_) | Command::SubmitArray(_));
        let applied = self
            .driver
            .propose(identity.actor(), idempotency_key, command)
            .await?;
        match applied.events.first() {
            Some(Event::Rejected { refusal: rejection }) => {
                if is_submission {
                    self.record_rejection(identity, applied.index, rejection);
                }
                Err(rejection.clone().into())
            }
            _ => Ok(applied.events),
        }
    }

    /// Whether every coordinator supports this feature level.
    pub fn supports(&self, level: u32) -> bool {
        self.driver.read(|state| state.cluster().supports(level))
    }

    /// Records, in the background, that the submission at log `index` was rejected.
    fn record_rejection(&self, identity: &Identity, index: u64, rejection: &Rejection) {
        let (actor, now_us) = (identity.actor(), coordinator_driver::now_us());
        let message = shorten(&rejection.message);
        if !self
            .recent_rejections
            .should_record(&actor, &message, now_us)
        {
            return;
        }
        let decision = from_rejection(
            index.saturating_sub(1),
            now_us,
            coordinator_services::decisions::VERSION,
            &identity.tenant,
            &actor,
            &message,
        );
        let driver = self.driver.clone();
        tokio::spawn(async move { record_decisions(&driver, vec![decision]).await });
    }
}

/// Routes of another API that shares this one's port and middleware.
pub struct ExtraRoutes {
    pub authenticated: Router<App>,
    pub public: Router<App>,
}
