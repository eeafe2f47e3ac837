//! The file system layer for raft-engine. It adds three things to the default one:
//!
//! - **A synced-length marker.** raft-engine truncates the newest file at the first unreadable record. That is right
//!   for a torn write, but after a bad sector it would silently drop acknowledged commands. So each fdatasync records
//!   the file's name and length in `synced`, and recovery refuses to truncate below that. The marker is not synced, so
//!   it is a cheap lower bound: exact after `kill -9`, up to 30 s old after power loss.
//! - **Recoverable disk-full errors.** Space is preallocated, so a write fails early and fdatasync never sees ENOSPC.
//! - **The [`Disk`] hooks** for fault injection.
//!
//! An fdatasync error panics, and the driver then terminates the process.

use super::disk::Disk;
use raft_engine::env::{FileSystem, Handle, Permission, WriteExt};
use std::fs::{File, OpenOptions};
use std::io::{Error, ErrorKind, Read, Result, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

const MARK_NAME_BYTES: usize = 40;
const CHECKSUM_BYTES: usize = 8;
const MARK_BYTES: usize = MARK_NAME_BYTES + 8 + CHECKSUM_BYTES;
/// Buffer for preallocating file space.
static ZEROS: [u8; 64 * 1024] = [0; 64 * 1024];

/// Lower bounds on the synced length of the append log and the rewrite log.
pub(super) struct SyncMarker {
    file: File,
    marks: Mutex<[Option<(String, u64)>; 2]>,
}

fn queue_of(name: &str) -> usize {
    usize::from(name.ends_with(".rewrite"))
}

impl SyncMarker {
    /// Reads the recorded synced lengths and checks that the log files are at least that long.
    pub(super) fn open(path: &Path, log_folder: &Path) -> std::result::Result<Self, String> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)
            .map_err(|error| format!("{}: {error}", path.display()))?;
        let mut marks = [None, None];
        for (queue, mark) in marks.iter_mut().enumerate() {
            let mut bytes = [0; MARK_BYTES];
            let offset = (queue * MARK_BYTES) as u64;
            if file.read_exact_at(&mut bytes, offset).is_err() {
                continue;
            }
            let (body, checksum) = bytes.split_at(MARK_BYTES - CHECKSUM_BYTES);
            if blake3::hash(body).as_bytes()[..CHECKSUM_BYTES] != *checksum {
                if bytes != [0; MARK_BYTES] {
                    tracing::warn!(path = %path.display(), "ignoring corrupt sync marker of the raft log");
                }
                continue;
            }
            let (name, length) = body.split_at(MARK_NAME_BYTES);
            let name = String::from_utf8_lossy(name)
                .trim_end_matches('\0')
                .to_owned();
            let length = u64::from_le_bytes(length.try_into().unwrap_or_default());
            match std::fs::metadata(log_folder.join(&name)) {
                Ok(metadata) if metadata.len() >= length => *mark = Some((name, length)),
                Ok(metadata) => {
                    return Err(format!(
                        "{name} has {} bytes, but {length} were synced",
                        metadata.len()
                    ));
                }
                Err(error) => {
                    return Err(format!(
                        "failed to stat {name} ({length} bytes were synced): {error}"
                    ));
                }
            }
        }
        Ok(Self {
            file,
            marks: Mutex::new(marks),
        })
    }

    fn synced_length(&self, name: &str) -> Option<u64> {
        let marks = self.marks.lock().unwrap_or_else(PoisonError::into_inner);
        marks[queue_of(name)]
            .as_ref()
            .filter(|(marked, _)| marked == name)
            .map(|(_, length)| *length)
    }

    fn set(&self, name: &str, length: u64) {
        let queue = queue_of(name);
        let mut bytes = [0; MARK_BYTES];
        let name_bytes = name.as_bytes();
        if name_bytes.len() > MARK_NAME_BYTES {
            return;
        }
        bytes[..name_bytes.len()].copy_from_slice(name_bytes);
        bytes[MARK_NAME_BYTES..MARK_NAME_BYTES + 8].copy_from_slice(&length.to_le_bytes());
        let checksum = blake3::hash(&bytes[..MARK_BYTES - CHECKSUM_BYTES]);
        bytes[MARK_BYTES - CHECKSUM_BYTES..]
            .copy_from_slice(&checksum.as_bytes()[..CHECKSUM_BYTES]);
        let mut marks = self.marks.lock().unwrap_or_else(PoisonError::into_inner);
        // Ignore a failed write: the previously recorded length is still a lower bound on the synced data.
        if self
            .file
            .write_all_at(&bytes, (queue * MARK_BYTES) as u64)
            .is_ok()
        {
            marks[queue] = Some((name.to_owned(), length));
        }
    }
}

struct Shared {
    disk: Arc<dyn Disk>,
    mark: SyncMarker,
    recovering: AtomicBool,
}

/// The file system given to raft-engine.
pub(super) struct LogFiles {
    shared: Arc<Shared>,
}

impl LogFiles {
    pub(super) fn new(disk: Arc<dyn Disk>, mark: SyncMarker) -> Self {
        Self {
            shared: Arc::new(Shared {
                disk,
                mark,
                recovering: AtomicBool::new(true),
            }),
        }
    }

    /// Ends recovery. Later truncations are routine cleanup and are not checked against the recorded synced length.
    pub(super) fn finish_recovery(&self) {
        self.shared.recovering.store(false, Ordering::Release);
    }

