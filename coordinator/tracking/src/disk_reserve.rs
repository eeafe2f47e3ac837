//! Keeps uploads out of the disk space that the Raft log needs. Without that space the coordinator accepts no command,
//! not even a command to revoke the uploader's token.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The headroom left for the Raft log and its snapshots is 2 % of the disk, clamped to these bounds.
const MIN_HEADROOM_BYTES: u64 = 16 << 20;
const MAX_HEADROOM_BYTES: u64 = 1 << 30;

/// The space on one file system.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskSpace {
    pub total_bytes: u64,
    /// Free space, including `reserve_bytes`.
    pub free_bytes: u64,
    /// Space that uploads must leave free.
    pub reserve_bytes: u64,
}

impl DiskSpace {
    fn measure(folder: &Path, reserve_bytes: u64) -> io::Result<Self> {
        let stat = rustix::fs::statvfs(folder)?;
        Ok(Self {
            total_bytes: stat.f_blocks.saturating_mul(stat.f_frsize),
            free_bytes: stat.f_bavail.saturating_mul(stat.f_frsize),
            reserve_bytes,
        })
    }

    /// Returns the free space that uploads may use, which excludes the space reserved for the Raft log.
    pub fn usable_bytes(&self) -> u64 {
        self.free_bytes.saturating_sub(self.reserve_bytes)
    }

    /// Whether less than 1 MiB is usable. Rejected uploads are deleted, so the usable space rarely reaches zero.
    pub fn is_full(&self) -> bool {
        self.usable_bytes() < 1 << 20
    }

    /// Whether an operator should add space soon.
    pub fn is_low(&self) -> bool {
        self.usable_bytes() < (self.total_bytes / 20).clamp(64 << 20, 10 << 30)
    }
}

/// Decides whether a write leaves enough disk space for the Raft log. Clones share one count of pending bytes.
#[derive(Debug, Clone)]
pub struct DiskReserve {
    folder: PathBuf,
    reserve_bytes: u64,
    log_folder: PathBuf,
    log_floor_bytes: u64,
    in_flight_bytes: Arc<AtomicU64>,
}

/// Disk space held for a write in progress, and released on drop.
pub(crate) struct Reservation(Arc<AtomicU64>, u64);

impl Drop for Reservation {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Ordering::SeqCst);
    }
}

impl DiskReserve {
    /// Reserves space for a Raft log that needs `log_floor_bytes` free, if `folder` is on the log's file system.
    pub fn new(folder: &Path, log_folder: &Path, log_floor_bytes: u64) -> io::Result<Self> {
        let shares_disk = folder.metadata()?.dev() == log_folder.metadata()?.dev();
        let headroom = (DiskSpace::measure(folder, 0)?.total_bytes / 50)
            .clamp(MIN_HEADROOM_BYTES, MAX_HEADROOM_BYTES);
        Ok(Self {
            folder: folder.to_owned(),
            reserve_bytes: if shares_disk {
                log_floor_bytes + headroom
            } else {
                0
            },
            log_folder: log_folder.to_owned(),
            log_floor_bytes,
            in_flight_bytes: Arc::default(),
        })
    }

    /// Halves the headroom kept for the Raft log, so that metrics can still be stored once uploads are rejected.
    pub(crate) fn with_half_headroom(mut self) -> Self {
        self.reserve_bytes -= self.reserve_bytes.saturating_sub(self.log_floor_bytes) / 2;
        self
    }

    /// Returns the space on the folder's disk or on the Raft log's disk, whichever has less usable space.
    pub fn space(&self) -> io::Result<DiskSpace> {
        Ok(std::cmp::min_by_key(
            DiskSpace::measure(&self.folder, self.reserve_bytes)?,
            DiskSpace::measure(&self.log_folder, self.log_floor_bytes)?,
            DiskSpace::usable_bytes,
        ))
    }

    /// Reserves space for a write. Concurrent writes are added up, or each would count on the same free space.
    pub(crate) fn admit(&self, bytes: u64) -> io::Result<Reservation> {
        let others = self.in_flight_bytes.fetch_add(bytes, Ordering::SeqCst);
        let reservation = Reservation(Arc::clone(&self.in_flight_bytes), bytes);
        if !self.fits(others + bytes) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(reservation)
    }

    /// Returns whether `bytes` fit without the space kept for the Raft log. True if the file system reports no size.
    pub fn fits(&self, bytes: u64) -> bool {
        let space = DiskSpace::measure(&self.folder, self.reserve_bytes).unwrap_or_default();
        space.total_bytes == 0 || space.usable_bytes() > bytes
    }
}
