//! The server-side admission path for every submitted run.
//!
//! [`resolve`] applies defaults before checking rules, so a client cannot bypass a rule by omitting a field. It returns
//! the resolved spec and the defaulted fields, or the first rejection.

use super::pools::{self, AdmittedRun};
use super::{time_limits, validation};
use crate::context::AdmissionContext;
use crate::error::Rejection;
use platform_spec::WorkloadSpec;

/// Fills in defaults and checks every rule.
pub fn resolve(
    context: AdmissionContext<'_>,
    mut spec: WorkloadSpec,
) -> Result<AdmittedRun, Rejection> {
    validation::check(&spec)?;
    if spec.launch.http.is_some() && spec.serving.is_none() && spec.launch.workspace.is_none() {
        return Err(Rejection::invalid(
            "only services and workspaces can set launch.http",
        ));
    }
    let mut defaulted = Vec::new();
    // Serving runs use their framework's image, never the default image.
    if spec.image.is_none()
        && spec.serving.is_none()
        && let Some(image) = &context.policy.default_image
    {
        spec.image = Some(image.clone());
        defaulted.push("image".to_owned());
    }
    let limit_ms = context.policy.runs.time_limit_ms;
    if spec.time_limit_ms.is_none() && spec.serving.is_none() && limit_ms.is_some() {
        spec.time_limit_ms = limit_ms;
        defaulted.push("time_limit_ms".to_owned());
    }
    let launch = spec.launch.check(spec.image.is_some());
    launch.map_err(|(message, allowed)| Rejection::invalid(message).allowed(allowed))?;

    let mut admitted = pools::resolve(context, spec, defaulted)?;
    let warning = time_limits::cap_default(context, &mut admitted.spec, &mut admitted.defaulted)?;
    admitted.warnings.extend(warning);
    Ok(admitted)
}
