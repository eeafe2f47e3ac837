//! The command line: what `platform` is told to do. The flags of each command stand with the command.

use crate::commands::access::{Login, Tokens};
use crate::commands::adoption::Adoption;
use crate::commands::approvals::Approvals;
use crate::commands::artifacts::Artifacts;
use crate::commands::audit::Audit;
use crate::commands::budgets::Budgets;
use crate::commands::calendar::Calendar;
use crate::commands::cluster::Cluster;
use crate::commands::cost::Cost;
use crate::commands::decisions::Decisions;
use crate::commands::deployments::{Deployments, deploy::Deploy};
use crate::commands::enter::{Exec, PortForward};
use crate::commands::friction::Friction;
use crate::commands::help::Help;
use crate::commands::import::Import;
use crate::commands::invitation::Invite;
use crate::commands::models::Models;
use crate::commands::new::New;
use crate::commands::nodes::Nodes;
use crate::commands::notifications::Notifications;
use crate::commands::open::Open;
use crate::commands::people::People;
use crate::commands::pipelines::Pipelines;
use crate::commands::policy::Policy;
use crate::commands::pools::Pools;
use crate::commands::predict::{Label, Predict};
use crate::commands::quotas::Quotas;
use crate::commands::run::args::RunArgs;
use crate::commands::runs::{self, Runs, cancel::Cancel, logs::Logs};
use crate::commands::schedule::ScheduleArgs;
use crate::commands::secrets::Secrets;
use crate::commands::serve::{args::Service, launcher::Launcher, up::Up};
use crate::commands::settings::CheckSettings;
use crate::commands::sign_on::SignOn;
use crate::commands::simulate::Simulate;
use crate::commands::start::Start;
use crate::commands::sync::Sync;
use crate::commands::templates::Templates;
use crate::commands::tenants::Tenants;
use crate::global::Global;
use clap::{Args, Parser, Subcommand};

const AFTER: &str = "\
Start here:
  platform up                               everything on this machine, no GPU needed: add --devices 2xA100-80G
  platform start                            a first model behind a URL, step by step
  platform run train.py                     run a script on a GPU, watch it, get its exit code
  platform ps                               what runs and what waits
  platform deploy NAME --production         serve a model that a run has registered
  platform cost --by team                   what it cost
  platform help \"how do I ...\"              search the docs

`platform COMMAND --help` has examples. Every command takes --json.";

/// Run machine learning on your own GPUs: submit, watch, register, and see what it cost.
#[derive(Debug, Parser)]
#[command(
    name = "platform",
    version,
    after_help = AFTER,
    max_term_width = 100,
    subcommand_required = true,
    arg_required_else_help = true,
    disable_help_subcommand = true
)]
pub struct Cli {
    /// Flags of every command.
    #[command(flatten)]
    pub global: Global,
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Lead a newcomer to a first model behind a URL, step by step
    Start(Start),
    /// Start a project from a template: code, sample data and tests that work at once
    New(New),
    /// Which templates there are; check your company's own
    #[command(subcommand)]
    Templates(Templates),
    /// Run a script, a notebook or a command on the platform, and watch it
    Run(Box<RunArgs>),
    /// List, show, follow, cancel, explain, compare or wait for runs
    #[command(subcommand)]
    Runs(Runs),
    /// What runs and what waits (short for `runs list`)
    Ps(runs::List),
    /// Print or follow the log of a run (short for `runs logs`)
    Logs(Logs),
    /// Stop runs (short for `runs cancel`)
    Stop(Cancel),
    /// Start a shell or a command beside a live run, as the run sees its machine
    Exec(Exec),
    /// Reach a port of a live run from here: a notebook, TensorBoard
    PortForward(PortForward),
    /// Python functions whose steps are runs: run, list, show, stop
    #[command(subcommand)]
    Pipelines(Pipelines),
    /// Have a pipeline or a script start by itself: at times, on new data, on an alert
    Schedule(Box<ScheduleArgs>),
    /// Registered models and their versions; import, diff and compare them
    #[command(subcommand)]
    Models(Models),
    /// Serve a registered model: try it, stage it, and bring it into production
    Deploy(Deploy),
    /// What is served: show, scale, promote, roll back, stop
    #[command(subcommand)]
    Deployments(Deployments),
    /// Ask a served model
    Predict(Predict),
    /// Send true labels to a served classifier, which measures its live accuracy by them
    Label(Label),
    /// Models that drift or have lost accuracy, and schedules that have paused themselves
    Alerts,
    /// Get news by chat, e-mail or webhook: runs that end, budgets, approvals, drift, nodes
    #[command(subcommand)]
    Notifications(Notifications),
    /// Releases that want a second person's word
    #[command(subcommand)]
    Approvals(Approvals),
    /// Files that runs have kept
    #[command(subcommand)]
    Artifacts(Artifacts),
    /// What was spent, by team, project, user, model, tenant, run or month; files for finance
    Cost(Cost),
    /// How much of the GPUs' time is runs of the platform, and who uses them beside it
    Adoption(Adoption),
    /// The engineers whom the adoption report counts, and what is kept of you
    #[command(subcommand)]
    People(People),
    /// Send what was tracked while no server was there
    Sync(Sync),
    /// Search the docs, or ask the platform team
    Help(Help),
    /// Office hours, tips, workshops and other events of the platform team
    #[command(subcommand)]
    Calendar(Calendar),
    /// What gets in people's way, by cause, and what they did next
    Friction(Friction),

