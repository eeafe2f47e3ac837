//! Feeds gateway traffic and GPU utilization to the core's autoscaler, and proposes replica counts.

use crate::leader::context::{Leader, every};
use coordinator_core::commands::{self, Command};
use coordinator_core::state::State;
use coordinator_scheduler::monitors::autoscale::{Bounds, Load, Scaler};
use platform_spec::{DeviceId, ModelName, NodeName};
use std::collections::BTreeMap;
use std::time::Duration;

/// How often the autoscaler runs. Matches the interval at which gateways report traffic.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

struct ScalingTarget {
    replicas: u32,
    ready: u32,
    devices: Vec<(NodeName, DeviceId)>,
    bounds: Bounds,
}

pub async fn run(leader: &Leader) {
    let mut scalers: BTreeMap<(ModelName, u64), Scaler> = BTreeMap::new();
    let mut ticks = every(POLL_INTERVAL);
    loop {
        ticks.tick().await;
        let releases = leader.read(scaling_targets);
        scalers.retain(|release, _| releases.contains_key(release));
        for ((model, version), release) in releases {
            let load = Load {
                ready: release.ready,
                in_flight: leader.traffic.in_flight(&model, version),
                completed: leader.traffic.requests(&model, version),
                gpu_percent: leader.sessions.busy_percent(&release.devices),
            };
            let scaler = scalers.entry((model.clone(), version)).or_default();
            let desired = scaler.observe(
                coordinator_driver::now_us(),
                release.replicas,
                load,
                release.bounds,
            );
            let Some(replicas) = desired else {
                continue;
            };
            let command = Command::Autoscale(commands::Autoscale {
                model,
                version,
                replicas,
            });
            leader.propose(command).await;
        }
    }
}

fn scaling_targets(state: &State) -> BTreeMap<(ModelName, u64), ScalingTarget> {
    let policy = &state.policy().serving;
    let mut targets = BTreeMap::new();
    for deployment in state.deployments().values() {
        let releases = deployment.releases.iter();
        for (version, release) in releases.filter(|(_, release)| release.phase.needs_replicas()) {
            let ready: Vec<_> = release
                .runs
                .iter()
                .filter(|run| state.is_replica_ready(**run))
                .filter_map(|run| state.runs().get(run)?.last_attempt())
                .collect();
            let devices = ready.iter().flat_map(|attempt| &attempt.members);
            let devices = devices.flat_map(|rank| {
                let devices = rank.devices.iter();
                devices.map(|grant| (rank.node.clone(), grant.device.clone()))
            });
            let min = release.least_replicas;
            // Scale up only if replicas reserve CPU. Otherwise, new replicas may just share the same cores.
            let can_scale_up = policy.busy_percent > 0 && release.spec.cpu_milli.is_some();
            let scales_to_zero = release.can_scale_to_zero() && policy.staging_sleeps_after_ms > 0;
            let release = ScalingTarget {
                replicas: release.replicas,
                ready: u32::try_from(ready.len()).unwrap_or(u32::MAX),
                devices: devices.collect(),
                bounds: Bounds {
                    min,
                    max: if can_scale_up {
                        policy.most_replicas
                    } else {
                        min
                    },
                    target_percent: policy.busy_percent,
                    idle_timeout_us: scales_to_zero.then(|| policy.staging_sleeps_after_ms * 1000),
                },
            };
            targets.insert((deployment.model.clone(), *version), release);
        }
    }
    targets
}
