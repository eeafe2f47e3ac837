//! Addresses of unix sockets in deeply nested folders.

use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

/// Returns a path that fits the 108-byte socket address limit. It is valid while the returned file is open.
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
