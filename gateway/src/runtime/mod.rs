//! Task scheduling: one runtime per CPU, and wake-up filtering to avoid redundant polls.

pub(crate) mod threads;
pub(crate) mod wakeups;
