//! Connects to a workload's Unix socket without following symlinks.
//!
//! A workload owns its socket's folder. It could replace the socket with a symlink to a privileged one, such as the
//! Docker daemon's, and abuse the caller's permissions. The path is therefore opened and checked first, and the
//! connection goes through that file descriptor.

use crate::error::causes;
use rustix::fs::{FileType, Mode, OFlags, fstat, open};
use std::error::Error;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::Path;
use tokio::net::UnixStream;

/// Connects to the socket at `path`, which may exceed the socket address length limit. Rejects other file types.
pub async fn connect_unix_socket(path: &Path) -> io::Result<UnixStream> {
    let fd = open(
        path,
        OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC,
        Mode::empty(),
    )?;
    if FileType::from_raw_mode(fstat(&fd)?.st_mode) != FileType::Socket {
        let reason = format!("{} is not a socket", path.display());
        return Err(io::Error::new(io::ErrorKind::ConnectionRefused, reason));
    }
    UnixStream::connect(format!("/proc/self/fd/{}", fd.as_raw_fd())).await
}

/// Returns whether the peer closed the socket before reading the entire request, so it cannot have processed it. Only
/// valid for Unix sockets: over TCP, the same errors give no such guarantee.
pub fn was_left_unread(error: &(dyn Error + 'static)) -> bool {
    causes(error).any(|cause| {
        cause.downcast_ref::<io::Error>().is_some_and(|cause| {
            matches!(
                cause.kind(),
                io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe
            )
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::UnixListener;

    #[tokio::test]
    async fn connects_to_socket_but_not_through_symlink() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        let listener = UnixListener::bind(path("socket")).unwrap();
        connect_unix_socket(&path("socket")).await.unwrap();
        std::os::unix::fs::symlink(path("socket"), path("link")).unwrap();
        std::fs::write(path("file"), "").unwrap();
        for invalid in ["link", "file", "absent"] {
            assert!(
                connect_unix_socket(&path(invalid)).await.is_err(),
                "{invalid}"
            );
        }
        drop(listener);
        let closed = connect_unix_socket(&path("socket")).await.unwrap_err();
        assert_eq!(closed.kind(), io::ErrorKind::ConnectionRefused);
    }
}
