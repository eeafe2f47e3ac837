//! Records per-minute request statistics for export, so that the history shows which versions really served.

use crate::leader::context::{Leader, every};
use coordinator_core::commands::{self, Command};
use platform_spec::{ModelName, TrafficRow};
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

pub async fn run(leader: &Leader) {
    // Start from the current totals, which include traffic from this coordinator's earlier terms as leader.
    let mut previous = leader.traffic.all_totals();
    let mut from_us = coordinator_driver::now_us();
    let mut minutes = every(MINUTE);
    minutes.reset();
    loop {
        minutes.tick().await;
        let until_us = coordinator_driver::now_us();
        let served: Vec<(ModelName, u64)> = leader.read(|state| {
            let deployments = state.deployments().values();
            let versions = deployments.flat_map(|deployment| {
                let versions = deployment.releases.keys();
                versions.map(|version| (deployment.model.clone(), *version))
            });
            versions.collect()
        });
        let mut rows = Vec::new();
        for (model, version) in served {
            let totals = leader.traffic.totals(&model, version);
            let earlier = previous
                .insert((model.to_string(), version), totals.clone())
                .unwrap_or_default();
            let delta = totals.since(&earlier);
            if delta.requests > 0 {
                rows.push(TrafficRow {
                    model,
                    version,
                    from_us,
                    until_us,
                    requests: delta.requests,
                    errors: delta.errors,
                    p50_us: (delta.percentile_ms(500) * 1000.0) as u64,
                    p99_us: (delta.percentile_ms(990) * 1000.0) as u64,
                });
            }
        }
        from_us = until_us;
        if rows.is_empty() {
            continue;
        }
        let command = Command::KeepTraffic(commands::KeepTraffic { rows });
        leader.propose_batched(command).await;
    }
}
