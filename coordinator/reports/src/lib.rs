//! Adoption and friction metrics, computed from events without I/O.

pub mod adoption;
pub mod friction;
