//! Whether production has its replicas, since when it has not, and whether its owners know (I15).

use super::types::{Deployment, Outage, ReleasePhase};
use crate::audit::Record;
use crate::state::{ApplyResult, CommandHandler, Event, State};
use platform_spec::services::Health;
use platform_spec::{ModelName, PRODUCTION_LEVEL};
use serde::{Deserialize, Serialize};

/// The replicas behind a deployment's production URL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Availability {
    pub ready: u32,
    /// Excludes replicas that autoscaling has requested and production has not reached yet.
    pub desired: u32,
}

impl Availability {
    pub fn health(self) -> Health {
        match self.ready {
            0 => Health::Down,
            ready if ready < self.desired => Health::Degraded,
            _ => Health::Healthy,
        }
    }
}

impl State {
    /// Returns `None` if no version is in production.
    pub fn availability(&self, deployment: &Deployment) -> Option<Availability> {
        let production = deployment.production_release()?;
        let taking_over = deployment.releases.values().filter(|release| {
            release.phase == ReleasePhase::Promoting && release.rolling_update.is_some()
        });

        Some(Availability {
            ready: taking_over
                .chain([production])
                .map(|release| self.ready_replicas(release))
                .sum(),
            desired: production
                .least_replicas
                .max(production.established_replicas.unwrap_or(0)),
        })
    }

    pub(super) fn track_outage(&mut self, deployment: &mut Deployment) {
        let health = self.availability(deployment).map(Availability::health);
        if health > Some(Health::Healthy) {
            deployment.outage.get_or_insert(Outage {
                since_us: self.time_us,
                notified: Health::Healthy,
            });
            return;
        }

        let was_notified = deployment
            .outage
            .take()
            .is_some_and(|outage| outage.notified > Health::Healthy);
        if was_notified && health.is_some() {
            self.notify_of_health(
                &deployment.model,
                &deployment.tenant,
                Health::Healthy,
                "all replicas are ready",
            );
        }
    }
}

/// Notify subscribers that production is degraded or down.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NoteOutage {
    pub model: ModelName,
    pub health: Health,
    pub cause: String,
}

impl CommandHandler for NoteOutage {
    fn feature_level(&self) -> u32 {
        PRODUCTION_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        let Some(deployment) = state.deployments.get_mut(&self.model) else {
            return Ok(Vec::new());
        };
        let Some(outage) = deployment
            .outage
            .as_mut()
            .filter(|outage| outage.notified < self.health)
        else {
            return Ok(Vec::new());
        };
        outage.notified = self.health;

        let tenant = deployment.tenant.clone();
        state.notify_of_health(&self.model, &tenant, self.health, &self.cause);
        Ok(vec![Event::NotificationsChanged])
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.model.to_string()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default().with("health", self.health.as_str())
    }
}
