//! Starts and ends a run's wait for its data sets. The scheduler chooses the nodes that fetch them.

use super::types::{PrefetchStep, RunData};
use crate::nodes::{Node, fits_now};
use crate::runs::{EndKind, RankEnd, Run, RunOutcome, RunPhase};
use crate::state::{Event, State};
use platform_spec::{RunId, TenantName, WorkloadSpec};
use std::collections::BTreeSet;

/// Maximum nodes that `apply` examines for one run. If they do not settle it, the scheduler decides.
const MAX_SCANNED_NODES: usize = 256;

impl State {
    /// Returns the runs in phase `Queued` that wait outside the queue for their data sets.
    pub fn awaiting_data(&self) -> &BTreeSet<RunId> {
        &self.derived.awaiting_data
    }

    /// Whether enough nodes of the first pool have both the data and room for the run now.
    pub fn has_room_with_data(&self, tenant: &TenantName, spec: &WorkloadSpec) -> bool {
        spec.pool.as_ref().is_some_and(|pool| {
            let (data, demand) = (RunData::new(tenant, spec), self.demand_in(pool, spec));
            let nodes = self
                .nodes_with_idle(pool, demand.gpu_milli())
                .take(MAX_SCANNED_NODES);
            let is_usable = |node: &&Node| {
                node.is_ready() && node.data.has_all(&data) && fits_now(node, &demand).is_ok()
            };
            nodes.filter(is_usable).count() >= spec.nodes as usize
        })
    }

    /// Whether the run could be placed on a node that lacks its data, and that could fetch it beforehand.
    pub(crate) fn needs_prefetch(&self, run: &Run) -> bool {
        let Some(pool) = run
            .spec
            .pool
            .as_ref()
            .filter(|_| !run.spec.launch.data.is_empty())
        else {
            return false;
        };
        let is_first = self.derived.queues.first_of(pool, &run.tenant).is_none();
        if self.provisioning(pool).is_some()
            || (is_first && self.has_room_with_data(&run.tenant, &run.spec))
        {
            return false;
        }
        let data = run.data();
        let mut nodes = run
            .spec
            .pools()
            .flat_map(|pool| self.nodes_with_idle(pool, 0))
            .enumerate()
            .peekable();
        nodes.peek().is_none()
            || nodes.any(|(seen, node)| seen == MAX_SCANNED_NODES || !node.data.has_all(&data))
    }

    pub(crate) fn advance_prefetch(&mut self, id: RunId, step: &PrefetchStep) -> Vec<Event> {
        if !self.derived.awaiting_data.contains(&id) {
            return Vec::new();
        }
        self.dequeue(id);
        let Some(run) = self.runs.get_mut(&id) else {
            return Vec::new();
        };
        run.prefetch = None;
        match step {
            PrefetchStep::Fetch(prefetch) => run.prefetch = Some(Box::new(prefetch.clone())),
            PrefetchStep::Release => {}
            PrefetchStep::Fail(message) => {
                run.prefetch_failure = Some(Box::new(RankEnd {
                    kind: EndKind::LaunchFailed { node_fault: false },
                    message: message.clone(),
                }));
                run.phase = RunPhase::Ended {
                    outcome: RunOutcome::Failed,
                    at_us: self.time_us,
                };
                self.live.remove(&id);
                let mut events = vec![Event::RunEnded { run: id }];
                events.extend(self.on_run_ended(id));
                return events;
            }
        }
        self.enqueue(id);
        Vec::new()
    }
}
