//! Assigns the version numbers of models through the replicated log.

use coordinator_core::commands::{self, Command};
use coordinator_core::state::Event;
use coordinator_driver::DriverHandle;
use coordinator_tracking::{Registration, TrackingError, VersionAllocator};
use platform_spec::{ModelName, RESULTS_LEVEL, TenantName, UserName, user_actor};
use std::sync::Arc;

/// Returns a callback that assigns model versions through this coordinator's log.
pub fn version_allocator(driver: &DriverHandle) -> VersionAllocator {
    let driver = driver.clone();
    Arc::new(move |registration| Box::pin(assign_version(driver.clone(), registration)))
}

async fn assign_version(
    driver: DriverHandle,
    registration: Registration,
) -> Result<Option<u64>, TrackingError> {
    if !driver.read(|state| state.cluster().supports(RESULTS_LEVEL)) {
        return Ok(None);
    }
    let Registration {
        model,
        author,
        run,
        last_known,
        key,
    } = registration;
    let invalid = |error: platform_spec::InvalidName| TrackingError::Invalid(error.to_string());
    let tenant = TenantName::new(&author.tenant).map_err(invalid)?;
    let actor = user_actor(&UserName::new(&author.user).map_err(invalid)?, &tenant);
    let command = Command::NumberModel(commands::NumberModel {
        model: ModelName::new(&model).map_err(invalid)?,
        tenant,
        run,
        last_known,
    });
    let applied = driver.propose(actor, Some(key), command).await;
    let applied = applied.map_err(|error| TrackingError::Unavailable(error.to_string()))?;
    match applied.events.first() {
        Some(Event::ModelNumbered { version, .. }) => Ok(Some(*version)),
        Some(Event::Rejected { refusal: rejection }) => {
            let hint = rejection.hint.as_deref().unwrap_or_default();
            Err(TrackingError::Invalid(format!(
                "{}; {hint}",
                rejection.message
            )))
        }
        _ => Ok(None),
    }
}
