//! Checks the NVIDIA Container Toolkit. Its hooks run with host privileges, and before 1.17.8 an image could make them
//! load its own library (CVE-2025-23266).

use agent_host::subprocess;
use agent_runtime::attempt::LaunchFailure;
use std::collections::BTreeSet;
use std::process::Stdio;
use tokio::process::Command;

/// The oldest toolkit version that fixes the container escape CVE-2025-23266.
pub const MIN_SAFE_VERSION: [u32; 3] = [1, 17, 8];

const PROGRAM: &str = "nvidia-ctk";

/// Parses the first version number in a program's output.
pub fn parse_version(text: &str) -> Option<[u32; 3]> {
    text.split(|letter: char| !letter.is_ascii_digit() && letter != '.')
        .find_map(|word| {
            let mut parts = word.split('.').map(|part| part.parse().ok());
            let (major, minor) = (parts.next()??, parts.next()??);
            Some([major, minor, parts.next().flatten().unwrap_or(0)])
        })
}

/// Checks that the toolkit is safe for giving GPUs to containers.
pub(crate) async fn check() -> Result<(), LaunchFailure> {
    check_version(run_toolkit(&["--version"]).await)
}

/// Returns a warning if the installed toolkit is vulnerable. A missing toolkit only fails GPU containers.
pub async fn outdated() -> Option<String> {
    let printed = run_toolkit(&["--version"]).await?;
    check_version(Some(printed))
        .err()
        .map(|failure| failure.message)
}

pub(crate) async fn cdi_devices() -> BTreeSet<String> {
    let printed = run_toolkit(&["cdi", "list"]).await.unwrap_or_default();
    let names = printed.lines().map(str::trim);
    let names = names.filter(|name| name.starts_with("nvidia.com/gpu="));
    names.map(str::to_owned).collect()
}

async fn run_toolkit(arguments: &[&str]) -> Option<String> {
    let mut command = Command::new(PROGRAM);
    command.args(arguments).stderr(Stdio::null());
    let result = subprocess::run(command.stdout(Stdio::piped()), "").await;
    let printed = result.ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&printed.stdout).into_owned())
}

fn check_version(printed: Option<String>) -> Result<(), LaunchFailure> {
    let found = printed.as_deref().and_then(parse_version);
    if found.is_some_and(|found| found >= MIN_SAFE_VERSION) {
        return Ok(());
    }
    let found = found.map_or_else(
        || format!("{PROGRAM} was not found"),
        |[major, minor, patch]| format!("NVIDIA's container toolkit is {major}.{minor}.{patch}"),
    );
    Err(LaunchFailure::node(format!(
        "{found}, but GPU containers require 1.17.8 or later: older versions allow a container escape \
         (CVE-2025-23266); install nvidia-container-toolkit"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_vulnerable_or_missing_toolkit() {
        let check_version = |text: &str| {
            check_version(Some(format!(
                "{text}\ncommit: f8daa5e26de9fd7eb79259040b6dd5a52060048c"
            )))
        };
        for safe in [
            "NVIDIA Container Toolkit CLI version 1.17.8",
            "version 1.18.0-rc.1",
            "version 2.0",
        ] {
            assert_eq!(check_version(safe), Ok(()), "{safe}");
        }
        for vulnerable in [
            "NVIDIA Container Toolkit CLI version 1.17.7",
            "version 0.99.99",
            "no version",
        ] {
            let failure = check_version(vulnerable).unwrap_err();
            assert!(
                failure.node_fault && failure.message.contains("1.17.8"),
                "{failure}"
            );
        }
        assert!(
            super::check_version(None)
                .unwrap_err()
                .message
                .contains("was not found")
        );
    }
}
