//! A private MPS daemon inside a container. It exits with the container and isolates memory and faults from other runs.
//! NVIDIA's container toolkit injects its binaries together with the driver.
//!
//! Compute is not limited: daemons on one device are time-sliced, so each should use all SMs during its slice.

use super::Mps;
use super::daemon::shared_device;
use crate::attempt::Attempt;
use agent_host::beneath;
use std::collections::BTreeMap;
use std::{fs, io};

/// Shell that runs the daemon's start script.
pub const SHELL: &str = "/bin/sh";
/// MPS socket folder in the attempt's temporary folder. If it exists, the container starts an MPS daemon.
const FOLDER: &str = "mps";
/// Created in the socket folder once the MPS server is active.
const READY_MARKER: &str = "serves";
/// Starts the daemon and waits up to 5 s for its server (typically 1 s). A daemon without a server rejects all clients,
/// so on failure it is stopped and the container's GPU memory is only monitored.
const START_SCRIPT: &str = r#"
ask() { echo "$1" | nvidia-cuda-mps-control; }
serves() {
  nvidia-cuda-mps-control -d && ask "start_server -uid $(id -u)" || return
  for _ in 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20; do
    server=$(ask get_server_list)
    [ "$server" ] && [ "$(ask "get_server_status $server")" = ACTIVE ] && return
    sleep 0.25 || return
  done
  false
}
if serves; then
  true > "$CUDA_MPS_PIPE_DIRECTORY/serves"
else
  ask "quit -t 1"
  unset CUDA_MPS_PIPE_DIRECTORY CUDA_MPS_LOG_DIRECTORY CUDA_MPS_PINNED_DEVICE_MEM_LIMIT
fi > /dev/null 2>&1
exec "$@""#;
/// GPU memory used by the MPS server, which counts against the container.
const SERVER_MIB: u64 = 64;

impl Mps {
    /// Enables a daemon in the attempt's container if MPS is the best available way to limit it. `variables` are the
    /// names of the image's environment variables.
    ///
    /// # Errors
    ///
    /// The socket folder cannot be created.
    pub fn enable_in_container<'a>(
        &self,
        attempt: &Attempt,
        variables: impl IntoIterator<Item = &'a str>,
    ) -> io::Result<()> {
        // The image's default command cannot be wrapped, and shells drop variables with non-identifier names.
        let is_shell_identifier = |name: &str| {
            let is_letter = |byte: u8| byte.is_ascii_alphabetic() || byte == b'_';
            let is_inner = |byte: u8| is_letter(byte) || byte.is_ascii_digit();
            name.bytes().next().is_some_and(is_letter) && name.bytes().all(is_inner)
        };
        let can_wrap = !attempt.assignment.workload.command.is_empty()
            && variables.into_iter().all(is_shell_identifier);
        match self.device_for(attempt) {
            Some(_) if can_wrap => fs::create_dir_all(attempt.temporary().join(FOLDER)),
            _ => Ok(()),
        }
    }
}

/// Whether the container should start an MPS daemon.
pub fn is_enabled(attempt: &Attempt) -> bool {
    attempt.temporary().join(FOLDER).is_dir()
}

/// Disables the daemon for a container that has not started yet.
///
/// # Errors
///
/// The socket folder cannot be removed.
pub fn remove(attempt: &Attempt) -> io::Result<()> {
    fs::remove_dir(attempt.temporary().join(FOLDER))
}

/// Wraps a command to start an MPS daemon first. `temporary` is the attempt's temporary folder in the container.
pub fn wrap_command(
    attempt: &Attempt,
    temporary: &str,
    command: Vec<String>,
    environment: &mut BTreeMap<String, String>,
) -> Vec<String> {
    let Some(device) = shared_device(&attempt.assignment).filter(|_| is_enabled(attempt)) else {
        return command;
    };
    let folder = format!("{temporary}/{FOLDER}");
    let limit_mib = device.memory_mib.saturating_sub(SERVER_MIB).max(1);
    environment.extend(
        [
            ("CUDA_MPS_PIPE_DIRECTORY", folder.clone()),
            ("CUDA_MPS_LOG_DIRECTORY", folder),
            (
                "CUDA_MPS_PINNED_DEVICE_MEM_LIMIT",
                format!("0={limit_mib}M"),
            ),
        ]
        .map(|(name, value)| (name.to_owned(), value)),
    );
    let wrapper = [SHELL, "-c", START_SCRIPT.trim_start(), "sh"].map(str::to_owned);
    wrapper.into_iter().chain(command).collect()
}

