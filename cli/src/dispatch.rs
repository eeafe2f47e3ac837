//! Dispatches each command to its handler on a suitable Tokio runtime.

use crate::args::{Command, definition};
use crate::local::{import, sync};
use crate::runtime::run;
use crate::server::{self, ServerCommand as _};
use crate::tenant_choice::TenantChoice;
use crate::{completion, help};
use cli_client::Global;
use cli_commands::access::{audit, invitation, login, open, secrets, sso, tokens};
use cli_commands::cluster::{
    nodes, policy, pools, quotas, reservations, settings, tenants, volumes,
};
use cli_commands::costs::{budgets, cost};
use cli_commands::pipelines::{self, schedule};
use cli_commands::projects::{new, start, templates};
use cli_commands::runs::list::list;
use cli_commands::runs::{self, artifacts, cancel, decisions, exec, logs, rerun, submit};
use cli_commands::serving::{approvals, deploy, deployments, predict};
use cli_commands::support::{adoption, alerts, calendar, friction, notifications, people};
use cli_commands::tracking::models;
use cli_commands::{data, storage, workspaces};
use cli_output::Printer;
use cli_output::failure::Outcome;

pub fn dispatch(
    printer: &Printer,
    global: Global,
    tenant: Option<TenantChoice>,
    command: Command,
) -> Outcome {
    let mut global = global.with_token(printer)?;
    let mut printer = printer.clone();
    if let Some(tenant) = tenant {
        tenant.apply(&mut global)?;
        let credential = global.token.as_deref().unwrap_or_default();
        if let (_, Some(name)) = platform_proto::http::split_credential(credential) {
            printer.tenant_flag = format!(" --tenant {name}");
        }
    }

    let printer = &printer;
    let global = &global;
    let client = || global.client();
    match command {
        Command::Start(args) => run(start::run(global, printer, args)),
        Command::Templates(verb) => run(templates::run(global, printer, verb)),
        Command::New(args) => run(new::run(global, printer, args, cfg!(feature = "server"))),
        Command::Run(args) if args.dev => server::run_locally(printer, *args),
        Command::Run(args) => run(submit::run(global, printer, *args)),
        Command::Rerun(args) => run(rerun::run(&client()?, printer, *args)),
        Command::Dev(args) => run(workspaces::run(&client()?, printer, *args)),
        Command::Runs(verb) => run(runs::run(&client()?, printer, verb)),
        Command::Ps(args) => run(list(&client()?, printer, args)),
        Command::Logs(args) => run(logs::run(&client()?, printer, args)),
        Command::Stop(args) => run(cancel::run(&client()?, printer, args)),
        Command::Exec(args) => run(exec::exec(&client()?, printer, args)),
        Command::PortForward(args) => run(exec::port_forward(&client()?, printer, args)),
        Command::Ssh(args) => run(cli_ssh::run(global, printer, args)),
        Command::Pipelines(pipelines::Pipelines::Run(mut args)) if args.dev => {
            args.pipeline.is_required = true;
            server::run_locally(printer, *args)
        }
        Command::Pipelines(verb) => run(pipelines::run(global, printer, verb)),
        Command::Schedule(args) => run(schedule::run(global, printer, *args)),
        Command::Models(verb) => run(models::run(global, printer, verb)),
        Command::Deploy(args) => run(deploy::run(&client()?, printer, *args)),
        Command::Deployments(verb) => run(deployments::run(&client()?, printer, verb)),
        Command::Predict(args) => run(predict::predict(global, printer, args)),
        Command::Label(args) => run(predict::label(global, printer, args)),
        Command::Alerts => run(alerts::list(&client()?, printer)),
        Command::Approvals(verb) => run(approvals::run(&client()?, printer, verb)),
        Command::Artifacts(verb) => run(artifacts::run(&client()?, printer, verb)),
        Command::Cost(args) => run(cost::report(&client()?, printer, args)),
        Command::Adoption(args) => run(adoption::run(&client()?, printer, args)),
        Command::People(verb) => run(people::run(&client()?, printer, verb)),
        Command::Sync(args) => run(sync::run(global, printer, args)),
        Command::Help(args) => run(help::run(global, printer, args, definition())),
        Command::Calendar(verb) => run(calendar::run(&client()?, printer, verb)),
        Command::Friction(args) => run(friction::run(&client()?, printer, args)),

        Command::Demo(args) => args.run(global, printer),
        Command::Up(args) => args.run(global, printer),
        Command::Service(args) => args.run(global, printer),
        Command::Launcher(args) => args.run(global, printer),
        Command::CheckSettings(args) => args.run(global, printer),

        Command::Cluster(verb) => verb.run(global, printer),
        Command::Nodes(verb) => run(nodes::run(&client()?, printer, verb)),
        Command::Storage(verb) => run(storage::run(&client()?, printer, verb)),
        Command::Pools(verb) => run(pools::run(&client()?, printer, verb)),
        Command::Reservations(verb) => run(reservations::run(&client()?, printer, verb)),
        Command::Volumes(verb) => run(volumes::run(&client()?, printer, verb)),
        Command::Settings(verb) => run(settings::run(&client()?, printer, verb)),
        Command::Tenants(verb) => run(tenants::run(&client()?, printer, verb)),
        Command::Quotas(verb) => run(quotas::run(&client()?, printer, verb)),
        Command::Budgets(verb) => run(budgets::run(&client()?, printer, verb)),
        Command::Notifications(verb) => run(notifications::run(&client()?, printer, verb)),
        Command::Data(args) => run(data::run(&client()?, printer, args)),
        Command::Secrets(verb) => run(secrets::run(&client()?, printer, verb)),
        Command::Policy(verb) => run(policy::run(&client()?, printer, verb)),

        Command::Audit(verb) => run(audit::run(&client()?, printer, verb)),
        Command::Decisions(verb) => run(decisions::run(&client()?, printer, verb)),
        Command::Simulate(args) => args.run(global, printer),

        Command::Import(verb) => run(import::run(global, printer, verb)),
        Command::Open(args) => run(open::run(&client()?, printer, args)),
        Command::Whoami => run(login::whoami(&client()?, printer)),
        Command::Login(args) => run(login::login(global, printer, args)),
        Command::Invite(args) => run(invitation::create(&client()?, printer, args)),
        Command::Logout => run(login::logout(printer)),
        Command::Tokens(verb) => run(tokens::run(&client()?, printer, verb)),
        Command::SignOn(verb) => run(sso::run(&client()?, printer, verb)),

        Command::Completion(args) => completion::run(printer, &args),
        Command::Reference { http } => completion::print_reference(printer, http),
    }
}
