//! Containers share one bridge, and what listens in one believes whoever comes in there, as PyTorch's store does. So
//! each has a port of the bridge that speaks with the node alone, and not with those of other containers.

use super::links;
use agent_runtime::attempt::LaunchFailure;
use std::{fs, io};

/// Keeps a container that has just started apart from the others on its bridge.
///
/// # Errors
///
/// It has ended, or this agent may not change links.
pub(crate) async fn isolate(process: u32) -> Result<(), LaunchFailure> {
    let link = format!("/proc/{process}/root/sys/class/net/eth0/iflink");
    let failed = |error: io::Error| LaunchFailure::node(format!("{link}: {error}"));
    let index = fs::read_to_string(&link).map_err(failed)?;
    let index = index.trim().parse().map_err(io::Error::other);
    let index = index.map_err(failed)?;
    let port = links::name(index).map_err(|error| failed(error.into()))?;
    links::run_batch("bridge", &format!("link set dev {port} isolated on\n")).await
}
