//! The [`Runtime`] trait, and what the process runtime and the Docker runtime share.
//!
//! A runtime keeps no durable record of its own: the attempt folder is the record. It never decides:
//! the core says start, signal, forget; the runtime does it and tells what it sees as [`RuntimeEvent`]s.
//! Architecture invariant: `start` is idempotent by name (the key), also across a restart of the agent.

pub mod api;
pub mod attempt;
pub mod binds;
pub mod cache;
pub mod command;
pub mod context;
mod events;
pub mod exec;
pub mod gpus;
mod infiniband;
pub mod mps;
mod proxy;
pub mod python;
mod threads;

pub use context::{NodeContext, WorkloadLayout};
pub use events::{Progress, RuntimeEvent, RuntimeEvents, lost};

use crate::attempt::{Attempt, LaunchFailure};
use agent_core::{Assignment, Key, Observation, Signal};
use exec::{ExecCommand, ExecSession};
use futures::future::BoxFuture;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

/// One way to run workloads.
pub trait Runtime: Send + Sync + 'static {
    /// "process" or "docker", as Hello says it.
    fn name(&self) -> &'static str;

    /// After a start of the agent: what became of these attempts, which an agent before us recorded on
    /// this same boot. Adopts what lives (its end will come as an event), finds out how the others
    /// ended, and removes what is this agent's but belongs to none of them. An attempt that surely never
    /// started is left out of the answer.
    fn adopt(
        &self,
        attempts: Vec<Arc<Attempt>>,
    ) -> BoxFuture<'_, Result<Vec<(Key, Observation)>, LaunchFailure>>;

    /// Brings all that a start needs: package, environment, image. May take minutes; dropping the future
    /// gives up and leaves nothing running. Progress lines go through `progress`, long output into
    /// the attempt's log.
    fn prepare(
        self: Arc<Self>,
        attempt: Arc<Attempt>,
        progress: Progress,
    ) -> BoxFuture<'static, Result<(), LaunchFailure>>;

    /// Starts a prepared attempt and returns at once; `Running` or `LaunchFailed` follows as an event,
    /// later `Ended`. Starting a known name again starts nothing and answers with what is known.
    fn start(&self, attempt: Arc<Attempt>);

    /// Signals the whole of a live attempt (process group, container). An unknown one is ignored.
    fn signal(&self, key: Key, signal: Signal);

    /// Starts a program that somebody wants beside a live attempt: what it sees and may do is what the workload does.
    /// Refused in words for whoever asked.
    fn exec(
        &self,
        attempt: Arc<Attempt>,
        program: ExecCommand,
    ) -> BoxFuture<'static, Result<ExecSession, String>>;

    /// Removes what is left of an ended attempt outside its folder (a container, a cgroup).
    fn forget(&self, key: Key);

    /// Whether `image` or its absence asks for this runtime is the supervisor's choice; this says how
    /// devices and the memory limit of an assignment are enforced here, and what that does not cover.
    fn enforcement(&self, assignment: &Assignment) -> String;

    /// Where it keeps much that is not beneath the agent's folder.
    fn storage_folders(&self) -> Vec<PathBuf> {
        Vec::new()
    }

    /// Names of the images that it has here, by which runs may ask for them; absent: it has none, or does not know yet.
    fn images(&self) -> Option<Arc<BTreeSet<String>>> {
        None
    }

    /// Whether a launch would go well, found out with nobody's workload. Asked after one that failed by the node's own
    /// fault.
    fn probe(&self) -> BoxFuture<'static, Result<(), LaunchFailure>> {
        Box::pin(async { Ok(()) })
    }

    /// What is wrong with how it runs workloads here, for operators.
    fn health_problem(&self) -> Option<String> {
        None
    }

    /// Where the container engine listens that runs its workloads, if one does.
    fn daemon_socket(&self) -> Option<PathBuf> {
        None
    }

    /// Where other nodes reach the networks that it lays for gangs; absent: their members share this node's.
    fn gang_address(&self) -> Option<IpAddr> {
        None
    }

    /// Process ids (roots) of the live members, so that telemetry can tell ours from foreign ones.
    fn processes(&self) -> Vec<(Key, u32)>;
}
