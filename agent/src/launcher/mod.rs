//! The small process that starts workloads, waits for them and outlives the agent.
//!
//! `platform launcher --socket PATH` execs itself fresh, so it is small and cheap to fork; it is one
//! thread with one epoll loop. It exists so that a `kill -9` or an upgrade of the agent costs no run: the
//! launcher keeps the process handles, the agent comes back and asks. For an agent that does not come back
//! in time it is the watchdog, and ends what the node has no right to any more. What it lacks deliberately:
//! any idea of retries, time limits or the network. If the launcher itself dies, its workloads are killed
//! by the kernel (PR_SET_PDEATHSIG), so none runs on unwatched; one that is a service and is stopped, as before
//! a reboot, has them save their work first.

mod cgroup;
mod docker_events;
mod peer_auth;
mod protocol;
mod server;
mod spawn;
mod watchdog;

pub(crate) use cgroup::workload_cgroup_root;
pub(crate) use peer_auth::AGENT_LOCK_FILE;
pub(crate) use protocol::supports_file_rules;
pub use protocol::{Event, Request, Response, RunningProcess, StartRequest, decode, encode};
pub use server::main;
pub(crate) use watchdog::has_fenced;
pub use watchdog::{WatchdogClient, WatchdogUpdate};

use std::path::{Path, PathBuf};

/// The word that makes any binary with this crate a launcher, as `platform launcher --socket PATH`.
pub const SUBCOMMAND: &str = "launcher";

/// Where the launcher of the agent with this folder keeps its sockets and its log.
pub fn folder(agent: &Path) -> PathBuf {
    agent.join("launcher")
}
