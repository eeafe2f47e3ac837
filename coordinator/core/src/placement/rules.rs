//! Allocates devices to runs, and frees them. No other module changes allocations.

use super::types::{Placement, RankPlacement};
use crate::costs;
use crate::nodes::fits_now;
use crate::quotas::by_model;
use crate::runs::{Attempt, DeviceGrant, EndKind, Rank, RankEnd, RunPhase, StopReason};
use crate::state::{Event, State, index_preemptible};
use coordinator_admission::discount_percent;
use core::net::IpAddr;
use platform_spec::{
    Epoch, Exception, Grant, OutboxBody, PoolName, RankDemand, RankKey, RankPhase, RunId,
    TenantName, WorkloadSpec,
};
use std::collections::BTreeSet;

/// Limits on the run data that a rank may still upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordingRight {
    /// Records made after this time are rejected. `None` means no cutoff.
    pub until_us: Option<u64>,
    /// Whether a later attempt has started.
    pub is_superseded: bool,
}

impl State {
    pub(super) fn place_all(&mut self, placements: &[Placement]) -> Vec<Event> {
        placements
            .iter()
            .map(|placement| match self.place(placement) {
                Ok(()) => Event::RunPlaced { run: placement.run },
                Err(reason) => Event::PlacementRefused {
                    run: placement.run,
                    reason,
                },
            })
            .collect()
    }

    pub(crate) fn place(&mut self, placement: &Placement) -> Result<(), String> {
        let run = self
            .runs
            .get(&placement.run)
            .ok_or("the run does not exist")?;
        if run.phase != RunPhase::Queued {
            return Err("the run is not queued".to_owned());
        }
        if run.prefetch.is_some() {
            return Err("the run waits for its data".to_owned());
        }
        if self.is_held(run) {
            return Err("the run is held until its next retry".to_owned());
        }
        let number = run.next_attempt();
        if placement.attempt != number {
            return Err(format!(
                "the plan is for attempt {}, but the next attempt is {number}",
                placement.attempt
            ));
        }
        let spec = run.spec.clone();
        let tenant = run.tenant.clone();
        let first = spec.pool.as_ref().ok_or("the spec has no pool")?;
        let pool = self.planned_pool(placement, &spec).unwrap_or(first).clone();
        if placement.members.len() != spec.nodes as usize {
            return Err(format!(
                "the plan has {} ranks, expected {}",
                placement.members.len(),
                spec.nodes
            ));
        }
        let requested_milli = spec.gpu_milli();
        if let Some(rejection) = self.budget_rejection(&tenant, &spec) {
            return Err(rejection.message);
        }
        if let Some(exceeded) = self.exceeded_usage_limit(run, &pool) {
            return Err(exceeded.to_string());
        }
        let borrowed_milli = self.check_quota(&tenant, &pool, &spec, requested_milli)?;
        if let Some(reservation) = self.reservation_against(run, &placement.members, self.time_us) {
            return Err(format!(
                "reservation {} keeps the run off these devices",
                reservation.name
            ));
        }
        let choice = self.choose_nodes(run, &pool, placement)?;
        let placement = choice
            .as_ref()
            .map_or(placement, |choice| &choice.placement);
        let demand = self.demand_in(&pool, &spec);
        let discount = discount_percent(&self.policy, &self.tenants, &tenant, &spec);
        let distinct: BTreeSet<_> = placement
            .members
            .iter()
            .map(|member| &member.node)
            .collect();
        if distinct.len() != placement.members.len() {
            return Err("two ranks share a node".to_owned());
        }
        let mut members = Vec::with_capacity(placement.members.len());
        for member in &placement.members {
            members.push(self.validate_rank(&demand, discount, &pool, member)?);
        }
        let grants = members.iter().flat_map(|rank| &rank.devices);
        let granted_milli: u64 = grants.map(|grant| u64::from(grant.share_milli)).sum();
        let borrowed_milli =
            borrowed_milli.saturating_sub(requested_milli.saturating_sub(granted_milli));
        let memory_mib = members.iter().map(Rank::gpu_memory_mib).sum();
        if let Some(reason) = self.exceeded_memory_cap(&spec, memory_mib, |_| 0) {
            return Err(reason);
        }
        let borrowed_milli = if self.tenants.has_model_quotas(&pool) {
            let grants = by_model(members.iter().flat_map(|member| &member.devices));
            borrowed_milli.max(self.check_model_quotas(&tenant, &pool, &spec, &grants)?)
        } else {
            borrowed_milli
        };
        if let Some(choice) = &choice {
            self.assign_job(&pool, choice, &mut members);
        }
        let gang_addresses = self.gang_addresses(&tenant, &spec, &members);
        let epoch = Epoch(self.next_epoch);
        self.next_epoch += 1;
        for (rank, member) in (0_u32..).zip(&members) {
            self.grant(
                RankKey {
                    run: placement.run,
                    attempt: number,
                    member: rank,
                },
                member,
            );
        }
        self.update_recent_use(&tenant, &pool);
        self.count_use(&tenant, &pool, granted_milli, true);
        let grants = members.iter().flat_map(|member| &member.devices);
        self.count_models(&tenant, &pool, grants, true);
        self.count_memory(&spec, memory_mib, true);
        self.dequeue(placement.run);
        let loses_protection = self.exceeds_host_share(&tenant, &spec, &pool, &members);
        let time_us = self.time_us;
        let run = self
            .runs
            .get_mut(&placement.run)
            .ok_or("the run does not exist")?;
        if loses_protection {
            std::sync::Arc::make_mut(&mut run.spec).preemptible = true;
        }
        run.phase = RunPhase::Active;
        run.has_claim = false;
        run.held_until_us = None;
        run.attempts.push(Attempt {
            number,
            epoch,
            pool: (Some(&pool) != spec.pool.as_ref()).then_some(pool),
            placed_us: time_us,
            started_us: None,
            ended_us: None,
            stopping: None,
            end: None,
            members,
            borrowed_milli,
            checkpointed_us: None,
            idle: None,
            past_idle_us: Vec::new(),
            stalled_since_us: None,
            gang_addresses,
            awaits_host: choice
                .as_ref()
                .is_some_and(|choice| choice.new_job.is_some()),
        });
        index_preemptible(&mut self.derived.preemptible, run, true);
        if !run.awaits_host() {
            self.start_charges(placement.run);
        }
        self.count_limited_start(placement.run);
        self.derived.active.insert(placement.run);
        if !spec.preemptible && !loses_protection {
            self.derived.non_preemptible.insert(placement.run);
        }
        if requested_milli == 0 {
            self.derived.without_gpus.insert(placement.run);
        }
        self.index_placement(placement.run);
        Ok(())
    }