pub(super) fn is_active(attempt: &Attempt) -> bool {
    let temporary = beneath::root(&attempt.temporary()).ok().flatten();
    let folder = temporary.and_then(|all| beneath::folder(&all, FOLDER).ok()?);
    folder.is_some_and(|folder| folder.exists(READY_MARKER))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;
    use std::process::Command;

    /// Installs a fake control program that reports `servers`, and fails to start one if that is empty.
    fn install_fake_control(programs: &Path, servers: &str) {
        let program = programs.join("nvidia-cuda-mps-control");
        let script = format!(
            "#!/bin/sh\n[ \"$1\" = -d ] && exit\nread -r question\ncase \"$question\" in\n\
             start_server*) [ {servers} ] ;;\nget_server_list) echo {servers} ;;\n\
             *status\\ {servers}) echo ACTIVE\nesac\n"
        );
        // Write from a child: another test's fork could inherit our descriptor and cause ETXTBSY.
        let write = ["-c", r#"printf %s "$0" > "$1" && chmod +x "$1""#, &script];
        let written = Command::new("sh").args(write).arg(program).status();
        assert!(written.unwrap().success());
    }

    #[test]
    fn wrapped_command_gets_mps_variables_only_if_server_starts() {
        let device = serde_json::json!({
            "id": "GPU-1", "index": 0, "share_milli": 400, "memory_mib": 4_096, "model": "T4",
            "simulated": false,
        });
        let assignment = serde_json::json!({
            "key": {"run": 17, "attempt": 1, "member": 0}, "epoch": 1, "intent": "run", "grace_ms": 0,
            "workload": {"name": "train", "command": ["train"]}, "devices": [device],
            "member_count": 1, "fence": false,
        });
        let folder = tempfile::tempdir().unwrap();
        let attempt = Attempt {
            assignment: serde_json::from_value(assignment).unwrap(),
            folder: folder.path().join("attempt"),
        };
        let temporary = attempt.temporary().display().to_string();
        let programs = folder.path().join("programs");
        fs::create_dir_all(&programs).unwrap();
        fs::create_dir_all(attempt.temporary()).unwrap();
        let script = "echo \"$0 $# $2 $CUDA_MPS_PINNED_DEVICE_MEM_LIMIT\"; exit 7";
        let command = ["sh", "-c", script, "a b", "1", "2 3"].map(str::to_owned);
        let run = || {
            let mut environment = BTreeMap::new();
            let command = wrap_command(&attempt, &temporary, command.to_vec(), &mut environment);
            let output = Command::new(&command[0])
                .args(&command[1..])
                .envs(environment)
                .env("PATH", format!("{}:/usr/bin:/bin", programs.display()))
                .output()
                .unwrap();
            assert_eq!(output.status.code(), Some(7));
            assert!(output.stderr.is_empty());
            (
                String::from_utf8(output.stdout).unwrap(),
                is_active(&attempt),
            )
        };
        let expected = |limit: &str| format!("a b 2 2 3 {limit}\n");

        assert_eq!(run(), (expected(""), false), "MPS disabled");
        fs::create_dir(attempt.temporary().join(FOLDER)).unwrap();
        assert_eq!(run(), (expected(""), false), "control program missing");
        install_fake_control(&programs, "");
        assert_eq!(run(), (expected(""), false), "server fails to start");
        install_fake_control(&programs, "7");
        assert_eq!(run(), (expected("0=4032M"), true));
    }
}
