//! Dynamic programming tables for how much of a workload mix fits one node layout, at each amount of free CPU.
//!
//! A [`Grid`] discretizes a layout: CPU in steps, each device in hundredths. [`Grid::solve`] sums the weights of all
//! packings that fit. This partition function uses the knapsack recurrence with sums instead of maxima. Its logarithm
//! times the temperature is the value of the free capacity, a soft maximum over packings. [`Grid::supply`] is its
//! derivative: the expected count of each shape in a packing.
//!
//! Host memory is not a separate axis. A shape's size is its dominant share of the layout's CPU and memory, and the
//! ranking checks the exact fit.

use super::class::{Catalogue, KindId, Layout};
use super::shape::Shape;
use std::collections::BTreeMap;

/// Number of equal parts into which the grid divides each GPU.
const DEVICE_PARTS: usize = 100;
/// Milli-GPUs per grid part.
const PART_MILLI: f64 = 10.0;
/// Number of steps into which the grid divides a node's CPU. With 64 steps, CPU-bound clusters pack up to two
/// percentage points worse (the openb traces are unaffected). 256 steps gain nothing.
const CPU_STEPS: f64 = 128.0;
/// Minimum CPU step in millicores, which keeps the tables of small nodes short.
const MIN_STEP_MILLI: f64 = 250.0;
/// A request at most this fraction above a CPU step is rounded down, so that requests can exactly fill a node.
const STEP_SLACK: f64 = 0.2;
/// Maximum cached device states. The cache is cleared when full.
const MAX_CACHED_STATES: usize = 16_384;
/// Bounds that keep sums of weights within the range of `f64`.
const MAX_SUM: f64 = 1e280;
const MIN_SUM: f64 = 1e-300;

/// The part of a [`Grid`] for one device kind.
struct KindGrid {
    kind: KindId,
    /// The distinct amounts that single-GPU requests need, as (hundredths of a GPU, CPU steps).
    cells: Vec<(usize, usize)>,
    /// Index into `cells` for each single-GPU request that accepts this kind of device.
    cell_of: Vec<Option<usize>>,
}

/// A node's total capacity divided into discrete GPU and CPU units, and the units that each resource request needs.
pub(super) struct Grid {
    step_cpu_milli: f64,
    cpu_milli_per_mib: f64,
    steps: usize,
    kinds: Vec<KindGrid>,
    /// Index into `kinds` for each device, most frequent kind first.
    devices: Vec<usize>,
    /// Number of devices of the most frequent kind.
    primary_count: usize,
    /// Requests for several GPUs, as (request index, GPU count, CPU steps).
    multi_device: Vec<(usize, usize, usize)>,
    /// Requests without GPUs, as (request index, CPU steps).
    cpu_only: Vec<(usize, usize)>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct SolverParams {
    /// Softmax temperature, in milli-GPUs.
    pub temperature_milli: f64,
    /// Approximate value of a core, in milli-GPUs. Only used to rescale sums so that they fit `f64` on large nodes.
    pub core_milli: f64,
}

/// The summed weights of all packings that fit a grid, for each amount of free capacity.
pub(super) struct Table {
    params: SolverParams,
    /// Scale factor applied to the sums per CPU step.
    decay: f64,
    /// Summed packing weights for one GPU, indexed by its kind, its free hundredths and the free CPU steps.
    partial: Vec<Vec<Vec<f64>>>,
    /// Summed packing weights, indexed by unused GPUs and free CPU steps. Each row is divided by its last element.
    whole: Vec<Vec<f64>>,
    /// Logarithm of the normalization factor of each row of `whole`.
    offset: Vec<f64>,
    cache: BTreeMap<Vec<(KindId, u8)>, Vec<f64>>,
}

/// Returns how many hundredths of a GPU are free, limited by both its free compute share and its free memory.
pub(super) fn parts_free(share_milli: i32, memory_mib: i64, total_mib: u64) -> usize {
    let share = f64::from(share_milli.max(0));
    let memory = if total_mib == 0 {
        share
    } else {
        memory_mib.max(0) as f64 * 1_000.0 / total_mib as f64
    };
    ((share.min(memory) / PART_MILLI + 1e-9) as usize).min(DEVICE_PARTS)
}

impl Grid {
    /// Builds the grid for `layout`, with the resource requests that fit an empty node.
    pub fn of(layout: &Layout, catalogue: &Catalogue, shapes: &[PricedShape]) -> Self {
        let cpu_milli = layout.cpu_milli as f64;
        let step_cpu_milli = (cpu_milli / CPU_STEPS).max(MIN_STEP_MILLI);
        let steps = (cpu_milli / step_cpu_milli) as usize;
        let cpu_milli_per_mib = if layout.memory_mib == 0 {
            0.0
        } else {
            cpu_milli / layout.memory_mib as f64
        };
        let mut counts: BTreeMap<KindId, usize> = BTreeMap::new();
        for kind in &layout.devices {
            *counts.entry(*kind).or_default() += 1;
        }
        let mut counts: Vec<(KindId, usize)> = counts.into_iter().collect();
        counts.sort_by_key(|(kind, count)| (std::cmp::Reverse(*count), *kind));
        let devices = counts
            .iter()
            .enumerate()
            .flat_map(|(position, (_, count))| std::iter::repeat_n(position, *count))
            .collect();
        let primary_count = counts.first().map_or(0, |(_, count)| *count);
        let mut grid = Self {
            step_cpu_milli,
            cpu_milli_per_mib,
            steps,
            kinds: counts
                .iter()
                .map(|(kind, _)| KindGrid {
                    kind: *kind,
                    cells: Vec::new(),
                    cell_of: vec![None; shapes.len()],
                })
                .collect(),
            devices,
            primary_count,
            multi_device: Vec::new(),
            cpu_only: Vec::new(),
        };
        for (number, priced) in shapes.iter().enumerate() {
            grid.add(layout, catalogue, number, priced);
        }
        grid
    }

