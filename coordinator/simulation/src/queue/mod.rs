//! Queueing simulation: measures wait times of a trace under the production planner.
//!
//! Runs use whole GPUs on as few nodes as possible, and a preemption has a fixed cost. Like a real coordinator, the
//! planner learns a run's duration only when the run ends.

mod assumptions;
mod cluster;
mod fairness;
mod outcome;
mod replay;
mod report;
mod schedule;
mod seconds;
mod trace;

pub use assumptions::assumptions;
pub use cluster::{Cluster, Mode};
pub use outcome::{Outcome, PreemptionKind, Segment, SimulatedRun};
pub use replay::{PoolSettings, Progress, simulate};
pub use report::{Report, TenantReport};
pub use schedule::write_schedule;
pub use trace::{Trace, TraceRun};

#[cfg(test)]
mod tests;
