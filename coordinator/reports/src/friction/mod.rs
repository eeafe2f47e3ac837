//! Friction tracking: counts the problems that users run into by cause, without storing user input.

mod causes;
mod clusters;
mod events;

pub use causes::{FrictionCause, PHRASES};
pub use clusters::{
    FrictionCluster, FrictionCount, FrictionReport, NextStep, clusters, first_occurrences,
};
pub use events::{FrictionBatch, FrictionEvent, MAX_EVENTS_PER_USER, RETENTION_US, merge};
