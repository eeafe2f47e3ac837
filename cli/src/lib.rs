//! The `platform` CLI. The async runtime starts only when needed, so `--version` and completion are fast.

pub mod args;
mod completion;
mod dispatch;
mod friction;
mod help;
pub mod local;
mod overview;
mod runtime;
mod server;
#[cfg(feature = "server")]
mod simulate;
mod tenant_choice;
#[cfg(test)]
mod tests;

use args::{Cli, Command};
use clap::{CommandFactory, FromArgMatches};
use cli_output::{Colour, Printer};
use std::process::ExitCode;
use tenant_choice::TenantChoice;

/// Parses the process arguments, runs the command and returns its exit code. `--version` prints `version`.
pub fn main(version: &'static str) -> ExitCode {
    platform_portable::os::with_main_stack(|| parse_and_run(version))
}

fn parse_and_run(version: &'static str) -> ExitCode {
    let arguments = match server::expand_settings(std::env::args_os().collect()) {
        Ok(arguments) => arguments,
        Err(failure) => {
            Printer::new(false, false, Colour::Auto).failure(&failure);
            return ExitCode::from(failure.exit);
        }
    };
    let record =
        |cause| friction::record(friction::command_name(&Cli::command(), &arguments), cause);
    let mut definition = args::definition().version(version);
    if arguments.iter().any(|argument| argument == "--help") {
        definition = overview::with_flag_aliases(definition);
    }
    let mut tenant = None;
    let parsed = definition
        .try_get_matches_from_mut(&arguments)
        .and_then(|mut matches| {
            tenant = TenantChoice::from_matches(&definition, &matches);
            Cli::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut definition))
        });
    let cli = parsed.unwrap_or_else(|error| {
        if let Some(cause) = friction::cause_of_usage(error.kind()) {
            record(cause);
        }
        // Show help for a missing subcommand. Clap does not do so if PLATFORM_URL or PLATFORM_TOKEN is set.
        if error.kind() == clap::error::ErrorKind::MissingSubcommand {
            let with_help = arguments.iter().cloned().chain(["-h".into()]);
            if let Err(help) = args::definition().try_get_matches_from(with_help) {
                eprint!("{}", help.render());
                std::process::exit(error.exit_code());
            }
        }
        error.exit()
    });
    let global = &cli.global;
    let printer = Printer::new(global.json, global.quiet, global.color);
    // Record errors for `platform friction` only from user commands, not from long-running services.
    let records_friction = !matches!(
        cli.command,
        Command::Up(_)
            | Command::Demo(_)
            | Command::Service(_)
            | Command::Launcher(_)
            | Command::CheckSettings(_)
    );
    let code = dispatch::dispatch(&printer, cli.global.clone(), tenant, cli.command)
        .unwrap_or_else(|failure| {
            printer.failure(&failure);
            if records_friction {
                record(friction::cause_of(&failure));
            }
            failure.exit
        });
    if records_friction {
        friction::send();
    }
    ExitCode::from(code)
}