    fn add(&mut self, layout: &Layout, catalogue: &Catalogue, number: usize, priced: &PricedShape) {
        let shape = &priced.shape;
        let fits = shape.cpu_milli <= layout.cpu_milli
            && shape.memory_mib <= layout.memory_mib
            && layout.runtimes.contains(shape.runtime);
        let by_memory = shape.memory_mib as f64 * self.cpu_milli_per_mib;
        let size = (shape.cpu_milli as f64).max(by_memory) / self.step_cpu_milli - STEP_SLACK;
        let size = size.ceil().max(0.0) as usize;
        if !fits || size > self.steps {
            return;
        }
        match shape.devices {
            0 => self.cpu_only.push((number, size.max(1))),
            1 => {
                for grid in &mut self.kinds {
                    let kind = &catalogue.kinds[usize::from(grid.kind)];
                    let Some(need_mib) = shape.required_mib(&kind.model, kind.memory_mib) else {
                        continue;
                    };
                    let by_memory = if kind.memory_mib == 0 {
                        0.0
                    } else {
                        need_mib as f64 * 1_000.0 / kind.memory_mib as f64
                    };
                    let parts = f64::from(shape.share_milli).max(by_memory) / PART_MILLI - 1e-9;
                    let cell = ((parts.ceil().max(1.0) as usize).min(DEVICE_PARTS), size);
                    let position = grid.cells.iter().position(|known| *known == cell);
                    grid.cell_of[number] = Some(position.unwrap_or_else(|| {
                        grid.cells.push(cell);
                        grid.cells.len() - 1
                    }));
                }
            }
            multi => {
                let kind = self
                    .kinds
                    .first()
                    .map(|grid| &catalogue.kinds[usize::from(grid.kind)]);
                let multi = multi as usize;
                if multi <= self.primary_count
                    && kind.is_some_and(|kind| {
                        shape.required_mib(&kind.model, kind.memory_mib).is_some()
                    })
                {
                    self.multi_device.push((number, multi, size));
                }
            }
        }
    }

    /// Returns whether the resource request at index `number` fits an empty node.
    pub fn fits_shape(&self, number: usize) -> bool {
        self.kinds.iter().any(|kind| kind.cell_of[number].is_some())
            || self
                .multi_device
                .iter()
                .any(|(multi, _, _)| *multi == number)
            || self
                .cpu_only
                .iter()
                .any(|(cpu_only, _)| *cpu_only == number)
    }

