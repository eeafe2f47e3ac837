//! Parses the fenced code blocks of a docs page into test actions.

use platform_e2e::binary;
use platform_e2e::platform::finish;
use std::process::Command;

/// Subcommands that are safe to retry.
const READ_ONLY_COMMANDS: &[&str] = &[
    "adoption",
    "audit",
    "cost",
    "decisions",
    "explain",
    "list",
    "ps",
    "show",
    "status",
    "whoami",
];

#[derive(Debug, PartialEq)]
pub struct Block {
    /// Line of the docs page on which the code block opens.
    pub line: usize,
    pub action: Action,
}

/// How the test handles a code block.
#[derive(Debug, PartialEq)]
pub enum Action {
    /// Commands that must all succeed.
    Run(String),
    /// Commands, each with the lines that it prints.
    Transcript(Vec<Exchange>),
    /// Commands that run in the background until the end of the page.
    Background(String),
    /// Name and content of a file to write.
    File(String, String),
    /// Commands that the test cannot run. It only checks that their `platform` subcommands and flags exist.
    Check(String),
    Ignore,
}

/// A command and its documented output.
#[derive(Debug, PartialEq)]
pub struct Exchange {
    pub command: String,
    pub expected: Vec<String>,
}

impl Exchange {
    /// Whether the command may be repeated until earlier commands, such as `run --detach`, have taken effect.
    pub fn is_read_only(&self) -> bool {
        let words: Vec<&str> = self
            .command
            .split_whitespace()
            .take_while(|word| *word != "--")
            .collect();
        let ["platform", arguments @ ..] = &words[..] else {
            return false;
        };

        arguments.contains(&"--dry-run")
            || arguments
                .iter()
                .take(3)
                .any(|word| READ_ONLY_COMMANDS.contains(word))
    }
}

impl Block {
    /// Returns a block that starts a platform, to prepend to pages that have no such block.
    pub fn platform() -> Block {
        let up = "platform up --devices 8xA100-80G".to_owned();
        Block {
            line: 0,
            action: Action::Background(up),
        }
    }

    /// Returns the shell commands that the test runs for this code block, if any.
    pub fn text(&self) -> Option<&str> {
        match &self.action {
            Action::Run(text) | Action::Background(text) => Some(text),
            Action::Transcript(exchanges) => exchanges.first().map(|first| first.command.as_str()),
            Action::File(..) | Action::Check(_) | Action::Ignore => None,
        }
    }
}

/// Parses a page's code blocks. `reasons` lists the allowed values of `needs=`.
pub fn blocks(page: &str, reasons: &[&str]) -> Result<Vec<Block>, String> {
    let mut blocks = Vec::new();
    let mut lines = (1..).zip(page.lines());
    while let Some((line, fence)) = lines.next() {
        let Some(info_string) = fence.trim_start().strip_prefix("```") else {
            continue;
        };
        // Strip the indentation of blocks inside lists.
        let indent = fence.len() - fence.trim_start().len();
        let inside = lines.by_ref().take_while(|(_, text)| text.trim() != "```");
        let inside = inside.map(|(_, text)| text.get(indent..).unwrap_or_default());
        let text: String = inside.flat_map(|text| [text, "\n"]).collect();
        let action = action(info_string, text, reasons)
            .map_err(|reason| format!("line {line}: {reason}"))?;
        blocks.push(Block { line, action });
    }
    Ok(blocks)
}

fn action(info_string: &str, text: String, reasons: &[&str]) -> Result<Action, String> {
    let (language, attribute) = info_string
        .trim()
        .split_once(' ')
        .unwrap_or((info_string.trim(), ""));
    let is_shell = ["bash", "sh", "console"].contains(&language);
    if let Some(file) = attribute.strip_prefix("file=") {
        return Ok(Action::File(file.to_owned(), text));
    }
    match (language, attribute) {
        ("", _) => Err(
            "a fence without a language: see the top of tests/e2e/tests/platform/docs/mod.rs"
                .to_owned(),
        ),
        ("bash" | "sh", "") => Ok(Action::Run(text)),
        ("bash" | "sh", "administrator") => {
            Ok(Action::Run(format!("(\nunset PLATFORM_TOKEN\n{text})\n")))
        }
        ("bash" | "sh", "background") => Ok(Action::Background(text)),
        ("console", "") => exchanges(&text).map(Action::Transcript),
        _ if is_shell => {
            let reason = attribute.strip_prefix("needs=").unwrap_or_default();
            reasons
                .contains(&reason)
                .then_some(Action::Check(text))
                .ok_or_else(|| {
                    format!(
                        "invalid fence attribute {attribute:?}: `needs=` must be one of {reasons:?}"
                    )
                })
        }
        ("text", _)
            if text
                .lines()
                .any(|line| line.starts_with("$ ") || line.starts_with("platform ")) =>
        {
            Err("a text block shows a command: make it console or bash".to_owned())
        }
        _ => Ok(Action::Ignore),
    }
}

