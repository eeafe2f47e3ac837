//! NVIDIA Multi-Process Service, which makes the driver enforce memory and compute limits on a shared device
//! (<https://docs.nvidia.com/deploy/mps/>).
//!
//! MPS is opt-in, because a daemon's clients share memory and a user, and one client's fault can kill the others. Only
//! runs without a container share a daemon; each container has its [own](container). A device's daemon outlives the
//! agent. A daemon that dies while in use is restarted for processes that its runs start later.

use crate::attempt::Attempt;
use daemon::is_attached;
pub mod container;
mod daemon;

pub use daemon::{Mps, device_of, is_installed, variables};

/// Whether the attempt is limited by its device's or its container's MPS daemon.
pub fn is_active(attempt: &Attempt) -> bool {
    is_attached(attempt) || container::is_active(attempt)
}
