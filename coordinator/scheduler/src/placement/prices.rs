//! Computes shadow prices that balance the workload mix against cluster capacity.
//!
//! Packing a known mix is a cutting-stock LP with one constraint per shape (its expected count) and per node (one
//! packing each). The dual prices give each shape's value to the node that takes it. Plentiful shapes are worth little,
//! while nodes compete for scarce shapes that fill remainders (Gilmore and Gomory, "A Linear Programming Approach to
//! the Cutting-Stock Problem", 1961; for random arrival order, Talluri and van Ryzin, "An Analysis of Bid-Price
//! Controls", 1998). A softmax temperature makes the objective smooth, so the prices can be found by iterative
//! proportional scaling.

use super::class::{Catalogue, Layout};
use super::mix::Mix;
use super::shape::Shape;
use super::table::{Grid, PricedShape, SolverParams};
use std::collections::BTreeMap;

/// Softmax temperature, in milli-GPUs. Like the other constants, tuned on the openb cluster traces (see
/// docs/performance.md). Lower values pack large clusters a few tenths of a percentage point more tightly. Higher
/// values let small clusters accept large requests for longer.
pub(super) const TEMPERATURE_MILLI: f64 = 17.0;
/// Softmax temperature of the first round. Starting high and cooling down makes the prices converge faster.
const INITIAL_TEMPERATURE_MILLI: f64 = 100.0;
/// Maximum rounds of price adjustment. Tripling them changes the results by less than 0.1 percentage points.
const MAX_ROUNDS: u64 = 100;
const MIN_ROUNDS: u64 = 25;
/// Budget of multiplications for all rounds together. This many take under a second on one core.
const MAX_WORK: u64 = 3_000_000_000;
/// Fraction of the rounds that run at the final temperature.
const FINAL_FRACTION: f64 = 0.2;
/// Fraction of the mismatch between demand and supply that one round corrects.
const DAMPING: f64 = 0.5;
/// Bound on the log ratio of demand to supply in one round.
const MAX_MISMATCH: f64 = 2.0;
/// Maximum price per core for CPU-only requests, in milli-GPUs. Such requests are placed wherever they fit, so nothing
/// else bounds their price. The cap is far above the normal value of a core.
const MAX_CORE_PRICE_MILLI: f64 = 400.0;
const INITIAL_CORE_PRICE_MILLI: f64 = 40.0;
/// Maximum distinct resource requests that get their own price. [`initial_prices`] merges or drops the rest.
const MAX_PRICED_SHAPES: usize = 512;

pub(super) fn weights(shapes: &[PricedShape], params: SolverParams) -> Vec<f64> {
    shapes
        .iter()
        .map(|priced| priced.weight(params.temperature_milli))
        .collect()
}

/// Builds the solver's parameters: the softmax temperature and the mean price per core of CPU-only requests.
pub(super) fn solver_params(shapes: &[PricedShape], temperature_milli: f64) -> SolverParams {
    let (mut paid_milli, mut cores) = (0.0, 0.0);
    for priced in shapes.iter().filter(|priced| priced.shape.devices == 0) {
        paid_milli += priced.demand * priced.price_milli.max(0.0);
        cores += priced.demand * priced.shape.cpu_milli as f64 / 1_000.0;
    }
    SolverParams {
        temperature_milli,
        core_milli: if cores > 0.0 { paid_milli / cores } else { 0.0 },
    }
}

