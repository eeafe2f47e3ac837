//! Fault injection hooks, so that tests can simulate a full, slow or failing disk without root.

use std::io;
use std::path::Path;

/// Hooks called before disk operations. The store treats their errors as disk errors.
pub trait Disk: Send + Sync {
    /// Returns the bytes available to this process on the file system of `path`.
    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(path)?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    /// Runs before a write of `bytes` bytes.
    fn before_write(&self, bytes: usize) -> io::Result<()> {
        let _ = bytes;
        Ok(())
    }

    fn before_sync(&self) -> io::Result<()> {
        Ok(())
    }
}

/// The real disk, without injected faults.
#[derive(Debug, Clone, Copy, Default)]
pub struct RealDisk;

impl Disk for RealDisk {}
