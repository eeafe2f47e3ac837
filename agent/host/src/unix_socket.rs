//! Addresses of unix sockets in deeply nested folders.

use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

/// A path to the socket that fits into the 108 bytes of a socket address, however deep the folder is.
/// The returned file keeps it valid.
pub fn short_path(socket: &Path) -> std::io::Result<(std::fs::File, PathBuf)> {
    let name = socket.file_name().ok_or_else(|| {
        std::io::Error::other(format!("invalid socket path {}", socket.display()))
    })?;
    let parent = match socket.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    let folder = std::fs::File::open(parent)?;
    let path = Path::new("/proc/self/fd")
        .join(folder.as_raw_fd().to_string())
        .join(name);
    Ok((folder, path))
}
