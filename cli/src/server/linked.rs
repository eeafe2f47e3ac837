//! The server commands of the full program.

use super::command::ServerCommand;
use crate::local::dev;
use crate::runtime::{block_on, run};
use crate::simulate;
use cli_client::Global;
use cli_commands::runs::submit::args::RunArgs;
use cli_daemon::args::{Agent, AgentCommand};
use cli_daemon::services::{agent, coordinator, demo, gateway, launcher, provisioner, up};
use cli_daemon::{cluster, copy, doctor, install, settings};
use cli_output::Printer;
use cli_output::failure::{Failure, Outcome};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::pin::pin;

pub use crate::simulate::Simulate;
pub use cli_daemon::args::Service;
pub use cli_daemon::cluster::Cluster;
pub use cli_daemon::services::demo::Demo;
pub use cli_daemon::services::launcher::Launcher;
pub use cli_daemon::services::up::Up;
pub use cli_daemon::settings::{CheckSettings, expand as expand_settings};

impl ServerCommand for Up {
    fn run(self, _: &Global, printer: &Printer) -> Outcome {
        serve(up::run(printer, self))
    }
}

impl ServerCommand for Demo {
    fn run(self, global: &Global, printer: &Printer) -> Outcome {
        serve(demo::run(global, printer, self))
    }
}

impl ServerCommand for Service {
    fn run(self, global: &Global, printer: &Printer) -> Outcome {
        match self {
            Self::Coordinator(args) => serve(coordinator::run(global, printer, args)),
            Self::Agent(Agent {
                verb: Some(verb), ..
            }) => match verb {
                AgentCommand::Install(args) => run(install::run(global, printer, *args)),
                AgentCommand::Doctor(args) => run(doctor::run(global, printer, args)),
                AgentCommand::CopyTo { path } => copy::run(printer, &path),
            },
            Self::Agent(args) => serve(agent::run(global, printer, args)),
            Self::Gateway(args) => serve(gateway::run(global, printer, args)),
            Self::Provisioner(args) => serve(provisioner::run(global, printer, args)),
        }
    }
}

impl ServerCommand for Launcher {
    fn run(self, _: &Global, _: &Printer) -> Outcome {
        launcher::run(&self)
    }
}

impl ServerCommand for CheckSettings {
    fn run(self, _: &Global, _: &Printer) -> Outcome {
        settings::run(&self)
    }
}

impl ServerCommand for Cluster {
    fn run(self, global: &Global, printer: &Printer) -> Outcome {
        run(cluster::run(global, printer, self))
    }
}

impl ServerCommand for Simulate {
    fn run(self, global: &Global, printer: &Printer) -> Outcome {
        run(simulate::run(global, printer, self))
    }
}

/// Runs `platform run --dev`.
pub fn run_locally(printer: &Printer, args: RunArgs) -> Outcome {
    run(dev::run(printer, args))
}

pub fn http_reference() -> Result<String, Failure> {
    Ok(coordinator_api::routes::reference::reference())
}

/// Runs a server on a multi-threaded runtime.
fn serve(future: impl Future<Output = Outcome>) -> Outcome {
    raise_open_file_limit();
    block_on(tokio::runtime::Builder::new_multi_thread(), pin!(future))
}

/// Raises the soft limit on open files, because the usual default is too low for a hundred clients.
fn raise_open_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        ..limit
    };
    // On failure, continue with the current limit.
    let _ = setrlimit(Resource::Nofile, raised);
}
