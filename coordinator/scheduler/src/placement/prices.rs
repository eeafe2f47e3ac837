//! Prices at which what the mix offers and what the nodes would choose come out even.
//!
//! Filling a cluster from a known mix is a cutting-stock program: its rows are the shapes (no more of
//! each than comes) and the nodes (one filling each), and its dual prices say how much of its GPU
//! share a shape may keep for the node that takes it. Shapes that are plentiful keep little: nodes
//! compete for the scarce ones that fill remainders (Gilmore and Gomory, "A Linear Programming
//! Approach to the Cutting-Stock Problem", 1961; bid prices for arrivals in random order: Talluri
//! and van Ryzin, "An Analysis of Bid-Price Controls", 1998). The program is solved softened by a
//! temperature, so that its derivative is smooth and the prices follow by proportional scaling.

use super::class::{Catalogue, Layout};
use super::mix::Mix;
use super::shape::Shape;
use super::table::{Grid, PricedShape, SolverParams};
use std::collections::BTreeMap;

/// Softness of the fillings, in thousandths of a device. Chosen, like the rest here, on the openb
/// orders and on altered mixes and clusters, see docs/performance.md: less is better by a few tenths of a
/// point on large clusters, more refuses large demand later on small ones.
pub(super) const TEMPERATURE_MILLI: f64 = 17.0;
/// Softness at the first round: prices settle sooner from above.
const INITIAL_TEMPERATURE_MILLI: f64 = 100.0;
/// Rounds of scaling. Three times as many change the figures by less than 0.1 points.
const MAX_ROUNDS: u64 = 100;
const MIN_ROUNDS: u64 = 25;
/// Multiplications for all rounds together: below a second on one core.
const MAX_WORK: u64 = 3_000_000_000;
/// The last part of the rounds, at the last temperature.
const FINAL_FRACTION: f64 = 0.2;
/// How much of the mismatch one round makes good.
const DAMPING: f64 = 0.5;
/// The most that one round believes of a mismatch, as a logarithm.
const MAX_MISMATCH: f64 = 2.0;
/// What a core may cost a demand without devices at most, in thousandths of a device. Such demand is
/// placed wherever it fits, so its price has no natural end; a device's share of a node's CPU is
/// worth well below this.
const MAX_CORE_PRICE_MILLI: f64 = 400.0;
/// Where the price of a core begins.
const INITIAL_CORE_PRICE_MILLI: f64 = 40.0;
/// Shapes priced apart; see [`offers`].
const MAX_PRICED_SHAPES: usize = 512;

/// Weights of offers, as the tables take them.
pub(super) fn weights(shapes: &[PricedShape], params: SolverParams) -> Vec<f64> {
    shapes
        .iter()
        .map(|priced| priced.weight(params.temperature_milli))
        .collect()
}

/// The temperature with the going price of a core: what demand without devices pays for one.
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

/// The prices of a mix on a cluster: so many nodes of each layout.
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

/// How many of each offer come until all that fits somewhere asks for as much as there is: what fits
/// nowhere takes no room from the others.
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

/// The mix as offers. Where it has more shapes than can be priced apart, CPU and memory are rounded
/// until they are few enough, and at last the rarest are left out.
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

/// Down to so many binary digits.
pub(super) fn rounded(amount: u64, bits: u32) -> u64 {
    let drop = (u64::BITS - amount.leading_zeros()).saturating_sub(bits);
    (amount >> drop) << drop
}
