//! Which function does which command, and the runtime that it needs.

use crate::args::{Command, definition};
use crate::local::{dev, import, sync};
use crate::{completion, help, simulate};
use cli_client::Global;
use cli_commands::access::{audit, invitation, login, open, secrets, sso, tokens};
use cli_commands::cluster::{nodes, policy, pools, quotas, tenants};
use cli_commands::costs::{budgets, cost};
use cli_commands::pipelines::{self, schedule};
use cli_commands::projects::{new, start, templates};
use cli_commands::runs::list::list;
use cli_commands::runs::{self, artifacts, cancel, decisions, exec, logs, rerun, submit};
use cli_commands::serving::{approvals, deploy, deployments, predict};
use cli_commands::support::{adoption, alerts, calendar, friction, notifications, people};
use cli_commands::tracking::models;
use cli_daemon::args::{Agent, AgentVerb, Service};
use cli_daemon::services::{agent, coordinator, gateway, launcher, up};
use cli_daemon::{cluster, doctor, install, settings};
use cli_output::Printer;
use cli_output::failure::{Failure, Outcome};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::pin::{Pin, pin};
use std::time::Duration;

/// Does what the command line says.
pub fn dispatch(printer: &Printer, global: Global, command: Command) -> Outcome {
    let global = &global.with_token(printer)?;
    let client = || global.client();
    match command {
        Command::Start(args) => ask(start::run(global, printer, args)),
        Command::Templates(verb) => ask(templates::run(global, printer, verb)),
        Command::New(args) => ask(new::run(global, printer, args)),
        Command::Run(args) if args.dev => ask(dev::run(printer, *args)),
        Command::Run(args) => ask(submit::run(global, printer, *args)),
        Command::Rerun(args) => ask(rerun::run(&client()?, printer, *args)),
        Command::Runs(verb) => ask(runs::run(&client()?, printer, verb)),
        Command::Ps(args) => ask(list(&client()?, printer, args)),
        Command::Logs(args) => ask(logs::run(&client()?, printer, args)),
        Command::Stop(args) => ask(cancel::run(&client()?, printer, args)),
        Command::Exec(args) => ask(exec::exec(&client()?, printer, args)),
        Command::PortForward(args) => ask(exec::port_forward(&client()?, printer, args)),
        Command::Pipelines(pipelines::Pipelines::Run(mut args)) if args.dev => {
            args.pipeline.is_required = true;
            ask(dev::run(printer, *args))
        }
        Command::Pipelines(verb) => ask(pipelines::run(global, printer, verb)),
        Command::Schedule(args) => ask(schedule::run(global, printer, *args)),
        Command::Models(verb) => ask(models::run(global, printer, verb)),
        Command::Deploy(args) => ask(deploy::run(&client()?, printer, args)),
        Command::Deployments(verb) => ask(deployments::run(&client()?, printer, verb)),
        Command::Predict(args) => ask(predict::predict(global, printer, args)),
        Command::Label(args) => ask(predict::label(global, printer, args)),
        Command::Alerts => ask(alerts::list(&client()?, printer)),
        Command::Approvals(verb) => ask(approvals::run(&client()?, printer, verb)),
        Command::Artifacts(verb) => ask(artifacts::run(&client()?, printer, verb)),
        Command::Cost(args) => ask(cost::report(&client()?, printer, args)),
        Command::Adoption(args) => ask(adoption::run(&client()?, printer, args)),
        Command::People(verb) => ask(people::run(&client()?, printer, verb)),
        Command::Sync(args) => ask(sync::run(global, printer, args)),
        Command::Help(args) => ask(help::run(global, printer, args, definition())),
        Command::Calendar(verb) => ask(calendar::run(&client()?, printer, verb)),
        Command::Friction(args) => ask(friction::run(&client()?, printer, args)),

        Command::Up(args) => serve(up::run(printer, args)),
        Command::Service(Service::Coordinator(args)) => {
            serve(coordinator::run(global, printer, args))
        }
        Command::Service(Service::Agent(Agent {
            verb: Some(verb), ..
        })) => match verb {
            AgentVerb::Install(args) => ask(install::run(global, printer, *args)),
            AgentVerb::Doctor(args) => ask(doctor::run(global, printer, args)),
        },
        Command::Service(Service::Agent(args)) => serve(agent::run(global, printer, args)),
        Command::Service(Service::Gateway(args)) => serve(gateway::run(global, printer, args)),
        Command::Launcher(args) => launcher::run(&args),
        Command::CheckSettings(args) => settings::run(&args),

        Command::Cluster(verb) => ask(cluster::run(global, printer, verb)),
        Command::Nodes(verb) => ask(nodes::run(&client()?, printer, verb)),
        Command::Pools(verb) => ask(pools::run(&client()?, printer, verb)),
        Command::Tenants(verb) => ask(tenants::run(&client()?, printer, verb)),
        Command::Quotas(verb) => ask(quotas::run(&client()?, printer, verb)),
        Command::Budgets(verb) => ask(budgets::run(&client()?, printer, verb)),
        Command::Notifications(verb) => ask(notifications::run(&client()?, printer, verb)),
        Command::Secrets(verb) => ask(secrets::run(&client()?, printer, verb)),
        Command::Policy(verb) => ask(policy::run(&client()?, printer, verb)),

        Command::Audit(verb) => ask(audit::run(&client()?, printer, verb)),
        Command::Decisions(verb) => ask(decisions::run(&client()?, printer, verb)),
        Command::Simulate(args) => ask(simulate::run(global, printer, args)),

        Command::Import(verb) => ask(import::run(&client()?, printer, verb)),
        Command::Open(args) => ask(open::run(&client()?, printer, args)),
        Command::Whoami => ask(login::whoami(&client()?, printer)),
        Command::Login(args) => ask(login::login(global, printer, args)),
        Command::Invite(args) => ask(invitation::create(&client()?, printer, args)),
        Command::Logout => ask(login::logout(printer)),
        Command::Tokens(verb) => ask(tokens::run(&client()?, printer, verb)),
        Command::SignOn(verb) => ask(sso::run(&client()?, printer, verb)),

        Command::Completion(args) => completion::run(printer, &args),
        Command::Reference { http } => completion::print_reference(printer, http),
    }
}

