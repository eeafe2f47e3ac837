//! Admission: one path that every submit takes, on the server, for the resolved spec.
//!
//! [`resolve`] fills in every default and then checks every rule, so that no client can pass a rule
//! by leaving a field out. It answers with everything at once: the resolved spec and what was
//! defaulted, or the first refusal, which says what was given, what is allowed and what to do.

use super::pools::{self, AdmittedRun};
use super::validation;
use crate::context::AdmissionContext;
use crate::error::Rejection;
use platform_spec::WorkloadSpec;

/// Fills in defaults and checks every rule.
pub fn resolve(
    context: AdmissionContext<'_>,
    mut spec: WorkloadSpec,
) -> Result<AdmittedRun, Rejection> {
    validation::check(&spec)?;
    let mut defaulted = Vec::new();
    // What serves a model has the image of its framework, or none.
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
    pools::resolve(context, spec, defaulted)
}
