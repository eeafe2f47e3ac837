//! Advance reservations: nodes or GPUs that are set aside for a period, for maintenance or for one tenant.

mod access;
pub(crate) mod commands;
mod creation;
mod selection;
mod timers;
mod types;
mod warnings;

pub use creation::unknown_reservation;
pub use types::*;
