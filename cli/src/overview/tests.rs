//! Checks that the help lists every command and fits a terminal of 80 columns.

use super::GROUPS;
use crate::args::definition;
use clap::Command;

fn visible(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|one| !one.is_hide_set())
}

/// The root and all visible commands below it.
fn all_commands() -> Vec<Command> {
    let mut root = definition();
    root.build();
    let (mut all, mut pending) = (Vec::new(), vec![root]);
    while let Some(command) = pending.pop() {
        pending.extend(visible(&command).cloned());
        all.push(command);
    }
    all
}

#[test]
fn every_visible_command_is_in_exactly_one_group() {
    let root = definition();
    let mut commands: Vec<&str> = visible(&root).map(Command::get_name).collect();
    let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|group| group.1).copied().collect();
    commands.sort_unstable();
    grouped.sort_unstable();
    assert_eq!(grouped, commands);
}

#[test]
fn help_text_of_every_command_fits_in_80_columns() {
    let mut too_long = Vec::new();
    for mut command in all_commands() {
        let help = format!("{}\n{}", command.render_help(), command.render_long_help());
        // Examples must fit without wrapping, because a wrapped command cannot be pasted into a shell.
        let after = command.get_after_help().cloned().unwrap_or_default();
        let after = after.to_string();
        let examples = after.lines().filter(|line| line.starts_with(' '));
        let lines = help.lines().chain(examples);
        let lines = lines.filter(|line| line.chars().count() > 80);
        too_long.extend(lines.map(|line| format!("{}: {line}", command.get_name())));
    }
    assert!(too_long.is_empty(), "{}", too_long.join("\n"));
}

#[test]
fn every_summary_fits_on_one_line() {
    let mut wrapped = Vec::new();
    for parent in all_commands() {
        let help = parent.clone().term_width(80).render_help().to_string();
        for command in visible(&parent) {
            let about = command.get_about().expect("a summary").to_string();
            let about = match command.get_visible_aliases().next() {
                Some(alias) => format!("{about} [alias: {alias}]"),
                None => about,
            };
            if !help.lines().any(|line| line.ends_with(&about)) {
                wrapped.push(about);
            }
        }
    }
    assert!(wrapped.is_empty(), "{}", wrapped.join("\n"));
}
