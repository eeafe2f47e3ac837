//! Adds grouped commands and aliases to `--help`, because clap can list subcommands only under a single heading.

#[cfg(test)]
mod tests;

use clap::Command;

/// Each group's heading and commands, in the order that `--help` shows them.
#[rustfmt::skip]
const GROUPS: [(&str, &[&str]); 6] = [
    ("Start", &[
        "up", "demo", "start", "new", "templates", "login", "logout", "whoami", "open", "help", "completion",
    ]),
    ("Train", &[
        "run", "rerun", "ps", "logs", "stop", "runs", "ssh", "exec", "port-forward", "artifacts", "data", "secrets", "pipelines",
        "schedule", "sync", "import", "dev",
    ]),
    ("Serve", &["models", "deploy", "deployments", "predict", "label", "alerts", "approvals"]),
    ("Costs", &["cost", "budgets", "quotas", "reservations", "adoption"]),
    ("Administration", &[
        "tenants", "invite", "tokens", "sso", "people", "policy", "settings", "notifications", "audit", "decisions", "simulate",
        "friction", "calendar",
    ]),
    ("Servers", &["nodes", "pools", "volumes", "storage", "cluster", "coordinator", "agent", "gateway", "provisioner"]),
];

/// Replaces the flat command list in the help of `root` with the groups.
pub fn with_groups(root: Command) -> Command {
    let styles = root.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let names = GROUPS.iter().flat_map(|(_, names)| *names);
    let width = names.map(|name| name.len()).max().unwrap_or(0);
    // Group headings must not end in a colon: scripts that parse the help treat that as the end of the command list.
    let mut list = format!("{header}Commands:{header:#}\n");
    for (heading, names) in GROUPS {
        list += &format!("\n{header}{heading}{header:#}\n");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let name = command.get_name();
            let about = command.get_about().cloned().unwrap_or_default();
            list += &format!("  {literal}{name:width$}{literal:#}  {about}\n");
        }
    }
    list += &format!("\n{header}Aliases{header:#}\n");
    for command in root.get_subcommands() {
        for alias in command.get_aliases() {
            list += &format!("  {alias:width$}  Same as {}\n", command.get_name());
        }
    }
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{list}\n\
         {header}Global options:{header:#}\n{{options}}{{after-help}}"
    );
    root.help_template(template)
}

/// Appends flag aliases to each `--help`, so that users and the compatibility test can still find old flag names.
pub fn with_flag_aliases(mut command: Command) -> Command {
    let mut list = String::new();
    for flag in command.get_arguments().filter(|flag| !flag.is_hide_set()) {
        let (Some(name), Some([value])) = (flag.get_long(), flag.get_value_names()) else {
            continue;
        };
        let help = flag.get_help().cloned().unwrap_or_default().to_string();
        let default = match flag.get_default_values() {
            [default] => &format!(" [default: {}]", default.to_string_lossy()),
            _ => help.find(" [default: ").map_or("", |at| &help[at..]),
        };
        for alias in flag.get_aliases().unwrap_or_default() {
            list += &format!("\n      --{alias} <{value}>\n          Same as --{name}{default}");
        }
    }
    if !list.is_empty() {
        let after = command.get_after_long_help().or(command.get_after_help());
        let after = after.map_or(String::new(), |text| format!("{}\n\n", text.ansi()));
        command = command.after_long_help(format!("{after}Aliases:{list}"));
    }
    command.mut_subcommands(with_flag_aliases)
}
