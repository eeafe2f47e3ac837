//! Probes for the preconditions of tests. None of them uses the product's code, so a defect in the
//! product cannot turn a failure into a skip.

use std::os::unix::net::UnixStream;
use std::process::Command;

pub fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// Whether a program is on the `PATH`.
pub fn has_program(name: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|folder| folder.join(name).is_file())
}

/// Whether a command starts and exits with 0. Its output is discarded.
pub fn succeeds(program: &str, arguments: &[&str]) -> bool {
    let output = Command::new(program).args(arguments).output();
    output.is_ok_and(|output| output.status.success())
}

/// Whether this user can connect to a local Docker daemon.
pub fn has_docker() -> bool {
    let address = std::env::var("DOCKER_HOST").unwrap_or_default();
    let socket = match address.as_str() {
        "" => Some("/var/run/docker.sock"),
        address => address.strip_prefix("unix://"),
    };
    socket.is_some_and(|socket| UnixStream::connect(socket).is_ok())
}

/// Whether the kernel has Landlock with ABI version 2 (Linux 5.19) or later.
pub fn has_landlock() -> bool {
    // Calls landlock_create_ruleset(NULL, 0, LANDLOCK_CREATE_RULESET_VERSION) through Python, to avoid unsafe Rust.
    let script = "import ctypes; print(ctypes.CDLL(None).syscall(444, None, None, 1) >= 2)";
    let probed = crate::finish(Command::new("python3").args(["-c", script]));
    probed.expect(0).trim() == "True"
}

/// Whether this process can mount file systems in a mount namespace of its own.
pub fn can_mount() -> bool {
    let mount = ["--mount", "mount", "-t", "tmpfs", "tmpfs", "/tmp"];
    succeeds("unshare", &mount)
}
