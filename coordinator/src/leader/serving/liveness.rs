//! Feeds the agents' reports of failed probes to the liveness monitor, and proposes its replacements.

use crate::leader::context::{Leader, every};
use crate::leader::stalls::MAX_REPORT_AGE;
use coordinator_core::commands::Command;
use coordinator_scheduler::monitors::liveness::{Monitor, ProbeFailure};
use platform_spec::{NodeName, RunId};
use std::collections::BTreeMap;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub async fn run(leader: &Leader) {
    let mut monitor = Monitor::default();
    let mut ticks = every(POLL_INTERVAL);
    loop {
        ticks.tick().await;
        let failures = reported_failures(leader);
        let replacements = leader.read(|state| {
            let now_us = coordinator_driver::now_us().max(state.time_us());
            monitor.check(state, now_us, |run, node| {
                failures.get(&(run, node.clone())).copied()
            })
        });

        for replacement in replacements {
            leader.propose(Command::ReplaceReplica(replacement)).await;
        }
    }
}

fn reported_failures(leader: &Leader) -> BTreeMap<(RunId, NodeName), ProbeFailure> {
    let mut failures = BTreeMap::new();
    for (node, ranks) in leader.sessions.activity(MAX_REPORT_AGE) {
        failures.extend(ranks.iter().filter_map(|rank| {
            let reported = rank.probe_failure?;
            let failure = ProbeFailure {
                failing_us: reported.failing_us,
                silent_us: reported.silent_us,
                has_work: reported.has_work,
            };
            Some(((RunId(rank.key?.run), node.clone()), failure))
        }));
    }
    failures
}
