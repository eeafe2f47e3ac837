//! Placements and preemptions, as the state validates them.

mod driver_reserve;
mod locality;
mod preemption;
mod validation;
