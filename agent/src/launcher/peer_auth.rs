//! Authenticates launcher clients. Runs share the agent's UID, so the agent is identified by its lock file.

use rustix::net::sockopt::socket_peercred;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

/// File in the data folder that the agent locks for its lifetime.
pub(crate) const AGENT_LOCK_FILE: &str = "agent.lock";

/// Derives the lock path from the socket path, `AGENT/launcher/launcher.sock`.
pub(super) fn agent_lock_path(socket: &Path) -> PathBuf {
    let agent = socket.parent().and_then(Path::parent);
    agent.unwrap_or(Path::new("/")).join(AGENT_LOCK_FILE)
}

/// Whether the connecting process holds the agent's `lock`. Always true if the file is missing (older agents).
pub(super) fn is_agent(stream: &UnixStream, lock: &Path) -> bool {
    let (Ok(lock), Ok(locks)) = (fs::metadata(lock), fs::read_to_string("/proc/locks")) else {
        return true;
    };
    let peer = socket_peercred(stream);
    peer.is_ok_and(|peer| holds_flock(&locks, lock.ino(), peer.pid.as_raw_nonzero().get()))
}

/// Whether a process has an exclusive `flock` on an inode: `1: FLOCK  ADVISORY  WRITE 712 fe:00:4711 0 EOF`. The device
/// number is ignored, because `stat` reports a different one on some file systems.
fn holds_flock(locks: &str, file: u64, process: i32) -> bool {
    locks.lines().any(|line| {
        let mut words = line.split_whitespace().skip(1);
        let is_exclusive = words.next() == Some("FLOCK") && words.nth(1) == Some("WRITE");
        let holder = words.next().and_then(|word| word.parse::<i32>().ok());
        let inode = words.next().and_then(|word| word.rsplit(':').next());
        is_exclusive
            && holder == Some(process)
            && inode.and_then(|number| number.parse().ok()) == Some(file)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use agent_host::file_lock::FileLock;

    #[test]
    fn accepts_connection_only_from_process_holding_agent_lock() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(AGENT_LOCK_FILE);
        let (stream, _other) = UnixStream::pair().unwrap();
        assert!(
            is_agent(&stream, &path),
            "any peer is accepted without a lock file"
        );
        let file = fs::File::create(&path).unwrap();
        assert!(!is_agent(&stream, &path));
        let lock = FileLock::try_exclusive(&file).unwrap().unwrap();
        assert!(is_agent(&stream, &path));
        drop(lock);
        assert!(!is_agent(&stream, &path));
    }

    #[test]
    fn ignores_locks_with_other_inode_pid_or_type() {
        let locks = "1: FLOCK  ADVISORY  WRITE 712 fe:00:4711 0 EOF\n\
                     1: -> FLOCK  ADVISORY  WRITE 713 fe:00:4711 0 EOF\n\
                     2: POSIX  ADVISORY  WRITE 714 fe:00:4711 0 EOF\n\
                     3: FLOCK  ADVISORY  READ 715 fe:00:4711 0 EOF\n";
        assert!(holds_flock(locks, 4711, 712));
        for (file, process) in [(4712, 712), (4711, 713), (4711, 714), (4711, 715)] {
            assert!(!holds_flock(locks, file, process), "{file} {process}");
        }
    }
}
