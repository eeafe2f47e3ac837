//! Deterministic, single-threaded simulation of a cluster: three coordinators, four GPU nodes, users and faults.
//!
//! The Raft replica, state machine, scheduler, leader logic, agent core and message conversions are production code.
//! Disks, network, clocks, processes and users are simulated. After every command, an oracle checks the invariants of
//! ARCHITECTURE.md against a reference state. Once the faults heal, production must recover and all runs must finish.
//! Injected defects ([`Defect`]) verify that the simulator detects bugs.
//!
//! The tokio I/O layers are not included. Their order of operations is reimplemented here, and the end-to-end tests
//! cover the real ones.

mod actors;
mod defects;
mod disk;
mod event_log;
mod guardrails;
mod ledger;
mod network;
mod oracle;
mod recovery;
mod releases;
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

/// Simulates one seed, optionally with an injected defect. If `is_logged`, the outcome includes the tail of the event
/// log. A panic is reported as a violation.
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

/// Simulates seeds in parallel and returns the outcomes in seed order, optionally up to the first violation.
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
    // Discard the outcomes of seeds after the first violation.
    outcomes.split_off(&end.into_inner());
    outcomes.into_values().collect()
}
