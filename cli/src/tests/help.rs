//! Snapshots of every command's help, and a check that the reference page matches it.

use crate::args::Cli;
use crate::completion;
use clap::Parser;

#[test]
fn help_of_every_command() {
    for (path, help) in completion::help_texts() {
        insta::assert_snapshot!(format!("help {path}").replace(' ', "_"), help);
    }
}

#[test]
fn every_default_value_is_valid() {
    for (path, _) in completion::help_texts() {
        let parsed = Cli::try_parse_from(path.split(' '));
        let invalid = parsed.err().filter(|error| {
            use clap::error::ErrorKind::{InvalidValue, ValueValidation};
            matches!(error.kind(), InvalidValue | ValueValidation)
        });
        assert!(invalid.is_none(), "{path}: {}", invalid.unwrap());
    }
}

#[test]
fn reference_page_matches_help_output() {
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/cli.md");
    let written = std::fs::read_to_string(page).unwrap_or_default();
    assert!(
        written == completion::reference(),
        "docs/reference/cli.md is out of date; run: platform reference > docs/reference/cli.md"
    );
}
