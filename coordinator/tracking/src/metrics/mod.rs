//! Stores metric points in columnar chunks.

pub(crate) mod points;
pub(crate) mod series;
