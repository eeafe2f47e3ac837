//! Snapshots of every command's help, and a check that the reference page matches it.

use crate::args::Cli;
use crate::completion;
use clap::Parser;

#[test]
fn help_of_every_command() {
    for (path, help) in completion::helps() {
        insta::assert_snapshot!(format!("help {path}").replace(' ', "_"), help);
    }
}

#[test]
fn every_command_takes_its_own_defaults() {
    for (path, _) in completion::helps() {
        let parsed = Cli::try_parse_from(path.split(' '));
        let refused = parsed.err().filter(|error| {
            use clap::error::ErrorKind::{InvalidValue, ValueValidation};
            matches!(error.kind(), InvalidValue | ValueValidation)
        });
        assert!(refused.is_none(), "{path}: {}", refused.unwrap());
    }
}

#[test]
fn the_reference_page_is_the_binarys_own_help() {
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/cli.md");
    let written = std::fs::read_to_string(page).unwrap_or_default();
    assert!(
        written == completion::reference(),
        "docs/reference/cli.md is old; run: platform reference > docs/reference/cli.md"
    );
}
