//! Converts nodes and settings between their HTTP and stored forms.

pub mod health;
pub mod node;
pub(crate) mod quota;
pub mod reservation;
