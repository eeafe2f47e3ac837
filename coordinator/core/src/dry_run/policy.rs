//! What another policy would have made of what was submitted lately: looked at before it binds anybody.

use crate::audit;
use crate::state::State;
use coordinator_admission::{Refusal, Surroundings, releases, runs};
use platform_spec::{Policy, TenantName, UserName, WorkloadSpec};

/// Somebody who would have been refused.
#[derive(Debug, Clone, PartialEq)]
pub struct Rehearsed {
    /// `run-17`, or `churn/v3`.
    pub what: String,
    /// Who submitted it.
    pub user: UserName,
    /// Who is charged.
    pub tenant: TenantName,
    /// What they would have read.
    pub refusal: Refusal,
}

impl State {
    /// Judges again, newest first, the runs that were submitted since then, at most so many, and every release that
    /// is served. Answers how many were judged and who would have been refused. Roles are not judged: what a run
    /// keeps does not say the submitter's. What would be in a container, `check_container` judges first.
    pub fn rehearse(
        &self,
        policy: &Policy,
        since_us: u64,
        most: usize,
        check_container: impl Fn(&WorkloadSpec) -> Result<(), Refusal>,
    ) -> (usize, Vec<Rehearsed>) {
        let around = |tenant: &TenantName| {
            let around = self.surroundings(tenant).ok()?;
            Some(Surroundings { policy, ..around })
        };
        let mut refused = Vec::new();
        let mut judged = 0;
        let lately = self.runs.values().rev();
        // What serves a model is judged with its release.
        let lately = lately
            .take_while(|run| run.submitted_us >= since_us)
            .filter(|run| run.spec.serving.is_none());
        for run in lately.take(most) {
            let Some(around) = around(&run.tenant) else {
                continue;
            };
            judged += 1;
            let mut spec = (*run.spec).clone();
            let model = spec.model.as_deref().unwrap_or_default();
            // What the policy in force filled in, another one would have.
            if spec.gpu_memory_mib == self.policy.gpu_memory_cap_mib(model) {
                spec.gpu_memory_mib = None;
            }
            if spec.image == self.policy.default_image {
                spec.image = None;
            }
            if spec.time_limit_ms == self.policy.runs.time_limit_ms {
                spec.time_limit_ms = None;
            }
            let is_in_container = spec.image.is_some() || policy.default_image.is_some();
            let checked = if is_in_container {
                check_container(&spec)
            } else {
                Ok(())
            };
            if let Err(refusal) = checked.and_then(|()| runs::resolve(around, spec)) {
                refused.push(Rehearsed {
                    what: run.id.to_string(),
                    user: run.user.clone(),
                    tenant: run.tenant.clone(),
                    refusal,
                });
            }
        }
        for deployment in self.deployments.values() {
            let releases = deployment.releases.iter();
            for (version, release) in releases.filter(|(_, release)| !release.phase.is_over()) {
                let Some(around) = around(&deployment.tenant) else {
                    continue;
                };
                judged += 1;
                let request = release.spec.request.clone();
                if let Err(refusal) = releases::resolve(around, request, std::iter::empty()) {
                    refused.push(Rehearsed {
                        what: audit::release(&deployment.model, *version),
                        user: release.by.clone(),
                        tenant: deployment.tenant.clone(),
                        refusal,
                    });
                }
            }
        }
        (judged, refused)
    }
}
