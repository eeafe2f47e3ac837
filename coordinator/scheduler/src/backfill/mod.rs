//! Reserves devices for runs that have waited too long, so that smaller runs cannot starve them.
//!
//! This is backfill with reservations (Lifka, "The ANL/IBM SP scheduling system", JSSPP 1995; Mu'alem and Feitelson,
//! IEEE TPDS 12(6), 2001). A run at the head of a queue reserves the devices that time limits will free first, and runs
//! that finish before then may use them. Nodes that run something without a time limit are reserved last, ordered by
//! how many GPUs must be freed.
//!
//! Every plan recomputes the reservations. They are stable because no run that would delay one is placed on its nodes.
//! The backfill deadline depends only on runs placed before the reservation became due, so a series of slightly late
//! backfill runs cannot postpone it indefinitely.

mod availability;
mod holders;
mod offers;
mod reclaim;
mod reservations;

pub(crate) use availability::AvailabilityCache;
pub use holders::LIMIT_OVERHEAD_US;
pub use reservations::{MAX_RESERVATIONS, Reservation};
pub(crate) use reservations::{Reserver, due_us};
