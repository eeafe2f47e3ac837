//! NVIDIA's Multi-Process Service: where it runs, the driver itself holds whoever shares a device to a part of its
//! memory and of its processors (<https://docs.nvidia.com/deploy/mps/>).
//!
//! Its clients share memory and a user with each other, and an error of one may end the others'. So it is there only
//! where the node's settings ask for it, and only runs without a container share a daemon, which share both in any
//! case: a container has its [own](container). The daemon of a device outlives the agent, as runs do. One that is gone
//! while it has runs is started anew for what they begin later.

use crate::attempt::Attempt;
use daemon::is_attached;
pub mod container;
mod daemon;

pub use daemon::{Mps, device_of, is_installed, variables};

/// Whether a daemon holds an attempt, its device's or its container's own.
pub fn is_active(attempt: &Attempt) -> bool {
    is_attached(attempt) || container::is_active(attempt)
}
