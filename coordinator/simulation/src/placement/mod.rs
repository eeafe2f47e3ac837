//! Placement simulation: assigns a node and GPUs to each pod of a trace. Pods never exit.
//!
//! Follows Weng et al., "Beware of Fragmentation: Scheduling GPU-Sharing Workloads with Fragmentation Gradient Descent"
//! (USENIX ATC 2023): pods arrive one by one on an empty cluster, and a pod that does not fit is dropped. The workload
//! mix is learned from the pod list in advance, but the arrival order is unknown.

mod trace;

pub use trace::{Nodes, Pods, TraceError, read_nodes, read_pods};

use coordinator_core::placement::RankPlacement;
use coordinator_scheduler::placement::{Inventory, Mix};
use platform_spec::{NodeName, PoolName};
use std::io::{BufRead, Write};

/// A simulated cluster that fills up as pods arrive.
pub struct Replay {
    nodes: Nodes,
    pods: Pods,
    inventory: Inventory,
    stats: PlacementStats,
}

/// Cumulative arrival and allocation counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PlacementStats {
    pub arrivals: u64,
    /// Number of pods that fit on no node.
    pub rejected: u64,
    pub capacity_milli: u64,
    /// Total demand in thousandths of a GPU.
    pub arrived_milli: u64,
    /// Total allocation in thousandths of a GPU.
    pub allocated_milli: u64,
}

impl PlacementStats {
    /// Returns allocated GPUs as a percentage of capacity.
    pub fn allocated_percent(&self) -> f64 {
        100.0 * self.allocated_milli as f64 / self.capacity_milli.max(1) as f64
    }

    /// Returns total GPU demand as a percentage of capacity.
    pub fn arrived_percent(&self) -> f64 {
        100.0 * self.arrived_milli as f64 / self.capacity_milli.max(1) as f64
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    pub node: String,
    /// Index and allocated thousandths of each GPU.
    pub gpus: Vec<(usize, u32)>,
}

impl Replay {
    /// Creates an empty cluster that scores nodes by the workload mix of `pods`.
    pub fn new(nodes: Nodes, pods: Pods) -> Self {
        let pool = PoolName::default_pool();
        let mut inventory = Inventory::of_nodes(&pool, nodes.nodes());
        let mut mix = Mix::new();
        for shape in pods.shapes() {
            mix.observe(shape, 1);
        }
        inventory.learn(&mix);
        let stats = PlacementStats {
            capacity_milli: nodes.capacity_milli(),
            ..PlacementStats::default()
        };
        Self {
            nodes,
            pods,
            inventory,
            stats,
        }
    }

    pub fn stats(&self) -> PlacementStats {
        self.stats
    }

    /// Places a pod, or returns `None` if it fits on no node. Fails if the pod is unknown.
    pub fn decide(&mut self, pod: &str) -> Result<Option<Decision>, TraceError> {
        let shape = self.pods.shape(pod)?;
        self.stats.arrivals += 1;
        self.stats.arrived_milli += shape.gpu_milli();
        let Some(placed) = self.inventory.take(shape, 1) else {
            self.stats.rejected += 1;
            return Ok(None);
        };
        self.stats.allocated_milli += shape.gpu_milli();
        let share_milli = shape.share_milli;
        Ok(placed.into_iter().next().map(|rank| Decision {
            node: self.nodes.original_name(&rank.node).to_owned(),
            gpus: gpus(&self.nodes, &rank, share_milli),
        }))
    }

    /// Replies to each `<index>,<pod>` line with `<node>,<gpus>`, or `,` if the pod does not fit. Flushes before the
    /// next read and skips empty lines. Fails on a malformed line, an unknown pod or an I/O error.
    pub fn serve(
        &mut self,
        arrivals: impl BufRead,
        mut output: impl Write,
    ) -> Result<(), TraceError> {
        for (number, line) in (1..).zip(arrivals.lines()) {
            let line = line.map_err(|error| TraceError::io("arrivals", &error))?;
            if line.trim().is_empty() {
                continue;
            }
            let Some((_, pod)) = line.split_once(',') else {
                return Err(TraceError::arrival(number, &line));
            };
            let decision = self.decide(pod.trim())?;
            writeln!(output, "{}", format_decision(decision.as_ref()))
                .and_then(|()| output.flush())
                .map_err(|error| TraceError::io("answers", &error))?;
        }
        Ok(())
    }

    /// Places the pods in `order`, one name per line, without reading ahead, and writes `decisions.csv`. Fails on an
    /// unknown pod or an I/O error.
    pub fn replay(
        &mut self,
        order: impl BufRead,
        mut decisions: impl Write,
    ) -> Result<(), TraceError> {
        let write_error = |error: std::io::Error| TraceError::io("decisions", &error);
        writeln!(decisions, "arrival_index,node,gpus").map_err(write_error)?;
        let mut index = 0_u64;
        for line in order.lines() {
            let line = line.map_err(|error| TraceError::io("order", &error))?;
            let pod = line.trim();
            if pod.is_empty() {
                continue;
            }
            let decision = self.decide(pod)?;
            writeln!(decisions, "{index},{}", format_decision(decision.as_ref()))
                .map_err(write_error)?;
            index += 1;
        }
        decisions.flush().map_err(write_error)
    }
}

fn gpus(nodes: &Nodes, rank: &RankPlacement, share_milli: u32) -> Vec<(usize, u32)> {
    let name: &NodeName = &rank.node;
    rank.devices
        .iter()
        .filter_map(|device| nodes.gpu_number(name, device))
        .map(|number| (number, share_milli))
        .collect()
}

/// Formats a placement as `node,0:1000|1:1000`, and a rejection as `,`.
fn format_decision(decision: Option<&Decision>) -> String {
    let Some(decision) = decision else {
        return ",".to_owned();
    };
    let gpus: Vec<String> = decision
        .gpus
        .iter()
        .map(|(number, milli)| format!("{number}:{milli}"))
        .collect();
    format!("{},{}", decision.node, gpus.join("|"))
}

#[cfg(test)]
mod tests;
