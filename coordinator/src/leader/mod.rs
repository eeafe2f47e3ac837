//! Leader-only background tasks, such as planning, dispatch, leases, export, schedules and notifications.
//!
//! Each task is a loop that reads the state and proposes commands. None has state that must survive failover.

mod archiver;
mod clock;
mod context;
mod decisions;
mod exporter;
mod idle;
pub mod leases;
pub mod membership;
mod notifications;
mod planner;
mod prefetch;
mod rules_version;
mod schedules;
mod serving;
mod sso_refresh;
mod stalls;
mod support;
mod sweeps;
mod token_uses;
mod utilization;

pub(crate) use context::Leader;

use coordinator_driver::DriverHandle;
use coordinator_services::agents::dispatch;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

const LEADERSHIP_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A background loop that runs for one Raft term.
type LeaderTask = fn(&Leader) -> BoxFuture<'_, ()>;

const TASKS: &[LeaderTask] = &[
    |leader| planner::run(leader).boxed(),
    |leader| prefetch::run(leader).boxed(),
    |leader| leases::run(leader).boxed(),
    |leader| membership::run(leader).boxed(),
    |leader| rules_version::run(leader).boxed(),
    |leader| sso_refresh::run(leader).boxed(),
    |leader| token_uses::run(leader).boxed(),
    |leader| exporter::run(leader).boxed(),
    |leader| archiver::run(leader).boxed(),
    |leader| leader.collector.lead().boxed(),
    |leader| clock::run(leader).boxed(),
    |leader| support::assign_buddies(leader).boxed(),
    |leader| support::record_friction(leader).boxed(),
    |leader| support::expire(leader).boxed(),
    |leader| decisions::run(leader).boxed(),
    |leader| serving::rollouts::run(leader).boxed(),
    |leader| serving::autoscaling::run(leader).boxed(),
    |leader| serving::traffic::run(leader).boxed(),
    |leader| serving::alerts::run(leader).boxed(),
    |leader| serving::liveness::run(leader).boxed(),
    |leader| serving::memory::run(leader).boxed(),
    |leader| serving::production::run(leader).boxed(),
    |leader| idle::run(leader).boxed(),
    |leader| utilization::run(leader).boxed(),
    |leader| stalls::run(leader).boxed(),
    |leader| sweeps::run(leader).boxed(),
    |leader| notifications::run(leader).boxed(),
    |leader| schedules::run(leader).boxed(),
    |leader| schedules::collect_checks(leader).boxed(),
    |leader| dispatch::run(leader.driver.clone(), leader.sessions.clone()).boxed(),
    |leader| {
        leader
            .sessions
            .renew_leases(|| confirm_leadership(&leader.driver))
            .boxed()
    },
];

/// Runs the tasks whenever this coordinator is leader, until `shutdown`. Agent sessions are reset between terms.
pub(crate) async fn run(leader: Arc<Leader>, shutdown: CancellationToken) {
    let mut leader_term = leader.driver.watch_leader_term();
    loop {
        let term = *leader_term.borrow_and_update();
        if term.is_some() && confirm_leadership(&leader.driver).await {
            let term_ended = shutdown.child_token();
            let mut tasks = JoinSet::new();
            for &task in TASKS {
                tasks.spawn(run_task(task, Arc::clone(&leader), term_ended.clone()));
            }
            tokio::select! {
                () = shutdown.cancelled() => {}
                _ = leader_term.changed() => {}
            }
            term_ended.cancel();
            while tasks.join_next().await.is_some() {}
            leader.sessions.disconnect_all();
        } else {
            tokio::select! {
                () = shutdown.cancelled() => {}
                changed = leader_term.changed() => if changed.is_err() {
                    return;
                },
                // If newly elected, poll until a log entry of this Raft term is committed.
                () = tokio::time::sleep(LEADERSHIP_POLL_INTERVAL), if term.is_some() => {}
            }
        }
        if shutdown.is_cancelled() || leader_term.has_changed().is_err() {
            return;
        }
    }
}

/// Confirms leadership with a quorum. On success, the state includes every write acknowledged by earlier leaders.
async fn confirm_leadership(driver: &DriverHandle) -> bool {
    driver.linearize().await.is_ok()
}

async fn run_task(task: LeaderTask, leader: Arc<Leader>, shutdown: CancellationToken) {
    let work = AssertUnwindSafe(task(&leader)).catch_unwind();
    tokio::select! {
        () = shutdown.cancelled() => {}
        ended = work => if ended.is_err() {
            // Exit after a task panics, or the coordinator would look healthy while scheduling nothing. Acknowledged
            // writes are on disk, so a restart loses nothing.
            tracing::error!("leader task panicked; exiting");
            eprintln!("error: coordinator is exiting because a leader task panicked");
            // EX_SOFTWARE of sysexits.h.
            std::process::exit(70);
        }
    }
}
