//! Keeps who is first in line and has to wait, and why, whenever the reason is new. A loop of its own:
//! explaining waits is no part of a plan's time.

use super::context::Leader;
use coordinator_scheduler::decisions::Fronts;
use coordinator_services::decisions::{VERSION, keep};
use std::time::Duration;

/// Between two looks: who waits for less was not kept waiting.
const GATHER: Duration = Duration::from_millis(500);

pub async fn run(leader: &Leader) {
    let mut applied = leader.driver.watch();
    let mut fronts = Fronts::default();
    loop {
        applied.borrow_and_update();
        let decisions = leader.read(|state| {
            let now_us = coordinator_driver::now_us().max(state.time_us());
            fronts.look(state, now_us, VERSION)
        });
        keep(&leader.driver, decisions).await;
        tokio::time::sleep(GATHER).await;
        if applied.changed().await.is_err() {
            return;
        }
    }
}
