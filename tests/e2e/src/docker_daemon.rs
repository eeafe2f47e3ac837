//! A dedicated Docker daemon that a test can stop and restart.

use crate::network_namespaces::nsenter_net_option;
use crate::platform::{finish, signal};
use crate::preconditions;
use crate::skip::skip;
use crate::wait::eventually;
use rustix::process::Signal;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Once, OnceLock};
use tempfile::TempDir;

/// Returns a `PATH` that starts with `programs` and the real Python's folder. This bypasses version manager shims,
/// which add half a second to each of the hundreds of Python calls that agents make.
pub fn path_with(programs: &Path) -> String {
    static PYTHON: OnceLock<String> = OnceLock::new();
    let python = PYTHON.get_or_init(|| {
        let script = "import os, sys; print(os.path.dirname(os.path.realpath(sys.executable)))";
        let output = Command::new("python3").args(["-c", script]).output();
        let stdout = output.expect("failed to run python3").stdout;
        String::from_utf8_lossy(&stdout).trim().to_owned()
    });
    let inherited = std::env::var("PATH").unwrap_or_default();
    format!("{}:{python}:{inherited}", programs.display())
}

/// The latest Docker release, as unpacked by `tests/images/newest-engine`.
const LATEST_DOCKERD: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/engine/dockerd");

const BUILD_IMAGES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../images/build");

/// Whether the machine has a Docker daemon. If so, builds the test images in it. If not, reports the
/// current test as skipped.
pub fn require_docker() -> bool {
    static BUILD: Once = Once::new();
    if !preconditions::has_docker() {
        skip("no Docker daemon");
        return false;
    }
    // `call_once_force` retries a failed build, so that each test reports the build error itself.
    BUILD.call_once_force(|_| {
        finish(&mut Command::new(BUILD_IMAGES)).expect(0);
    });
    true
}

/// A `dockerd` process. Dropping it stops all of its containers.
pub struct DockerDaemon {
    folder: TempDir,
    /// The daemon's network namespace. If `None`, the daemon gets a new namespace and containers have no network.
    namespace: Option<String>,
    /// Folder to prepend to the daemon's `PATH`.
    programs: Option<PathBuf>,
    /// Folder of CDI specs. If set, the latest Docker release is used instead of the installed one.
    cdi_specs: Option<PathBuf>,
    process: Option<Child>,
}

impl DockerDaemon {
    /// Whether a test can start a daemon of its own. If not, reports the current test as skipped.
    pub fn require() -> bool {
        Self::require_program(preconditions::has_program("dockerd"), "no Docker daemon")
    }

    /// Like [`Self::require`], for [`Self::start_newest`].
    pub fn require_newest() -> bool {
        Self::require_program(Path::new(LATEST_DOCKERD).exists(), "no-newest-docker")
    }

    fn require_program(is_installed: bool, if_missing: &str) -> bool {
        let reason = if !is_installed {
            if_missing
        } else if !preconditions::is_root() {
            "needs root"
        } else if !preconditions::succeeds("unshare", &["--net", "true"]) {
            "no network namespaces"
        } else {
            return true;
        };
        skip(reason);
        false
    }

    /// Starts a daemon with the images from `tests/images/build`. Returns `None` if the test is skipped.
    pub fn start() -> Option<DockerDaemon> {
        Self::require().then(|| Self::start_inner(None, None, None))
    }

    /// Like [`Self::start`], with `programs` prepended to the daemon's `PATH`.
    pub fn start_with(programs: &Path) -> Option<DockerDaemon> {
        Self::require().then(|| Self::start_inner(None, Some(programs.to_owned()), None))
    }

    /// Starts the latest Docker release with CDI devices and live restore. Call [`Self::require_newest`] first.
    pub fn start_newest(programs: &Path, cdi_specs: &Path) -> DockerDaemon {
        let specifications = cdi_specs.to_owned();
        Self::start_inner(None, Some(programs.to_owned()), Some(specifications))
    }

