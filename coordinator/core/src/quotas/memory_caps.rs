//! Tracks the total GPU memory used by each ML model's active runs, where the policy caps that total.

use crate::runs::Rank;
use crate::state::State;
use coordinator_admission::runs::total_memory_caps;
use platform_spec::WorkloadSpec;
use std::collections::BTreeMap;

impl State {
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
