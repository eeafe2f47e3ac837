//! Top-level command-line definition. Each command's flags are defined in its own module.

use crate::help::Help;
use crate::local::import::Import;
use crate::local::sync::Sync;
use crate::overview;
use crate::server::{CheckSettings, Cluster, Demo, Launcher, Service, Simulate, Up};
use clap::{Args, CommandFactory, Parser, Subcommand};
use cli_client::Global;
use cli_commands::access::audit::Audit;
use cli_commands::access::invitation::Invite;
use cli_commands::access::login::Login;
use cli_commands::access::open::Open;
use cli_commands::access::secrets::Secrets;
use cli_commands::access::sso::Sso;
use cli_commands::access::tokens::Tokens;
use cli_commands::cluster::nodes::Nodes;
use cli_commands::cluster::policy::Policy;
use cli_commands::cluster::pools::Pools;
use cli_commands::cluster::quotas::Quotas;
use cli_commands::cluster::reservations::Reservations;
use cli_commands::cluster::settings::Settings;
use cli_commands::cluster::tenants::Tenants;
use cli_commands::cluster::volumes::Volumes;
use cli_commands::costs::budgets::Budgets;
use cli_commands::costs::cost::Cost;
use cli_commands::data::Data;
use cli_commands::pipelines::Pipelines;
use cli_commands::pipelines::schedule::ScheduleArgs;
use cli_commands::projects::new::New;
use cli_commands::projects::start::Start;
use cli_commands::projects::templates::Templates;
use cli_commands::runs::Runs;
use cli_commands::runs::artifacts::Artifacts;
use cli_commands::runs::cancel::Cancel;
use cli_commands::runs::decisions::Decisions;
use cli_commands::runs::exec::{Exec, PortForward};
use cli_commands::runs::list::List;
use cli_commands::runs::logs::Logs;
use cli_commands::runs::rerun::Rerun;
use cli_commands::runs::submit::args::RunArgs;
use cli_commands::serving::approvals::Approvals;
use cli_commands::serving::args::Deploy;
use cli_commands::serving::deployments::Deployments;
use cli_commands::serving::predict::{Label, Predict};
use cli_commands::storage::Storage;
use cli_commands::support::adoption::Adoption;
use cli_commands::support::calendar::Calendar;
use cli_commands::support::friction::Friction;
use cli_commands::support::notifications::Notifications;
use cli_commands::support::people::People;
use cli_commands::tracking::models::Models;
use cli_commands::workspaces::Dev;

const AFTER_HELP: &str = "\
Examples:
  platform up --devices 2xA100-80G    # start with simulated GPUs
  platform start                      # train and deploy a first model
  platform run train.py               # run a script on a GPU
  platform deploy NAME --production   # serve a registered model
  platform cost --by team             # see what it cost
  platform help \"how do I ...\"        # search the docs

Run `platform COMMAND --help` for the options and examples of a command.";

/// Train and serve machine-learning models on your own GPUs, and track the cost.
#[derive(Debug, Parser)]
#[command(
    name = "platform",
    version,
    after_help = AFTER_HELP,
    max_term_width = 80,
    subcommand_required = true,
    arg_required_else_help = true,
    disable_help_subcommand = true
)]
pub struct Cli {
    /// Global options.
    #[command(flatten)]
    pub global: Global,
    /// Subcommand to run.
    #[command(subcommand)]
    pub command: Command,
}

pub fn definition() -> clap::Command {
    overview::with_groups(crate::tenant_choice::with_flag(Cli::command()))
}

