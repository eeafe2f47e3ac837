//! Who gets which devices next: [`plan()`] proposes, [`coordinator_core::state::State::apply`] decides.
//!
//! Reads the state and changes nothing. A plan may be stale or cut short without harm, for every
//! item is checked again when it is applied. In each pool runs for which others were stopped come first,
//! then what is within a guarantee, then what borrows ([`allocation`]); what is guaranteed and finds no room
//! takes it back from whoever has borrowed it ([`preemption`]), and nobody else starts where it will. Where members go is [`placement`]'s.
//! In a pool that shares time, small runs move to make room for a larger one.
//!
//! A run that names several pools starts in the first of them that has room: every pool is looked at for
//! those that name it first, then for those that name one before it, and so on. Others give way to it, and
//! devices are kept for it, in its first pool alone, and nobody is stopped for one that has room elsewhere.
//!
//! A run of the front that finds no room for too long has devices kept for it ([`backfill`]), and others
//! use them until they are complete.
//!
//! Deliberately lacks a memory of its own: the same state and time give the same plan on every machine.
//! What a [`Planner`] keeps between plans it only keeps so as not to derive it again.

mod allocation;
pub mod backfill;
mod candidates;
pub mod decisions;
mod dry_run;
pub mod explain;
mod fit;
pub mod forecast;
pub mod monitors;
pub mod placement;
mod plan;
mod planner;
mod preemption;

pub use dry_run::DryRun;
pub use plan::{MAX_BLOCKED_QUEUES, MAX_PLACEMENTS, Plan};
pub use planner::{Planner, plan};
