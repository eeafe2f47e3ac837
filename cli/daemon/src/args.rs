//! Flags of the processes that read settings files: `coordinator`, `agent`, `gateway`. They stand apart from the
//! commands because a running process reads them again when its settings change.

use agent_runtime::binds::Bind;
use clap::{Args, Subcommand, ValueEnum};
use cli_client::parse::{self, duration};
use cli_output::failure::Failure;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;
use toml::Table;

/// The processes that read settings files.
#[derive(Debug, Subcommand)]
pub enum Service {
    /// Start a coordinator, standalone or as part of a cluster
    Coordinator(Coordinator),
    /// Start, install or check the agent of this node
    Agent(Agent),
    /// Start a gateway that routes requests to model replicas
    Gateway(Gateway),
}

/// How a process that stays writes its own log, to standard error.
#[derive(Debug, Clone, Args)]
pub struct LoggingArgs {
    /// What to log: error, warn, info, debug, or a filter like coordinator=debug
    #[arg(
        long,
        value_name = "FILTER",
        env = "PLATFORM_LOG",
        hide_env_values = true,
        default_value = "warn"
    )]
    pub log: String,
    /// How to log
    #[arg(long, value_name = "FORMAT", default_value = "text")]
    pub log_format: LogFormat,
}

/// How to log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// For people.
    Text,
    /// One JSON object a line.
    Json,
}

/// What a node says of itself.
#[derive(Debug, Args)]
pub struct NodeArgs {
    /// Simulated devices: 8xA100-80G, 4xA100-80G,4xT4, or 8xA100-80G/4 in NVLink islands of 4 [default:
    /// the machine's own]
    #[arg(long, value_name = "NxMODEL", value_delimiter = ',')]
    pub devices: Vec<String>,
    /// Where simulated devices read how much they are used, for trials: a JSON file such as
    /// {"0": {"used_percent": 0, "memory_used_mib": 300}}, by index
    #[arg(long, value_name = "FILE", requires = "devices")]
    pub simulated_readings: Option<PathBuf>,
    /// Name of this node [default: the one by which it has joined a cluster, or the host name]
    #[arg(long, value_name = "NAME")]
    pub node: Option<String>,
    /// Pool of this node [default: default]
    #[arg(long, value_name = "POOL")]
    pub pool: Option<String>,
    /// Rack of this node: gangs keep to few racks
    #[arg(long, value_name = "NAME")]
    pub rack: Option<String>,
    /// Registry for the images that are built for runs: other nodes pull what one has built. Without one each
    /// node builds its own
    #[arg(
        long,
        value_name = "HOST/PREFIX",
        env = "PLATFORM_REGISTRY",
        hide_env_values = true,
        value_parser = parse::registry
    )]
    pub registry: Option<String>,
    /// Take no runs without an image: they are processes of the agent's own user here, which for its service is root
    #[arg(long)]
    pub containers_only: bool,
    /// Let runs without an image open all that this user may, the platform's own tokens included. For runs that mount file
    /// systems themselves, as apptainer does: nothing else needs it
    #[arg(long)]
    pub unconfined: bool,
    /// Have NVIDIA's MPS hold runs that share a GPU to their part of it; an error of one without a container may end
    /// others like it
    #[arg(long)]
    pub mps: bool,
    /// Folder of this node that runs with an image see, at the same path: a data set. Read-only, or with :rw behind it
    /// also to write; repeatable
    #[arg(long, value_name = "DIR", value_delimiter = ',')]
    pub bind: Vec<Bind>,
    /// Address, loopback only, on which Prometheus reads this node's devices at /metrics, under the names of DCGM's
    /// exporter [default: none]
    #[arg(long, value_name = "ADDR:PORT")]
    pub metrics: Option<SocketAddr>,
}

impl NodeArgs {
    /// What was given, by the keys of a settings file.
    pub fn settings(&self) -> Table {
        let binds: Vec<String> = self.bind.iter().map(Bind::to_string).collect();
        let readings = self.simulated_readings.as_ref();
        let values = [
            ("node", self.node.clone()),
            ("pool", self.pool.clone()),
            ("rack", self.rack.clone()),
            ("registry", self.registry.clone()),
            ("metrics", self.metrics.map(|address| address.to_string())),
            ("devices", comma_separated(&self.devices)),
            ("bind", comma_separated(&binds)),
            (
                "simulated_readings",
                readings.map(|path| path.display().to_string()),
            ),
        ];
        let values = values.into_iter();
        let values = values.filter_map(|(key, text)| Some((key.to_owned(), text?.into())));
        let switches = [
            ("containers_only", self.containers_only),
            ("unconfined", self.unconfined),
            ("mps", self.mps),
        ];
        let enabled = switches.into_iter().filter(|(_, is_on)| *is_on);
        values
            .chain(enabled.map(|(key, _)| (key.to_owned(), true.into())))
            .collect()
    }
}

