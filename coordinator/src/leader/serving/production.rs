//! Proposes what deployments need as time passes: start timeouts, room for blocked replicas, and notices of outages.

use crate::leader::context::{Leader, every};
use coordinator_scheduler::monitors::production::due_commands;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub async fn run(leader: &Leader) {
    let mut ticks = every(POLL_INTERVAL);
    loop {
        ticks.tick().await;
        let now_us = coordinator_driver::now_us();
        for command in leader.read(|state| due_commands(state, now_us.max(state.time_us()))) {
            leader.propose(command).await;
        }
    }
}
