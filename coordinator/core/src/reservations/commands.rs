//! Commands that create and delete reservations.

use super::creation::unknown_reservation;
use super::types::NewReservation;
use crate::audit::Record;
use crate::state::{ApplyResult, CommandHandler, Event, State};
use platform_spec::QUOTAS_LEVEL;
use serde::{Deserialize, Serialize};

/// Reserves nodes or GPUs for a period. Timers then stop the runs that are in the way.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CreateReservation(pub Box<NewReservation>);

impl CommandHandler for CreateReservation {
    fn feature_level(&self) -> u32 {
        QUOTAS_LEVEL
    }

    fn apply(&self, state: &mut State, actor: &str) -> ApplyResult {
        let reservation = state.resolve_reservation(&self.0, actor, state.time_us)?;
        if !self.0.evict {
            state.check_evictions(&reservation)?;
        }

        state
            .reservations
            .insert(reservation.name.clone(), reservation);
        Ok(vec![Event::SettingsChanged])
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.0.name.clone()
    }

    fn record(&self, _before: &State) -> Record {
        let request = &self.0;
        Record::default()
            .with("tenant", &request.tenant)
            .with("from_us", &request.from_us)
            .with("until_us", &request.until_us)
            .with("gpus", &request.gpus)
            .with("evict", &request.evict)
            .with("reason", &request.reason)
            .with_list("nodes", &request.nodes)
    }
}

/// Cancels a reservation, or ends it early. Runs in it continue under the ordinary rules.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DeleteReservation {
    pub name: String,
}

impl CommandHandler for DeleteReservation {
    fn feature_level(&self) -> u32 {
        QUOTAS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        match state.reservations.remove(&self.name) {
            Some(_) => Ok(vec![Event::SettingsChanged]),
            None => Err(unknown_reservation(&self.name)),
        }
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.name.clone()
    }
}
