//! The MPS daemon of each GPU, which runs without a container share.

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
/// What any daemon answers, and nothing comes of.
const PING_COMMAND: &str = "get_default_active_thread_percentage\n";
const FOLDER_PREFIX: &str = "platform-mps-";
/// In the folder of an attempt that it holds: where the daemon's sockets are.
const MARKER_FILE: &str = "mps";

/// Whether this node has the service.
pub fn is_installed() -> bool {
    let folders = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&folders).any(|folder| folder.join(PROGRAM).exists())
}

/// The daemons of this node's devices.
#[derive(Debug)]
pub struct Mps {
    folder: PathBuf,
    logs: PathBuf,
    /// What holds each device's runs without it.
    caps: BTreeMap<String, MemoryCap>,
}

impl Mps {
    /// Of the agent with this folder; `caps` says what the devices have to hold runs by without it.
    pub fn new(agent: &Path, caps: BTreeMap<String, MemoryCap>) -> Self {
        Self {
            // A socket's path is short, and the agent's need not be.
            folder: tmpfs_path(FOLDER_PREFIX, agent),
            logs: agent.join("mps"),
            caps,
        }
    }

    /// Has the device's daemon hold an attempt, if it is one that it can and nothing better does.
    ///
    /// # Errors
    ///
    /// In words, why it does not: the attempt is watched alone then.
    pub async fn attach(&self, attempt: &Attempt) -> Result<(), String> {
        let Some(device) = self.device_for(attempt) else {
            return Ok(());
        };
        let pipes = self.start(&device.id).await?;
        let pipes = pipes.as_os_str().as_encoded_bytes();
        replace(&attempt.folder, MARKER_FILE, pipes)
            .map_err(|error| format!("failed to write the MPS marker: {error}"))
    }

    /// The device whose part a daemon can hold an attempt to, and nothing better does.
    pub(super) fn device_for<'a>(&self, attempt: &'a Attempt) -> Option<&'a GrantedDevice> {
        let watched =
            |device: &&GrantedDevice| self.caps.get(&device.id) == Some(&MemoryCap::Watch);
        shared_device(&attempt.assignment).filter(watched)
    }

    /// Starts the daemon of a device where none answers, and says where its sockets are.
    ///
    /// # Errors
    ///
    /// In words, why there is none.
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
                // The daemon keeps these, and would keep us waiting for the end of them.
                .stdout(Stdio::null())
                .stderr(Stdio::null());
            command
        };
        if !succeeds(daemon(None), PING_COMMAND).await? {
            // Somebody else may have started it meanwhile, and then this one says that it cannot.
            succeeds(daemon(Some("-d")), "").await?;
            if !succeeds(daemon(None), PING_COMMAND).await? {
                return Err(format!("{PROGRAM} failed to start; see {}", logs.display()));
            }
        }
        Ok(pipes)
    }
}

/// Whether the program ends well when it is told this.
async fn succeeds(mut command: Command, input: &str) -> Result<bool, String> {
    match subprocess::run(&mut command, input).await {
        Ok(output) => Ok(output.status.success()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(format!("{PROGRAM} not found"))
        }
        Err(error) => Err(format!("{PROGRAM}: {error}")),
    }
}

/// The one device of which an assignment has a part. A process speaks to one daemon, so several are not held.
pub(crate) fn shared_device(assignment: &Assignment) -> Option<&GrantedDevice> {
    match assignment.devices.as_slice() {
        [device] if !device.simulated && device.memory_mib > 0 => Some(device),
        _ => None,
    }
}

/// The device whose daemon holds an attempt.
pub fn device_of(attempt: &Attempt) -> Option<&str> {
    let device = shared_device(&attempt.assignment)?;
    is_attached(attempt).then_some(&device.id)
}

pub(crate) fn is_attached(attempt: &Attempt) -> bool {
    attempt.folder.join(MARKER_FILE).exists()
}

/// What tells an attempt's processes of the daemon and of their part.
pub fn variables(attempt: &Attempt) -> Vec<(String, String)> {
    let pipes = fs::read_to_string(attempt.folder.join(MARKER_FILE)).ok();
    let (Some(pipes), Some(device)) = (pipes, shared_device(&attempt.assignment)) else {
        return Vec::new();
    };
    let mut variables = vec![
        ("CUDA_MPS_PIPE_DIRECTORY", pipes),
        // Of the first device that it sees, which is its only one.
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
