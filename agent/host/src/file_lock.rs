//! `flock` locks for a process that starts other programs.
//!
//! Between `fork` and `exec` a child has every open file of its parent, and with it every lock. Closing the file
//! therefore does not release a lock while any thread starts a program, and neither does the death of the process.

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use std::fs::File;
use std::io;
use std::time::Duration;

/// Lock retries, one second in total: enough for a forked child to reach `exec` and drop an inherited lock.
const RETRIES: u32 = 20;
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// A file lock. Dropping it unlocks immediately, even if other processes have the file open.
#[derive(Debug)]
pub struct FileLock(File);

impl FileLock {
    /// Takes a shared lock. Returns `None` if an exclusive lock is held.
    pub fn try_shared(file: &File) -> io::Result<Option<Self>> {
        Self::try_take(file, FlockOperation::NonBlockingLockShared)
    }

    /// Takes an exclusive lock. Returns `None` if any other lock is held.
    pub fn try_exclusive(file: &File) -> io::Result<Option<Self>> {
        Self::try_take(file, FlockOperation::NonBlockingLockExclusive)
    }

    /// Takes an exclusive lock, waiting up to a second for a killed process to release it. `None` on timeout.
    pub fn take_over(file: &File) -> io::Result<Option<Self>> {
        Self::retry(file, || std::thread::sleep(RETRY_INTERVAL))
    }

    fn retry(file: &File, mut pause: impl FnMut()) -> io::Result<Option<Self>> {
        for _ in 0..RETRIES {
            match Self::try_exclusive(file)? {
                None => pause(),
                taken => return Ok(taken),
            }
        }
        Self::try_exclusive(file)
    }

    fn try_take(file: &File, operation: FlockOperation) -> io::Result<Option<Self>> {
        let file = file.try_clone()?;
        match flock(&file, operation) {
            Ok(()) => Ok(Some(Self(file))),
            Err(Errno::WOULDBLOCK) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

impl Drop for FileLock {
    fn drop(&mut self) {
        // If unlocking fails, the lock is still released later, when the file is closed.
        let _ = flock(&self.0, FlockOperation::Unlock);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tempfile::NamedTempFile;

    fn opened_twice() -> (File, File) {
        let file = NamedTempFile::new().unwrap();
        (file.reopen().unwrap(), file.reopen().unwrap())
    }

    #[test]
    fn drop_unlocks_while_child_has_file_open() {
        let (first, second) = opened_twice();
        let lock = FileLock::try_exclusive(&first).unwrap().unwrap();
        // Simulate a descriptor inherited through `fork`.
        let _inherited = first.try_clone().unwrap();
        drop(first);
        assert!(FileLock::try_shared(&second).unwrap().is_none());
        drop(lock);
        assert!(FileLock::try_exclusive(&second).unwrap().is_some());
    }

    #[test]
    fn shared_lock_blocks_only_exclusive_lock() {
        let (first, second) = opened_twice();
        let _lock = FileLock::try_shared(&first).unwrap().unwrap();
        assert!(FileLock::try_exclusive(&second).unwrap().is_none());
        assert!(FileLock::try_shared(&second).unwrap().is_some());
    }

    #[test]
    fn locking_is_retried_until_holder_unlocks_or_time_runs_out() {
        let (first, second) = opened_twice();
        let mut holder = FileLock::try_exclusive(&first).unwrap();
        assert!(FileLock::retry(&second, || ()).unwrap().is_none());
        let taken = FileLock::retry(&second, || drop(holder.take()));
        assert!(taken.unwrap().is_some());
    }
}
