//! Rebuilds the derived indexes from the stored state.

use super::data::State;
use super::derived::index_preemptible;
use crate::queues::Queues;
use crate::quotas::ModelUse;
use crate::runs::{DeviceGrant, RunPhase};
use platform_spec::{PoolName, RunId, Submission, TenantName};

impl State {
    pub(crate) fn reindex(&mut self) {
        self.recount_nodes();
        self.budgets.reindex();
        self.pipelines.reindex();
        self.derived.queues = Queues::default();
        self.clear_timers();
        self.derived.dependents.clear();
        self.derived.awaiting_data.clear();
        self.derived.active.clear();
        self.derived.preemptible.clear();
        self.derived.non_preemptible.clear();
        self.derived.without_gpus.clear();
        self.derived.first_calls.clear();
        self.derived.stopping.clear();
        self.derived.preemptors.clear();
        self.derived.used_milli.clear();
        self.derived.stopping_milli.clear();
        self.derived.model_use = ModelUse::default();
        // The order of the queues depends on these counts.
        self.recount_limited_use();
        self.reindex_locality();
        self.reindex_arrays();
        let live: Vec<RunId> = self.live.iter().copied().collect();
        for id in live {
            let Some(run) = self.runs.get(&id).cloned() else {
                continue;
            };
            match run.phase {
                RunPhase::Held => {
                    self.arm_start_deadline(id);
                    // Skip array elements, because their dependencies are indexed under the array.
                    if run.element.is_none() {
                        self.register_dependent(Submission::Run(id), &run.spec);
                    }
                }
                RunPhase::Queued => {
                    self.enqueue(id);
                    if run.has_claim {
                        self.derived.preemptors.insert(id);
                    }
                }
                RunPhase::Active => {
                    self.derived.active.insert(id);
                    if run.spec.gpu_milli() == 0 {
                        self.derived.without_gpus.insert(id);
                    }
                    if !run.spec.preemptible {
                        self.derived.non_preemptible.insert(id);
                    }
                    if let (Some(attempt), Some(pool)) = (run.last_attempt(), run.last_pool()) {
                        let held = attempt.held_milli();
                        self.count_use(&run.tenant, pool, held, true);
                        self.count_models(&run.tenant, pool, attempt.live_grants(), true);
                        if attempt.stopping.is_some() {
                            self.mark_stopping(id, &run.tenant, pool, held);
                        } else {
                            index_preemptible(&mut self.derived.preemptible, &run, true);
                        }
                    }
                }
                RunPhase::Ended { .. } => {}
            }
        }
        self.recount_memory();
    }

    /// Marks a run as stopping, so that the scheduler treats its GPUs as about to be released.
    pub(crate) fn mark_stopping(
        &mut self,
        id: RunId,
        tenant: &TenantName,
        pool: &PoolName,
        held_milli: u64,
    ) {
        if let Some(run) = self.runs.get(&id) {
            index_preemptible(&mut self.derived.preemptible, run, false);
        }
        if self.derived.stopping.insert(id) {
            self.count_stopping(tenant, pool, held_milli, true);
            if self.tenants.has_model_quotas(pool)
                && let Some(attempt) = self.runs.get(&id).and_then(|run| run.last_attempt())
            {
                let grants: Vec<DeviceGrant> = attempt.live_grants().cloned().collect();
                self.count_models_stopping(tenant, pool, &grants, true);
            }
        }
    }
}
