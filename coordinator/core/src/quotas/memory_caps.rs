//! Tracks the total GPU memory used by each ML model's active runs, where the policy caps that total, and
//! reports models that were registered by a run above their caps.

use crate::audit::Record;
use crate::runs::{Rank, Run};
use crate::state::State;
use coordinator_admission::runs::total_memory_caps;
use platform_spec::{ModelName, QUOTAS_LEVEL, RunId, WorkloadSpec};
use std::collections::BTreeMap;

/// Maximum warnings stored with a run. The audit log has them all.
const MAX_RUN_WARNINGS: usize = 16;

impl State {
    /// Warns the user and writes an audit entry if the run that registers `model` had more GPU memory than its caps.
    pub(crate) fn report_registration_over_cap(
        &mut self,
        model: &ModelName,
        run: &str,
        actor: &str,
    ) {
        if self.rules < QUOTAS_LEVEL {
            return;
        }
        let Some(run) = run.parse::<RunId>().ok().and_then(|id| self.runs.get(&id)) else {
            return;
        };
        let Some((held_mib, cap_mib, scope)) = self.cap_exceeded_by(run, model) else {
            return;
        };

        let id = run.id;
        let record = Record::default()
            .with("run", &id.to_string())
            .with("tenant", &run.tenant)
            .with("held_mib", &held_mib)
            .with("cap_mib", &cap_mib)
            .with("cap", scope);
        self.push_audit(
            actor,
            "model.over-cap",
            model.to_string(),
            record.into_text(),
        );

        let warning = format!(
            "registered model {model} with {held_mib} MiB of GPU memory {scope}, above the model's cap of \
             {cap_mib} MiB; submit such runs with --model {model}"
        );
        if let Some(run) = self.runs.get_mut(&id)
            && run.warnings.len() < MAX_RUN_WARNINGS
            && !run.warnings.contains(&warning)
        {
            run.warnings.push(warning);
        }
    }

    /// Returns the MiB that an attempt of the run held, the cap of `model` that this exceeds, and the kind of cap.
    fn cap_exceeded_by(&self, run: &Run, model: &ModelName) -> Option<(u64, u64, &'static str)> {
        let ranks = run.attempts.iter().flat_map(|attempt| &attempt.members);
        let per_gpu_mib = ranks
            .flat_map(|rank| &rank.devices)
            .map(|grant| grant.memory_mib)
            .max()?;
        if let Some(cap_mib) = self.policy.gpu_memory_cap_mib(model.as_str())
            && per_gpu_mib > cap_mib
        {
            return Some((per_gpu_mib, cap_mib, "per GPU"));
        }

        let total_mib: u64 = run
            .attempts
            .iter()
            .map(|attempt| attempt.members.iter().map(Rank::gpu_memory_mib).sum())
            .max()?;
        let spec = WorkloadSpec {
            model: Some(model.to_string()),
            ..WorkloadSpec::plain()
        };
        let cap_mib = total_memory_caps(&self.policy, &spec)
            .map(|(_, cap_mib)| cap_mib)
            .min()?;
        (total_mib > cap_mib).then_some((total_mib, cap_mib, "in total"))
    }

    /// Returns the GPU memory, in MiB, counted against the cap for `pattern` (an ML model's name, or `prefix*`).
    pub fn gpu_memory_held_mib(&self, pattern: &str) -> u64 {
        self.derived
            .memory_sums_mib
            .get(pattern)
            .copied()
            .unwrap_or(0)
    }

    /// Describes the first cap on an ML model's total GPU memory that this request would exceed, counting the
    /// placements that are already planned (invariant I13 in ARCHITECTURE.md).
    pub fn exceeded_memory_cap(
        &self,
        spec: &WorkloadSpec,
        requested_mib: u64,
        planned_mib: impl Fn(&str) -> u64,
    ) -> Option<String> {
        total_memory_caps(&self.policy, spec).find_map(|(pattern, cap_mib)| {
            let held_mib = self.gpu_memory_held_mib(pattern);
            let total_mib = held_mib
                .saturating_add(planned_mib(pattern))
                .saturating_add(requested_mib);
            (requested_mib > 0 && total_mib > cap_mib).then(|| {
                format!(
                    "models {pattern} use {held_mib} MiB of their total GPU memory cap of {cap_mib} MiB, and \
                     this run needs {requested_mib} MiB"
                )
            })
        })
    }

    pub(crate) fn count_memory(&mut self, spec: &WorkloadSpec, mib: u64, is_added: bool) {
        let patterns: Vec<String> = total_memory_caps(&self.policy, spec)
            .map(|(pattern, _)| pattern.to_owned())
            .collect();
        for pattern in patterns {
            let held = self
                .derived
                .memory_sums_mib
                .entry(pattern.clone())
                .or_default();
            *held = if is_added {
                held.saturating_add(mib)
            } else {
                held.saturating_sub(mib)
            };
            if *held == 0 {
                self.derived.memory_sums_mib.remove(&pattern);
            }
        }
    }

    /// Recomputes the GPU memory in use under each cap, for example after the caps change.
    pub(crate) fn recount_memory(&mut self) {
        self.derived.memory_sums_mib = BTreeMap::new();
        let held: Vec<_> = self
            .derived
            .active
            .iter()
            .filter_map(|id| self.runs.get(id))
            .filter_map(|run| {
                let held_mib = run
                    .last_attempt()?
                    .members
                    .iter()
                    .filter(|member| member.released_us.is_none())
                    .map(Rank::gpu_memory_mib)
                    .sum();
                Some((run.spec.clone(), held_mib))
            })
            .collect();
        for (spec, held_mib) in held {
            self.count_memory(&spec, held_mib, true);
        }
    }
}
