//! Gives served models as many replicas as their requests need, and says so in the log.
//!
//! How many that are is decided in the core; this only looks each second at what gateways tell, and agents of GPUs.

use crate::leader::context::{Leader, every};
use coordinator_core::commands::{self, Command};
use coordinator_core::state::State;
use coordinator_scheduler::monitors::autoscale::{Bounds, Load, Scaler};
use platform_spec::{DeviceId, ModelName, NodeName};
use std::collections::BTreeMap;
use std::time::Duration;

/// Gateways tell every second.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// A release as it stands.
struct Scaled {
    replicas: u32,
    ready: u32,
    /// Of the replicas that are ready.
    devices: Vec<(NodeName, DeviceId)>,
    bounds: Bounds,
}

pub async fn run(leader: &Leader) {
    let mut scalers: BTreeMap<(ModelName, u64), Scaler> = BTreeMap::new();
    let mut ticks = every(LOOK_EVERY);
    loop {
        ticks.tick().await;
        let releases = leader.read(scaled);
        scalers.retain(|release, _| releases.contains_key(release));
        for ((model, version), release) in releases {
            let load = Load {
                ready: release.ready,
                in_flight: leader.traffic.in_flight(&model, version),
                answered: leader.traffic.requests(&model, version),
                gpu_percent: leader.hub.busy_percent(&release.devices),
            };
            let scaler = scalers.entry((model.clone(), version)).or_default();
            let looked = scaler.look(
                coordinator_driver::now_us(),
                release.replicas,
                load,
                release.bounds,
            );
            let Some(replicas) = looked else {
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

fn scaled(state: &State) -> BTreeMap<(ModelName, u64), Scaled> {
    let policy = &state.policy().serving;
    let mut scaled = BTreeMap::new();
    for deployment in state.deployments().values() {
        let releases = deployment.releases.iter();
        for (version, release) in releases.filter(|(_, release)| release.phase.wants_replicas()) {
            let ready: Vec<_> = release
                .runs
                .iter()
                .filter(|run| state.is_ready(**run))
                .filter_map(|run| state.runs().get(run)?.last_attempt())
                .collect();
            let devices = ready.iter().flat_map(|attempt| &attempt.members);
            let devices = devices.flat_map(|member| {
                let devices = member.devices.iter();
                devices.map(|grant| (member.node.clone(), grant.device.clone()))
            });
            let least = release.least_replicas;
            // Where replicas share the CPU of a small machine, more of them answer no sooner.
            let grows = policy.busy_percent > 0 && release.spec.cpu_milli.is_some();
            let sleeps = release.may_sleep() && policy.staging_sleeps_after_ms > 0;
            let release = Scaled {
                replicas: release.replicas,
                ready: u32::try_from(ready.len()).unwrap_or(u32::MAX),
                devices: devices.collect(),
                bounds: Bounds {
                    least,
                    most: if grows { policy.most_replicas } else { least },
                    target_percent: policy.busy_percent,
                    sleeps_after_us: sleeps.then(|| policy.staging_sleeps_after_ms * 1000),
                },
            };
            scaled.insert((deployment.model.clone(), *version), release);
        }
    }
    scaled
}
