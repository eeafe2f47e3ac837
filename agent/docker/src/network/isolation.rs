//! Isolates containers on the shared bridge, because services such as PyTorch's store are unauthenticated.

use super::links;
use agent_runtime::attempt::LaunchFailure;
use std::{fs, io};

/// Isolates a container's bridge port. Fails if the container has exited or the agent may not configure links.
pub(crate) async fn isolate(process: u32) -> Result<(), LaunchFailure> {
    let link = format!("/proc/{process}/root/sys/class/net/eth0/iflink");
    let failed = |error: io::Error| LaunchFailure::node(format!("{link}: {error}"));
    let index = fs::read_to_string(&link).map_err(failed)?;
    let index = index.trim().parse().map_err(io::Error::other);
    let index = index.map_err(failed)?;
    let port = links::name(index).map_err(|error| failed(error.into()))?;
    links::run_batch("bridge", &format!("link set dev {port} isolated on\n")).await
}
