//! Checks I16 over time: a run within its tenant's quota starts, unless guaranteed runs are in its way.
//!
//! A run is owed a node if it fits there without what other tenants hold beyond their guarantees: GPUs above their quotas,
//! counted by the larger of compute and memory; CPUs and memory of runs without GPUs; and replicas that fit elsewhere.

use crate::Violation;
use crate::allocations::Allocations;
use crate::completeness::may_start;
use crate::eligibility::check_quota;
use crate::fit::RankRequest;
use crate::quota_tree::QuotaTree;
use crate::usage_limits::Holdings;
use coordinator_core::nodes::Node;
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use coordinator_scheduler::Plan;
use platform_spec::{NodeName, PoolName, RunId, TenantName};
use std::collections::{BTreeMap, BTreeSet};

/// Remembers since when each waiting run has been owed a start.
#[derive(Default)]
pub struct GuaranteeWatch {
    owed_since_us: BTreeMap<RunId, u64>,
}

impl GuaranteeWatch {
    /// Observes a state and its plan. `slack_us` is the time that agents need to stop runs and to start replicas; the
    /// bound is that plus the policy's minimum run time.
    pub fn observe(
        &mut self,
        state: &State,
        plan: &Plan,
        now_us: u64,
        slack_us: u64,
    ) -> Result<(), Violation> {
        let allocations = Allocations::from_state(state);
        let bound_us = state.policy().minimum_run_ms * 1000 + slack_us;
        let earlier = std::mem::take(&mut self.owed_since_us);

        for run in state.runs().values().filter(|run| may_start(state, run)) {
            let requests = guaranteed_requests(state, run, &allocations);
            let Some(nodes) = requests
                .iter()
                .find_map(|request| owed_nodes(state, plan, run, request, &allocations))
            else {
                continue;
            };

            let since_us = earlier.get(&run.id).copied().unwrap_or(now_us);
            if now_us - since_us > bound_us {
                return Err(Violation::GuaranteeMissed { run: run.id, nodes });
            }
            self.owed_since_us.insert(run.id, since_us);
        }
        Ok(())
    }

    /// Whether no run was owed a start at the last observation.
    pub fn is_settled(&self) -> bool {
        self.owed_since_us.is_empty()
    }
}

fn guaranteed_requests<'a>(
    state: &'a State,
    run: &'a Run,
    allocations: &Allocations<'_>,
) -> Vec<RankRequest<'a>> {
    let Some(pool) = run
        .spec
        .pool
        .as_ref()
        .filter(|pool| QuotaTree::new(state.tenants(), pool, None).has_entries())
    else {
        return Vec::new();
    };
    if Holdings::of_active_runs(state)
        .exceeded(run, pool)
        .is_some()
    {
        return Vec::new();
    }

    // Production has its own invariant, I15, and first call on its tenant's quota.
    let is_own_replica = |other: &Run| other.tenant == run.tenant && other.spec.serving.is_some();
    if state.runs().values().any(|other| {
        is_own_replica(other) && !other.is_ended() && other.live_ranks().next().is_none()
    }) {
        return Vec::new();
    }

    let used = |model: Option<&str>, name: &TenantName| allocations.used_milli(name, pool, model);
    let mut requests = RankRequest::variants(state, run);
    requests.retain(|request| {
        request.devices() > 0
            && check_quota(state, run, request, allocations, &used, &used) == Ok(false)
    });
    requests
}

fn owed_nodes(
    state: &State,
    plan: &Plan,
    run: &Run,
    request: &RankRequest<'_>,
    allocations: &Allocations<'_>,
) -> Option<Vec<NodeName>> {
    // Another guaranteed run that has waited for long keeps its nodes.
    let reserved: BTreeSet<&NodeName> = plan
        .reservations
        .iter()
        .filter(|reservation| reservation.guaranteed && reservation.run != run.id)
        .flat_map(|reservation| &reservation.ranks)
        .filter(|rank| !rank.devices.is_empty())
        .map(|rank| &rank.node)
        .collect();

    let mut claim = Claim {
        state,
        run,
        request,
        pool: request.pool()?,
        closed: reserved.clone(),
        rest: allocations.clone(),
    };
    let mut nodes = Vec::new();
    for (name, node) in state
        .nodes()
        .iter()
        .filter(|(name, _)| !reserved.contains(name))
    {
        if let Some(cleared) = claim.clone().clear(node) {
            claim = cleared;
            nodes.push(name.clone());
        }
        if nodes.len() == run.spec.nodes as usize {
            return Some(nodes);
        }
    }
    None
}

