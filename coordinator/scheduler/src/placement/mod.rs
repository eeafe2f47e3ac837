//! Chooses nodes and devices for a run's ranks while minimizing fragmentation.
//!
//! An [`Inventory`] groups nodes with equal free capacity into classes. Each request shape caches the classes that fit
//! it in score order and scores only new classes, so no decision scans all nodes.
//!
//! The score is a loss: the node's value before the placement minus its value afterwards. [`Valuation::BestFit`]
//! applies without a known workload mix. With one, [`MixValues`] estimates how much of the mix still fits the node, at
//! cluster-wide shadow [`prices`].
//!
//! Known topology takes precedence over loss: a node that fits the rank in one NVLink island is preferred, and a
//! [`Gang`] uses as few racks as possible. Quotas, queue order and preemption are handled elsewhere.

mod class;
mod filling;
mod inventory;
mod mix;
mod prices;
mod ranking;
mod reserved;
mod selection;
mod shape;
mod table;
#[cfg(test)]
mod tests;
mod topology;
mod valuation;

pub use inventory::{FreeNode, Inventory};
pub use mix::Mix;
pub use reserved::Placer;
pub use shape::Shape;
pub use topology::Gang;
