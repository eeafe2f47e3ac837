//! Converts nodes and settings between their HTTP and stored forms.

pub(crate) mod health;
pub(crate) mod node;
pub(crate) mod quota;
