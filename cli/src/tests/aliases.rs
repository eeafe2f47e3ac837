//! Checks that deprecated command, flag and setting names behave like their replacements.

use crate::args::{Cli, definition};
use crate::overview::with_flag_aliases;
use clap::Parser;

/// Command-line template, deprecated name and current name.
#[rustfmt::skip]
const RENAMED: &[(&str, &str, &str)] = &[
    ("{} show", "sign-on", "sso"),
    ("run --sweep a=1,2 {} 2 train.py", "--at-most", "--max-concurrent"),
    ("policy set {} 1m", "--retry-wait-longest", "--max-retry-wait"),
    ("policy set {} 1m", "--longest-justification", "--max-idle-exemption"),
    ("policy set {} 1m", "--minimum-run", "--min-runtime"),
    ("sso set {} 1m", "--token-life", "--token-ttl"),
    ("login {} ab", "--authority", "--ca-fingerprint"),
    ("gateway {} ab", "--authority", "--ca-fingerprint"),
    ("gateway {} 1s", "--linger", "--shutdown-delay"),
    ("logs run-1 {} 1", "--member", "--node-rank"),
    ("runs attach run-1 {} 1", "--member", "--node-rank"),
    ("exec run-1 {} 1", "--member", "--node-rank"),
    ("port-forward run-1 80 {} 1", "--member", "--node-rank"),
    ("policy set --serving {}=3", "most-replicas", "max-replicas"),
    ("policy set --serving {}=0.5", "least-accuracy", "min-accuracy"),
    ("policy set --serving {}=1h", "approval-within", "approval-timeout"),
    ("policy set --serving {}=1h", "staging-sleeps-after", "staging-idle-timeout"),
];

#[test]
fn deprecated_and_current_names_parse_identically() {
    for (line, released, standard) in RENAMED {
        let parse = |name| {
            let line = format!("platform {}", line.replace("{}", name));
            format!("{:?}", Cli::try_parse_from(line.split(' ')).expect(&line))
        };
        assert_eq!(parse(released), parse(standard));
    }
}

#[test]
fn only_long_help_lists_deprecated_flags() {
    let mut root = with_flag_aliases(definition());
    let logs = root.find_subcommand_mut("logs").unwrap();
    assert!(!logs.render_help().to_string().contains("--member"));
    let entry = "      --member <RANK>\n          Same as --node-rank [default: 0]";
    assert!(logs.render_long_help().to_string().contains(entry));
}

#[test]
fn settings_files_accept_deprecated_and_current_key_names() {
    for key in ["authority", "ca_fingerprint", "linger", "shutdown_delay"] {
        let text = format!("{key} = '1s'");
        cli_daemon::settings::parse("gateway", "gateway.toml".as_ref(), &text).expect(key);
    }
}
