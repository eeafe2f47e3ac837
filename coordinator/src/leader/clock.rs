//! Lets time pass where nothing else happens: what takes effect at a moment (a price, the end of a
//! budget's period) does so with the first log entry after it, and this proposes one when none comes.
//! While runs hold something it also does so each minute, so that the log says until when the platform was at work.

use super::context::{Leader, every};
use coordinator_core::commands::Command;
use std::time::Duration;

/// Prices and budgets speak of days; a reader of a report does not see half a second.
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
