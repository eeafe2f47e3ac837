//! Spreads a release's replicas across nodes and racks when scaling up and down.
//!
//! Replicas with GPUs spread only until no node or rack has more than half of them, so that whole nodes stay free.

use super::types::Release;
use crate::placement::Placement;
use crate::runs::Run;
use crate::state::State;
use coordinator_admission::NodeDescription;
use platform_spec::{INTEGRITY_LEVEL, ModelName, QUOTAS_LEVEL, RunId, ServingRole};
use std::collections::BTreeSet;

impl State {
    /// Returns the nodes that host the other replicas of this run's release, including `planned` placements. Skips
    /// replicas that are about to be replaced. Empty if the run is not a replica.
    pub fn nodes_of_other_replicas(
        &self,
        run: &Run,
        planned: &[Placement],
    ) -> Vec<&NodeDescription> {
        let Some(release) = self.release_of_replica(run) else {
            return Vec::new();
        };
        let planned = planned
            .iter()
            .filter(|placement| release.runs.contains(&placement.run))
            .filter_map(|placement| self.nodes.get(&placement.members.first()?.node))
            .map(|node| node.description.as_ref());
        // Replicas that a restart replaces do not count, unless a new one may have failed on their port.
        let has_failures = release.unready_ends > 0 || release.spread_from.is_some();
        let live = release
            .runs
            .iter()
            .filter(|id| has_failures || Some(**id) >= release.restart_before)
            .filter_map(|id| self.stable_replica_node(*id));
        live.chain(planned).collect()
    }

    /// Whether a replica should join the others of its release on their nodes, as far as availability allows.
    pub fn packs_replica(&self, run: &Run) -> bool {
        self.release_of_replica(run)
            .is_some_and(|release| release.unready_ends == 0 && self.is_packed(release, run))
    }

    fn is_packed(&self, release: &Release, run: &Run) -> bool {
        self.rules >= QUOTAS_LEVEL
            && run.spec.gpu_milli() > 0
            && release.spread_from.is_none_or(|first| run.id < first)
    }

    /// Whether a service's replica ended before it was ready, next to another one. It may need a fixed port.
    pub(super) fn may_have_failed_from_packing(&self, release: &Release, ended: &Run) -> bool {
        let node = |id: &RunId| Some(&self.runs.get(id)?.last_attempt()?.members.first()?.node);
        ended.cancelled.is_none()
            && release.spec.service().is_some()
            && release.replicas > 2
            && self.is_packed(release, ended)
            && node(&ended.id)
                .is_some_and(|own| release.runs.iter().any(|id| node(id) == Some(own)))
    }

    pub fn release_of_replica(&self, run: &Run) -> Option<&Release> {
        let serving = run.spec.serving?;
        let model = ModelName::new(run.spec.model.as_deref()?).ok()?;
        let release = self.deployments.get(&model)?.releases.get(&serving.version);
        release.filter(|_| serving.part == ServingRole::Replica)
    }

    /// The node of a replica, unless the replica is stopping or the node is draining.
    fn stable_replica_node(&self, id: RunId) -> Option<&NodeDescription> {
        let run = self.runs.get(&id)?;
        let member = run.live_ranks().next()?;
        let stays = run.stop_reason().is_none()
            && !self.is_moving(id)
            && !self.is_on_draining_node(member)
            && !self.must_leave_reservation(run);
        let node = self.nodes.get(&member.node).filter(|_| stays)?;
        Some(&node.description)
    }

    /// Ready replicas in the order in which scaling down stops them: from the node with the most replicas,
    /// then from the rack with the most, then the newest.
    pub(super) fn scale_down_order(&self, ready: &BTreeSet<RunId>) -> impl Iterator<Item = RunId> {
        // At older feature levels, ignore which node a replica is on, so that old logs replay to the same state.
        let node = |id| {
            self.stable_replica_node(id)
                .filter(|_| self.rules >= INTEGRITY_LEVEL)
        };
        let mut remaining: Vec<_> = ready.iter().map(|id| (*id, node(*id))).collect();
        std::iter::from_fn(move || {
            let crowding = |node: &NodeDescription| {
                let all = || remaining.iter().filter_map(|(_, other)| *other);
                let on_node = all().filter(|other| other.name == node.name);
                let in_rack = all().filter(|other| other.rack.is_some() && other.rack == node.rack);
                (on_node.count(), in_rack.count())
            };
            let next =
                (0..remaining.len()).max_by_key(|at| (remaining[*at].1.map(crowding), *at))?;
            Some(remaining.remove(next).0)
        })
    }
}
