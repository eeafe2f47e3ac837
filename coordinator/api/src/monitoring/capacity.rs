//! Gauges of nodes, queues and GPUs. Only the leader exports them, because only it receives the GPUs' readings.

use crate::server::App;
use coordinator_core::nodes::NodeCondition;
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use metrics::gauge;
use platform_spec::provisioning::JobState;
use platform_spec::{DeviceId, PoolName, TenantName, WHOLE_DEVICE_MILLI};
use std::collections::BTreeMap;

/// Agents report every ten seconds. An older reading than this says nothing about the present.
const MAX_READING_AGE_US: u64 = 60_000_000;

pub(super) fn record(app: &App) {
    let now_us = coordinator_driver::now_us();
    let readings = app
        .agent_sessions
        .readings_after(now_us.saturating_sub(MAX_READING_AGE_US));
    let utilization = readings
        .into_iter()
        .filter_map(|(device, reading)| Some((device, reading.used_percent? / 100.0)))
        .collect();
    app.driver.read(|state| {
        record_nodes(state);
        record_provisioners(app, state);
        record_queues(state, now_us);
        record_tenants(state, &utilization);
    });
}

fn record_nodes(state: &State) {
    // Nobody will repair a node that was given up, so its loss, faults and missing GPUs must not raise alerts.
    for (name, node) in state.nodes().iter().filter(|(_, node)| !node.is_given_up) {
        // The same holds for a provisioned node that is lost, because a new job replaces it.
        if !node.has_agent() || (node.provisioned.is_some() && node.is_lost()) {
            continue;
        }
        // A provisioned node has the devices of its pool's shape, of which its job holds the first.
        let gpus = state
            .job_of(name)
            .map_or(node.devices.len(), |job| job.request.size.gpus as usize);
        let pool = [("pool", node.description.pool.to_string())];
        let labels = [("node", name.to_string()), pool[0].clone()];
        let is_cordoned = matches!(
            node.condition,
            NodeCondition::Cordoned { .. } | NodeCondition::Draining { .. }
        );
        let faults = node.faults.iter().filter(|fault| fault.blocks_placement());
        gauge!("coordinator_node_lost", &labels).set(u8::from(node.is_lost()));
        gauge!("coordinator_node_cordoned", &labels).set(u8::from(is_cordoned));
        gauge!("coordinator_node_faults", &labels).set(faults.count() as f64);
        let schedulable = node
            .devices
            .iter()
            .take(gpus)
            .filter(|device| node.is_ready() && !device.is_withheld);
        gauge!("coordinator_gpus", &pool).increment(gpus as f64);
        gauge!("coordinator_gpus_schedulable", &pool).increment(schedulable.count() as f64);
    }
}

fn record_provisioners(app: &App, state: &State) {
    for (name, pool) in state.provisioned_pools() {
        let is_up = app.provisioners.is_connected(name) && pool.error.is_none();
        gauge!("coordinator_provisioner_up", "pool" => name.to_string()).set(u8::from(is_up));
        for (label, wanted) in [
            ("pending", JobState::Pending),
            ("running", JobState::Running),
        ] {
            let jobs = pool.jobs.values().filter(|job| job.status.state == wanted);
            let labels = [("pool", name.to_string()), ("state", label.to_owned())];
            gauge!("coordinator_provisioned_jobs", &labels).set(jobs.count() as f64);
        }
    }
}

/// Returns the runs that have left the pool's queue, but still wait for their jobs to start.
pub(super) fn awaiting_host<'a>(
    state: &'a State,
    pool: &PoolName,
) -> impl Iterator<Item = &'a Run> {
    let pool = state.provisioned_pools().get(pool);
    let jobs = pool.into_iter().flat_map(|pool| pool.jobs.values());
    jobs.filter_map(|job| {
        let run = state.runs().get(&job.run)?;
        (state.awaited_job(run)?.name == job.name).then_some(run)
    })
}

fn record_queues(state: &State, now_us: u64) {
    let queues: BTreeMap<_, _> = state.queues().pools().collect();
    for pool in state.pools().keys() {
        let tenants = queues
            .get(pool)
            .into_iter()
            .flat_map(|tenants| tenants.values());
        let positions = tenants
            .flat_map(BTreeMap::values)
            .flat_map(|queue| queue.iter());
        let since_us = positions
            .filter_map(|position| state.runs().get(&position.run()))
            .chain(awaiting_host(state, pool))
            .map(Run::waiting_since_us);
        let length = state.queues().waiting(pool) + awaiting_host(state, pool).count();
        let wait_us = now_us.saturating_sub(since_us.min().unwrap_or(now_us));
        let labels = [("pool", pool.to_string())];
        gauge!("coordinator_queue_length", &labels).set(length as f64);
        gauge!("coordinator_queue_longest_wait_seconds", &labels).set(wait_us as f64 / 1e6);
    }
}

#[derive(Default)]
struct GpuUse {
    allocated_milli: u32,
    /// `None` if none of the GPUs has a reading.
    busy: Option<f64>,
}

fn record_tenants(state: &State, utilization: &BTreeMap<DeviceId, f64>) {
    let mut uses: BTreeMap<(&PoolName, &TenantName), GpuUse> = BTreeMap::new();
    for node in state.nodes().values() {
        for (device, grants) in node.description.devices.iter().zip(&node.devices) {
            for (rank, grant) in &grants.holders {
                let Some(run) = state.runs().get(&rank.run).filter(|run| !run.awaits_host()) else {
                    continue;
                };
                let used = uses
                    .entry((&node.description.pool, &run.tenant))
                    .or_default();
                used.allocated_milli += grant.share_milli;
                if let Some(utilization) = utilization.get(&device.id) {
                    // A shared GPU has only one reading, which is divided in proportion to the shares.
                    let part = f64::from(grant.share_milli) / f64::from(grants.share_milli.max(1));
                    *used.busy.get_or_insert_default() += utilization * part;
                }
            }
        }
    }
    for ((pool, tenant), used) in uses {
        let labels = [("pool", pool.to_string()), ("tenant", tenant.to_string())];
        let allocated = f64::from(used.allocated_milli) / f64::from(WHOLE_DEVICE_MILLI);
        gauge!("coordinator_tenant_gpus_allocated", &labels).set(allocated);
        if let Some(busy) = used.busy {
            gauge!("coordinator_tenant_gpus_busy", &labels).set(busy);
        }
    }
}