    /// Returns each rank's node address, for the private network between a multi-node run's containers. Empty if the
    /// tenant uses host networking, or if any node does not support such networks.
    fn gang_addresses(
        &self,
        tenant: &TenantName,
        spec: &WorkloadSpec,
        members: &[Rank],
    ) -> Vec<IpAddr> {
        let tenant = self.tenants.get(tenant);
        let uses_host_network =
            tenant.is_some_and(|tenant| tenant.exceptions.contains_key(&Exception::HostNetwork));
        if members.len() < 2 || spec.image.is_none() || uses_host_network {
            return Vec::new();
        }
        let address = |member: &Rank| self.nodes.get(&member.node)?.description.gang_address;
        let addresses: Option<Vec<_>> = members.iter().map(address).collect();
        // Return no addresses if two nodes share one, as in tests: they would conflict in the run's private network.
        addresses
            .filter(|all| all.iter().collect::<BTreeSet<_>>().len() == all.len())
            .unwrap_or_default()
    }

    /// Returns the pool of the first rank's node, if the spec allows it. The other ranks are checked later.
    fn planned_pool<'a>(
        &self,
        placement: &Placement,
        spec: &'a WorkloadSpec,
    ) -> Option<&'a PoolName> {
        let name = &placement.members.first()?.node;
        let planned = self.nodes.get(name).map(|node| &node.description.pool);
        let planned = planned.or_else(|| self.provisioned_pool_of(name))?;
        spec.pools().find(|pool| *pool == planned)
    }

    fn validate_rank(
        &self,
        demand: &RankDemand,
        discount_percent: u32,
        pool: &PoolName,
        placement: &RankPlacement,
    ) -> Result<Rank, String> {
        let name = &placement.node;
        let node = self
            .nodes
            .get(name)
            .ok_or_else(|| format!("node {name} does not exist"))?;
        if !node.is_ready() || node.description.pool != *pool {
            return Err(format!("node {name} is not ready or not in pool {pool}"));
        }
        fits_now(node, demand)
            .map_err(|shortfall| format!("node {name}: {}", shortfall.description()))?;
        let named: BTreeSet<_> = placement.devices.iter().collect();
        if named.len() != placement.devices.len() || named.len() != demand.devices as usize {
            return Err(format!(
                "the plan has {} devices, expected {}",
                named.len(),
                demand.devices
            ));
        }
        let mut devices = Vec::with_capacity(placement.devices.len());
        for id in &placement.devices {
            let position = node
                .description
                .devices
                .iter()
                .position(|device| device.id == *id)
                .ok_or_else(|| format!("node {name} has no device {id}"))?;
            let device = &node.description.devices[position];
            let grant = demand.grant_on(device.memory_mib);
            if !demand.accepts(&device.model) {
                return Err(format!("device {id} has the wrong model: {}", device.model));
            }
            let allocatable_mib = demand.allocatable_memory(device.memory_mib);
            if !node.devices[position].fits(grant, allocatable_mib) {
                return Err(format!("device {id} of node {name} is taken"));
            }
            devices.push(DeviceGrant {
                device: id.clone(),
                index: device.index,
                model: device.model.clone(),
                share_milli: grant.share_milli,
                memory_mib: grant.memory_mib,
                simulated: device.simulated,
                price_per_gpu_hour_micro: self
                    .policy
                    .charged_price_micro(&device.model, discount_percent),
                later_prices: Vec::new(),
            });
        }
        Ok(Rank {
            node: name.clone(),
            devices,
            cpu_milli: demand.cpu_milli,
            memory_mib: demand.memory_mib,
            phase: RankPhase::Assigned,
            detail: None,
            enforcement: None,
            end: None,
            released_us: None,
            known_us: None,
            endpoint: None,
            ready_us: None,
            has_missing_uploads: false,
            host_grants: Vec::new(),
        })
    }

    fn grant(&mut self, key: RankKey, member: &Rank) {
        let Some(node) = self.nodes.get_mut(&member.node) else {
            return;
        };
        node.members.insert(key);
        node.cpu_reserved_milli += member.cpu_milli;
        node.memory_reserved_mib += member.memory_mib;
        for grant in &member.devices {
            if let Some(position) = node
                .description
                .devices
                .iter()
                .position(|device| device.id == grant.device)
            {
                node.devices[position].add(
                    key,
                    Grant {
                        share_milli: grant.share_milli,
                        memory_mib: grant.memory_mib,
                    },
                );
            }
        }
        self.reindex_grants(&member.node);
    }

    /// Ends a rank, frees its resources and emits its ledger rows. Idempotent. The rank is charged until `ended_us`,
    /// which is in the past if the end was reported late.
    pub(crate) fn release(&mut self, key: RankKey, end: RankEnd, ended_us: u64) -> Vec<Event> {
        let time_us = self.time_us;
        let Some(run) = self.runs.get_mut(&key.run) else {
            return Vec::new();
        };
        let gang = run.spec.nodes > 1;
        let Some(attempt) = run
            .attempts
            .last_mut()
            .filter(|attempt| attempt.number == key.attempt)
        else {
            return Vec::new();
        };
        let Some(member) = attempt.members.get_mut(key.member as usize) else {
            return Vec::new();
        };
        if member.phase == RankPhase::Ended {
            return Vec::new();
        }
        member.phase = RankPhase::Ended;
        member.detail = None;
        member.endpoint = None;
        let failed = !end.kind.is_success();
        member.end = Some(end);
        let is_charged = !attempt.awaits_host;
        if !is_charged {
            // The attempt never had its nodes, so all of its time was waiting time.
            attempt.placed_us = time_us;
        }
        let job_end_us = self.meters.get(&member.node).and_then(|one| one.ended_us);
        let ended_us = ended_us
            .min(job_end_us.unwrap_or(time_us))
            .max(attempt.placed_us);
        member.released_us = Some(ended_us);
        member.known_us = (ended_us < time_us).then_some(time_us);
        let all_ended = attempt.is_ended();
        let was_stopping = attempt.stopping.is_some();
        let run = &*run;
        let Some(attempt) = run.last_attempt() else {
            return Vec::new();
        };
        let member = &attempt.members[key.member as usize];
        let node_name = member.node.clone();
        let pool = run.pool_of(attempt).cloned();
        let grants = match &pool {
            Some(pool) if self.tenants.has_model_quotas(pool) => member.devices.clone(),
            _ => Vec::new(),
        };
        let rows = costs::ledger_rows(run, attempt, key.member, member, ended_us);
        let (tenant, spec) = (run.tenant.clone(), run.spec.clone());
        let (rate, memory_mib) = (member.charge_rate(), member.gpu_memory_mib());
        let held: u64 = member
            .devices
            .iter()
            .map(|grant| u64::from(grant.share_milli))
            .sum();
        if let Some(node) = self.nodes.get_mut(&node_name)
            && node.members.remove(&key)
        {
            node.cpu_reserved_milli -= member.cpu_milli;
            node.memory_reserved_mib -= member.memory_mib;
            for grants in &mut node.devices {
                grants.remove(key);
            }
        }
        self.reindex_grants(&node_name);
        if let Some(pool) = &pool {
            self.update_recent_use(&tenant, pool);
            self.count_use(&tenant, pool, held, false);
            self.count_limited_release(key.run, held);
            self.count_models(&tenant, pool, &grants, false);
            if was_stopping {
                self.count_stopping(&tenant, pool, held, false);
                self.count_models_stopping(&tenant, pool, &grants, false);
            }
        }
        if is_charged {
            // This comes before the refund, which could otherwise clear a budget's warning for a moment.
            self.meter_rank_end(&node_name, ended_us);
            self.update_charge_rate(&tenant, &spec, time_us, rate, 0);
        } else {
            self.index_placement(key.run);
        }
        if ended_us < time_us {
            self.refund_budgets(key, ended_us, time_us);
        }
        self.count_memory(&spec, memory_mib, false);
        self.count_element_cost(key.run, &rows);
        for row in rows {
            self.push_outbox(OutboxBody::Ledger(row));
        }
        let mut events = vec![Event::MemberChanged {
            key,
            node: node_name,
        }];
        if all_ended {
            events.extend(self.finish_attempt(key.run));
        } else if gang && failed {
            events.extend(self.stop_attempt(key.run, StopReason::MemberFailed));
        }
        events
    }

    /// Whether `key` and `epoch` belong to the run's last attempt.
    pub fn is_current(&self, key: RankKey, epoch: Epoch) -> bool {
        self.current_epoch(key.run)
            .is_some_and(|(number, current)| number == key.attempt && current == epoch)
    }

    /// Returns the limits on a rank's uploads, or `None` if `epoch` is not that of its attempt.
    ///
    /// This enforces I4 (a stale epoch writes nothing) for journals and logs. Records made while an attempt held its
    /// devices are always accepted, because a disconnected node may send them after the next attempt starts. But:
    /// - If the rank was declared lost, its processes may have survived. Their later records are rejected.
    /// - A later attempt takes precedence for the run's status, parameters, tags and files.
    pub fn recording_right(&self, key: RankKey, epoch: Epoch) -> Option<RecordingRight> {
        let run = self.runs.get(&key.run)?;
        let attempt = run.attempt(key.attempt)?;
        let member = attempt.members.get(key.member as usize)?;
        let end = member.end.as_ref().map(|end| &end.kind);
        let right = RecordingRight {
            until_us: member
                .known_us
                .or(member.released_us)
                .filter(|_| end == Some(&EndKind::Lost)),
            is_superseded: run.attempts.len() > key.attempt as usize,
        };
        (attempt.epoch == epoch).then_some(right)
    }

    /// Number and epoch of a run's last attempt.
    pub fn current_epoch(&self, run: RunId) -> Option<(u32, Epoch)> {
        self.runs
            .get(&run)?
            .last_attempt()
            .map(|attempt| (attempt.number, attempt.epoch))
    }
}
