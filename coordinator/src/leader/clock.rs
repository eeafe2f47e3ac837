//! Proposes `Tick` entries to advance log time. Timed changes, such as a new price or budget period, take effect only
//! with the next entry. While runs are active, a tick every minute also records that the platform was up.

use super::context::{Leader, every};
use coordinator_core::commands::Command;
use std::time::Duration;

/// How often to check whether a `Tick` is due. Prices and budget periods change only at day boundaries.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub async fn run(leader: &Leader) {
    let mut ticks = every(POLL_INTERVAL);
    loop {
        ticks.tick().await;
        let now_us = coordinator_driver::now_us();
        if !leader
            .read(|state| state.has_due_cost_event(now_us) || state.needs_billing_tick(now_us))
        {
            continue;
        }
        leader.propose(Command::Tick).await;
    }
}
