//! The control group that a service manager leaves to the launcher (`Delegate=` of its unit). Those of workloads lie
//! below it, and nowhere else in a tree that the service manager keeps
//! (<https://systemd.io/CGROUP_DELEGATION/>).

use agent_host::cgroups::{delegated, move_below};
use agent_host::disk::{ignore_missing, replace};
use std::ffi::OsStr;
use std::fs;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Beside its socket: where it is.
const GROUP: &str = "launcher.group";
/// Where the launcher itself lives below it, with workloads that have no limits.
const OWN: &str = "launcher";

/// Takes what was left to this service, and writes down where that is.
pub(super) fn take(beside: &Path, is_service: bool) -> io::Result<()> {
    let group = delegated().filter(|_| is_service);
    let group = group.filter(|group| match move_below(group, OWN) {
        Ok(()) => true,
        Err(error) => {
            let _ = writeln!(
                io::stderr(),
                "launcher: {} cannot be divided among runs: {error}",
                group.display()
            );
            false
        }
    });
    write_down(beside, group.as_deref())
}

fn write_down(beside: &Path, group: Option<&Path>) -> io::Result<()> {
    let folder = beside.parent().unwrap_or(Path::new("."));
    match group {
        Some(group) => replace(folder, GROUP, group.as_os_str().as_bytes()),
        None => ignore_missing(fs::remove_file(folder.join(GROUP))),
    }
}

/// Where workloads of the launcher with its socket in this folder have their groups; absent: nobody has left it one.
pub(crate) fn group_for_workloads(folder: &Path) -> Option<PathBuf> {
    let group = fs::read(folder.join(GROUP)).ok()?;
    let group = PathBuf::from(OsStr::from_bytes(&group));
    group.is_dir().then_some(group)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workloads_have_their_groups_where_the_last_launcher_was_left_one() {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("launcher.sock");
        let group = folder.path().join("platform-watchdog.service");
        let told = || group_for_workloads(folder.path());
        write_down(&socket, Some(&group)).unwrap();
        assert_eq!(told(), None, "the service has ended");
        fs::create_dir(&group).unwrap();
        assert_eq!(told(), Some(group));
        write_down(&socket, None).unwrap();
        assert_eq!(told(), None);
        write_down(&socket, None).unwrap();
    }
}
