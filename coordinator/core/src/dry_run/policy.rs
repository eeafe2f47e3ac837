//! Evaluates a proposed policy against recent submissions.

use crate::audit;
use crate::runs::Run;
use crate::state::State;
use coordinator_admission::{AdmissionContext, Rejection, releases, runs};
use platform_spec::{Policy, TenantName, UserName, WorkloadSpec};

/// A submission that the proposed policy would reject.
#[derive(Debug, Clone, PartialEq)]
pub struct DryRunRejection {
    /// Run or release, such as `run-17` or `churn/v3`.
    pub subject: String,
    pub user: UserName,
    pub tenant: TenantName,
    pub rejection: Rejection,
}

impl State {
    /// Rechecks all active releases, and the `recent` runs, against `policy`. Returns how
    /// many were checked and which would be rejected. Runs in containers must also pass `check_container`. The
    /// submitter's role is not checked, because runs do not store it.
    pub fn dry_run_policy<'a>(
        &self,
        policy: &Policy,
        recent: impl Iterator<Item = &'a Run>,
        check_container: impl Fn(&WorkloadSpec) -> Result<(), Rejection>,
    ) -> (usize, Vec<DryRunRejection>) {
        let context = |tenant: &TenantName| {
            let context = self.admission_context(tenant).ok()?;
            Some(AdmissionContext { policy, ..context })
        };
        let mut rejected = Vec::new();
        let mut evaluated = 0;
        for run in recent {
            let Some(context) = context(&run.tenant) else {
                continue;
            };
            evaluated += 1;
            let mut spec = (*run.spec).clone();
            let cap_mib = self
                .policy
                .lowest_gpu_memory_cap(&spec)
                .map(|(cap_mib, _)| cap_mib);
            // Clear the current policy's defaults, so that the proposed policy fills in its own.
            if spec.gpu_memory_mib == cap_mib {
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
            if let Err(rejection) = checked.and_then(|()| runs::resolve(context, spec)) {
                rejected.push(DryRunRejection {
                    subject: run.id.to_string(),
                    user: run.user.clone(),
                    tenant: run.tenant.clone(),
                    rejection,
                });
            }
        }
        for deployment in self.deployments.values() {
            let releases = deployment.releases.iter();
            for (version, release) in releases.filter(|(_, release)| !release.phase.is_ended()) {
                let Some(context) = context(&deployment.tenant) else {
                    continue;
                };
                evaluated += 1;
                let request = release.spec.request.clone();
                if let Err(rejection) = releases::resolve(context, request, std::iter::empty()) {
                    rejected.push(DryRunRejection {
                        subject: audit::release_subject(&deployment.model, *version),
                        user: release.by.clone(),
                        tenant: deployment.tenant.clone(),
                        rejection,
                    });
                }
            }
        }
        (evaluated, rejected)
    }
}
