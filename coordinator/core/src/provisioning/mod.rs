//! Pools whose nodes are jobs on a host cluster, such as Kubernetes or Slurm.
//!
//! Such a pool always has `max_nodes` nodes of its shape, so that admission, quotas and preemption work before any job
//! exists. Each node goes through these stages, and its name is never reused:
//!
//! 1. It is a *placeholder* until a run is placed on it, which requests a job.
//! 2. The provisioner claims the job and creates it. The run starts when all of the job's agents have joined.
//! 3. Between runs the node is idle, and a matching run can reuse it.
//! 4. It is *retired* when it will take no more runs. A new placeholder replaces it, and its agent is dismissed.
//! 5. It is removed when its agent says goodbye, or when it is lost and cannot return.

mod agents;
pub(crate) mod commands;
mod invariants;
mod jobs;
mod placement;
mod pools;
mod types;

pub use types::*;
