//! The Docker runtime, built on bollard. It runs workloads whose spec names an image.
//!
//! Container names derive from the rank and the agent's folder, so starts are idempotent and agents can share a daemon.
//! Docker never restarts a container: only the coordinator decides on retries.

mod container;
mod daemon;
mod environments;
mod image_cache;
mod labels;
mod network;
mod runtime;
pub mod toolkit;

pub use daemon::credentials::file as login_file;
pub use environments::ImageSettings;
pub use runtime::exit::stopped_by_daemon;
pub use runtime::{DaemonInfo, DockerRuntime, daemon_info, inspect_without_daemon};