/// Parses a console transcript. A trailing backslash continues a command on the next line.
fn exchanges(text: &str) -> Result<Vec<Exchange>, String> {
    let mut exchanges: Vec<Exchange> = Vec::new();
    for line in text.lines() {
        if let Some(command) = line.strip_prefix("$ ") {
            exchanges.push(Exchange {
                command: command.to_owned(),
                expected: Vec::new(),
            });
            continue;
        }
        let last = exchanges
            .last_mut()
            .ok_or("a console block must start with `$ `")?;
        if last.command.ends_with('\\') {
            last.command = format!("{}\n{line}", last.command);
        } else if !line.is_empty() {
            last.expected.push(line.to_owned());
        }
    }
    Ok(exchanges)
}

/// For a block that the test cannot run, checks that its `platform` subcommands and flags exist.
pub fn check(text: &str) -> Result<(), String> {
    let text = text.replace("\\\n", " ");
    for line in text.lines() {
        let words = shlex::split(line).ok_or_else(|| format!("invalid shell syntax: {line}"))?;
        let Some(at) = words.iter().position(|word| word == "platform") else {
            continue;
        };
        // There, `platform` is the name of a release or a namespace.
        if words[..at]
            .iter()
            .any(|word| word == "helm" || word == "kubectl")
        {
            continue;
        }
        let ends = |word: &&String| !["--", "|", "&&", "&", ">", ";"].contains(&word.as_str());
        let arguments = words[at + 1..].iter().take_while(ends);
        // Append `--help`, so that the flags are validated but the command does not run.
        let mut command = Command::new(binary());
        let output = finish(command.args(arguments).arg("--help"));
        let is_unknown = |what: &&str| output.stderr.contains(*what);
        if ["unexpected argument", "unrecognized subcommand"]
            .iter()
            .any(is_unknown)
        {
            return Err(format!("{line}\n{}", output.stderr));
        }
    }
    Ok(())
}

#[test]
fn only_queries_and_dry_runs_are_repeated() {
    for (command, is_read_only) in [
        ("platform runs show run-1", true),
        ("platform run --gpus 2 --dry-run train.py", true),
        ("platform run --gpus 2 train.py", false),
        ("platform run -- ps --dry-run", false),
        ("python3 submit.py --dry-run", false),
    ] {
        let exchange = Exchange {
            command: command.to_owned(),
            expected: Vec::new(),
        };
        assert_eq!(exchange.is_read_only(), is_read_only, "{command}");
    }
}

#[test]
fn text_after_opening_backticks_decides_how_a_code_block_is_tested() {
    let page = "```bash\na\n```\n1. x\n   ```console\n   $ b \\\n     c\n   d\n   ```\n```bash needs=gpu\ne\n```\n```python file=t.py\nf\n```\n";
    let actions: Vec<Action> = blocks(page, &["gpu"])
        .unwrap()
        .into_iter()
        .map(|block| block.action)
        .collect();
    let exchange = Exchange {
        command: "b \\\n  c".to_owned(),
        expected: vec!["d".to_owned()],
    };
    assert_eq!(
        actions,
        [
            Action::Run("a\n".to_owned()),
            Action::Transcript(vec![exchange]),
            Action::Check("e\n".to_owned()),
            Action::File("t.py".to_owned(), "f\n".to_owned()),
        ]
    );
    for rejected in [
        "```\na\n```",
        "```bash needs=luck\na\n```",
        "```text\n$ a\n```",
        "```console\na\n```",
    ] {
        assert!(blocks(rejected, &["gpu"]).is_err(), "{rejected}");
    }
    assert_eq!(
        check("sudo platform nodes drain node-7 --deadline 30m\n"),
        Ok(())
    );
    assert!(check("platform nodes drain node-7 --no-such-flag\n").is_err());
    assert!(check("platform no-such-command\n").is_err());
}
