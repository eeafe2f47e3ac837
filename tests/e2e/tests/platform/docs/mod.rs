//! Every command block of README.md and of the pages under docs/ runs as it is printed.
//!
//! The blocks of a page run in their order in one shell, with `platform` on its path and a `PLATFORM_HOME` of the
//! page's own. README.md starts in a copy of the checkout, each other page in an empty folder. Addresses as
//! `127.0.0.1:7477` get free ports. The language of a fence says what happens with its block:
//!
//! | fence | the test |
//! |---|---|
//! | `bash` or `sh` | runs it; every command must succeed |
//! | `console` | runs the lines that begin with `$ `; a command must fail exactly where the page shows an `error:`. The other lines must be printed in this order. Numbers and times may differ, and `...` stands for lines left out. A command that only reads (`platform ps`, `... show`, `--dry-run`) is repeated until it prints them |
//! | `bash background` | runs it to the end of the page, as in a terminal of its own. Waits until a platform or coordinator started by it answers |
//! | `bash administrator` | runs it as the platform's administrator, on one of the [`MEMBER_PAGES`] |
//! | `bash needs=REASON` | does not run it ([`NEEDS`] has the reasons), and checks that `platform` has its commands and flags |
//! | `python file=train.py`, `toml file=...` | writes the block to that file in the shell's folder |
//! | `text`, `toml`, `python`, ... | does nothing; `text` may not show commands |
//!
//! A page without `platform up` or `platform coordinator` gets a platform with 8 simulated A100. To run some pages only:
//! `PAGES=docs/nodes.md,README.md scripts/test e2e docs::`

mod block;
mod output;
mod shell;

use block::{Action, Block, blocks};
use shell::Shell;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

/// Each page runs a platform of its own. All at once would starve each other and the tests next to this one.
const CONCURRENT_PAGES: usize = 4;

/// Allowed values of `needs=`, the reason why a block cannot run in this test.
const NEEDS: &[&str] = &[
    "browser",
    "bucket",
    "compiler",
    "containers",
    "gpu",
    "host-cluster",
    "package",
    "packages",
    "postgresql",
    "provider",
    "systemd",
    "templates",
    "three-machines",
];

/// Pages whose commands run with an ordinary member's token. All other pages use the administrator's token.
const MEMBER_PAGES: &[&str] = &[
    "README.md",
    "docs/checkpoints.md",
    "docs/data.md",
    "docs/distributed.md",
    "docs/getting-started.md",
    "docs/pipelines.md",
    "docs/python.md",
    "docs/run.md",
    "docs/serve.md",
    "docs/services.md",
    "docs/tracking.md",
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// README.md and the pages under docs/, by their path from the root.
fn pages() -> Vec<String> {
    if let Ok(chosen) = std::env::var("PAGES") {
        return chosen.split(',').map(str::to_owned).collect();
    }
    let entries = fs::read_dir(root().join("docs")).expect("failed to list docs/");
    let names = entries.map(|entry| entry.expect("failed to read an entry of docs/").file_name());
    let pages = names.map(|name| format!("docs/{}", name.to_string_lossy()));
    let mut pages: Vec<String> = pages.filter(|page| page.ends_with(".md")).collect();
    pages.push("README.md".to_owned());
    pages.sort();
    pages
}

/// Runs the code blocks of a docs page, stopping at the first that does not behave as documented.
fn run(page: &str) -> Result<(), String> {
    let content = fs::read_to_string(root().join(page)).map_err(|error| error.to_string())?;
    let blocks = blocks(&content, NEEDS)?;
    if blocks.iter().all(|block| block.action == Action::Ignore) {
        return Ok(());
    }
    let mut shell = Shell::start(
        (page == "README.md").then(root),
        MEMBER_PAGES.contains(&page),
    );
    let starts_platform =
        |text: &str| text.contains("platform up") || text.contains("platform coordinator");
    if !blocks.iter().filter_map(Block::text).any(starts_platform) {
        shell.run(&Block::platform())?;
    }
    for block in &blocks {
        shell
            .run(block)
            .map_err(|reason| format!("line {}: {reason}", block.line))?;
    }
    Ok(())
}

#[test]
fn documented_commands_run_as_shown() {
    let pages = pages();
    let next = AtomicUsize::new(0);
    let run_remaining = || -> Vec<String> {
        std::iter::from_fn(|| pages.get(next.fetch_add(1, Ordering::Relaxed)))
            .filter_map(|page| match std::panic::catch_unwind(|| run(page)) {
                Ok(Ok(())) => None,
                Ok(Err(reason)) => Some(format!("{page}, {reason}")),
                Err(_) => Some(format!("{page}: see the panic above")),
            })
            .collect()
    };

    let failures = std::thread::scope(|scope| {
        let workers = [(); CONCURRENT_PAGES].map(|()| scope.spawn(run_remaining));
        workers
            .map(|worker| worker.join().expect("panics should be caught"))
            .concat()
    });
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}
