//! `platform completion` and the hidden command that writes the reference page: both read nothing
//! but the command line's own definition.

use crate::args::{Completion, definition};
use cli_output::Printer;
use cli_output::failure::{EXIT_CODES, Outcome, exit};

/// Prints the completion script of a shell.
pub fn run(printer: &Printer, args: &Completion) -> Outcome {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut definition(), "platform", &mut script);
    printer.bytes(&script);
    Ok(exit::DONE)
}

/// Prints the reference page of the command line, or that of the HTTP API.
pub fn print_reference(printer: &Printer, http: bool) -> Outcome {
    printer.text(&match http {
        true => coordinator_api::reference(),
        false => reference(),
    });
    Ok(exit::DONE)
}

/// `docs/reference/cli.md`: the help of every command, and the exit codes.
pub fn reference() -> String {
    let mut page = String::from(
        "# The command line\n\nWritten by `platform reference`; a test keeps it equal to the binary's own help.\n\n\
         ## Exit codes\n\n| code | meaning |\n|---|---|\n",
    );
    for (code, meaning) in EXIT_CODES {
        page.push_str(&format!("| {code} | {meaning} |\n"));
    }
    page.push_str(
        "\n## Streams\n\nStandard output carries what was asked for: tables, logs, the summary of a run, JSON. \
         Standard error carries what is said beside it: plans, progress, notes, errors. With `--json` an error is \
         one JSON object on standard error, where an attached run's log goes as well. Two things are plain text \
         all the same: what `logs` prints, and the refusal of a command line that cannot be read.\n\n\
         ## Where the platform is\n\n`--url` and `--token`, else PLATFORM_URL and PLATFORM_TOKEN, else \
         `$PLATFORM_HOME/client.json` (default `~/.engineersofai-platform/client.json`), which `platform up` and \
         `platform login` write.\n",
    );
    for (path, help) in help_texts() {
        page.push_str(&format!("\n## {path}\n\n```text\n{help}```\n"));
    }
    page
}

/// The help of every command that is not hidden, by its full name.
pub fn help_texts() -> Vec<(String, String)> {
    let mut help_texts = Vec::new();
    // A fixed width, so that neither a terminal nor a test changes the page.
    collect(definition().term_width(80), "platform", &mut help_texts);
    help_texts
}

fn collect(mut command: clap::Command, path: &str, help_texts: &mut Vec<(String, String)>) {
    command.build();
    let lines: Vec<String> = command
        .render_long_help()
        .to_string()
        .lines()
        .map(|line| format!("{}\n", line.trim_end()))
        .collect();
    help_texts.push((path.to_owned(), lines.concat()));
    for nested in command
        .get_subcommands()
        .filter(|nested| !nested.is_hide_set())
    {
        let path = format!("{path} {}", nested.get_name());
        collect(nested.clone().term_width(80), &path, help_texts);
    }
}
