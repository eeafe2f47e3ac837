//! The cgroup that systemd delegates to the launcher (`Delegate=`). Workload cgroups must be created under it, not
//! elsewhere in systemd's tree (<https://systemd.io/CGROUP_DELEGATION/>).

use agent_host::cgroups::{delegated, move_to_child};
use agent_host::disk::{ignore_missing, replace};
use std::ffi::OsStr;
use std::fs;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// File next to the socket that holds the delegated cgroup's path.
const CGROUP_PATH_FILE: &str = "launcher.group";
/// Child cgroup for the launcher itself and for workloads without limits.
const LAUNCHER_CGROUP: &str = "launcher";

/// If systemd delegated a cgroup to the launcher, moves into a child of it and saves its path next to `socket`.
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

/// Returns the cgroup delegated to the launcher in `folder`, if any.
pub(crate) fn workload_cgroup_root(folder: &Path) -> Option<PathBuf> {
    let group = fs::read(folder.join(CGROUP_PATH_FILE)).ok()?;
    let group = PathBuf::from(OsStr::from_bytes(&group));
    group.is_dir().then_some(group)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parent_cgroup_of_runs_is_the_last_saved_one_if_it_exists() {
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
