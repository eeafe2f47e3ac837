//! Keeps the share that a run's GPU memory counts as up to date when nodes, quotas or caps change.

use crate::placement::RankPlacement;
use crate::runs::Run;
use crate::state::State;
use coordinator_admission::NodeDescription;
use coordinator_admission::runs::share_range;
use platform_spec::{QUOTAS_LEVEL, RunId, WorkloadSpec};
use std::sync::Arc;

impl State {
    /// Returns the milli-GPUs that a run would hold on the planned devices. It is at most `spec.gpu_milli()`.
    pub fn granted_milli(&self, spec: &WorkloadSpec, ranks: &[RankPlacement]) -> u64 {
        if spec.accounting.share.is_none() {
            return spec.gpu_milli();
        }

        let demand = self.policy.demand(spec);
        ranks
            .iter()
            .filter_map(|rank| {
                let devices = &self.nodes.get(&rank.node)?.description.devices;
                devices
                    .iter()
                    .find(|device| rank.devices.contains(&device.id))
            })
            .map(|device| u64::from(demand.share_on(device.memory_mib)))
            .sum()
    }

    /// Updates the share ranges if `node` is the first with its hardware in its pool.
    pub(crate) fn update_share_ranges_for(&mut self, node: &NodeDescription) {
        let shapes = self.node_types().get(&node.pool);
        if shapes.and_then(|shapes| shapes.get(&node.shape())) == Some(&1) {
            self.update_share_ranges();
        }
    }

    /// Recomputes the share range of every live run. A running attempt keeps its grants.
    pub(crate) fn update_share_ranges(&mut self) {
        if self.rules < QUOTAS_LEVEL {
            return;
        }

        let mut changes: Vec<(RunId, Arc<WorkloadSpec>)> = Vec::new();
        let runs: Vec<&Run> = self
            .live
            .iter()
            .filter_map(|id| self.runs.get(id))
            .collect();
        // The runs of an array share one copy of their spec.
        for group in runs.chunk_by(|run, next| Arc::ptr_eq(&run.spec, &next.spec)) {
            if let Some(spec) = self.spec_with_new_range(group[0]) {
                changes.extend(group.iter().map(|run| (run.id, spec.clone())));
            }
        }

        for (id, spec) in changes {
            let Some(run) = self.runs.get_mut(&id) else {
                continue;
            };
            // Queues are keyed by resource demand, so the run must be reinserted.
            let is_queued = self.derived.queues.contains(run);
            self.derived.queues.remove(run);
            run.spec = spec;
            if is_queued {
                self.update_queue_position(id);
            }
        }
    }

    fn spec_with_new_range(&self, run: &Run) -> Option<Arc<WorkloadSpec>> {
        let old_range = run.spec.accounting.share;
        let is_earlier_replica = run.spec.serving.is_some() && old_range.is_none();
        if run.spec.gpu_memory_mib.is_none() || run.spec.is_replacement() || is_earlier_replica {
            return None;
        }

        let range = share_range(self.admission_context(&run.tenant).ok()?, &run.spec)?;
        (old_range != Some(range)).then(|| {
            let mut spec = (*run.spec).clone();
            spec.accounting.share = Some(range);
            Arc::new(spec)
        })
    }
}
