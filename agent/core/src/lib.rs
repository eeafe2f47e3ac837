//! The agent's pure core: desired, observed and now become actions.
//!
//! Architecture invariant: no I/O, no clock, no randomness, no tokio, none of our other crates. Time is
//! a number the shell passes in (CLOCK_BOOTTIME in microseconds), so every test can say when it is.

mod action;
mod lease;
mod member;
mod model;
mod outbox;
mod reconcile;

pub use action::Action;
pub use lease::Lease;
pub use member::HANG_TIMEOUT;
pub use model::{
    Assignment, Device, DeviceTopology, End, Exit, GrantedDevice, Intent, Key, Now, Observation,
    RankReport, Signal, StopCause, Workload,
};
pub use platform_spec::{FEATURE_LEVEL, LaunchOptions, Warning, WarningSignal};
pub use reconcile::{Core, DesiredState, DeviceMemoryUsage, MemoryCap, StaleSession};
