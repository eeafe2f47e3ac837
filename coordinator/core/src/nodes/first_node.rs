//! Runs that were submitted before the cluster had any node.
//!
//! They stand in their lines like all others. Only how many GPUs one gets that does not say was open: the first node
//! of its pools settles it, as it would have for a run submitted after it.

use crate::state::State;
use coordinator_admission::NodeDescription;
use coordinator_admission::runs::default_gpus;
use platform_spec::{RunId, WorkloadSpec};
use std::sync::Arc;

impl State {
    /// A node has joined a pool, or moved there.
    pub(super) fn resolve_default_gpus(&mut self, node: &NodeDescription) {
        let in_pool = self.node_types().get(&node.pool);
        if in_pool.is_none_or(|makes| makes.values().sum::<u32>() != 1) {
            return;
        }
        let is_unresolved = |spec: &WorkloadSpec| {
            let names_pool = spec.pools().any(|pool| *pool == node.pool);
            spec.precedes_nodes
                && spec.gpus.is_none()
                && spec.gpu_share_milli.is_none()
                && names_pool
        };
        let runs = self.live.iter().filter_map(|id| self.runs.get(id));
        let unresolved: Vec<RunId> = runs
            .filter(|run| is_unresolved(&run.spec))
            .map(|run| run.id)
            .collect();
        // The elements of an array share one spec, and go on to.
        let mut last: Option<[Arc<WorkloadSpec>; 2]> = None;
        for id in unresolved {
            let Some(run) = self.runs.get_mut(&id) else {
                continue;
            };
            let resolved = match &last {
                Some([before, resolved]) if Arc::ptr_eq(before, &run.spec) => resolved.clone(),
                _ => Arc::new(WorkloadSpec {
                    gpus: Some(default_gpus(&node.devices)),
                    ..(*run.spec).clone()
                }),
            };
            // The lines are ordered by what their runs ask for.
            let is_queued = self.derived.queues.contains(run);
            self.derived.queues.remove(run);
            last = Some([std::mem::replace(&mut run.spec, resolved.clone()), resolved]);
            if is_queued {
                self.update_queue_position(id);
            }
        }
    }
}
