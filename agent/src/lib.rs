//! The agent: supervisor, session with the coordinator, uploads, launcher and process runtime.
//!
//! One agent runs on each node. It is told what should run there and makes it so; it reports what is until
//! the coordinator has heard it. Workloads outlive it. Architecture invariant: decisions are `agent-core`'s;
//! protocol types stop at `session`; this crate and the coordinator never import each other.

mod checkpoints;
mod config;
mod critical_task;
pub mod launcher;
pub mod membership;
mod outputs;
pub mod process;
mod relay;
pub mod sandbox;
pub mod sdk;
mod serving;
mod session;
mod start;
mod supervisor;
mod system_metrics;

pub use start::run;

/// The agent's side of the protocol's messages, for the simulator of whole clusters.
pub mod wire {
    pub use crate::session::convert::{desired, report};
}

pub use config::{AgentAuth, AgentConfig, AgentError, EmbeddedCoordinator, MetricsEndpoint};
