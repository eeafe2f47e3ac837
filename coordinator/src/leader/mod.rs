//! What only a leader does: plan, tell agents, renew and expire leases, evict, export, let time pass,
//! watch for devices that idle, start scheduled runs, deliver notifications, let coordinators in and out.
//!
//! Each is a loop of its own that reads the state, proposes, and holds nothing that another leader
//! would miss.

mod clock;
pub mod decisions;
mod exporter;
mod idle;
pub mod leases;
pub mod membership;
mod notifications;
mod planner;
mod rules_version;
mod schedules;
mod serving;
mod sso_refresh;
mod stalls;
mod support;

use coordinator_driver::DriverHandle;
use coordinator_services::agents::dispatch;
use coordinator_services::agents::sessions::Hub;
use coordinator_services::credentials::encryption::Seal;
use coordinator_services::credentials::sso::SignOnClient;
use coordinator_services::credentials::token_uses::TokenUses;
use coordinator_services::traffic::Traffic;
use coordinator_tracking::Tracking;
use futures::FutureExt as _;
use serving::{alerts, autoscaling, memory, rollouts, traffic};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// A new leader asks so often whether it may begin.
const CONFIRM_AGAIN: Duration = Duration::from_millis(5);

/// What the leader needs to look after access tokens, and to reach services outside the platform.
pub struct Access {
    /// Renews the tokens of people who have signed on.
    pub sign_on: Arc<SignOnClient>,
    /// Last uses that are not in the log yet.
    pub token_uses: TokenUses,
    /// Opens the addresses of channels.
    pub seal: Seal,
}

/// Leads whenever this coordinator is the leader, until `shutdown`. Each term begins anew: nothing that
/// an earlier one believed of agents holds.
pub async fn run(
    driver: DriverHandle,
    hub: Hub,
    tracking: Tracking,
    traffic: Traffic,
    access: Access,
    lease: Duration,
    shutdown: CancellationToken,
) {
    let mut led_term = driver.watch_led_term();
    loop {
        let term = *led_term.borrow_and_update();
        if term.is_some() && leads(&driver).await {
            let ends = shutdown.child_token();
            let mut loops = start(&driver, &hub, &tracking, &traffic, &access, lease, &ends);
            tokio::select! {
                () = shutdown.cancelled() => {}
                _ = led_term.changed() => {}
            }
            ends.cancel();
            while loops.join_next().await.is_some() {}
            hub.cut_off_all();
        } else {
            tokio::select! {
                () = shutdown.cancelled() => {}
                changed = led_term.changed() => if changed.is_err() {
                    return;
                },
                // Elected just now: nothing of its term is agreed on yet.
                () = tokio::time::sleep(CONFIRM_AGAIN), if term.is_some() => {}
            }
        }
        if shutdown.is_cancelled() || led_term.has_changed().is_err() {
            return;
        }
    }
}

/// Whether a majority says so now; then the state holds all that any leader before acknowledged.
async fn leads(driver: &DriverHandle) -> bool {
    driver.linearize().await.is_ok()
}

fn start(
    driver: &DriverHandle,
    hub: &Hub,
    tracking: &Tracking,
    traffic: &Traffic,
    access: &Access,
    lease: Duration,
    shutdown: &CancellationToken,
) -> JoinSet<()> {
    let mut loops = JoinSet::new();
    loops.spawn(until(shutdown.clone(), planner::run(driver.clone())));
    loops.spawn(until(
        shutdown.clone(),
        dispatch::run(driver.clone(), hub.clone()),
    ));
    loops.spawn(until(
        shutdown.clone(),
        leases::run(driver.clone(), hub.clone(), lease),
    ));
    let (renewing, renewed) = (driver.clone(), hub.clone());
    loops.spawn(until(shutdown.clone(), async move {
        renewed.renew_leases(|| leads(&renewing)).await;
    }));
    loops.spawn(until(shutdown.clone(), membership::run(driver.clone())));
    loops.spawn(until(shutdown.clone(), rules_version::run(driver.clone())));
    loops.spawn(until(
        shutdown.clone(),
        sso_refresh::run(driver.clone(), Arc::clone(&access.sign_on)),
    ));
    loops.spawn(until(
        shutdown.clone(),
        access.token_uses.clone().store(driver.clone()),
    ));
    loops.spawn(until(
        shutdown.clone(),
        exporter::run(driver.clone(), tracking.clone()),
    ));
    loops.spawn(until(shutdown.clone(), clock::run(driver.clone())));
    loops.spawn(until(shutdown.clone(), support::buddies(driver.clone())));
    loops.spawn(until(
        shutdown.clone(),
        support::count(driver.clone(), tracking.clone()),
    ));
    loops.spawn(until(shutdown.clone(), support::expire(tracking.clone())));
    loops.spawn(until(shutdown.clone(), decisions::run(driver.clone())));
    loops.spawn(until(
        shutdown.clone(),
        rollouts::run(driver.clone(), traffic.clone()),
    ));
    loops.spawn(until(
        shutdown.clone(),
        autoscaling::run(driver.clone(), hub.clone(), traffic.clone()),
    ));
    loops.spawn(until(
        shutdown.clone(),
        traffic::run(driver.clone(), traffic.clone()),
    ));
    loops.spawn(until(
        shutdown.clone(),
        idle::run(driver.clone(), hub.clone()),
    ));
    loops.spawn(until(
        shutdown.clone(),
        stalls::run(driver.clone(), hub.clone(), tracking.clone()),
    ));
    loops.spawn(until(
        shutdown.clone(),
        alerts::run(driver.clone(), tracking.clone()),
    ));
    loops.spawn(until(
        shutdown.clone(),
        memory::run(driver.clone(), tracking.clone()),
    ));
    loops.spawn(until(
        shutdown.clone(),
        notifications::run(driver.clone(), access.seal.clone()),
    ));
    loops.spawn(until(shutdown.clone(), schedules::run(driver.clone())));
    loops.spawn(until(
        shutdown.clone(),
        schedules::collect_checks(driver.clone(), tracking.clone()),
    ));
    loops
}

async fn until(shutdown: CancellationToken, work: impl Future<Output = ()>) {
    let work = AssertUnwindSafe(work).catch_unwind();
    tokio::select! {
        () = shutdown.cancelled() => {}
        ended = work => if ended.is_err() {
            // A coordinator that answers and places nothing looks healthy and is not. What is
            // acknowledged is on disk, so the next start goes on from here.
            tracing::error!("a leader's loop panicked: the coordinator stops");
            eprintln!("error: the coordinator stops: one of its loops panicked");
            // EX_SOFTWARE of sysexits.h.
            std::process::exit(70);
        }
    }
}
