//! Friction: what got in people's way, counted by cause and without any text of theirs.

mod causes;
mod clusters;
mod events;

pub use causes::{FrictionCause, PHRASES};
pub use clusters::{FrictionCluster, FrictionCount, FrictionReport, NextStep, clusters, firsts};
pub use events::{FrictionBatch, FrictionEvent, KEPT_US, MOST_PER_USER, merge};
