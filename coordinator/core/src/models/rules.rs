//! Numbers of the versions of models.
//!
//! What a version is made of stands in the tracking database. That may be another one tomorrow: coordinators without a
//! common one each have their own, and one may be lost. No number may then mean two models, for what is deployed is known
//! by it.

use super::types::ModelVersionCounter;
use crate::state::{ApplyResult, Event, State};
use coordinator_admission::Rejection;
use platform_spec::{ModelName, TenantName};

impl State {
    /// Gives the next number, above all that the database knows.
    pub(super) fn allocate_model_version(
        &mut self,
        name: &ModelName,
        tenant: &TenantName,
        last_known: u64,
    ) -> ApplyResult {
        let counter = self.models.get(name);
        if let Some(owner) = counter.map(|model| &model.tenant)
            && owner != tenant
        {
            return Err(Rejection::refused(format!(
                "model {name} belongs to tenant {owner}, and only its members can add versions"
            ))
            .hint(format!(
                "register under another name, such as {name}-{tenant}, or ask the owner"
            )));
        }
        let deployed = self.deployments.get(name);
        let deployed = deployed.and_then(|deployment| deployment.releases.keys().next_back());
        let last = [counter.map(|model| model.last_version), deployed.copied()];
        let last = last.into_iter().flatten().fold(last_known, u64::max);
        let version = last.saturating_add(1);
        let counter = ModelVersionCounter {
            tenant: tenant.clone(),
            last_version: version,
        };
        self.models.insert(name.clone(), counter);
        Ok(vec![Event::ModelNumbered {
            model: name.clone(),
            version,
        }])
    }
}