    fn handle(&self, path: &Path, file: File) -> Result<LogFile> {
        let name = path
            .file_name()
            .map(|name| name.to_string_lossy().into_owned())
            .unwrap_or_default();
        let end = file.metadata()?.len();
        Ok(LogFile {
            shared: Arc::clone(&self.shared),
            file,
            name,
            end: AtomicU64::new(end),
        })
    }
}

impl FileSystem for LogFiles {
    type Handle = LogFile;
    type Reader = Cursor;
    type Writer = Cursor;

    fn create<P: AsRef<Path>>(&self, path: P) -> Result<LogFile> {
        self.shared.disk.before_write(0)?;
        let path = path.as_ref();
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)?;
        self.handle(path, file)
    }

    fn open<P: AsRef<Path>>(&self, path: P, permission: Permission) -> Result<LogFile> {
        let path = path.as_ref();
        let file = OpenOptions::new()
            .read(true)
            .write(permission == Permission::ReadWrite)
            .open(path)?;
        self.handle(path, file)
    }

    fn delete<P: AsRef<Path>>(&self, path: P) -> Result<()> {
        let path = path.as_ref();
        std::fs::remove_file(path)?;
        // Sync after each deletion: freeing a hundred files at once stalls log syncs for seconds.
        path.parent()
            .map_or(Ok(()), |folder| File::open(folder)?.sync_all())
    }

    fn rename<P: AsRef<Path>>(&self, from: P, to: P) -> Result<()> {
        std::fs::rename(from, to)
    }

    fn new_reader(&self, handle: Arc<LogFile>) -> Result<Cursor> {
        Ok(Cursor {
            file: handle,
            position: 0,
            allocation_failed: false,
        })
    }

    fn new_writer(&self, handle: Arc<LogFile>) -> Result<Cursor> {
        Ok(Cursor {
            file: handle,
            position: 0,
            allocation_failed: false,
        })
    }
}

pub(super) struct LogFile {
    shared: Arc<Shared>,
    file: File,
    name: String,
    end: AtomicU64,
}

impl Handle for LogFile {
    fn truncate(&self, offset: usize) -> Result<()> {
        let offset = offset as u64;
        if self.shared.recovering.load(Ordering::Acquire)
            && let Some(synced) = self.shared.mark.synced_length(&self.name)
            && offset < synced
        {
            return Err(Error::new(
                ErrorKind::InvalidData,
                format!(
                    "{} is unreadable at byte {offset}, but {synced} bytes were synced",
                    self.name
                ),
            ));
        }
        self.file.set_len(offset)?;
        self.end.fetch_min(offset, Ordering::AcqRel);
        Ok(())
    }

    fn file_size(&self) -> Result<usize> {
        Ok(usize::try_from(self.file.metadata()?.len()).unwrap_or(usize::MAX))
    }

    fn sync(&self) -> Result<()> {
        let end = self.end.load(Ordering::Acquire);
        if let Err(error) = self
            .shared
            .disk
            .before_sync()
            .and_then(|()| self.file.sync_data())
        {
            // Never retry: the kernel may have dropped the dirty pages, so a second fsync could falsely succeed.
            panic!(
                "fsync of raft log file {} failed: {error}; its contents are now unknown",
                self.name
            );
        }
        self.shared.mark.set(&self.name, end);
        Ok(())
    }
}

pub(super) struct Cursor {
    file: Arc<LogFile>,
    position: u64,
    allocation_failed: bool,
}

impl Read for Cursor {
    fn read(&mut self, buffer: &mut [u8]) -> Result<usize> {
        let count = self.file.file.read_at(buffer, self.position)?;
        self.position += count as u64;
        Ok(count)
    }
}

impl Write for Cursor {
    fn write(&mut self, bytes: &[u8]) -> Result<usize> {
        if std::mem::take(&mut self.allocation_failed) {
            return Err(Error::new(
                ErrorKind::StorageFull,
                "failed to allocate space for the raft log",
            ));
        }
        self.file.shared.disk.before_write(bytes.len())?;
        let count = self.file.file.write_at(bytes, self.position)?;
        self.position += count as u64;
        self.file.end.store(self.position, Ordering::Release);
        Ok(count)
    }

    fn flush(&mut self) -> Result<()> {
        Ok(())
    }
}

impl Seek for Cursor {
    fn seek(&mut self, from: SeekFrom) -> Result<u64> {
        let (base, offset) = match from {
            SeekFrom::Start(offset) => (offset, 0),
            SeekFrom::Current(offset) => (self.position, offset),
            SeekFrom::End(offset) => (self.file.file.metadata()?.len(), offset),
        };
        self.position = base.checked_add_signed(offset).ok_or_else(|| {
            Error::new(
                ErrorKind::InvalidInput,
                "cannot seek before the start of a log file",
            )
        })?;
        Ok(self.position)
    }
}

impl WriteExt for Cursor {
    fn truncate(&mut self, offset: usize) -> Result<()> {
        self.file.truncate(offset)?;
        self.position = offset as u64;
        Ok(())
    }

    fn allocate(&mut self, offset: usize, size: usize) -> Result<()> {
        // Write zeros instead of using fallocate: with unwritten extents, each fdatasync also commits the file system
        // journal.
        let mut position = offset as u64;
        let mut remaining = size;
        while remaining > 0 {
            let count = remaining.min(ZEROS.len());
            if let Err(error) = self.file.file.write_all_at(&ZEROS[..count], position) {
                self.allocation_failed = true;
                return Err(error);
            }
            position += count as u64;
            remaining -= count;
        }
        Ok(())
    }
}
