//! The state that all handlers share.

use super::error::ApiError;
use super::identity::Identity;
use super::login_tickets::Logins;
use super::rejections::Refusals;
use super::session_codes::Codes;
use coordinator_admission::Refusal;
use coordinator_core::commands::Command;
use coordinator_core::state::Event;
use coordinator_driver::DriverHandle;
use coordinator_scheduler::decisions::of_refusal;
use coordinator_services::agents::exec::Visits;
use coordinator_services::agents::sessions::Hub;
use coordinator_services::blobs::{Blobs, Replication};
use coordinator_services::credentials::encryption::Seal;
use coordinator_services::credentials::member::Member;
use coordinator_services::credentials::run_tokens::RunTokens;
use coordinator_services::credentials::sso::SignOnClient;
use coordinator_services::credentials::token_uses::TokenUses;
use coordinator_services::decisions::keep;
use coordinator_services::traffic::Traffic;
use coordinator_tracking::Tracking;
use metrics_exporter_prometheus::PrometheusHandle;
use std::sync::Arc;
use std::time::Duration;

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
    pub(crate) async fn propose(
        &self,
        identity: &Identity,
        idempotency_key: Option<String>,
        command: Command,
    ) -> Result<Arc<Vec<Event>>, ApiError> {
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

    /// Whether every coordinator supports this feature level.
    pub(crate) fn supports(&self, level: u32) -> bool {
        self.driver.read(|state| state.cluster().supports(level))
    }

    /// Keeps a submit's refusal, which the log entry at `index` met with. Nobody waits for it.
    fn keep_refusal(&self, identity: &Identity, index: u64, refusal: &Refusal) {
        let (actor, now_us) = (identity.actor(), coordinator_driver::now_us());
        if !self.refusals.is_news(&actor, &refusal.message, now_us) {
            return;
        }
        let decision = of_refusal(
            index.saturating_sub(1),
            now_us,
            coordinator_services::decisions::VERSION,
            &identity.tenant,
            &actor,
            &refusal.message,
        );
        let driver = self.driver.clone();
        tokio::spawn(async move { keep(&driver, vec![decision]).await });
    }
}
