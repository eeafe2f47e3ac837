//! Checks that the commands suggested in messages use valid flags.

use crate::args::definition;
use std::path::{Path, PathBuf};

/// Collects the Rust source files under `folder`, skipping `target`.
pub fn sources(folder: &Path, files: &mut Vec<PathBuf>) {
    let entries = std::fs::read_dir(folder).expect("read the source folder");
    for path in entries.map(|entry| entry.expect("read the directory entry").path()) {
        if path.is_dir() && !path.ends_with("target") {
            sources(&path, files);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
}

/// Returns the flags in a `platform …` command line that the command does not accept.
fn unknown_flags(root: &clap::Command, words: &str) -> Vec<String> {
    let mut command = root;
    let mut words = words.split_whitespace().peekable();
    while let Some(nested) = words.peek().and_then(|word| command.find_subcommand(word)) {
        command = nested;
        words.next();
    }
    let is_known = |flag: &str| {
        command
            .get_arguments()
            .chain(root.get_arguments())
            .any(|argument| {
                argument.get_long() == Some(flag)
                    || argument
                        .get_all_aliases()
                        .is_some_and(|aliases| aliases.contains(&flag))
            })
    };
    words
        // Stop at a script name or `--`, because later arguments belong to the script.
        .take_while(|word| *word != "--" && !word.contains(".py") && !word.contains(".ipynb"))
        .filter_map(|word| word.strip_prefix("--"))
        .map(|word| {
            let is_flag_char =
                |character: char| character.is_ascii_alphanumeric() || character == '-';
            let end = word.find(|character| !is_flag_char(character));
            &word[..end.unwrap_or(word.len())]
        })
        .filter(|flag| !flag.is_empty() && *flag != "help" && !is_known(flag))
        .map(str::to_owned)
        .collect()
}

#[test]
fn suggested_commands_use_existing_flags() {
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut files = Vec::new();
    for folder in ["agent", "cli", "coordinator"] {
        sources(&repository.join(folder), &mut files);
    }
    let mut root = definition();
    root.build();
    let (mut checked, mut errors) = (0, Vec::new());
    for file in files {
        let text = std::fs::read_to_string(&file).expect("read the source file");
        // Join example lines that are continued with a backslash.
        let text = text.replace(" \\\\\n", " ");
        for (at, _) in text.match_indices("platform ") {
            let words = &text[at + "platform ".len()..];
            let end = words.find(['\n', '"', '`', ';', '\\', '(', ')']);
            let words = &words[..end.unwrap_or(words.len())];
            let first = words.split_whitespace().next().unwrap_or_default();
            if root.find_subcommand(first).is_none() {
                continue;
            }
            checked += 1;
            for flag in unknown_flags(&root, words) {
                errors.push(format!(
                    "{}: --{flag} in `platform {words}`",
                    file.display()
                ));
            }
        }
    }
    assert!(checked > 100, "found only {checked} commands");
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}