/// Runs a command of a client: one conversation needs one thread.
fn ask(doing: impl Future<Output = Outcome>) -> Outcome {
    finish(tokio::runtime::Builder::new_current_thread(), pin!(doing))
}

/// Runs a server, which wants every core.
fn serve(doing: impl Future<Output = Outcome>) -> Outcome {
    open_more_files();
    finish(tokio::runtime::Builder::new_multi_thread(), pin!(doing))
}

/// A stack overflow aborts the process. Tests run the request handlers on 2 MiB, so this leaves a wide margin.
const STACK_BYTES: usize = 8 << 20;

/// How long blocking threads may go on once the command has ended.
const LEFT_BEHIND_AFTER: Duration = Duration::from_secs(5);

/// Raises the limit on open files: each connection is one, and the usual limit is too low for a hundred callers.
fn open_more_files() {
    let limit = getrlimit(Resource::Nofile);
    let most = Rlimit {
        current: limit.maximum,
        ..limit
    };
    // Where that is refused it serves as many as it may.
    let _ = setrlimit(Resource::Nofile, most);
}

/// Runs a future to its end. It comes by a pointer because the runtime's loop would else be compiled for each command.
fn finish(
    mut runtime: tokio::runtime::Builder,
    doing: Pin<&mut dyn Future<Output = Outcome>>,
) -> Outcome {
    let runtime = runtime
        .thread_stack_size(STACK_BYTES)
        .enable_all()
        .build()
        .map_err(|error| Failure::error(format!("cannot start: {error}")))?;
    let outcome = runtime.block_on(doing);
    // A thread that waits for a driver which hangs would never end.
    runtime.shutdown_timeout(LEFT_BEHIND_AFTER);
    outcome
}
