//! The state that all handlers share.

use super::error::ApiError;
use super::identity::Identity;
use super::login_tickets::LoginLimiter;
use super::rejections::RecentRejections;
use super::session_codes::SessionCodes;
use coordinator_admission::Rejection;
use coordinator_core::commands::Command;
use coordinator_core::state::Event;
use coordinator_driver::DriverHandle;
use coordinator_scheduler::decisions::from_rejection;
use coordinator_services::agents::exec::ExecSessions;
use coordinator_services::agents::sessions::AgentSessions;
use coordinator_services::blobs::{Blobs, Replication};
use coordinator_services::credentials::encryption::SecretCipher;
use coordinator_services::credentials::member::Member;
use coordinator_services::credentials::run_tokens::RunTokens;
use coordinator_services::credentials::sso::SsoClient;
use coordinator_services::credentials::token_uses::TokenUses;
use coordinator_services::decisions::record_decisions;
use coordinator_services::traffic::Traffic;
use coordinator_tracking::Tracking;
use metrics_exporter_prometheus::PrometheusHandle;
use std::sync::Arc;
use std::time::Duration;

/// What every handler may use.
#[derive(Clone)]
pub struct App(Arc<AppState>);

/// The parts behind [`App`].
pub struct AppState {
    /// Proposals and reads.
    pub driver: DriverHandle,
    /// Experiments, metrics, registry, ledger.
    pub tracking: Tracking,
    /// Content-addressed bytes.
    pub blobs: Blobs,
    /// Where the copies of the blobs are.
    pub replication: Arc<Replication>,
    /// Agents' sessions.
    pub agent_sessions: AgentSessions,
    /// Connections of users to live runs (`platform exec`).
    pub exec_sessions: ExecSessions,
    /// Encrypts and decrypts tenants' secrets.
    pub cipher: SecretCipher,
    /// Recognises the tokens that runs use.
    pub run_tokens: RunTokens,
    /// Identity of this coordinator in its cluster. Absent if it belongs to none.
    pub member: Option<Arc<Member>>,
    /// Reports of gateways about served models.
    pub traffic: Traffic,
    /// Recently recorded refusals of submits.
    pub recent_rejections: RecentRejections,
    /// Codes that begin sessions of the console.
    pub session_codes: SessionCodes,
    /// The client of the sign-on provider.
    pub sso: Arc<SsoClient>,
    /// Limits logins through the provider.
    pub logins: LoginLimiter,
    /// When tokens were last used.
    pub token_uses: TokenUses,
    /// Lease granted to agents.
    pub lease: Duration,
    /// The process's metrics; absent when the process has no recorder.
    pub metrics: Option<PrometheusHandle>,
}

impl std::ops::Deref for App {
    type Target = AppState;
    fn deref(&self) -> &AppState {
        &self.0
    }
}

impl App {
    /// Wraps the parts.
    pub fn new(parts: AppState) -> Self {
        Self(Arc::new(parts))
    }

    /// Proposes a command on behalf of a caller. A rejected one becomes an error.
    pub(crate) async fn propose(
        &self,
        identity: &Identity,
        idempotency_key: Option<String>,
        command: Command,
    ) -> Result<Arc<Vec<Event>>, ApiError> {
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
    pub(crate) fn supports(&self, level: u32) -> bool {
        self.driver.read(|state| state.cluster().supports(level))
    }

    /// Keeps a submit's refusal, which the log entry at `index` met with. Nobody waits for it.
    fn record_rejection(&self, identity: &Identity, index: u64, rejection: &Rejection) {
        let (actor, now_us) = (identity.actor(), coordinator_driver::now_us());
        if !self
            .recent_rejections
            .should_record(&actor, &rejection.message, now_us)
        {
            return;
        }
        let decision = from_rejection(
            index.saturating_sub(1),
            now_us,
            coordinator_services::decisions::VERSION,
            &identity.tenant,
            &actor,
            &rejection.message,
        );
        let driver = self.driver.clone();
        tokio::spawn(async move { record_decisions(&driver, vec![decision]).await });
    }
}
