//! Decisions from measurements: idle and stalled runs, replica counts, canary verdicts and model accuracy.

pub mod accuracy;
pub mod autoscale;
pub mod canary;
pub mod idle;
pub mod stalls;
