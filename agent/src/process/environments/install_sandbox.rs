//! What an installer of packages may do. Building a package runs its author's code, and who requires it chooses whose that
//! is: so it may do no more than the run itself, unless that is the machine's own user's.

use crate::sandbox::{Access, FileRules, Sandbox, SandboxSupport};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use tokio::process::Command;

/// To what installers are held that work for a run.
#[derive(Debug)]
pub struct InstallSandbox {
    rules: FileRules,
    support: SandboxSupport,
    variables: BTreeMap<String, String>,
}

impl InstallSandbox {
    /// By these rules of the run's, with these variables of its own.
    pub(crate) fn new(
        rules: FileRules,
        support: SandboxSupport,
        mut variables: BTreeMap<String, String>,
    ) -> Self {
        let agent_variables = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        variables.extend(agent_variables.filter(|(name, _)| is_index_variable(name)));
        // A file that is linked to its cache would be open to its later runs, and to all who share the environment.
        variables.insert("UV_LINK_MODE".to_owned(), "copy".to_owned());
        Self {
            rules,
            support,
            variables,
        }
    }
}

/// Whether a variable of the agent's says where packages come from, or how that is reached. Its caches are closed to runs,
/// which have their own at home.
fn is_index_variable(name: &str) -> bool {
    let prefixes = ["PIP_", "SSL_", "UV_"];
    let matches = prefixes.iter().any(|prefix| name.starts_with(prefix))
        || name.to_lowercase().ends_with("_proxy");
    matches && !name.ends_with("_CACHE_DIR")
}

/// A program that starts in one folder, and is held to that but for writing to another. Without anything to hold it to it may
/// do what the agent may.
pub(crate) fn command(
    sandbox: Option<&InstallSandbox>,
    program: &Path,
    folder: &Path,
    writable: &Path,
) -> io::Result<Command> {
    let mut command = Command::new(program);
    command.current_dir(folder);
    if let Some(sandbox) = sandbox {
        let mut rules = sandbox.rules.clone();
        rules.set(writable, Access::Open);
        let confinement = Sandbox::for_run(&rules, sandbox.support, folder)?;
        command.env_clear().envs(&sandbox.variables);
        confinement.apply_to(command.as_std_mut());
    }
    Ok(command)
}
