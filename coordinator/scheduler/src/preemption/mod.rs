//! Which runs give way to those that may take from them, and never one that does not make room.
//!
//! The runs that a pass refused claim in turn: first what a guarantee or a priority owes them, and only if nobody is owed
//! anything their share of what is lent and of time. For each claim [`shortlist`] names the nodes that might do, and
//! [`victims`] chooses among them. What claims together would take from a tenant is counted over all of them.

mod amounts;
mod holders;
mod occupancy;
mod propose;
mod shortlist;
mod victims;

pub(crate) use occupancy::Occupancy;
pub(crate) use propose::propose;
