//! The control group that a service manager leaves to the launcher (`Delegate=` of its unit). Those of workloads lie
//! below it, and nowhere else in a tree that the service manager keeps
//! (<https://systemd.io/CGROUP_DELEGATION/>).

use agent_host::cgroups::{delegated, move_to_child};
use agent_host::disk::{ignore_missing, replace};
use std::ffi::OsStr;
use std::fs;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Beside its socket: where it is.
const CGROUP_PATH_FILE: &str = "launcher.group";
/// Where the launcher itself lives below it, with workloads that have no limits.
const LAUNCHER_CGROUP: &str = "launcher";

/// Takes what was left to this service, and writes down where that is.
pub(super) fn init(socket: &Path, is_service: bool) -> io::Result<()> {
    let group = delegated().filter(|_| is_service);
    let group = group.filter(|group| match move_to_child(group, LAUNCHER_CGROUP) {
        Ok(()) => true,
        Err(error) => {
            let _ = writeln!(
                io::stderr(),
                "launcher: failed to create child cgroups in {}: {error}",
                group.display()
            );
            false
        }
    });
    save_path(socket, group.as_deref())
}

fn save_path(socket: &Path, group: Option<&Path>) -> io::Result<()> {
    let folder = socket.parent().unwrap_or(Path::new("."));
    match group {
        Some(group) => replace(folder, CGROUP_PATH_FILE, group.as_os_str().as_bytes()),
        None => ignore_missing(fs::remove_file(folder.join(CGROUP_PATH_FILE))),
    }
}

/// Where workloads of the launcher with its socket in this folder have their groups; absent: nobody has left it one.
pub(crate) fn workload_cgroup_root(folder: &Path) -> Option<PathBuf> {
    let group = fs::read(folder.join(CGROUP_PATH_FILE)).ok()?;
    let group = PathBuf::from(OsStr::from_bytes(&group));
    group.is_dir().then_some(group)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workload_root_follows_latest_delegated_cgroup() {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("launcher.sock");
        let group = folder.path().join("platform-watchdog.service");
        let root = || workload_cgroup_root(folder.path());
        save_path(&socket, Some(&group)).unwrap();
        assert_eq!(root(), None, "the cgroup does not exist");
        fs::create_dir(&group).unwrap();
        assert_eq!(root(), Some(group));
        save_path(&socket, None).unwrap();
        assert_eq!(root(), None);
        save_path(&socket, None).unwrap();
    }
}
