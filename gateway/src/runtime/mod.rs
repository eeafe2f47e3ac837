//! How tasks are scheduled: one runtime per processor, and no needless polls.

pub(crate) mod threads;
pub(crate) mod wakeups;
