//! A container engine of a test's own, which it may stop.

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

/// A `PATH` on which what lies in this folder comes first, then the machine's own Python: a version manager's shims take
/// half a second each time, and agents under test ask for it hundreds of times.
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

/// The newest engine, where `tests/images/newest-engine` has unpacked it.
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
    // Forced, so that each test reports the error if the build fails.
    BUILD.call_once_force(|_| {
        finish(&mut Command::new(BUILD_IMAGES)).expect(0);
    });
    true
}

/// Dropping it ends all that it runs.
pub struct DockerDaemon {
    folder: TempDir,
    /// The network namespace that it is in; absent: one that nobody else is in, and no container has a network.
    namespace: Option<String>,
    /// Programs that it finds before the machine's own.
    programs: Option<PathBuf>,
    /// Where the newest engine reads which devices there are by CDI; absent: it is the machine's own engine.
    cdi_specs: Option<PathBuf>,
    process: Option<Child>,
}

impl DockerDaemon {
    /// Whether a test can start a daemon of its own. If not, reports the current test as skipped.
    pub fn require() -> bool {
        Self::require_program(preconditions::has_program("dockerd"), "no Docker daemon")
    }

    /// The same for [`Self::start_newest`].
    pub fn require_newest() -> bool {
        Self::require_program(
            Path::new(LATEST_DOCKERD).exists(),
            "no latest Docker release",
        )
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

    /// One with the images that `tests/images/build` makes. `None`: the test is skipped.
    pub fn start() -> Option<DockerDaemon> {
        Self::require().then(|| Self::start_inner(None, None, None))
    }

    /// The same with programs in a folder that it finds before the machine's own.
    pub fn start_with(programs: &Path) -> Option<DockerDaemon> {
        Self::require().then(|| Self::start_inner(None, Some(programs.to_owned()), None))
    }

    /// The newest one, with the devices that are specified in a folder. What it runs goes on while it is restarted.
    /// Call [`Self::require_newest`] first.
    pub fn start_newest(programs: &Path, cdi_specs: &Path) -> DockerDaemon {
        let specifications = cdi_specs.to_owned();
        Self::start_inner(None, Some(programs.to_owned()), Some(specifications))
    }

    /// One with a bridge, in this network namespace. Call [`Self::require`] first.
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

    /// As `DOCKER_HOST` names it.
    pub fn address(&self) -> String {
        let socket = self.folder.path().join("engine.sock");
        format!("unix://{}", socket.display())
    }

    /// Starts it, and returns when it listens.
    pub fn launch(&mut self) {
        let path = |name: &str| self.folder.path().join(name);
        let mut command = match &self.namespace {
            // Of `ip netns exec` it would see no control groups.
            Some(namespace) => {
                let mut command = Command::new("nsenter");
                command.arg(nsenter_net_option(namespace)).arg("dockerd");
                command
            }
            // An engine without a bridge removes the one that it finds.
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
            // The machine's own client may be older than this engine likes.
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

    /// Returns once nothing runs in it any more.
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

    /// As a service manager does before an upgrade.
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
            // They would outlive it.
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
        // It leaves this mounted, and the folder could not be removed.
        let network = self.folder.path().join("exec/netns/default");
        let _ = Command::new("umount").arg("--quiet").arg(network).status();
    }
}