/// Computes the shadow price of each resource request in `mix`, given the number of nodes of each layout.
pub(super) fn solve_prices(
    mix: &Mix,
    layouts: &[(&Layout, usize)],
    catalogue: &Catalogue,
) -> Vec<PricedShape> {
    let mut shapes = initial_prices(mix);
    let grids: Vec<(Grid, f64)> = layouts
        .iter()
        .map(|(layout, count)| (Grid::of(layout, catalogue, &shapes), *count as f64))
        .collect();
    scale_demand(&mut shapes, &grids, capacity_milli(layouts));
    let work: u64 = grids.iter().map(|(grid, _)| grid.work()).sum();
    let rounds = (MAX_WORK / work.max(1)).clamp(MIN_ROUNDS, MAX_ROUNDS);
    let cooling = INITIAL_TEMPERATURE_MILLI / TEMPERATURE_MILLI;
    for round in 0..rounds {
        let progress = round as f64 / (rounds as f64 * (1.0 - FINAL_FRACTION));
        let temperature_milli = INITIAL_TEMPERATURE_MILLI / cooling.powf(progress.min(1.0));
        let params = solver_params(&shapes, temperature_milli);
        let weights = weights(&shapes, params);
        let mut supply = vec![0.0; shapes.len()];
        for (grid, nodes) in &grids {
            let table = grid.solve(&weights, params);
            grid.supply(&table, &weights, *nodes, &mut supply);
        }
        for (priced, supplied) in shapes.iter_mut().zip(supply) {
            let mismatch = ((priced.demand + 0.01) / (supplied + 0.01)).ln();
            let mismatch = mismatch.clamp(-MAX_MISMATCH, MAX_MISMATCH);
            priced.price_milli =
                (priced.price_milli + DAMPING * temperature_milli * mismatch).min(priced.max_milli);
        }
    }
    shapes
}

/// Scales the expected request counts so that total demand equals capacity, ignoring requests that fit no node.
fn scale_demand(shapes: &mut [PricedShape], grids: &[(Grid, f64)], capacity_milli: f64) {
    let requested_milli: f64 = (0..)
        .zip(shapes.iter())
        .filter(|(number, _)| grids.iter().any(|(grid, _)| grid.fits_shape(*number)))
        .map(|(_, priced)| priced.demand * priced.shape.gpu_milli() as f64)
        .sum();
    if requested_milli > 0.0 {
        for priced in shapes {
            priced.demand *= capacity_milli / requested_milli;
        }
    }
}

fn capacity_milli(layouts: &[(&Layout, usize)]) -> f64 {
    layouts
        .iter()
        .map(|(layout, count)| 1_000.0 * layout.devices.len() as f64 * *count as f64)
        .sum()
}

/// Gives each resource request a starting price. If there are too many, merges similar ones and drops the rarest.
fn initial_prices(mix: &Mix) -> Vec<PricedShape> {
    let mut counts: BTreeMap<Shape, f64> = BTreeMap::new();
    for bits in [u32::MAX, 5, 4, 3] {
        counts.clear();
        for (shape, count) in mix.counts() {
            let rounded = Shape {
                cpu_milli: rounded(shape.cpu_milli, bits),
                memory_mib: rounded(shape.memory_mib, bits),
                ..shape.clone()
            };
            *counts.entry(rounded).or_default() += count as f64;
        }
        if counts.len() <= MAX_PRICED_SHAPES {
            break;
        }
    }
    let mut counts: Vec<(Shape, f64)> = counts.into_iter().collect();
    counts.sort_by(|left, right| right.1.total_cmp(&left.1).then(left.0.cmp(&right.0)));
    counts.truncate(MAX_PRICED_SHAPES);
    let total: f64 = counts.iter().map(|(_, count)| count).sum();
    counts
        .into_iter()
        .map(|(shape, count)| {
            let (max_milli, price_milli) = if shape.devices > 0 {
                (shape.gpu_milli() as f64, shape.gpu_milli() as f64)
            } else {
                let cores = shape.cpu_milli as f64 / 1_000.0;
                (
                    MAX_CORE_PRICE_MILLI * cores,
                    INITIAL_CORE_PRICE_MILLI * cores,
                )
            };
            PricedShape {
                demand: count,
                frequency: count / total,
                max_milli,
                price_milli,
                shape,
            }
        })
        .collect()
}

/// Rounds down to `bits` significant bits.
pub(super) fn rounded(amount: u64, bits: u32) -> u64 {
    let drop = (u64::BITS - amount.leading_zeros()).saturating_sub(bits);
    (amount >> drop) << drop
}