    /// Start everything on this machine: coordinator, agent and store in one process
    Up(Up),
    /// Coordinator, agent or gateway alone.
    #[command(flatten)]
    Service(Service),
    /// The small process that holds workloads while an agent restarts
    #[command(hide = true)]
    Launcher(Launcher),
    /// Say whether a service could start with a settings file, before it is told to take it
    #[command(hide = true)]
    CheckSettings(CheckSettings),

    /// The coordinators: who leads, who joins, who goes, and backups of what they hold
    #[command(subcommand)]
    Cluster(Cluster),
    /// The machines, their devices, and taking them out of use
    #[command(subcommand)]
    Nodes(Nodes),
    /// Sets of like nodes
    #[command(subcommand)]
    Pools(Pools),
    /// Owners of quota
    #[command(subcommand)]
    Tenants(Tenants),
    /// How many GPUs each tenant is guaranteed in each pool
    #[command(subcommand)]
    Quotas(Quotas),
    /// What tenants and projects may spend, and when that stops new runs
    #[command(subcommand)]
    Budgets(Budgets),
    /// What runs may read and nobody may see: tokens, keys
    #[command(subcommand)]
    Secrets(Secrets),
    /// Required cost tags, GPU-memory caps and prices
    #[command(subcommand)]
    Policy(Policy),

    /// Who changed what, and whether the telling was changed afterwards
    #[command(subcommand)]
    Audit(Audit),
    /// What the scheduler and admission decided, and whether they would again
    #[command(subcommand)]
    Decisions(Decisions),
    /// Replay this platform's history, or traces, through its own scheduler
    Simulate(Simulate),

    /// Bring runs and models of another tracking server here
    #[command(subcommand)]
    Import(Import),
    /// Open the console in the browser, logged in
    Open(Open),
    /// Who the token belongs to and which platform answers
    Whoami,
    /// Log in to a platform, by its sign-on provider or with a token
    Login(Login),
    /// Print a link by which people join your team
    Invite(Invite),
    /// Forget the platform and the token
    Logout,
    /// Create, list and revoke tokens
    #[command(subcommand)]
    Tokens(Tokens),
    /// Let people log in through your company's identity provider
    #[command(subcommand)]
    SignOn(SignOn),

    /// Print the completion script of a shell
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

/// `platform completion`.
#[derive(Debug, Args)]
#[command(after_help = COMPLETION_EXAMPLES)]
pub struct Completion {
    /// Shell
    #[arg(value_name = "SHELL")]
    pub shell: clap_complete::Shell,
}
