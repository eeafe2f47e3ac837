//! The list of engineers, for the adoption report.

pub(crate) mod commands;

pub use platform_spec::roster::*;
