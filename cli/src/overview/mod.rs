//! The grouped command list of `platform --help`. Clap can list subcommands only under a single heading.

#[cfg(test)]
mod tests;

use clap::Command;

/// Each heading with its commands, in the order of the help.
#[rustfmt::skip]
const GROUPS: [(&str, &[&str]); 6] = [
    ("Start", &[
        "up", "start", "new", "templates", "login", "logout", "whoami", "open", "help", "completion",
    ]),
    ("Train", &[
        "run", "rerun", "ps", "logs", "stop", "runs", "exec", "port-forward", "artifacts", "secrets", "pipelines",
        "schedule", "sync", "import",
    ]),
    ("Serve", &["models", "deploy", "deployments", "predict", "label", "alerts", "approvals"]),
    ("Costs", &["cost", "budgets", "quotas", "adoption"]),
    ("Administration", &[
        "tenants", "invite", "tokens", "sign-on", "people", "policy", "notifications", "audit", "decisions", "simulate",
        "friction", "calendar",
    ]),
    ("Servers", &["nodes", "pools", "cluster", "coordinator", "agent", "gateway"]),
];

/// Replaces the flat command list in the help of `root` with the groups.
pub fn with_groups(root: Command) -> Command {
    let styles = root.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let names = GROUPS.iter().flat_map(|(_, names)| *names);
    let width = names.map(|name| name.len()).max().unwrap_or(0);
    // Scripts read commands from "Commands:" up to the next line that ends in a colon, so group headings have none.
    let mut list = format!("{header}Commands:{header:#}\n");
    for (heading, names) in GROUPS {
        list += &format!("\n{header}{heading}{header:#}\n");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let name = command.get_name();
            let about = command.get_about().cloned().unwrap_or_default();
            list += &format!("  {literal}{name:width$}{literal:#}  {about}\n");
        }
    }
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{list}\n\
         {header}Global options:{header:#}\n{{options}}{{after-help}}"
    );
    root.help_template(template)
}
