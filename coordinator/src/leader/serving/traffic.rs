//! Keeps each minute what served models were asked, on its way to the books: what answered at some time is then
//! known from the requests themselves, and not from what should have.

use crate::leader::context::{Leader, every};
use coordinator_core::commands::{self, Command};
use coordinator_scheduler::monitors::canary::Answered;
use platform_spec::{ModelName, TrafficRow};
use std::collections::BTreeMap;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

pub async fn run(leader: &Leader) {
    let mut before: BTreeMap<(ModelName, u64), Answered> = BTreeMap::new();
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
            let answered = leader.traffic.answered(&model, version);
            let earlier = before
                .insert((model.clone(), version), answered.clone())
                .unwrap_or_default();
            let lately = answered.since(&earlier);
            if lately.requests > 0 {
                rows.push(TrafficRow {
                    model,
                    version,
                    from_us,
                    until_us,
                    requests: lately.requests,
                    errors: lately.errors,
                    p50_us: (lately.percentile_ms(500) * 1000.0) as u64,
                    p99_us: (lately.percentile_ms(990) * 1000.0) as u64,
                });
            }
        }
        from_us = until_us;
        if rows.is_empty() {
            continue;
        }
        let command = Command::KeepTraffic(commands::KeepTraffic { rows });
        leader.propose_patiently(command).await;
    }
}
