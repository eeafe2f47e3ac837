//! The order and timers of waiting runs.

mod order;
mod timers;