fn comma_separated(values: &[String]) -> Option<String> {
    (!values.is_empty()).then(|| values.join(","))
}

const COORDINATOR_EXAMPLES: &str = "\
Examples:
  # a standalone coordinator
  platform coordinator

  # the first coordinator of a cluster
  platform coordinator init --address one:7477

  # an additional one; prompts for a join token
  platform coordinator join one:7477 --token-file - --address two:7477

After `init` or `join`, restart it with plain `platform coordinator`.";

/// `platform coordinator`.
#[derive(Debug, Args)]
#[command(after_help = COORDINATOR_EXAMPLES, args_override_self = true)]
pub struct Coordinator {
    /// Begin or join a cluster first.
    #[command(subcommand)]
    pub first: Option<Bootstrap>,
    /// Settings in a TOML file: its keys are the flags below, and a flag given here counts before them
    #[arg(long, global = true, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Folder for everything that is kept [default: $PLATFORM_HOME/data/coordinator]
    #[arg(long, global = true, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// PostgreSQL for experiments and books, which several coordinators may share:
    /// postgres://USER:PASSWORD@HOST/NAME. The environment keeps the password out of the process list
    /// [default: an SQLite in the data folder]
    #[arg(
        long,
        global = true,
        value_name = "URL",
        env = "PLATFORM_DATABASE",
        hide_env_values = true
    )]
    pub database: Option<String>,
    /// Address to answer on; loopback only, but for a member of a cluster; port 0 takes a free one
    /// [default: 127.0.0.1:7477, or the port of its address on every interface]
    #[arg(long, global = true, value_name = "ADDR:PORT")]
    pub listen: Option<SocketAddr>,
    /// Certificate that browsers are shown by a member of a cluster, with those up to an authority that they trust, PEM
    /// [default: one of the cluster's own authority, which no browser knows]
    #[arg(long, global = true, value_name = "FILE", requires = "key")]
    pub certificate: Option<PathBuf>,
    /// Its key, PEM
    #[arg(long, global = true, value_name = "FILE", requires = "certificate")]
    pub key: Option<PathBuf>,
    /// How long a node may be unheard before its runs are stopped there and started elsewhere: 2s to 1h
    #[arg(long, global = true, value_name = "TIME", value_parser = lease, default_value = "30s")]
    pub lease: Duration,
    /// How to log.
    #[command(flatten)]
    pub logging: LoggingArgs,
}

/// What a coordinator of a cluster does once, before it serves.
#[derive(Debug, Subcommand)]
pub enum Bootstrap {
    /// Create a cluster with this coordinator as its first member
    Init {
        /// Where the others, agents and clients will reach it
        #[arg(long, value_name = "HOST:PORT")]
        address: String,
    },
    /// Join a cluster as an additional coordinator
    ///
    /// Pass a join token from `platform cluster token` with --token or --token-file.
    Join {
        /// Any coordinator of the cluster
        #[arg(value_name = "HOST:PORT")]
        at: String,
        /// Where the others, agents and clients will reach it
        #[arg(long, value_name = "HOST:PORT")]
        address: String,
    },
}

const AGENT_EXAMPLES: &str = "\
Examples:
  # create a join token for this node
  platform cluster token --role agent --node node-7

  # prompts for the join token; later starts need none of these options
  platform agent --url https://one:7477 --join-file - --node node-7

  platform tokens create --user node-7 --role agent --quiet > agent.token
  platform agent --url http://127.0.0.1:7477 --token-file agent.token \\
      --node node-7 --data /srv/platform-agent";

/// `platform agent`.
#[derive(Debug, Args)]
#[command(after_help = AGENT_EXAMPLES, args_override_self = true, args_conflicts_with_subcommands = true)]
pub struct Agent {
    /// Make it a service, or find out what this node lacks.
    #[command(subcommand)]
    pub verb: Option<AgentCommand>,
    /// Settings in a TOML file: its keys are the flags below, and a flag given here counts before them. SIGHUP starts
    /// the agent anew with what the file says then; its runs go on
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Folder for attempts, environments and the outbox [default: $PLATFORM_HOME/data/agent]
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Join a cluster by a token for this node, from `platform cluster token`. Everybody on this machine can read it here
    /// while it holds: --join-file keeps it out of the list of processes
    #[arg(long, value_name = "TOKEN", conflicts_with = "token")]
    pub join: Option<String>,
    /// The same with the file that holds the token; `-` reads standard input, and asks on a terminal
    #[arg(long, value_name = "FILE", conflicts_with_all = ["join", "token"])]
    pub join_file: Option<PathBuf>,
    /// The node.
    #[command(flatten)]
    pub node: NodeArgs,
    /// Where gateways on other machines reach the models that this node serves, once it has joined a cluster
    /// [default: port 7481 of the address from which it reaches the coordinators]
    #[arg(long, value_name = "ADDR:PORT")]
    pub serve: Option<SocketAddr>,
    /// How to log.
    #[command(flatten)]
    pub logging: LoggingArgs,
}

