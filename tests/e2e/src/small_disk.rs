//! A small disk that a test may fill: a tmpfs in a mount namespace of the test's own, which the kernel
//! removes with the test's last process, however that ends.

use crate::platform::finish;
use crate::skip::{skip, test_name};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Tells the process of the test where its disk is mounted.
const MOUNT_POINT_ENV: &str = "PLATFORM_SMALL_DISK";
const MOUNT: &str = r#"mount -t tmpfs -o "size=$1m,mode=755" tmpfs "$2" && shift 2 && exec "$@""#;

/// Runs the calling test again, in a process of its own that has a disk of `size_mib` at this folder.
///
/// `None` in the first process: the second has passed, or nothing can be mounted on this machine and the
/// test is skipped.
///
/// # Panics
///
/// The test failed in the second process; the message has its output.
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
/// The test failed there, or it skipped: check all preconditions before calling this.
#[track_caller]
pub fn rerun(wrapper: &mut Command) {
    let program = std::env::current_exe()
        .unwrap_or_else(|error| panic!("failed to locate the test binary: {error}"));
    let test = test_name();
    let output = finish(wrapper.arg(program).args(["--exact", &test, "--nocapture"]));
    // With a name that no test has, nothing would run and the process would succeed.
    let passed = output.code == 0 && output.stdout.contains(" 1 passed");
    let skipped = output.stderr.contains("\nskipped: ");
    assert!(passed && !skipped, "{}\n{}", output.stdout, output.stderr);
}

/// A folder of a [`small_disk`] in which nobody can write, not even root, until this is dropped.
pub struct ReadOnly(PathBuf);

impl ReadOnly {
    /// Writes by files that are open already go on.
    pub fn new(folder: &Path) -> Self {
        let mount = |options: &[&str], from: &Path, to: &Path| {
            finish(Command::new("mount").args(options).arg(from).arg(to)).expect(0);
        };
        // Prepared elsewhere: a mount cannot become read-only while a file on it is open for writing.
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
        // Lazily: somebody may be reading there.
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

/// The beginning of a command line: what is appended runs where the disk is mounted.
fn with_disk(folder: &Path, size_mib: u32) -> Command {
    let mut command = Command::new("unshare");
    if !crate::preconditions::is_root() {
        // Root may mount as it is, and keeps the other users.
        command.arg("--map-root-user");
    }
    command
        .args(["--mount", "sh", "-c", MOUNT, "sh"])
        .arg(size_mib.to_string())
        .arg(folder);
    command
}
