//! A view of the machine's files in which closed folders are empty, but for what is open in them.

use super::{Access, FileRules};
use rustix::fs::{CWD, Mode, OFlags, StatVfsMountFlags, mkdir, open, statvfs};
use rustix::io::Errno;
use rustix::mount::{
    MountFlags, MountPropagationFlags, MoveMountFlags, OpenTreeFlags, mount, mount_change,
    mount_remount, move_mount, open_tree,
};
use rustix::thread::{UnshareFlags, unshare_unsafe};
use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::thread;

/// One folder or file to be hidden or shown, with all that its system calls need.
pub(super) struct MountStep {
    path: CString,
    /// Absent: it is hidden.
    bind: Option<BindMount>,
}

struct BindMount {
    /// Folders to be made first, in the empty one that hides its place.
    folders: Vec<CString>,
    /// A file cannot be mounted on a folder.
    is_file: bool,
    /// What its mount forbids from now on; absent: what it has forbidden before.
    remount_flags: Option<MountFlags>,
    /// Itself, from before anything is hidden.
    tree: Option<OwnedFd>,
}

/// What brings these rules about, in this order.
pub(super) fn steps(rules: &FileRules) -> io::Result<Vec<MountStep>> {
    let to_c_string = |path: &Path| CString::new(path.as_os_str().as_bytes());
    let changes = rules.effective_rules().into_iter();
    let steps = changes.map(|change| {
        if change.access == Access::Closed {
            return Ok(MountStep {
                path: to_c_string(change.path)?,
                bind: None,
            });
        }
        let is_file = !change.path.is_dir();
        let hidden_in = change
            .enclosing
            .filter(|(_, access)| *access == Access::Closed);
        let folders = hidden_in.map_or_else(Vec::new, |(hidden, _)| {
            let ancestor = change.path.ancestors().skip(usize::from(is_file));
            let mut folders: Vec<&Path> = ancestor
                .take_while(|ancestor| *ancestor != hidden)
                .collect();
            folders.reverse();
            folders
        });
        let remount_flags = match change.access {
            Access::ReadOnly => Some(restrictions(change.path)? | MountFlags::RDONLY),
            Access::Open | Access::Closed => None,
        };
        Ok(MountStep {
            path: to_c_string(change.path)?,
            bind: Some(BindMount {
                folders: folders
                    .into_iter()
                    .map(to_c_string)
                    .collect::<Result<_, _>>()?,
                is_file: is_file && hidden_in.is_some(),
                remount_flags,
                tree: None,
            }),
        })
    });
    steps.collect()
}

/// What the mount at this path forbids already: a remount that does not name it would allow it.
fn restrictions(path: &Path) -> io::Result<MountFlags> {
    let current = statvfs(path)?.f_flag;
    let known = [
        (StatVfsMountFlags::NOSUID, MountFlags::NOSUID),
        (StatVfsMountFlags::NODEV, MountFlags::NODEV),
        (StatVfsMountFlags::NOEXEC, MountFlags::NOEXEC),
    ];
    let restrictions = known
        .into_iter()
        .filter(|(seen, _)| current.contains(*seen));
    Ok(restrictions.map(|(_, flag)| flag).collect())
}

/// Gives this process, which has one thread, mounts of its own, and changes them step by step. System calls alone.
pub(super) fn apply(steps: &mut [MountStep]) -> io::Result<()> {
    unshare_mounts()?;
    for MountStep { path, bind } in &mut *steps {
        if let Some(bind) = bind {
            bind.tree = Some(clone_tree(path)?);
        }
    }
    for MountStep { path, bind } in &*steps {
        let Some(bind) = bind else {
            mount_tmpfs(path)?;
            continue;
        };
        for folder in &bind.folders {
            match mkdir(folder.as_c_str(), Mode::from_raw_mode(0o755)) {
                Ok(()) | Err(Errno::EXIST) => {}
                Err(error) => return Err(error.into()),
            }
        }
        if bind.is_file {
            let flags = OFlags::CREATE | OFlags::WRONLY | OFlags::CLOEXEC;
            open(path.as_c_str(), flags, Mode::from_raw_mode(0o644))?;
        }
        if let Some(tree) = &bind.tree {
            let move_flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
            move_mount(tree, c"", CWD, path.as_c_str(), move_flags)?;
        }
        if let Some(remount_flags) = bind.remount_flags {
            mount_remount(path.as_c_str(), MountFlags::BIND | remount_flags, c"")?;
        }
    }
    // What is written there would be lost without a word.
    let hidden = steps.iter().filter(|step| step.bind.is_none());
    for MountStep { path, .. } in hidden {
        let read_only = MountFlags::BIND | MountFlags::RDONLY;
        mount_remount(path.as_c_str(), read_only | TMPFS_FLAGS, c"")?;
    }
    Ok(())
}

/// What an empty folder in place of a hidden one forbids.
const TMPFS_FLAGS: MountFlags = MountFlags::NOSUID.union(MountFlags::NODEV);

fn mount_tmpfs(folder: &CStr) -> io::Result<()> {
    mount(c"tmpfs", folder, c"tmpfs", TMPFS_FLAGS, c"mode=755")?;
    Ok(())
}

fn clone_tree(path: &CStr) -> io::Result<OwnedFd> {
    let recursive = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::AT_RECURSIVE;
    Ok(open_tree(
        CWD,
        path,
        recursive | OpenTreeFlags::OPEN_TREE_CLOEXEC,
    )?)
}

/// From now on this thread sees what others mount, and they do not see what it does.
fn unshare_mounts() -> io::Result<()> {
    // SAFETY: descriptors stay shared; this thread alone has other mounts and a root of its own.
    #[allow(
        unsafe_code,
        reason = "`unshare` is only unsafe when it unshares file descriptors"
    )]
    unsafe { unshare_unsafe(UnshareFlags::NEWNS) }?;
    let propagation = MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC;
    mount_change(c"/", propagation)?;
    Ok(())
}

/// Whether this process may do all that.
pub(super) fn is_supported() -> bool {
    // They end with the thread.
    let probe = thread::spawn(|| {
        unshare_mounts()?;
        let tree = clone_tree(c"/")?;
        mount_tmpfs(c"/tmp")?;
        let move_flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
        move_mount(tree, c"", CWD, c"/tmp", move_flags)?;
        Ok::<_, io::Error>(())
    });
    probe.join().is_ok_and(|probe| probe.is_ok())
}
