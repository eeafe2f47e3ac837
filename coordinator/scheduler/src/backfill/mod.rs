//! Nodes kept for a run whose turn came and that found no room for too long, so that what is small
//! cannot pass it for ever.
//!
//! It is backfill with reservations (Lifka, "The ANL/IBM SP scheduling system", JSSPP 1995; Mu'alem and
//! Feitelson, IEEE TPDS 12(6), 2001): a waiting run of the front keeps the devices that it will have soonest
//! by the time limits of what runs there, and whoever ends before then may use them meanwhile. What
//! has no time limit has no known end: such nodes are kept last, and those with the least to wait for first.
//!
//! No reservation is remembered, and yet it neither wavers nor slips. Nodes are kept by what they wait for, and
//! nobody comes to one who would make it wait for longer. Who may use it meanwhile is judged by
//! those alone who were there when the wait grew too long: their ends do not move, so a row of guests, each a
//! little late, ends all the same.

mod availability;
mod holders;
mod offers;
mod reclaim;
mod reservations;

pub(crate) use availability::AvailabilityCache;
pub use holders::LIMIT_OVERHEAD_US;
pub use reservations::{MAX_RESERVATIONS, Reservation};
pub(crate) use reservations::{Reserver, due_us};
