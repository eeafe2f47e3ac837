//! Figures of adoption and friction, computed from events without I/O.

pub mod adoption;
pub mod friction;