/// The cluster as it would be once a run has got what it is owed on some nodes.
#[derive(Clone)]
struct Claim<'a> {
    state: &'a State,
    run: &'a Run,
    request: &'a RankRequest<'a>,
    pool: &'a PoolName,
    /// Nodes to which no replica may move.
    closed: BTreeSet<&'a NodeName>,
    rest: Allocations<'a>,
}

impl<'a> Claim<'a> {
    /// Removes other tenants' runs from a node until one rank fits. Returns `None` if guaranteed runs prevent that.
    fn clear(mut self, node: &'a Node) -> Option<Self> {
        let name = &node.description.name;
        self.closed.insert(name);

        let mut holders: Vec<&Run> = self
            .rest
            .on_node(name)
            .iter()
            .map(|held| &self.state.runs()[&held.run])
            .collect();
        holders.retain(|holder| holder.tenant != self.run.tenant);
        holders.sort_by_key(|holder| holder.spec.serving.is_some());
        for holder in holders {
            if self.request.fits(node, &self.rest) {
                break;
            }
            if holder.spec.serving.is_some() {
                self.move_replica(holder);
            } else if self.is_borrower(holder) {
                self.rest = self.rest.without([&holder.id]);
            }
        }
        self.request.fits(node, &self.rest).then_some(self)
    }

    /// Whether the holder's tenant keeps all that it is guaranteed without this run.
    fn is_borrower(&self, holder: &Run) -> bool {
        if self.dominant_milli(holder) == 0 || !holder.spec.preemptible {
            return holder.spec.preemptible;
        }

        let tree = QuotaTree::new(self.state.tenants(), self.pool, None);
        let used = |name: &TenantName| self.rest.used_milli(name, self.pool, None);
        let staying = |name: &TenantName| {
            let others = self.state.runs().values().filter(|other| {
                other.id != holder.id
                    && self.rest.run_milli(other.id) > 0
                    && other.last_pool() == Some(self.pool)
                    && tree.is_below(&other.tenant, name)
            });
            // With one more milli-GPU, "at its quota without the run" becomes "above its quota".
            others.map(|other| self.dominant_milli(other)).sum::<u64>() + 1
        };
        tree.reclaim_error(
            &self.run.tenant,
            self.request.total_milli(),
            &holder.tenant,
            &used,
            &staying,
        )
        .is_none()
    }

    /// Returns the milli-GPUs that a run keeps from others, by compute or by memory.
    fn dominant_milli(&self, run: &Run) -> u64 {
        let mut milli = 0;
        for rank in run.live_ranks() {
            let devices = &self.state.nodes()[&rank.node].description.devices;
            for grant in &rank.devices {
                let device = devices.iter().find(|device| device.id == grant.device);
                let by_memory =
                    device.map_or(0, |device| grant.memory_mib * 1000 / device.memory_mib);
                milli += by_memory.max(grant.share_milli.into());
            }
        }
        milli
    }

    /// Moves a replica to idle room on another node, if it is one of several in steady production.
    fn move_replica(&mut self, replica: &'a Run) {
        let state = self.state;
        let is_steady = state.deployments().values().any(|deployment| {
            let live = deployment
                .releases
                .values()
                .filter(|release| !release.phase.is_ended());
            live.count() == 1
                && deployment.production_release().is_some_and(|release| {
                    release.runs.contains(&replica.id)
                        && release.runs.len() > 1
                        && !release.spec.request.is_stateful
                        && release.runs.iter().all(|id| {
                            state.is_replica_ready(*id) && !state.runs()[id].spec.preemptible
                        })
                })
        });

        let request = RankRequest::new(replica, state.policy());
        let fitting = request.fitting_nodes(state, &self.rest);
        let Some(target) = fitting
            .into_iter()
            .find(|name| is_steady && !self.closed.contains(name))
        else {
            return;
        };

        let devices = state.nodes()[target].description.devices.iter();
        let free = devices.filter(|device| request.fits_device(target, device, &self.rest));
        let allocation = request.allocation(replica, free.take(request.devices() as usize));
        self.rest = self.rest.without([&replica.id]);
        self.rest.add(target.clone(), allocation);
    }
}
