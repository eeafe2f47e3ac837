//! Checks that invariants hold, that every injected defect is detected, and that simulations are deterministic.

use platform_simulator::{Defect, simulate, simulate_all};
use std::collections::BTreeSet;

const MAX_SEEDS_PER_DEFECT: u64 = 100;
/// All invariants except I8 (metric points), which needs the tracking store.
const CHECKED_INVARIANTS: [&str; 15] = [
    "I1", "I2", "I3", "I4", "I5", "I6", "I7", "I9", "I10", "I11", "I12", "I13", "I14", "I15", "I16",
];
/// I15 would also hold if the platform rejected the commands that put it to the test.
const EXPECTED_EVENTS: [&str; 15] = [
    "budgets that stop production",
    "budgets that stop runs",
    "deployments restarted",
    "deployments scaled",
    "policy changes",
    "production complete",
    "proposed: steps of rolling updates",
    "quotas fitted to production",
    "replicas hung",
    "replicas' nodes drained",
    "rollbacks",
    "rollouts of bad versions",
    "rollouts of good versions",
    "sweeps",
    "workspaces",
];

#[test]
fn invariants_hold_in_50_random_simulations() {
    assert_invariants_hold(50);
}

#[test]
#[ignore = "long tier"]
fn invariants_hold_for_1000_seeds() {
    assert_invariants_hold(1_000);
}

fn assert_invariants_hold(seeds: u64) {
    let outcomes = simulate_all(1..seeds + 1, None, true);
    let Some(failed) = outcomes.iter().find(|outcome| outcome.violation.is_some()) else {
        assert_eq!(outcomes.len() as u64, seeds);
        for kind in EXPECTED_EVENTS {
            assert!(
                outcomes
                    .iter()
                    .any(|outcome| outcome.faults.contains_key(kind)),
                "no seed has {kind}"
            );
        }
        return;
    };
    let seed = failed.seed;
    for line in simulate(seed, None, true).log {
        println!("{line}");
    }
    panic!(
        "seed {seed}: {:?}\nreproduce with: cargo run --bin platform-simulator -- --seed {seed}",
        failed.violation
    );
}

#[test]
fn injected_defects_are_detected_and_cover_every_invariant() {
    let mut missed = Vec::new();
    let mut broken = BTreeSet::new();
    for defect in Defect::all() {
        let outcomes = simulate_all(1..MAX_SEEDS_PER_DEFECT + 1, Some(*defect), true);
        let last = outcomes.last().expect("at least one seed");
        match &last.violation {
            Some(violation) => {
                let invariant = violation.invariant;
                println!("{defect:?}: {invariant}, in seed {}", last.seed);
                broken.insert(invariant);
            }
            None => missed.push(defect),
        }
    }
    assert!(
        missed.is_empty(),
        "not found within {MAX_SEEDS_PER_DEFECT} seeds: {missed:?}"
    );
    for invariant in CHECKED_INVARIANTS {
        assert!(broken.contains(invariant), "no defect breaks {invariant}");
    }
}

#[test]
fn production_does_not_recover_under_the_rules_of_level_21() {
    let outcomes = simulate_all(
        1..MAX_SEEDS_PER_DEFECT + 1,
        Some(Defect::ReplicasAsBatchRuns),
        true,
    );
    let violation = outcomes
        .into_iter()
        .find_map(|outcome| outcome.violation)
        .expect("a violation");

    assert_eq!(violation.invariant, "I15", "{violation}");
    assert!(
        violation.message.contains("has not recovered"),
        "{violation}"
    );
}

#[test]
fn simulations_with_the_same_seed_produce_the_same_events() {
    for seed in 1..10 {
        let first = simulate(seed, None, false);
        let second = simulate(seed, None, true);
        assert_eq!(first.trace, second.trace, "seed {seed}");
        assert_eq!(first.events, second.events, "seed {seed}");
    }
}
