//! Admits a change to a submitted run. Only the rules for the changed fields apply, so other rules made since the
//! submission do not block it.

use super::{priorities, time_limits, validation};
use crate::context::AdmissionContext;
use crate::error::{Rejection, ensure};
use platform_spec::WorkloadSpec;
use serde::{Deserialize, Serialize};

/// New values for fields of an admitted spec. `None` leaves a field unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SpecUpdate {
    pub priority: Option<i32>,
    pub priority_class: Option<String>,
    pub time_limit_ms: Option<u64>,
    pub total_time_limit_ms: Option<u64>,
}

impl SpecUpdate {
    pub fn sets_priority(&self) -> bool {
        self.priority.is_some() || self.priority_class.is_some()
    }

    /// Returns `spec` with the new values, if a submission could have them.
    pub fn resolve(
        &self,
        context: AdmissionContext<'_>,
        spec: &WorkloadSpec,
    ) -> Result<WorkloadSpec, Rejection> {
        ensure(*self != Self::default(), || {
            Rejection::invalid("the update changes nothing")
                .allowed("a priority, a time limit or a total time limit")
        })?;
        let mut spec = spec.clone();

        if self.sets_priority() {
            spec.priority = self.priority.unwrap_or(0);
            spec.priority_class.clone_from(&self.priority_class);
            // A run from an earlier version lacks this mark.
            spec.accounting.no_low_priority_discount = !spec.preemptible;
            validation::check_amounts(&spec)?;
            priorities::resolve(context, &mut spec)?;
        }

        spec.time_limit_ms = self.time_limit_ms.or(spec.time_limit_ms);
        spec.total_time_limit_ms = self.total_time_limit_ms.or(spec.total_time_limit_ms);
        validation::check_times(&spec)?;
        if self.time_limit_ms.is_some() {
            for pool in spec.pools() {
                time_limits::check(context, pool, &spec, &[])?;
            }
        }
        Ok(spec)
    }
}