/// What else an agent's command can do.
#[derive(Debug, Subcommand)]
pub enum AgentCommand {
    /// Install the agent as a systemd service that joins a cluster
    ///
    /// Installs the program, its settings and its systemd units. Running it again changes only what differs.
    Install(Box<Install>),
    /// Check this node's driver, Docker, disk, clock and connectivity
    Doctor(Doctor),
}

const INSTALL_EXAMPLES: &str = "\
Examples:
  # on any machine: create a join token
  platform cluster token --role agent --node node-7

  # prompts for the join token
  sudo platform agent install --url https://one:7477 --join-file - --node node-7

  # preview an upgrade
  sudo platform agent install --dry-run";

/// `platform agent install`.
#[derive(Debug, Args)]
#[command(after_help = INSTALL_EXAMPLES)]
pub struct Install {
    /// Join a cluster by a token for this node, from `platform cluster token`; not needed once it has joined. Everybody on
    /// this machine can read it here while it holds: --join-file keeps it out of the list of processes
    #[arg(long, value_name = "TOKEN")]
    pub join: Option<String>,
    /// The same with the file that holds the token; `-` reads standard input, and asks on a terminal
    #[arg(long, value_name = "FILE", conflicts_with = "join")]
    pub join_file: Option<PathBuf>,
    /// The node.
    #[command(flatten)]
    pub node: NodeArgs,
    /// Write settings also where there are some already: those, with what is given here
    #[arg(long)]
    pub replace: bool,
    /// Write under this folder and start nothing, to make an image of a machine
    #[arg(long, value_name = "DIR", default_value = "/")]
    pub root: PathBuf,
    /// Only say what would be done
    #[arg(long)]
    pub dry_run: bool,
}

/// `platform agent doctor`.
#[derive(Debug, Args)]
pub struct Doctor {
    /// Folder of the agent [default: $PLATFORM_HOME/data/agent, or the service's where that is installed]
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
}

const GATEWAY_EXAMPLES: &str = "\
Examples:
  # create a gateway token
  platform tokens create --user gateway-1 --role gateway --quiet > gateway.token

  platform gateway --url http://127.0.0.1:7477 --token-file gateway.token \\
      --listen 127.0.0.1:7481
  platform gateway --token-file gateway.token --listen 0.0.0.0:443 \\
      --certificate chain.pem --key key.pem

Run two gateways so that either can restart without downtime.";

/// `platform gateway`.
#[derive(Debug, Args)]
#[command(after_help = GATEWAY_EXAMPLES, args_override_self = true)]
pub struct Gateway {
    /// Settings in a TOML file: its keys are the flags below, and a flag given here counts before them
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Address to serve models on; beyond loopback only with a certificate
    #[arg(long, value_name = "ADDR:PORT", default_value = "127.0.0.1:7480")]
    pub listen: SocketAddr,
    /// SHA-256 of the cluster's authority, as `platform cluster status` prints it [default: the one that `platform
    /// login` was told here]
    #[arg(
        long = "ca-fingerprint",
        alias = "authority",
        value_name = "FINGERPRINT"
    )]
    pub authority: Option<String>,
    /// Where people reach it, as https://models.internal [default: the address that it listens on]
    #[arg(long, value_name = "URL")]
    pub public_url: Option<String>,
    /// Certificate that callers are shown, with those up to an authority that they trust, PEM
    #[arg(long, value_name = "FILE", requires = "key")]
    pub certificate: Option<PathBuf>,
    /// Its key, PEM
    #[arg(long, value_name = "FILE", requires = "certificate")]
    pub key: Option<PathBuf>,
    /// Requests that each tenant may send a second [default: as many as it likes]
    #[arg(long, value_name = "N")]
    pub requests_per_second: Option<std::num::NonZeroU32>,
    /// After the stop signal, serve on for so long: whoever spreads requests over gateways sees it leave
    #[arg(long = "shutdown-delay", alias = "linger", value_name = "TIME", value_parser = parse::duration)]
    pub linger: Option<Duration>,
    /// How to log.
    #[command(flatten)]
    pub logging: LoggingArgs,
}

/// How long an agent's lease is.
pub fn lease(text: &str) -> Result<Duration, Failure> {
    let lease = duration(text)?;
    if coordinator::LEASE_RANGE.contains(&lease) {
        return Ok(lease);
    }
    Err(Failure::usage(format!("a lease of `{text}` is out of range")).allowed("2s to 1h"))
}
