//! `platform launcher`: the small process that holds workloads while an agent restarts. It starts no runtime and no
//! other thread.

use crate::systemd::notify_alive;
use clap::Args;
use cli_output::failure::{Outcome, exit};
use std::path::PathBuf;
use std::process::ExitCode;

/// `platform launcher`.
#[derive(Debug, Args)]
pub struct Launcher {
    /// Socket to answer the agent on
    #[arg(long, value_name = "PATH")]
    pub socket: PathBuf,
    /// Stay for ever, as a service
    #[arg(long)]
    pub service: bool,
}

/// Holds workloads until its agent needs it no more.
pub fn run(args: &Launcher) -> Outcome {
    let status = agent::launcher::main(&args.socket, args.service.then_some(notify_alive));
    Ok(if status == ExitCode::SUCCESS {
        exit::DONE
    } else {
        exit::ERROR
    })
}
