//! Selects preemption victims. A run is preempted only if that helps a waiting run start.
//!
//! Blocked runs are tried in order, first for quota and priority. Only if that preempts nothing are they tried for fair
//! share and time slices. [`shortlist`] finds candidate nodes, and [`victims`] chooses among them. The GPUs that a
//! tenant loses are summed over all preemptions in the plan.

mod amounts;
mod holders;
mod obstacles;
mod occupancy;
mod propose;
mod restraint;
mod shortlist;
mod trials;
mod victims;

pub(crate) use obstacles::{ObstacleSearch, Obstacles, guaranteed_demands};
pub(crate) use occupancy::Occupancy;
pub(crate) use propose::propose;
