//! Decisions from measurements: idle and stalled runs, replica counts, canary verdicts, model accuracy and bad trials.

pub mod accuracy;
pub mod autoscale;
pub mod canary;
pub mod client_errors;
pub mod engine_demand;
pub mod idle;
pub mod liveness;
pub mod production;
mod replica_moves;
mod rolling_update;
pub mod stalls;
pub mod trials;
