//! The docker runtime, through bollard: containers where the spec names an image.
//!
//! A container is named after its member and this agent's folder, so that a start asked for twice finds
//! the first one's container, and two agents at one engine never meet. The engine restarts nothing by
//! itself: the coordinator alone decides on another attempt.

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
