//! Helpers for the cgroup v2 hierarchy and systemd delegation (<https://docs.kernel.org/admin-guide/cgroup-v2.html>,
//! <https://systemd.io/CGROUP_DELEGATION/>).

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

/// Mount point of the cgroup file system.
pub const CGROUP_ROOT: &str = "/sys/fs/cgroup";
pub const PROCESSES: &str = "cgroup.procs";
const CONTROLLERS: &str = "cgroup.controllers";
const SUBTREE_CONTROL: &str = "cgroup.subtree_control";
/// The device memory controller (Linux 6.14+). NVIDIA's driver needs it to limit a cgroup's GPU memory.
pub const DEVICE_MEMORY: &str = "dmem";
/// Extended attributes with which systemd marks a delegated cgroup.
const DELEGATED: [&str; 2] = ["user.delegate", "trusted.delegate"];

/// Enables controllers for `group` in each ancestor from `top` down, skipping those that are unavailable.
pub fn enable_controllers(top: &Path, group: &Path, controllers: &[&str]) {
    let ancestors = group.ancestors().skip(1);
    let ancestors: Vec<&Path> = ancestors
        .take_while(|folder| folder.starts_with(top))
        .collect();
    for folder in ancestors.into_iter().rev() {
        let listed = |file| fs::read_to_string(folder.join(file)).unwrap_or_default();
        let (available, enabled) = (listed(CONTROLLERS), listed(SUBTREE_CONTROL));
        let has = |list: &str, name: &str| list.split_whitespace().any(|one| one == name);
        for name in controllers {
            if has(&available, name) && !has(&enabled, name) {
                // Enable one controller at a time, because a combined write fails if any controller is rejected.
                let file = File::options()
                    .append(true)
                    .open(folder.join(SUBTREE_CONTROL));
                let written = file.and_then(|mut file| writeln!(file, "+{name}"));
                if let Err(error) = written {
                    tracing::debug!(group = %folder.display(), name, %error, "failed to enable a cgroup controller");
                }
            }
        }
    }
}

/// Returns this process's cgroup if the service manager has delegated it.
pub fn delegated() -> Option<PathBuf> {
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    let folder = Path::new(CGROUP_ROOT).join(unified_path(&groups)?);
    let is_marked = |name: &str| {
        let mut value = [0_u8; 2];
        let read = rustix::fs::getxattr(&folder, name, &mut value[..]);
        read.is_ok_and(|length| value[..length] == *b"1")
    };
    let is_delegated = DELEGATED.into_iter().any(is_marked);
    is_delegated.then_some(folder)
}

/// Extracts the cgroup v2 path from the content of `/proc/PID/cgroup`.
pub fn unified_path(groups: &str) -> Option<&str> {
    groups.lines().find_map(|line| line.strip_prefix("0::/"))
}

/// Moves this process into a child of `group`. A cgroup with processes cannot enable controllers for children.
pub fn move_to_child(group: &Path, name: &str) -> io::Result<()> {
    let child = group.join(name);
    fs::create_dir_all(&child)?;
    fs::write(child.join(PROCESSES), "0")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates a fake cgroup with the given controllers available and none enabled.
    fn group(folder: &Path, available: &str) {
        fs::create_dir_all(folder).unwrap();
        fs::write(folder.join(CONTROLLERS), available).unwrap();
        fs::write(folder.join(SUBTREE_CONTROL), "").unwrap();
    }

    #[test]
    fn enables_controllers_top_down_one_at_a_time() {
        let tree = tempfile::tempdir().unwrap();
        let (top, unit) = (tree.path(), tree.path().join("system.slice/runs.service"));
        group(top, "cpu io memory dmem\n");
        group(&top.join("system.slice"), "cpu memory dmem\n");
        group(&unit, "cpu memory dmem\n");
        let run = unit.join("run-1");
        group(&run, "");
        let enabled = |folder: &Path| fs::read_to_string(folder.join(SUBTREE_CONTROL)).unwrap();
        // Cgroups above the service's own must stay unchanged, because they belong to the service manager.
        enable_controllers(&unit, &run, &["memory", "cpu", "hugetlb"]);
        assert_eq!(enabled(&unit), "+memory\n+cpu\n");
        assert_eq!(enabled(top), "");
        fs::write(top.join(SUBTREE_CONTROL), "cpu memory dmem\n").unwrap();
        enable_controllers(top, &run, &[DEVICE_MEMORY]);
        assert_eq!(enabled(top), "cpu memory dmem\n");
        assert_eq!(enabled(&top.join("system.slice")), "+dmem\n");
        assert_eq!(enabled(&unit), "+memory\n+cpu\n+dmem\n");
        assert_eq!(enabled(&run), "");
    }
}
