//! `platform-simulator --seeds 1000`: simulates a range of seeds and prints throughput and violations.

use clap::Parser;
use platform_simulator::{Defect, Outcome, simulate, simulate_all};
use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Instant;

const MAX_VIOLATIONS_SHOWN: usize = 100;

/// Run deterministic cluster simulations, one per seed.
#[derive(Parser)]
struct Arguments {
    /// Number of seeds to simulate.
    #[arg(long, default_value_t = 1_000)]
    seeds: u64,
    /// First seed of the range.
    #[arg(long, default_value_t = 1)]
    first_seed: u64,
    /// Simulate only this seed and print the tail of its event log.
    #[arg(long, conflicts_with_all = ["seeds", "first_seed"])]
    seed: Option<u64>,
    /// Defect to inject.
    #[arg(long)]
    planted: Option<Defect>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if let Some(seed) = arguments.seed {
        let outcome = simulate(seed, arguments.planted, true);
        for line in &outcome.log {
            println!("{line}");
        }
        println!(
            "seed {seed}: {} events, {} commands, {:.1} s simulated, trace {}",
            outcome.events,
            outcome.commands,
            outcome.simulated_us as f64 / 1e6,
            outcome.trace
        );
        let Some(violation) = outcome.violation else {
            return ExitCode::SUCCESS;
        };
        println!("{violation}");
        return ExitCode::FAILURE;
    }
    let started = Instant::now();
    let end = arguments.first_seed.saturating_add(arguments.seeds);
    let outcomes = simulate_all(arguments.first_seed..end, arguments.planted, false);
    let elapsed_s = started.elapsed().as_secs_f64();
    let mut faults: BTreeMap<&str, u64> = BTreeMap::new();
    for (kind, count) in outcomes.iter().flat_map(|outcome| &outcome.faults) {
        *faults.entry(kind).or_default() += count;
    }
    let simulated: f64 = outcomes.iter().map(|o| o.simulated_us as f64 / 1e6).sum();
    let commands: u64 = outcomes.iter().map(|outcome| outcome.commands).sum();
    println!(
        "{} seeds in {elapsed_s:.1} s, {:.1} seeds/s, {commands} commands, {simulated:.0} s simulated",
        outcomes.len(),
        outcomes.len() as f64 / elapsed_s
    );
    for (kind, count) in faults {
        println!("  {kind}: {count}");
    }
    let failed: Vec<&Outcome> = outcomes.iter().filter(|o| o.violation.is_some()).collect();
    let Some(first) = failed.first() else {
        return ExitCode::SUCCESS;
    };
    for outcome in failed.iter().take(MAX_VIOLATIONS_SHOWN) {
        if let Some(violation) = &outcome.violation {
            println!("seed {}: {violation}", outcome.seed);
        }
    }
    println!(
        "{} of {} seeds violate an invariant; see what happened with: --seed {}",
        failed.len(),
        outcomes.len(),
        first.seed
    );
    ExitCode::FAILURE
}
