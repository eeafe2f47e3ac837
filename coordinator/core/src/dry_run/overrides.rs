//! What-if changes to queued runs and pools. Use only on a copy of the replicated state.

use crate::prefetch::PrefetchStep;
use crate::runs::RunPhase;
use crate::state::State;
use platform_spec::{RunId, WorkloadSpec};
use std::sync::Arc;

impl State {
    /// Forgets the jobs of provisioned pools, so that their nodes stay and start runs at once. A simulation has no
    /// provisioner. Each rank still takes a whole node.
    pub fn without_host_clusters(mut self) -> Self {
        self.provisioned.clear();
        self
    }

    /// Queues the runs that wait for their data sets.
    pub fn without_prefetches(mut self) -> Self {
        for id in self.derived.awaiting_data.clone() {
            self.skip_prefetch(id);
        }
        self
    }

    pub fn skip_prefetch(&mut self, id: RunId) {
        self.advance_prefetch(id, &PrefetchStep::Release);
    }

    pub fn set_prediction(&mut self, id: RunId, duration_ms: u64) {
        if self.derived.queues.position(id).is_some()
            && let Some(run) = self.runs.get_mut(&id)
        {
            self.derived.queues.remove(run);
            run.predicted_ms = Some(duration_ms);
            self.update_queue_position(id);
        }
    }

    /// Replaces the spec of a queued run, keeping its queue position. `spec` must be resolved
    /// ([`coordinator_admission::runs::resolve`]). Does nothing if the run is held or not queued.
    pub fn with_run_spec(mut self, id: RunId, spec: WorkloadSpec) -> Self {
        if self.runs.get(&id).is_some_and(|run| self.is_held(run)) {
            return self;
        }
        if let Some(run) = self.runs.get_mut(&id)
            && run.phase == RunPhase::Queued
        {
            self.derived.queues.remove(run);
            run.spec = Arc::new(spec);
            self.update_queue_position(id);
        }
        self
    }
}
