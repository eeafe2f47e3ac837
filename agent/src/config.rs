//! What an agent is told at its start, and why it cannot go on.

use crate::launcher;
use crate::membership::Membership;
use agent_host::clock;
use agent_runtime::api::Coordinators;
use agent_runtime::attempt::LaunchFailure;
use agent_runtime::binds::Binds;
use agent_telemetry::DeviceSource;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// How an agent authenticates to the coordinator.
#[derive(Debug, Clone)]
pub enum AgentAuth {
    /// A bearer token with the agent's role, to a coordinator on the same machine.
    Token(String),
    /// The certificate of a node that has joined a cluster.
    Certificate(Arc<Membership>),
}

impl From<&str> for AgentAuth {
    fn from(token: &str) -> Self {
        Self::Token(token.to_owned())
    }
}

/// All that an agent is told at its start.
#[derive(Debug, Clone)]
pub struct AgentConfig {
    /// `http://127.0.0.1:7477`. Ignored with a certificate, which names the coordinators itself.
    pub coordinator_url: String,
    /// How it authenticates to the coordinator.
    pub auth: AgentAuth,
    /// This node's name, unique among nodes.
    pub node: String,
    /// The pool it serves.
    pub pool: String,
    /// The rack it stands in, when known.
    pub rack: Option<String>,
    /// The agent keeps all its files here.
    pub data_folder: PathBuf,
    /// Where its devices come from.
    pub devices: DeviceSource,
    /// Makes virtual environments; also the `python` of runs that have none.
    pub python: PathBuf,
    /// The binary that has the launcher subcommand.
    pub launcher: PathBuf,
    /// Its arguments before `--socket PATH`.
    pub launcher_arguments: Vec<String>,
    /// Size limit of the blob cache.
    pub blob_limit_bytes: u64,
    /// Most cached environments: so many for processes, and so many images for containers.
    pub environment_limit: usize,
    /// Registry through which nodes share images with environments, as `registry.example/team`. Absent: not shared.
    pub registry: Option<String>,
    /// A longer log loses its middle.
    pub log_limit_bytes: u64,
    /// CPUs to offer, in thousandths; absent: all.
    pub cpu_milli: Option<u64>,
    /// Memory to offer; absent: all.
    pub memory_mib: Option<u64>,
    /// Whether NVIDIA's MPS limits runs that share a device to their part of it.
    pub mps: bool,
    /// Whether runs without a container are denied the files of the platform and of other runs.
    pub confined: bool,
    /// The platform's user who owns the agent's account on this machine: their runs may open its home folder.
    pub owner: Option<String>,
    /// Whether to look for a container engine.
    pub containers: bool,
    /// Whether to refuse runs without a container.
    pub containers_only: bool,
    /// Folders of this node that containers may see, and those they must not.
    pub binds: Binds,
    /// Where gateways on other machines reach this node's replicas, once it has joined a cluster. Absent: on the address
    /// from which it connects to the coordinators.
    pub serve_address: Option<SocketAddr>,
    /// Where this node's metrics are served. Absent: nowhere.
    pub metrics: Option<MetricsEndpoint>,
    /// Called once the agent has taken over the node's runs, and then every second while its loop is not blocked: the
    /// watchdog of a service manager.
    pub notify_alive: fn(),
    /// Restarts the process in place when devices or the network appear after the start. Absent: it cannot.
    pub restart: Option<fn()>,
    /// Set where this process is the only coordinator as well.
    pub embedded_coordinator: Option<EmbeddedCoordinator>,
    /// Proves that it is the same agent that took the node's name. [`crate::run`] reads it from the data folder.
    pub(crate) agent_key: String,
}

/// Where Prometheus reads this node's devices and what its process counts.
#[derive(Debug, Clone, Copy)]
pub struct MetricsEndpoint {
    /// Loopback: it asks for no token.
    pub address: SocketAddr,
    /// What the process counts of itself, as text of Prometheus.
    pub process: fn() -> String,
}

/// The cluster's only coordinator, in the agent's own process: `platform up`.
///
/// While the process is down nobody can start its runs elsewhere, so they continue without a watchdog. After a restart
/// the coordinator waits one whole lease before it declares a node lost, so the agent's lease begins with the
/// coordinator.
#[derive(Debug, Clone, Copy)]
pub struct EmbeddedCoordinator {
    pub(crate) lease: agent_core::Lease,
}

impl EmbeddedCoordinator {
    /// For a coordinator that starts now and grants leases of this length.
    pub fn starting_now(lease: Duration) -> Self {
        let length_us = u64::try_from(lease.as_micros()).unwrap_or(u64::MAX);
        let end_us = clock::now().boottime_us.saturating_add(length_us);
        Self {
            lease: agent_core::Lease { length_us, end_us },
        }
    }
}

impl AgentConfig {
    /// The defaults: this binary as launcher, `python3`, 20 GiB of packages, 20 environments, 1 GiB of log.
    pub fn new(
        coordinator_url: impl Into<String>,
        auth: impl Into<AgentAuth>,
        node: impl Into<String>,
        data_folder: impl Into<PathBuf>,
    ) -> io::Result<Self> {
        Ok(Self {
            coordinator_url: coordinator_url.into(),
            auth: auth.into(),
            node: node.into(),
            pool: "default".to_owned(),
            rack: None,
            data_folder: data_folder.into(),
            devices: DeviceSource::Auto,
            python: PathBuf::from("python3"),
            launcher: std::env::current_exe()?,
            launcher_arguments: vec![launcher::SUBCOMMAND.to_owned()],
            blob_limit_bytes: 20 << 30,
            environment_limit: 20,
            registry: None,
            log_limit_bytes: 1 << 30,
            cpu_milli: None,
            memory_mib: None,
            mps: false,
            confined: true,
            owner: None,
            containers: true,
            containers_only: false,
            binds: Binds::default(),
            serve_address: None,
            metrics: None,
            notify_alive: || (),
            restart: None,
            embedded_coordinator: None,
            agent_key: String::new(),
        })
    }
}

impl Coordinators for AgentConfig {
    fn urls(&self) -> String {
        match &self.auth {
            AgentAuth::Token(_) => self.coordinator_url.clone(),
            AgentAuth::Certificate(membership) => membership.urls(),
        }
    }

    fn ca_certificate(&self) -> Option<String> {
        match &self.auth {
            AgentAuth::Token(_) => None,
            AgentAuth::Certificate(membership) => Some(membership.ca_certificate()),
        }
    }
}

/// Why an agent cannot go on.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// Its folder cannot be used.
    #[error("{}: {error}", path.display())]
    Storage {
        /// Where.
        path: PathBuf,
        /// What the disk said.
        error: io::Error,
    },
    /// Another agent works in the folder.
    #[error("another agent uses {}; stop it, or give this one another data folder", .0.display())]
    InUse(PathBuf),
    /// The coordinator's address or the token is malformed.
    #[error("coordinator {url:?}: {reason}")]
    Coordinator {
        /// As given.
        url: String,
        /// What is wrong.
        reason: String,
    },
    /// The runs of the previous agent cannot be taken over.
    #[error("failed to adopt the runs on this node: {0}")]
    Adoption(LaunchFailure),
}