    fn step_milli(&self, params: SolverParams) -> f64 {
        params.core_milli * self.step_cpu_milli / 1_000.0
    }

    /// Estimates the multiplications in one [`Self::solve`] plus one [`Self::supply`].
    pub fn work(&self) -> u64 {
        let length = self.steps as u64 + 1;
        let cells: u64 = self.kinds.iter().map(|kind| kind.cells.len() as u64).sum();
        cells * DEVICE_PARTS as u64 * length + 3 * self.devices.len() as u64 * length * length
    }

    /// Sums the weights of all packings (combinations of requests) that fit, given the weight of each request.
    pub fn solve(&self, weights: &[f64], params: SolverParams) -> Table {
        let length = self.steps + 1;
        let decay = (-self.step_milli(params) / params.temperature_milli).exp();
        let mut cpu_only = powers(decay, length);
        for (number, size) in &self.cpu_only {
            let weight = weights[*number] * decay.powi(*size as i32);
            for step in *size..length {
                cpu_only[step] = (cpu_only[step] + cpu_only[step - size] * weight).min(MAX_SUM);
            }
        }
        let partial: Vec<_> = self
            .kinds
            .iter()
            .map(|kind| self.solve_device(kind, weights, params.temperature_milli, decay))
            .collect();
        let mut table = Table {
            params,
            decay,
            partial,
            whole: Vec::with_capacity(self.devices.len() + 1),
            offset: Vec::with_capacity(self.devices.len() + 1),
            cache: BTreeMap::new(),
        };
        table.push(cpu_only, 0.0);
        for (before, position) in self.devices.iter().enumerate() {
            let count = before + 1;
            let device = &table.partial[*position][DEVICE_PARTS];
            let mut sums = convolve(&table.whole[before], device, decay);
            for (number, devices, size) in &self.multi_device {
                if count <= self.primary_count && *devices <= count {
                    let weight = weights[*number]
                        * decay.powi(*size as i32)
                        * table.ratio(count - devices, before);
                    let rest = &table.whole[count - devices];
                    for (sum, rest) in sums[*size..].iter_mut().zip(rest) {
                        *sum += rest * weight;
                    }
                }
            }
            let offset = table.offset[before];
            table.push(sums, offset);
        }
        table
    }

    fn solve_device(
        &self,
        kind: &KindGrid,
        weights: &[f64],
        temperature_milli: f64,
        decay: f64,
    ) -> Vec<Vec<f64>> {
        let empty = powers(decay, self.steps + 1);
        // Penalize unused milli-GPUs, which keeps the sums near 1 for any device.
        let mut sums: Vec<Vec<f64>> = (0..=DEVICE_PARTS)
            .map(|parts| {
                let idle = (-(parts as f64) * PART_MILLI / temperature_milli).exp();
                empty.iter().map(|sum| sum * idle).collect()
            })
            .collect();
        for ((parts, size), weight) in kind.cells.iter().zip(kind.cell_weights(weights, decay)) {
            for free in *parts..=DEVICE_PARTS {
                let (below, rest) = sums.split_at_mut(free);
                let source = &below[free - parts];
                for (sum, source) in rest[0][*size..].iter_mut().zip(source) {
                    *sum += source * weight;
                }
            }
        }
        sums
    }