/// Top-level subcommands. Each visible one also needs a group in `overview/mod.rs`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Train and deploy a first model, step by step
    Start(Start),
    /// Create a project from a template
    New(New),
    /// List and check project templates
    #[command(subcommand)]
    Templates(Templates),
    /// Run a script, notebook or command and follow its output
    Run(Box<RunArgs>),
    /// Repeat a run with the same code and packages
    Rerun(Box<Rerun>),
    /// Start a workspace with Jupyter or VS Code
    Dev(Box<Dev>),
    /// List, inspect, compare and cancel runs
    #[command(subcommand)]
    Runs(Runs),
    /// List runs (short for `runs list`)
    Ps(List),
    /// Print or follow a run's log (short for `runs logs`)
    Logs(Logs),
    /// Cancel runs (short for `runs cancel`)
    Stop(Cancel),
    /// Open a shell or run a command inside a running run
    Exec(Exec),
    /// Forward a local port to a running run
    PortForward(PortForward),
    /// Open a shell in a workspace, or set up SSH for editors
    Ssh(cli_ssh::Ssh),
    /// Run and inspect Python pipelines
    #[command(subcommand)]
    Pipelines(Pipelines),
    /// Run a pipeline or script on a schedule or trigger
    Schedule(Box<ScheduleArgs>),
    /// List, import and compare registered models
    #[command(subcommand)]
    Models(Models),
    /// Deploy a registered model, a language model or any command
    Deploy(Box<Deploy>),
    /// Inspect, scale, promote and roll back deployments
    #[command(subcommand)]
    Deployments(Deployments),
    /// Query a deployed model, or score a file in a run
    Predict(Predict),
    /// Send true labels to measure a classifier's live accuracy
    Label(Label),
    /// List outages, drift, accuracy drops and paused schedules
    Alerts,
    /// Manage chat, e-mail and webhook notifications
    #[command(subcommand)]
    Notifications(Notifications),
    /// Approve or deny releases
    #[command(subcommand)]
    Approvals(Approvals),
    /// List and download the artifacts of a run
    #[command(subcommand)]
    Artifacts(Artifacts),
    /// Report and export costs by team, project, user or run
    Cost(Cost),
    /// Report platform adoption and off-platform GPU use
    Adoption(Adoption),
    /// Manage people and the tenants that they belong to
    #[command(subcommand)]
    People(People),
    /// Upload tracking data that was recorded offline
    Sync(Sync),
    /// Search the docs, or ask the platform team
    Help(Help),
    /// List and manage office hours, workshops and other events
    #[command(subcommand)]
    Calendar(Calendar),
    /// Report the errors and obstacles that users run into
    Friction(Friction),

    /// Start the whole platform on this machine
    Up(Up),
    /// Explore the platform with a sample company
    Demo(Demo),
    /// A standalone coordinator, agent or gateway.
    #[command(flatten)]
    Service(Service),
    /// Supervise workloads while the agent restarts
    #[command(hide = true)]
    Launcher(Launcher),
    /// Validate the settings file of a service
    #[command(hide = true)]
    CheckSettings(CheckSettings),

    /// Manage coordinators, join tokens and backups
    #[cfg_attr(feature = "server", command(subcommand))]
    Cluster(Cluster),
    /// Inspect, cordon and drain nodes
    #[command(subcommand)]
    Nodes(Nodes),
    /// Manage node pools
    #[command(subcommand)]
    Pools(Pools),
    /// Reserve nodes or GPUs for maintenance or a deadline
    #[command(subcommand)]
    Reservations(Reservations),
    /// Manage shared file systems that runs attach
    #[command(subcommand)]
    Volumes(Volumes),
    /// Export and apply settings as a file
    #[command(subcommand)]
    Settings(Settings),
    /// Show, free and move stored data
    #[command(subcommand)]
    Storage(Storage),
    /// Manage tenants
    #[command(subcommand)]
    Tenants(Tenants),
    /// Show and set the GPU quotas of tenants
    #[command(subcommand)]
    Quotas(Quotas),
    /// Manage spending limits for tenants and projects
    #[command(subcommand)]
    Budgets(Budgets),
    /// Register, list and delete data sets
    Data(Data),
    /// Manage the secrets that runs can read
    #[command(subcommand)]
    Secrets(Secrets),
    /// Show and set required tags, GPU memory caps and prices
    #[command(subcommand)]
    Policy(Policy),

    /// Show and verify the audit log
    #[command(subcommand)]
    Audit(Audit),
    /// List and replay scheduling and admission decisions
    #[command(subcommand)]
    Decisions(Decisions),
    /// Simulate the scheduler on past runs or on a trace
    Simulate(Simulate),

    /// Import runs from MLflow, TensorBoard or W&B
    #[command(subcommand)]
    Import(Import),
    /// Open the web console in a browser
    Open(Open),
    /// Show the current user and server
    Whoami,
    /// Log in with single sign-on, an invitation or a token
    Login(Login),
    /// Create an invitation link for your team
    Invite(Invite),
    /// Remove the stored server address and token
    Logout,
    /// Create, list, renew and revoke API tokens
    #[command(subcommand)]
    Tokens(Tokens),
    /// Configure single sign-on (OpenID Connect)
    #[command(subcommand, name = "sso", alias = "sign-on")]
    SignOn(Sso),

    /// Print a shell completion script
    Completion(Completion),
    /// Print docs/reference/cli.md
    #[command(hide = true)]
    Reference {
        /// Print docs/reference/http.md
        #[arg(long)]
        http: bool,
    },
}

const COMPLETION_EXAMPLES: &str = "\
Examples:
  platform completion bash > ~/.local/share/bash-completion/completions/platform
  platform completion zsh > ~/.zfunc/_platform
  platform completion fish > ~/.config/fish/completions/platform.fish";

/// Arguments of `platform completion`.
#[derive(Debug, Args)]
#[command(after_help = COMPLETION_EXAMPLES)]
pub struct Completion {
    /// Shell
    #[arg(value_name = "SHELL")]
    pub shell: clap_complete::Shell,
}
