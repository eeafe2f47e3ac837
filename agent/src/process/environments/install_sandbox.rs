//! Sandboxes package installers. Building a package runs arbitrary code, so it gets no more access than the run.

use crate::sandbox::{Access, FileRules, Sandbox, SandboxSupport};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use tokio::process::Command;

/// File access rules and environment for a run's package installers.
#[derive(Debug)]
pub struct InstallSandbox {
    rules: FileRules,
    support: SandboxSupport,
    variables: BTreeMap<String, String>,
}

impl InstallSandbox {
    pub(crate) fn new(
        rules: FileRules,
        support: SandboxSupport,
        mut variables: BTreeMap<String, String>,
    ) -> Self {
        let agent_variables = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        variables.extend(agent_variables.filter(|(name, _)| is_index_variable(name)));
        // Make uv copy files: hard links into the user's cache would let later runs modify the shared environment.
        variables.insert("UV_LINK_MODE".to_owned(), "copy".to_owned());
        Self {
            rules,
            support,
            variables,
        }
    }
}

/// Whether a variable configures index access. Cache paths are excluded, because runs use their own caches.
fn is_index_variable(name: &str) -> bool {
    let prefixes = ["PIP_", "SSL_", "UV_"];
    let matches = prefixes.iter().any(|prefix| name.starts_with(prefix))
        || name.to_lowercase().ends_with("_proxy");
    matches && !name.ends_with("_CACHE_DIR")
}

/// Returns a command that starts in `folder`, confined by `sandbox` (if any) with write access to `writable`.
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
