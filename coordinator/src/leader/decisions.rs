//! Records why the run at the head of each queue is waiting, whenever the reason changes. This is a separate task so
//! that it adds no planning latency.

use super::context::Leader;
use coordinator_scheduler::decisions::WaitTracker;
use coordinator_services::decisions::{VERSION, record_decisions};
use std::time::Duration;

/// How often wait reasons are checked. Waits shorter than this are not worth recording.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub async fn run(leader: &Leader) {
    let mut applied = leader.driver.watch();
    let mut queue_heads = WaitTracker::default();
    loop {
        applied.borrow_and_update();
        let decisions = leader.read(|state| {
            let now_us = coordinator_driver::now_us().max(state.time_us());
            queue_heads.poll(state, now_us, VERSION)
        });
        record_decisions(&leader.driver, decisions).await;
        tokio::time::sleep(POLL_INTERVAL).await;
        if applied.changed().await.is_err() {
            return;
        }
    }
}
