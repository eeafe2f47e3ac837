//! The programs that make environments: the node's Python, and uv where it is there.

use super::InstallSandbox;
use agent_host::processes;
use agent_runtime::attempt::{Attempt, LaunchFailure, storage_failure};
use agent_runtime::python::requirements::Requirements;
use serde::{Deserialize, Serialize};
use std::fs::{File, OpenOptions};
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use tokio::process::Command;

/// In an environment that is whole.
pub(crate) const COMPLETE_MARKER: &str = "complete";
/// How much of the installer's output goes into the message.
const TAIL_BYTES: u64 = 2048;
/// What Python says of itself.
const QUERY_SCRIPT: &str = "\
import json, os, platform, site, sys, sysconfig
print(json.dumps({
    'program': sys.executable,
    'base': getattr(sys, '_base_executable', None) or sys.executable,
    'prefix': sys.prefix,
    'is_virtual': sys.prefix != sys.base_prefix,
    'implementation': sys.implementation.name,
    'version': platform.python_version(),
    'machine': platform.machine(),
    'packages': sysconfig.get_path('purelib', 'posix_prefix', {'base': ''}).lstrip('/'),
    'sites': ([site.getusersitepackages()] if site.ENABLE_USER_SITE else []) + site.getsitepackages(),
    'scripts': [sysconfig.get_path('scripts'), os.path.dirname(sys.executable)],
}))";

/// A Python of the node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Python {
    pub(crate) program: PathBuf,
    /// The same without the virtual environment that it may belong to.
    pub(crate) base: PathBuf,
    pub(crate) prefix: PathBuf,
    /// Whether it belongs to one.
    pub(crate) is_virtual: bool,
    implementation: String,
    pub(crate) version: String,
    machine: String,
    /// Where a virtual environment of it has its packages: `lib/python3.12/site-packages`.
    pub(crate) packages: PathBuf,
    /// Where it looks for packages itself.
    pub(crate) sites: Vec<PathBuf>,
    /// Where programs of those packages lie.
    pub(crate) scripts: Vec<PathBuf>,
}

impl Python {
    /// Asks it; the error says how it answered.
    pub(crate) async fn query(interpreter: &Path) -> Result<Self, String> {
        let name = interpreter.display();
        let output = Command::new(interpreter)
            .args(["-c", QUERY_SCRIPT])
            .stdin(Stdio::null())
            .output()
            .await
            .map_err(|error| format!("failed to run {name} on this node: {error}"))?;
        if !output.status.success() {
            return Err(format!("{name} on this node failed with {}", output.status));
        }
        serde_json::from_slice(&output.stdout).map_err(|error| {
            format!("{name} on this node returned invalid interpreter information: {error}")
        })
    }

    /// An environment fits only a Python of which this is equal.
    pub(crate) fn identity(&self) -> String {
        let program = self.program.display();
        format!(
            "{program}\n{}\n{}\n{}",
            self.implementation, self.version, self.machine
        )
    }
}

/// uv, if it is there and works: a shim of a version manager may have nothing behind it.
pub(crate) async fn uv() -> Option<PathBuf> {
    let program = find_program(Path::new("uv"))?;
    let version = Command::new(&program)
        .arg("--version")
        .stdin(Stdio::null())
        .output()
        .await;
    version
        .is_ok_and(|output| output.status.success())
        .then_some(program)
}

pub(crate) fn find_program(program: &Path) -> Option<PathBuf> {
    if program.components().count() > 1 {
        return program.is_file().then(|| program.to_owned());
    }
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path)
        .map(|folder| folder.join(program))
        .find(|candidate| candidate.is_file())
}

/// Kills the whole group of an installer that is given up.
struct ProcessGroupGuard(Option<rustix::process::Pid>);

impl Drop for ProcessGroupGuard {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            let _ = rustix::process::kill_process_group(group, rustix::process::Signal::KILL);
        }
    }
}

/// Runs an installer with its output in the run's log; on failure the end of that output.
pub(crate) async fn run(
    mut command: Command,
    log: &Path,
) -> Result<Result<(), String>, LaunchFailure> {
    let storage = |error: std::io::Error| storage_failure(log, &error);
    let mut output = OpenOptions::new()
        .create(true)
        .append(true)
        .read(true)
        .open(log)
        .map_err(storage)?;
    let start = output.seek(SeekFrom::End(0)).map_err(storage)?;
    let clone = |file: &File| file.try_clone().map_err(storage);
    let child = command
        .stdin(Stdio::null())
        .stdout(clone(&output)?)
        .stderr(clone(&output)?)
        .process_group(0)
        .kill_on_drop(true)
        .spawn();
    let mut child = match child {
        Ok(child) => child,
        Err(error) => return Ok(Err(error.to_string())),
    };
    processes::reset_oom_score(child.id());
    let mut group = ProcessGroupGuard(
        child
            .id()
            .and_then(|id| rustix::process::Pid::from_raw(id.cast_signed())),
    );
    let status = child.wait().await;
    group.0 = None;
    match status {
        Ok(status) if status.success() => Ok(Ok(())),
        Ok(status) => Ok(Err(format!("{status}: {}", tail(&mut output, start)))),
        Err(error) => Ok(Err(error.to_string())),
    }
}

fn tail(output: &mut File, start: u64) -> String {
    let mut text = Vec::new();
    let end = output.seek(SeekFrom::End(0)).unwrap_or(start);
    let from = start.max(end.saturating_sub(TAIL_BYTES));
    let _ = output.seek(SeekFrom::Start(from));
    let _ = output.take(TAIL_BYTES).read_to_end(&mut text);
    String::from_utf8_lossy(&text).trim().to_owned()
}

/// What is to be installed, and for whom.
#[derive(Debug, Clone, Copy)]
pub(crate) struct InstallRequest<'a> {
    pub(crate) attempt: &'a Attempt,
    pub(crate) requirements: &'a Requirements,
    /// To what the installer is held.
    pub(crate) sandbox: Option<&'a InstallSandbox>,
}
