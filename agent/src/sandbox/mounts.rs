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
pub(super) struct Step {
    path: CString,
    /// Absent: it is hidden.
    shown: Option<Shown>,
}

struct Shown {
    /// Folders to be made first, in the empty one that hides its place.
    folders: Vec<CString>,
    /// A file cannot be mounted on a folder.
    is_file: bool,
    /// What its mount forbids from now on; absent: what it has forbidden before.
    forbids: Option<MountFlags>,
    /// Itself, from before anything is hidden.
    tree: Option<OwnedFd>,
}

/// What brings these rules about, in this order.
pub(super) fn steps(rules: &FileRules) -> io::Result<Vec<Step>> {
    let text = |path: &Path| CString::new(path.as_os_str().as_bytes());
    let changes = rules.changes().into_iter();
    let steps = changes.map(|change| {
        if change.access == Access::Closed {
            return Ok(Step {
                path: text(change.path)?,
                shown: None,
            });
        }
        let is_file = !change.path.is_dir();
        let hidden_in = change
            .around
            .filter(|(_, access)| *access == Access::Closed);
        let folders = hidden_in.map_or_else(Vec::new, |(hidden, _)| {
            let above = change.path.ancestors().skip(usize::from(is_file));
            let mut folders: Vec<&Path> = above.take_while(|above| *above != hidden).collect();
            folders.reverse();
            folders
        });
        let forbids = match change.access {
            Access::ReadOnly => Some(forbidden(change.path)? | MountFlags::RDONLY),
            Access::Open | Access::Closed => None,
        };
        Ok(Step {
            path: text(change.path)?,
            shown: Some(Shown {
                folders: folders.into_iter().map(text).collect::<Result<_, _>>()?,
                is_file: is_file && hidden_in.is_some(),
                forbids,
                tree: None,
            }),
        })
    });
    steps.collect()
}

/// What the mount at this path forbids already: a remount that does not name it would allow it.
fn forbidden(path: &Path) -> io::Result<MountFlags> {
    let about = statvfs(path)?.f_flag;
    let known = [
        (StatVfsMountFlags::NOSUID, MountFlags::NOSUID),
        (StatVfsMountFlags::NODEV, MountFlags::NODEV),
        (StatVfsMountFlags::NOEXEC, MountFlags::NOEXEC),
    ];
    let forbidden = known.into_iter().filter(|(seen, _)| about.contains(*seen));
    Ok(forbidden.map(|(_, flag)| flag).collect())
}

/// Gives this process, which has one thread, mounts of its own, and changes them step by step. System calls alone.
pub(super) fn make(steps: &mut [Step]) -> io::Result<()> {
    own_mounts()?;
    for Step { path, shown } in &mut *steps {
        if let Some(shown) = shown {
            shown.tree = Some(tree(path)?);
        }
    }
    for Step { path, shown } in &*steps {
        let Some(shown) = shown else {
            cover(path)?;
            continue;
        };
        for folder in &shown.folders {
            match mkdir(folder.as_c_str(), Mode::from_raw_mode(0o755)) {
                Ok(()) | Err(Errno::EXIST) => {}
                Err(error) => return Err(error.into()),
            }
        }
        if shown.is_file {
            let made = OFlags::CREATE | OFlags::WRONLY | OFlags::CLOEXEC;
            open(path.as_c_str(), made, Mode::from_raw_mode(0o644))?;
        }
        if let Some(tree) = &shown.tree {
            let itself = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
            move_mount(tree, c"", CWD, path.as_c_str(), itself)?;
        }
        if let Some(forbids) = shown.forbids {
            mount_remount(path.as_c_str(), MountFlags::BIND | forbids, c"")?;
        }
    }
    // What is written there would be lost without a word.
    let hidden = steps.iter().filter(|step| step.shown.is_none());
    for Step { path, .. } in hidden {
        let read_only = MountFlags::BIND | MountFlags::RDONLY;
        mount_remount(path.as_c_str(), read_only | EMPTY, c"")?;
    }
    Ok(())
}

/// What an empty folder in place of a hidden one forbids.
const EMPTY: MountFlags = MountFlags::NOSUID.union(MountFlags::NODEV);

fn cover(folder: &CStr) -> io::Result<()> {
    mount(c"tmpfs", folder, c"tmpfs", EMPTY, c"mode=755")?;
    Ok(())
}

fn tree(path: &CStr) -> io::Result<OwnedFd> {
    let whole = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::AT_RECURSIVE;
    Ok(open_tree(
        CWD,
        path,
        whole | OpenTreeFlags::OPEN_TREE_CLOEXEC,
    )?)
}

/// From now on this thread sees what others mount, and they do not see what it does.
fn own_mounts() -> io::Result<()> {
    // SAFETY: descriptors stay shared; this thread alone has other mounts and a root of its own.
    #[allow(
        unsafe_code,
        reason = "other flags would take descriptors from a thread"
    )]
    unsafe { unshare_unsafe(UnshareFlags::NEWNS) }?;
    let theirs_alone = MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC;
    mount_change(c"/", theirs_alone)?;
    Ok(())
}

/// Whether this process may do all that.
pub(super) fn are_possible() -> bool {
    // They end with the thread.
    let tried = thread::spawn(|| {
        own_mounts()?;
        let tree = tree(c"/")?;
        cover(c"/tmp")?;
        let itself = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
        move_mount(tree, c"", CWD, c"/tmp", itself)?;
        Ok::<_, io::Error>(())
    });
    tried.join().is_ok_and(|tried| tried.is_ok())
}
