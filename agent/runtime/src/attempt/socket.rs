//! Where a workload that serves listens: a socket in a folder that no other user can enter.
//!
//! The path of a socket has 107 bytes at most, and a data folder may lie deeper than that. Then the socket's
//! folder lies in `/tmp`, and a link in the attempt's folder leads there: by it the next agent finds it, and
//! by it it is removed with the attempt.

use agent_host::beneath;
use agent_host::disk::ignore_missing;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::{Path, PathBuf};

const FOLDER: &str = "serve";
const SOCKET: &str = "socket";
/// `sun_path` of a socket's address, without the zero at its end.
const MAX_PATH_BYTES: usize = 107;
const FALLBACK_ROOT: &str = "/tmp";
const FALLBACK_PREFIX: &str = "platform-serve-";

/// Makes the socket's folder. Safe to repeat.
pub fn create_folder(attempt: &Path) -> io::Result<()> {
    let folder = attempt.join(FOLDER);
    // Through the link, if it is one: what it leads to is gone after a boot.
    if folder.is_dir() {
        return Ok(());
    }
    ignore_missing(fs::remove_file(&folder))?;
    let mut private = DirBuilder::new();
    private.mode(0o700);
    if is_valid_socket_path(&folder.join(SOCKET)) {
        return private.create(&folder);
    }
    // Whoever makes a folder there first has it; a name that is taken is somebody else's.
    let names = (0_u64..).map(|number| format!("{FALLBACK_PREFIX}{}-{number}", std::process::id()));
    for fallback in names.map(|name| Path::new(FALLBACK_ROOT).join(name)) {
        match private.create(&fallback) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error),
            Ok(()) => return symlink(fallback, &folder),
        }
    }
    Err(io::ErrorKind::AlreadyExists.into())
}

/// Where the socket of an attempt with this folder is, or will be.
pub fn path(attempt: &Path) -> PathBuf {
    let folder = attempt.join(FOLDER);
    fs::read_link(&folder).unwrap_or(folder).join(SOCKET)
}

/// Removes what of it lies outside the attempt's folder.
pub(crate) fn remove(attempt: &Path) -> io::Result<()> {
    let Ok(fallback) = fs::read_link(attempt.join(FOLDER)) else {
        return Ok(());
    };
    // The workload could have changed the link: nothing is removed but what `make` can have made.
    let is_ours = fallback.parent() == Some(Path::new(FALLBACK_ROOT))
        && fallback
            .file_name()
            .and_then(|name| name.to_str())
            .is_some_and(|name| name.starts_with(FALLBACK_PREFIX));
    if !is_ours {
        return Ok(());
    }
    beneath::remove_folder(&fallback)
}

/// Whether a socket can have this path, also in a report and in a variable, which are text.
fn is_valid_socket_path(path: &Path) -> bool {
    path.to_str()
        .is_some_and(|path| path.len() <= MAX_PATH_BYTES)
}
