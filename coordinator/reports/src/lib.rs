//! Metrics on platform adoption and on the problems that users run into, computed from events without I/O.

pub mod adoption;
pub mod friction;
