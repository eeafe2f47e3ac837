//! Per-GPU MPS daemons, shared by runs without a container.

use crate::attempt::Attempt;
use crate::attempt::secrets::tmpfs_path;
use agent_core::{Assignment, GrantedDevice, MemoryCap};
use agent_host::disk::replace;
use agent_host::subprocess;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::{fs, io};
use tokio::process::Command;

const PROGRAM: &str = "nvidia-cuda-mps-control";
/// A side-effect-free command that every daemon supports.
const PING_COMMAND: &str = "get_default_active_thread_percentage\n";
const FOLDER_PREFIX: &str = "platform-mps-";
/// File in an attempt's folder that holds the socket path of the MPS daemon that the attempt uses.
const MARKER_FILE: &str = "mps";

/// Whether the MPS control program is on PATH.
pub fn is_installed() -> bool {
    let folders = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&folders).any(|folder| folder.join(PROGRAM).exists())
}

/// Manages the MPS daemons of this node's devices.
#[derive(Debug)]
pub struct Mps {
    folder: PathBuf,
    logs: PathBuf,
    /// How each device's memory cap would be enforced if MPS were not used.
    caps: BTreeMap<String, MemoryCap>,
}

impl Mps {
    /// Creates the manager for an agent folder. `caps` gives each device's memory cap mechanism without MPS.
    pub fn new(agent: &Path, caps: BTreeMap<String, MemoryCap>) -> Self {
        Self {
            // Use a short tmpfs path, because a socket path inside the agent's folder could be too long.
            folder: tmpfs_path(FOLDER_PREFIX, agent),
            logs: agent.join("mps"),
            caps,
        }
    }

    /// Attaches an attempt to its GPU's MPS daemon if it has a memory cap there that no MIG slice or cgroup enforces.
    ///
    /// # Errors
    ///
    /// The daemon cannot be used. The attempt's GPU memory is then only monitored.
    pub async fn attach(&self, attempt: &Attempt) -> Result<(), String> {
        let Some(device) = self.device_for(attempt) else {
            return Ok(());
        };
        let pipes = self.start(&device.id).await?;
        let pipes = pipes.as_os_str().as_encoded_bytes();
        replace(&attempt.folder, MARKER_FILE, pipes)
            .map_err(|error| format!("failed to write the MPS marker: {error}"))
    }

    /// Returns the attempt's shared device, unless MIG or a cgroup already enforces the memory cap there.
    pub(super) fn device_for<'a>(&self, attempt: &'a Attempt) -> Option<&'a GrantedDevice> {
        let watched =
            |device: &&GrantedDevice| self.caps.get(&device.id) == Some(&MemoryCap::Watch);
        shared_device(&attempt.assignment).filter(watched)
    }

    /// Starts the device's daemon unless it already responds, and returns its socket folder.
    ///
    /// # Errors
    ///
    /// The daemon cannot be started.
    pub async fn start(&self, device: &str) -> Result<PathBuf, String> {
        let pipes = self.folder.join(device);
        let logs = self.logs.join(device);
        let created = [&pipes, &logs].into_iter().try_for_each(fs::create_dir_all);
        created.map_err(|error| format!("failed to create the MPS folders: {error}"))?;
        let daemon = |argument: Option<&str>| {
            let mut command = Command::new(PROGRAM);
            command
                .args(argument)
                .env("CUDA_VISIBLE_DEVICES", device)
                .env("CUDA_MPS_PIPE_DIRECTORY", &pipes)
                .env("CUDA_MPS_LOG_DIRECTORY", &logs)
                // Use no pipes: the daemon would inherit them and keep the agent waiting for EOF.
                .stdout(Stdio::null())
                .stderr(Stdio::null());
            command
        };
        if !succeeds(daemon(None), PING_COMMAND).await? {
            // Ignore the exit status: the daemon may have been started concurrently.
            succeeds(daemon(Some("-d")), "").await?;
            if !succeeds(daemon(None), PING_COMMAND).await? {
                return Err(format!("{PROGRAM} failed to start; see {}", logs.display()));
            }
        }
        Ok(pipes)
    }
}

async fn succeeds(mut command: Command, input: &str) -> Result<bool, String> {
    match subprocess::run(&mut command, input).await {
        Ok(output) => Ok(output.status.success()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(format!("{PROGRAM} not found"))
        }
        Err(error) => Err(format!("{PROGRAM}: {error}")),
    }
}

/// Returns the assignment's device if it is the only one and has a memory cap. A process can use one MPS daemon.
pub(crate) fn shared_device(assignment: &Assignment) -> Option<&GrantedDevice> {
    match assignment.devices.as_slice() {
        [device] if !device.simulated && device.memory_mib > 0 => Some(device),
        _ => None,
    }
}

/// Returns the device whose daemon the attempt is attached to.
pub fn device_of(attempt: &Attempt) -> Option<&str> {
    let device = shared_device(&attempt.assignment)?;
    is_attached(attempt).then_some(&device.id)
}

pub(crate) fn is_attached(attempt: &Attempt) -> bool {
    attempt.folder.join(MARKER_FILE).exists()
}

/// Returns the environment variables that connect an attempt to its MPS daemon and set the attempt's GPU limits.
pub fn variables(attempt: &Attempt) -> Vec<(String, String)> {
    let pipes = fs::read_to_string(attempt.folder.join(MARKER_FILE)).ok();
    let (Some(pipes), Some(device)) = (pipes, shared_device(&attempt.assignment)) else {
        return Vec::new();
    };
    let mut variables = vec![
        ("CUDA_MPS_PIPE_DIRECTORY", pipes),
        // Set the limit for device 0, the only device visible to the attempt.
        (
            "CUDA_MPS_PINNED_DEVICE_MEM_LIMIT",
            format!("0={}M", device.memory_mib),
        ),
    ];
    if device.share_milli < GrantedDevice::WHOLE_MILLI {
        let percent = f64::from(device.share_milli) / 10.0;
        variables.push(("CUDA_MPS_ACTIVE_THREAD_PERCENTAGE", percent.to_string()));
    }
    let named = |(name, value): (&str, String)| (name.to_owned(), value);
    variables.into_iter().map(named).collect()
}
