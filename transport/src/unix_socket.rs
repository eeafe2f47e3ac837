//! Connects to the socket that a workload has made, and to nothing else.
//!
//! A workload owns the folder of its socket. It could put a link in the socket's place, to one that it may not
//! use itself (a container engine's, say), and have whoever calls it speak there with its own rights. So the
//! path is looked at first, and what was looked at is what is connected to.

use crate::error::causes;
use rustix::fs::{FileType, Mode, OFlags, fstat, open};
use std::error::Error;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::Path;
use tokio::net::UnixStream;

/// A connection to the socket at `path`, which may be longer than a socket's address.
///
/// # Errors
///
/// Nobody listens there, or what is there is no socket.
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

/// Whether a request to such a socket surely was not begun: the kernel says so of one whose other end closed before
/// it had read everything. Of a connection between machines the same words mean nothing.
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
