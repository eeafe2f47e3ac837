//! Friction: what got in people's way, counted by cause and without any text of theirs.

mod causes;
mod clusters;
mod events;

pub use causes::{FrictionCause, PHRASES};
pub use clusters::{
    FrictionCluster, FrictionCount, FrictionReport, NextStep, clusters, first_occurrences,
};
pub use events::{FrictionBatch, FrictionEvent, MAX_EVENTS_PER_USER, RETENTION_US, merge};
