//! A small disk that a test can fill: a tmpfs in a private mount namespace, which the kernel removes when the test's
//! last process exits.

use crate::platform::finish;
use crate::skip::{skip, test_name};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Environment variable that passes the mount point to the child process.
const MOUNT_POINT_ENV: &str = "PLATFORM_SMALL_DISK";
const MOUNT: &str = r#"mount -t tmpfs -o "size=$1m,mode=755" tmpfs "$2" && shift 2 && exec "$@""#;

/// Reruns the calling test in a child process with a disk of `size_mib`, and returns the mount point there.
///
/// Returns `None` in the parent, after the child has passed or if the test is skipped because it cannot mount.
///
/// # Panics
///
/// Panics with the child's output if the test fails there.
#[track_caller]
pub fn small_disk(size_mib: u32) -> Option<PathBuf> {
    if let Some(folder) = std::env::var_os(MOUNT_POINT_ENV) {
        return Some(folder.into());
    }
    let folder = tempfile::tempdir()
        .unwrap_or_else(|error| panic!("failed to create a temporary folder: {error}"));
    if finish(with_disk(folder.path(), size_mib).arg("true")).code != 0 {
        skip("no mount namespaces");
        return None;
    }
    rerun(with_disk(folder.path(), size_mib).env(MOUNT_POINT_ENV, folder.path()));
    None
}

/// Runs the current test again in a child process, by appending its command line to `wrapper`.
///
/// # Panics
///
/// Panics if the test fails or is skipped in the child, so check all preconditions before calling this.
#[track_caller]
pub fn rerun(wrapper: &mut Command) {
    let program = std::env::current_exe()
        .unwrap_or_else(|error| panic!("failed to locate the test binary: {error}"));
    let test = test_name();
    let output = finish(wrapper.arg(program).args(["--exact", &test, "--nocapture"]));
    // Also require "1 passed", because the process exits with 0 if the name matches no test.
    let passed = output.code == 0 && output.stdout.contains(" 1 passed");
    let skipped = output.stderr.contains("\nskipped: ");
    assert!(passed && !skipped, "{}\n{}", output.stdout, output.stderr);
}

/// Makes a folder on a [`small_disk`] read-only, even for root, until dropped.
pub struct ReadOnly(PathBuf);

impl ReadOnly {
    /// Remounts `folder` read-only. Files that are already open stay writable.
    pub fn new(folder: &Path) -> Self {
        let mount = |options: &[&str], from: &Path, to: &Path| {
            finish(Command::new("mount").args(options).arg(from).arg(to)).expect(0);
        };
        // Prepare the mount in a staging folder: it cannot become read-only while a file on it is open for writing.
        let staging = tempfile::tempdir()
            .unwrap_or_else(|error| panic!("failed to create a temporary folder: {error}"));
        mount(&["--bind"], folder, staging.path());
        mount(&["-o", "remount,bind,ro"], folder, staging.path());
        mount(&["--move"], staging.path(), folder);
        Self(folder.to_owned())
    }
}

impl Drop for ReadOnly {
    fn drop(&mut self) {
        // Unmount lazily, because files may still be open.
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

/// Builds a wrapper command that mounts the disk and then executes the appended arguments.
fn with_disk(folder: &Path, size_mib: u32) -> Command {
    let mut command = Command::new("unshare");
    if !crate::preconditions::is_root() {
        // Create a user namespace, which non-root users need to mount. For root, it would only hide other user ids.
        command.arg("--map-root-user");
    }
    command
        .args(["--mount", "sh", "-c", MOUNT, "sh"])
        .arg(size_mib.to_string())
        .arg(folder);
    command
}
