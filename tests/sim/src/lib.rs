//! A whole cluster in one thread, decided by one seed: three coordinators, four GPU nodes, users, and
//! everything that goes wrong between them.
//!
//! What is real: the replica with raft and the state, the scheduler, the duties of a leader, the core
//! of the agent, and the messages between them with their conversions. What is simulated: disks,
//! wires, clocks, processes and people. After every command a judge holds the invariants of
//! ARCHITECTURE.md against a state of its own; then the faults heal, and everything must come to an
//! end. That it would find a defect is tested with defects planted ([`Defect`]).
//!
//! Deliberately lacks the tokio shells: the order that they keep is written down here once more, and
//! the end-to-end tests with real processes hold them to it.

mod actors;
mod defects;
mod disk;
mod event_log;
mod guardrails;
mod ledger;
mod network;
mod oracle;
mod state;
mod timing;
mod world;

pub use defects::Defect;
pub use oracle::Violation;
pub use world::Outcome;

use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

/// Simulates one seed, with a defect planted or none, and keeps the last of what happened in words if
/// asked to.
///
/// A panic anywhere within is a violation too.
pub fn simulate(seed: u64, planted: Option<Defect>, is_logged: bool) -> Outcome {
    let mut world = world::World::new(seed, planted, is_logged);
    let end = std::panic::catch_unwind(AssertUnwindSafe(|| world.run()));
    if let Err(panic) = end {
        let payload = panic
            .downcast_ref::<String>()
            .map(String::as_str)
            .or_else(|| panic.downcast_ref::<&str>().copied());
        let message = payload.unwrap_or("no panic message").to_owned();
        world
            .oracle
            .record_violation(world.now_us, "panic", message);
    }
    world.outcome(seed)
}

/// Simulates seed after seed on every core, until the first violation if asked to: seeds do not know of
/// each other. Answers in the order of the seeds.
pub fn simulate_all(
    seeds: Range<u64>,
    planted: Option<Defect>,
    until_violation: bool,
) -> Vec<Outcome> {
    let next = AtomicU64::new(seeds.start);
    let end = AtomicU64::new(seeds.end);
    let outcomes = Mutex::new(BTreeMap::new());
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= end.load(Ordering::Relaxed) {
                        return;
                    }
                    let outcome = simulate(seed, planted, false);
                    if until_violation && outcome.violation.is_some() {
                        end.fetch_min(seed + 1, Ordering::Relaxed);
                    }
                    let mut outcomes = outcomes.lock().unwrap_or_else(PoisonError::into_inner);
                    outcomes.insert(seed, outcome);
                }
            });
        }
    });
    let mut outcomes = outcomes
        .into_inner()
        .unwrap_or_else(PoisonError::into_inner);
    // What another thread has simulated beyond the first violation.
    outcomes.split_off(&end.into_inner());
    outcomes.into_values().collect()
}
