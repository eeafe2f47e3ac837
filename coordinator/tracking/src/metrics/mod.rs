//! Storage of metric points, in chunks of columns.

pub(crate) mod points;
pub(crate) mod series;
