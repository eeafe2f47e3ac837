//! The GPU scheduler. [`plan()`] proposes changes, and [`coordinator_core::state::State::apply`] commits them.
//!
//! Planning is read-only. Stale or partial plans are safe, because `apply` revalidates every item. Each pool schedules
//! production, preemptors, runs within quota, then borrowers ([`allocation`]). A run within quota that does not fit
//! reclaims capacity from borrowers ([`preemption`]). [`placement`] selects nodes and devices. Time-sharing pools also
//! move small runs to make room for larger ones.
//!
//! A run that lists several pools starts in the first with capacity. All first choices are scheduled before all second
//! choices, and so on. A run reserves and preempts only in its first pool, and never preempts if it fits elsewhere. A
//! queue head that waits too long gets a reservation, which short runs may [`backfill`].
//!
//! In a provisioned pool each rank demands all CPUs of a node, so no two ranks share one. Its free nodes are
//! interchangeable, and `apply` replaces the planned ones with those of a suitable job.
//!
//! Planning is deterministic: the same state and time give the same plan. A [`Planner`] holds only caches.

mod allocation;
pub mod backfill;
mod candidates;
pub mod decisions;
mod dry_run;
pub mod explain;
mod fit;
pub mod forecast;
pub mod monitors;
mod pipeline_limit;
pub mod placement;
mod plan;
mod planner;
mod preemption;
pub mod prefetch;

pub use dry_run::DryRun;
pub use plan::{MAX_BLOCKED_QUEUES, MAX_PLACEMENTS, Plan};
pub use planner::{Planner, plan};
