//! What an installer of packages may do. Building a package runs its author's code, and who requires it chooses whose that
//! is: so it may do no more than the run itself, unless that is the machine's own user's.

use crate::sandbox::{Access, Confinement, FileRules, Means};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use tokio::process::Command;

/// To what installers are held that work for a run.
#[derive(Debug)]
pub struct Held {
    rules: FileRules,
    means: Means,
    variables: BTreeMap<String, String>,
}

impl Held {
    /// By these rules of the run's, with these variables of its own.
    pub(crate) fn new(
        rules: FileRules,
        means: Means,
        mut variables: BTreeMap<String, String>,
    ) -> Self {
        let agents = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        variables.extend(agents.filter(|(name, _)| leads_to_packages(name)));
        // A file that is linked to its cache would be open to its later runs, and to all who share the environment.
        variables.insert("UV_LINK_MODE".to_owned(), "copy".to_owned());
        Self {
            rules,
            means,
            variables,
        }
    }
}

/// Whether a variable of the agent's says where packages come from, or how that is reached. Its caches are closed to runs,
/// which have their own at home.
fn leads_to_packages(name: &str) -> bool {
    let begins = ["PIP_", "SSL_", "UV_"];
    let leads = begins.iter().any(|begin| name.starts_with(begin))
        || name.to_lowercase().ends_with("_proxy");
    leads && !name.ends_with("_CACHE_DIR")
}

/// A program that starts in one folder, and is held to that but for writing to another. Without anything to hold it to it may
/// do what the agent may.
pub(crate) fn command(
    held: Option<&Held>,
    program: &Path,
    folder: &Path,
    writes_to: &Path,
) -> io::Result<Command> {
    let mut command = Command::new(program);
    command.current_dir(folder);
    if let Some(held) = held {
        let mut rules = held.rules.clone();
        rules.set(writes_to, Access::Open);
        let confinement = Confinement::of_run(&rules, held.means, folder)?;
        command.env_clear().envs(&held.variables);
        confinement.put_on(command.as_std_mut());
    }
    Ok(command)
}