    /// Adds to `supply` how many of each resource request `nodes` empty nodes are expected to take.
    pub fn supply(&self, table: &Table, weights: &[f64], nodes: f64, supply: &mut [f64]) {
        let length = self.steps + 1;
        let devices = self.devices.len();
        // Gradients of the log partition function with respect to `whole` and to each kind's sums.
        let mut whole_grad = vec![vec![0.0_f64; length]; devices + 1];
        whole_grad[devices][length - 1] = 1.0;
        let mut device_grad = vec![vec![0.0_f64; length]; self.kinds.len()];
        for count in (1..=devices).rev() {
            let position = self.devices[count - 1];
            let (lower, upper) = whole_grad.split_at_mut(count);
            let shrink = (table.offset[count - 1] - table.offset[count]).exp();
            let outer: Vec<f64> = upper[0].iter().map(|value| value * shrink).collect();
            let steps = differences(&table.partial[position][DEVICE_PARTS], table.decay);
            let rest = &table.whole[count - 1];
            let below = &mut lower[count - 1];
            let device_grad = &mut device_grad[position];
            for (step, outer) in outer.iter().enumerate().filter(|(_, outer)| **outer != 0.0) {
                for size in 0..=step {
                    below[step - size] += outer * steps[size];
                    device_grad[size] += outer * rest[step - size];
                }
            }
            for (number, multi, size) in &self.multi_device {
                if count > self.primary_count || *multi > count {
                    continue;
                }
                let weight = weights[*number]
                    * table.decay.powi(*size as i32)
                    * table.ratio(count - multi, count - 1);
                let rest = &table.whole[count - multi];
                let below = &mut lower[count - multi];
                let mut expected = 0.0;
                for step in *size..length {
                    let flow = outer[step] * weight;
                    below[step - size] += flow;
                    expected += flow * rest[step - size];
                }
                supply[*number] += expected * nodes;
            }
        }
        for (number, size) in &self.cpu_only {
            let weight = weights[*number] * table.decay.powi(*size as i32);
            let expected = series(*size, weight, length, |shift| {
                (shift..length)
                    .map(|step| whole_grad[0][step] * table.whole[0][step - shift])
                    .sum()
            });
            supply[*number] += expected * nodes;
        }
        for (position, kind) in self.kinds.iter().enumerate() {
            let decayed = kind.cell_weights(weights, table.decay);
            let sums = kind.cell_weights(weights, 1.0);
            let device_grad = &device_grad[position];
            let expected = self.expected_cells(kind, &decayed, table, position, device_grad);
            for (number, cell) in kind.cell_of.iter().enumerate() {
                if let Some(cell) = *cell
                    && sums[cell] > 0.0
                {
                    supply[number] += nodes * expected[cell] * weights[number] / sums[cell];
                }
            }
        }
    }

    fn expected_cells(
        &self,
        kind: &KindGrid,
        weights: &[f64],
        table: &Table,
        position: usize,
        device_grad: &[f64],
    ) -> Vec<f64> {
        let length = self.steps + 1;
        let steps: Vec<Vec<f64>> = table.partial[position]
            .iter()
            .map(|sums| differences(sums, table.decay))
            .collect();
        kind.cells
            .iter()
            .zip(weights)
            .map(|((parts, size), weight)| {
                let (mut free, mut shift, mut power, mut expected) = (DEVICE_PARTS, 0, 1.0, 0.0);
                while free >= *parts && shift + size < length {
                    free -= parts;
                    shift += size;
                    power *= weight;
                    let flow: f64 = device_grad[shift..]
                        .iter()
                        .zip(&steps[free])
                        .map(|(device_grad, step)| device_grad * step)
                        .sum();
                    expected += power * flow;
                }
                expected
            })
            .collect()
    }

    /// Returns the value of the given free capacity, in milli-GPUs.
    pub fn value(
        &self,
        table: &mut Table,
        cpu_milli: i64,
        memory_mib: i64,
        mut free: Vec<(KindId, u8)>,
    ) -> f64 {
        let mut cpu = cpu_milli.max(0) as f64;
        if self.cpu_milli_per_mib > 0.0 {
            cpu = cpu.min(memory_mib.max(0) as f64 * self.cpu_milli_per_mib);
        }
        let step = ((cpu / self.step_cpu_milli + 1e-9) as usize).min(self.steps);
        free.retain(|(_, parts)| *parts > 0);
        free.sort_unstable();
        let idle_milli: f64 = free
            .iter()
            .map(|(_, parts)| f64::from(*parts) * PART_MILLI)
            .sum();
        if !table.cache.contains_key(&free) {
            if table.cache.len() >= MAX_CACHED_STATES {
                table.cache.clear();
            }
            let logarithms = self.logarithms(table, &free);
            table.cache.insert(free.clone(), logarithms);
        }
        let cpu_milli = step as f64 * self.step_milli(table.params);
        table.cache[&free][step] * table.params.temperature_milli + cpu_milli + idle_milli
    }