    /// Starts a daemon with a bridge network in `namespace`. Call [`Self::require`] first.
    pub fn start_on(namespace: &str) -> DockerDaemon {
        Self::start_inner(Some(namespace.to_owned()), None, None)
    }

    fn start_inner(
        namespace: Option<String>,
        programs: Option<PathBuf>,
        cdi_specs: Option<PathBuf>,
    ) -> DockerDaemon {
        let folder = tempfile::tempdir().expect("failed to create a temporary folder");
        let mut daemon = DockerDaemon {
            folder,
            namespace,
            programs,
            cdi_specs,
            process: None,
        };
        daemon.launch();
        finish(Command::new(BUILD_IMAGES).env("DOCKER_HOST", daemon.address())).expect(0);
        daemon
    }

    /// Returns the daemon's address in `DOCKER_HOST` format.
    pub fn address(&self) -> String {
        let socket = self.folder.path().join("engine.sock");
        format!("unix://{}", socket.display())
    }

    /// Spawns the daemon and waits until it accepts connections.
    pub fn launch(&mut self) {
        let path = |name: &str| self.folder.path().join(name);
        let mut command = match &self.namespace {
            // Avoid `ip netns exec`, which would hide the cgroup mounts from the daemon.
            Some(namespace) => {
                let mut command = Command::new("nsenter");
                command.arg(nsenter_net_option(namespace)).arg("dockerd");
                command
            }
            // Use a new namespace, because `--bridge none` deletes any existing Docker bridge.
            None => {
                let program = match &self.cdi_specs {
                    Some(_) => LATEST_DOCKERD,
                    None => "dockerd",
                };
                let mut command = Command::new("unshare");
                command.args(["--net", program, "--bridge", "none", "--iptables=false"]);
                command
            }
        };
        if let Some(folder) = &self.cdi_specs {
            command.args(["--ip6tables=false", "--live-restore", "--cdi-spec-dir"]);
            // Lower the daemon's minimum API version, because the installed Docker client may be older.
            command.arg(folder).env("DOCKER_MIN_API_VERSION", "1.24");
        }
        if let Some(programs) = &self.programs {
            command.env("PATH", path_with(programs));
        }
        command
            .args(["--host", &self.address()])
            .arg("--data-root")
            .arg(path("data"))
            .arg("--exec-root")
            .arg(path("exec"))
            .arg("--pidfile")
            .arg(path("pid"))
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        self.process = Some(command.spawn().expect("failed to start dockerd"));
        eventually("dockerd accepts connections", || {
            UnixStream::connect(path("engine.sock")).ok().map(drop)
        });
    }

    /// Waits until no container is running.
    pub fn wait_until_idle(&self) {
        eventually("all containers have ended", || {
            let mut list = Command::new("docker");
            let list = list
                .args(["ps", "--quiet"])
                .env("DOCKER_HOST", self.address());
            let listed = list
                .output()
                .ok()
                .filter(|output| output.status.success())?;
            listed.stdout.is_empty().then_some(())
        });
    }

    /// Stops the daemon with `SIGTERM` and waits for it to exit.
    pub fn stop(&mut self) {
        if let Some(mut process) = self.process.take() {
            signal(process.id(), Signal::TERM);
            let _ = process.wait();
        }
    }
}

impl Drop for DockerDaemon {
    fn drop(&mut self) {
        if self.cdi_specs.is_some() {
            // Remove all containers, because Docker's live restore would keep them running after the daemon exits.
            let all = "docker ps --quiet --all | xargs --no-run-if-empty docker rm --force";
            let removed = Command::new("bash")
                .args(["-o", "pipefail", "-c", all])
                .env("DOCKER_HOST", self.address())
                .stdout(Stdio::null())
                .status();
            assert!(
                std::thread::panicking() || removed.is_ok_and(|status| status.success()),
                "failed to remove the remaining containers"
            );
        }
        self.stop();
        // Unmount the network namespace file that dockerd leaves behind, or the folder could not be removed.
        let network = self.folder.path().join("exec/netns/default");
        let _ = Command::new("umount").arg("--quiet").arg(network).status();
    }
}
