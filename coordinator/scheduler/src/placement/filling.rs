//! Scores a node's free capacity by how useful it is for the expected mix of resource requests.

use super::class::{Catalogue, FreeDevice, Layout, LayoutId, NodeState};
use super::mix::Mix;
use super::prices::{TEMPERATURE_MILLI, rounded, solve_prices, solver_params, weights};
use super::table::{Grid, PricedShape, Table, parts_free};
use std::collections::BTreeMap;

/// Node layouts share a value table if their CPU and memory are equal when rounded to this many significant bits.
const SIGNIFICANT_BITS: u32 = 5;

/// Scores a node by the expected requests that still fit it, weighted by their prices (see `prices.rs`).
pub struct MixValues {
    shapes: Vec<PricedShape>,
    grids: Vec<(Grid, Table)>,
    by_layout: BTreeMap<LayoutId, usize>,
    by_rounded_layout: BTreeMap<Layout, usize>,
}

impl MixValues {
    /// Prices each distinct resource request for the given node counts. Takes up to 0.5 s, so do not call per plan.
    pub(super) fn compute(
        mix: &Mix,
        nodes: &BTreeMap<LayoutId, usize>,
        catalogue: &Catalogue,
    ) -> Self {
        let mut groups: BTreeMap<Layout, (LayoutId, usize)> = BTreeMap::new();
        for (layout, count) in nodes {
            let rounded_layout = rounded_layout(&catalogue.layouts[*layout as usize]);
            groups.entry(rounded_layout).or_insert((*layout, 0)).1 += count;
        }
        let layouts: Vec<(&Layout, usize)> = groups
            .values()
            .map(|(layout, count)| (&catalogue.layouts[*layout as usize], *count))
            .collect();
        Self {
            shapes: solve_prices(mix, &layouts, catalogue),
            grids: Vec::new(),
            by_layout: BTreeMap::new(),
            by_rounded_layout: BTreeMap::new(),
        }
    }

    /// Returns the value of a node's free capacity, in milli-GPUs.
    pub(super) fn value_milli(&mut self, catalogue: &Catalogue, state: &NodeState) -> i64 {
        self.value_of(
            catalogue,
            state.layout,
            state.cpu_milli,
            state.memory_mib,
            &state.devices,
        )
    }

    /// Like [`Self::value_milli`], but takes the fields of the state separately.
    pub(super) fn value_of(
        &mut self,
        catalogue: &Catalogue,
        layout: LayoutId,
        cpu_milli: i64,
        memory_mib: i64,
        devices: &[FreeDevice],
    ) -> i64 {
        let position = self.grid(catalogue, layout);
        let (grid, table) = &mut self.grids[position];
        let free = devices
            .iter()
            .map(|device| {
                let memory_mib = catalogue.kinds[usize::from(device.kind)].memory_mib;
                let parts = parts_free(device.share_milli, device.memory_mib, memory_mib);
                (device.kind, u8::try_from(parts).unwrap_or(u8::MAX))
            })
            .collect();
        grid.value(table, cpu_milli, memory_mib, free).round() as i64
    }

    fn grid(&mut self, catalogue: &Catalogue, layout: LayoutId) -> usize {
        if let Some(position) = self.by_layout.get(&layout) {
            return *position;
        }
        let description = &catalogue.layouts[layout as usize];
        let next = self.grids.len();
        let position = *self
            .by_rounded_layout
            .entry(rounded_layout(description))
            .or_insert(next);
        if position == next {
            let grid = Grid::of(description, catalogue, &self.shapes);
            let params = solver_params(&self.shapes, TEMPERATURE_MILLI);
            let table = grid.solve(&weights(&self.shapes, params), params);
            self.grids.push((grid, table));
        }
        self.by_layout.insert(layout, position);
        position
    }
}

fn rounded_layout(layout: &Layout) -> Layout {
    Layout {
        cpu_milli: rounded(layout.cpu_milli, SIGNIFICANT_BITS),
        memory_mib: rounded(layout.memory_mib, SIGNIFICANT_BITS),
        ..layout.clone()
    }
}