    fn logarithms(&self, table: &Table, free: &[(KindId, u8)]) -> Vec<f64> {
        let is_whole = |(kind, parts): &(KindId, u8)| {
            usize::from(*parts) == DEVICE_PARTS
                && self.kinds.first().is_some_and(|first| first.kind == *kind)
        };
        let whole = free.iter().filter(|device| is_whole(device)).count();
        let whole = whole.min(self.primary_count);
        let mut sums = table.whole[whole].clone();
        for (kind, parts) in free.iter().filter(|device| !is_whole(device)) {
            if let Some(position) = self.kinds.iter().position(|grid| grid.kind == *kind) {
                let device = &table.partial[position][usize::from(*parts)];
                sums = convolve(&sums, device, table.decay);
            }
        }
        sums.iter()
            .map(|sum| sum.max(MIN_SUM).ln() + table.offset[whole])
            .collect()
    }
}

impl KindGrid {
    fn cell_weights(&self, weights: &[f64], decay: f64) -> Vec<f64> {
        let mut sums = vec![0.0; self.cells.len()];
        for (cell, weight) in self.cell_of.iter().zip(weights) {
            if let Some(cell) = cell {
                sums[*cell] += weight;
            }
        }
        for (sum, (_, size)) in sums.iter_mut().zip(&self.cells) {
            *sum *= decay.powi(*size as i32);
        }
        sums
    }
}

impl Table {
    fn push(&mut self, mut sums: Vec<f64>, offset: f64) {
        let last = sums.last().copied().unwrap_or(1.0);
        let last = last.clamp(MIN_SUM, f64::MAX);
        for sum in &mut sums {
            *sum /= last;
        }
        self.whole.push(sums);
        self.offset.push(offset + last.ln());
    }

    /// Returns the normalization factor of `whole[of]` divided by that of `whole[by]`.
    fn ratio(&self, of: usize, by: usize) -> f64 {
        (self.offset[of] - self.offset[by]).exp()
    }
}

/// Combines the summed packing weights of two groups of GPUs that share the node's CPU.
fn convolve(left: &[f64], right: &[f64], decay: f64) -> Vec<f64> {
    let mut sums = vec![0.0_f64; left.len()];
    for (size, step) in differences(right, decay).into_iter().enumerate() {
        if step > 0.0 {
            for (sum, left) in sums[size..].iter_mut().zip(left) {
                *sum += step * left;
            }
        }
    }
    sums
}

/// Converts cumulative sums (at most n CPU steps) to exact sums (exactly n steps).
fn differences(sums: &[f64], decay: f64) -> Vec<f64> {
    let mut before = 0.0;
    sums.iter()
        .map(|sum| {
            let step = sum - before * decay;
            before = *sum;
            step.max(0.0)
        })
        .collect()
}

fn powers(decay: f64, length: usize) -> Vec<f64> {
    std::iter::successors(Some(1.0), |power| Some(power * decay))
        .take(length)
        .collect()
}

/// Sums `weight^k * flow(k * size)` over all `k >= 1` with `k * size < length`.
fn series(size: usize, weight: f64, length: usize, flow: impl Fn(usize) -> f64) -> f64 {
    let (mut shift, mut power, mut sum) = (size, weight, 0.0);
    while shift < length {
        sum += power * flow(shift);
        shift += size;
        power *= weight;
    }
    sum
}

/// A distinct resource request, with its expected count and its shadow price (its value to the node that takes it).
#[derive(Debug, Clone)]
pub(super) struct PricedShape {
    pub shape: Shape,
    /// Expected number of requests when total demand equals cluster capacity.
    pub(super) demand: f64,
    /// Fraction of all requests that ask for these resources.
    pub(crate) frequency: f64,
    /// Upper bound on the price. For a request with GPUs, this is the requested milli-GPUs.
    pub(super) max_milli: f64,
    pub(super) price_milli: f64,
}

impl PricedShape {
    pub(super) fn weight(&self, temperature_milli: f64) -> f64 {
        let net_milli = self.price_milli - self.shape_milli_on_grid();
        (net_milli / temperature_milli).exp() * self.frequency
    }

    /// Returns the requested milli-GPUs, with the share of each GPU rounded up to a hundredth.
    fn shape_milli_on_grid(&self) -> f64 {
        let parts = (f64::from(self.shape.share_milli) / PART_MILLI).ceil();
        f64::from(self.shape.devices) * parts * PART_MILLI
    }
}
