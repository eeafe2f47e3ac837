//! Places runs in provisioned pools: on an idle job that fits, or else on a new job.

use super::pools::placeholder_device;
use super::types::{Job, JobRequest};
use crate::nodes::Node;
use crate::placement::{Placement, RankPlacement};
use crate::prefetch::with_runtime_variant;
use crate::runs::{Rank, Run};
use crate::state::State;
use platform_spec::provisioning::{JobState, JobStatus};
use platform_spec::{PoolName, RankDemand, WorkloadSpec};

/// The nodes that a run gets in a provisioned pool.
pub(crate) struct NodeChoice {
    pub placement: Placement,
    /// `None` if the run reuses an idle job.
    pub new_job: Option<JobRequest>,
}

impl State {
    /// Returns what each rank of a run occupies in `pool`. In a provisioned pool that is all of a node's CPUs, so that no
    /// two ranks share a node.
    pub fn demand_in(&self, pool: &PoolName, spec: &WorkloadSpec) -> RankDemand {
        let mut demand = self.policy.demand(spec);
        let Some(settings) = self.provisioning(pool) else {
            return with_runtime_variant(demand, spec);
        };
        demand.cpu_milli = demand.cpu_milli.max(settings.shape.cpu_milli);
        demand
    }

    /// Chooses the nodes for a run if `pool` is provisioned. To the scheduler, all of its free nodes look alike.
    pub(crate) fn choose_nodes(
        &self,
        run: &Run,
        pool: &PoolName,
        planned: &Placement,
    ) -> Result<Option<NodeChoice>, String> {
        let Some((settings, provisioned)) = self.provisioning(pool).zip(self.provisioned.get(pool))
        else {
            return Ok(None);
        };
        let is_in_pool = |rank: &RankPlacement| self.provisioned_pool_of(&rank.node) == Some(pool);
        if !planned.members.iter().all(is_in_pool) {
            return Err(format!("the plan has a node that is not in pool {pool}"));
        }
        let request = JobRequest::new(run, settings.shape, self.volumes_in(run, pool));
        let count = planned.members.len();
        let free_node = |job: &Job| {
            let node = self.nodes.get(job.nodes.first()?)?;
            (node.is_ready() && node.members.is_empty()).then_some(node)
        };
        let jobs = provisioned.jobs.values();
        let mut idle: Vec<&Job> = jobs.filter(|job| job.idle_since_us.is_some()).collect();
        idle.sort_by_key(|job| job.idle_since_us);
        // Prefer the run's previous node, and then the one used last, so that surplus jobs reach their idle timeout.
        let previous = run
            .last_attempt()
            .and_then(|attempt| self.job_of(&attempt.members.first()?.node));
        let reused = previous
            .into_iter()
            .chain(idle.iter().rev().copied())
            .filter(|job| count == 1 && job.request.covers(&request))
            .find_map(|job| {
                free_node(job).filter(|node| {
                    node.description.pool == *pool && self.has_time_for(job, node, &request)
                })
            });
        let placeholders = provisioned.placeholders.iter();
        let members: Vec<RankPlacement> = reused
            .into_iter()
            .chain(placeholders.filter_map(|name| self.nodes.get(name)))
            .chain(idle.iter().copied().filter_map(free_node))
            .take(count)
            .map(|node| {
                let devices = node
                    .description
                    .devices
                    .iter()
                    .take(request.size.gpus as usize);
                RankPlacement {
                    node: node.description.name.clone(),
                    devices: devices.map(|device| device.id.clone()).collect(),
                }
            })
            .collect();
        if members.len() < count {
            return Err(format!("pool {pool} has too few free nodes"));
        }
        Ok(Some(NodeChoice {
            placement: Placement {
                members,
                ..*planned
            },
            new_job: reused.is_none().then_some(request),
        }))
    }

    /// Whether an idle job lasts for the run's time limit or, if there is none, at least 90% as long as a new job would.
    fn has_time_for(&self, job: &Job, node: &Node, request: &JobRequest) -> bool {
        let node = node.provisioned.as_ref();
        let Some((joined_us, leaves_us)) =
            node.and_then(|node| Some((node.joined_us, node.leaves_us?)))
        else {
            return true;
        };
        let needed_us = match (request.time_limit_ms, job.request.time_limit_ms) {
            (Some(limit_ms), _) => limit_ms.saturating_mul(1000),
            (None, None) => leaves_us.saturating_sub(joined_us) / 10 * 9,
            (None, Some(_)) => return false,
        };
        self.time_us.saturating_add(needed_us) < leaves_us
    }

    /// Assigns validated ranks to their job. A new job replaces any idle nodes among those chosen.
    pub(crate) fn assign_job(&mut self, pool: &PoolName, choice: &NodeChoice, ranks: &mut [Rank]) {
        let Placement { run, attempt, .. } = choice.placement;
        let Some(request) = &choice.new_job else {
            if let Some(job) = ranks.first().and_then(|rank| self.job_mut(&rank.node)) {
                job.last_attempt = (run, attempt);
            }
            return;
        };
        for rank in &mut *ranks {
            if self.job_of(&rank.node).is_some()
                && let Some(placeholder) = self.add_placeholder(pool)
            {
                let idle = std::mem::replace(&mut rank.node, placeholder);
                self.start_leaving(&idle, "another run needs a different job");
                self.retire_node(&idle);
                for (index, grant) in (0..).zip(&mut rank.devices) {
                    (grant.device, grant.index) = (placeholder_device(index), index);
                }
            }
        }
        let job = Job {
            name: ranks
                .first()
                .map(|rank| rank.node.to_string())
                .unwrap_or_default(),
            request: request.clone(),
            run,
            requested_us: self.time_us,
            nodes: ranks.iter().map(|rank| rank.node.clone()).collect(),
            is_claimed: false,
            is_released: false,
            status: JobStatus::new(JobState::Pending, None),
            idle_since_us: None,
            last_attempt: (run, attempt),
            due_us: None,
        };
        for name in &job.nodes {
            self.open_meter(name, run, request.size.gpus);
            if let Some(node) = self.provisioned_node_mut(name) {
                node.job = Some(job.name.clone());
            }
        }
        if let Some(pool) = self.provisioned.get_mut(pool) {
            for name in &job.nodes {
                pool.placeholders.remove(name);
            }
            pool.jobs.insert(job.name.clone(), job);
        }
    }
}
