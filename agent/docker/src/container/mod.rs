//! One container: its specification, entry point, log and exec sessions.

pub(crate) mod entrypoint;
pub(crate) mod exec;
pub(crate) mod log;
pub(crate) mod probe;
pub(crate) mod spec;
