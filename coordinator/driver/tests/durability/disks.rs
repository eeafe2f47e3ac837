//! Disks beneath the driver that fill, fail or damage its log: nothing acknowledged is lost without a word.

use super::{create, creating, has, is_all_in, killed, log_file, open, propose, written_end};
use coordinator_driver::storage::{Disk, StoreError};
use coordinator_driver::{DriverConfig, DriverHandle, DriverThread, ProposeError, start};
use std::fs::File;
use std::io::{Error, ErrorKind, Result};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tempfile::TempDir;

/// A disk with so many free bytes, that may fill or fail.
#[derive(Default)]
struct SmallDisk {
    free: AtomicU64,
    full: AtomicBool,
    read_only: AtomicBool,
    broken: AtomicBool,
    refused_writes: AtomicU64,
}

impl Disk for SmallDisk {
    fn free_bytes(&self, _: &Path) -> Result<u64> {
        Ok(self.free.load(Ordering::SeqCst))
    }

    fn before_write(&self, _: usize) -> Result<()> {
        if self.full.load(Ordering::SeqCst) {
            self.refused_writes.fetch_add(1, Ordering::SeqCst);
            return Err(Error::from(ErrorKind::StorageFull));
        }
        if self.read_only.load(Ordering::SeqCst) {
            return Err(Error::from(ErrorKind::ReadOnlyFilesystem));
        }
        Ok(())
    }

    fn before_sync(&self) -> Result<()> {
        if self.broken.load(Ordering::SeqCst) {
            Err(Error::other("medium error"))
        } else {
            Ok(())
        }
    }
}

/// A driver on a disk that a test may fill and break.
fn on_small_disk(
    set: impl FnOnce(&mut DriverConfig),
) -> (TempDir, Arc<SmallDisk>, DriverHandle, DriverThread) {
    let folder = tempfile::tempdir().expect("a folder");
    let disk = Arc::new(SmallDisk {
        free: AtomicU64::new(u64::MAX),
        ..SmallDisk::default()
    });
    let mut config = DriverConfig::new(folder.path());
    config.disk = disk.clone();
    config.tick = Duration::from_millis(5);
    set(&mut config);
    let (handle, thread) = start(config).expect("starts");
    (folder, disk, handle, thread)
}

async fn until_taken(handle: &DriverHandle, name: &str) {
    loop {
        match handle
            .propose("user:ana", Some(name.to_owned()), create(name))
            .await
        {
            Ok(_) => return,
            Err(ProposeError::DiskFull { .. }) => tokio::task::yield_now().await,
            Err(other) => panic!("{other}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn below_the_floor_of_free_space_proposals_are_refused_and_taken_again_when_space_returns() {
    let (_folder, disk, handle, _thread) = on_small_disk(|config| config.free_floor_bytes = 1000);
    propose(&handle, "before").await;
    disk.free.store(999, Ordering::SeqCst);
    let mut number = 0;
    let refused = loop {
        number += 1;
        match handle
            .propose("user:ana", None, create(&format!("t{number}")))
            .await
        {
            Ok(_) => tokio::task::yield_now().await,
            Err(refused) => break refused,
        }
    };
    assert!(
        refused
            .to_string()
            .contains("disk full: 999 bytes free, at least 1000 needed"),
        "{refused}"
    );
    assert!(has(&handle, "before"), "reads go on");
    disk.free.store(1250, Ordering::SeqCst);
    until_taken(&handle, "after").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_meets_a_full_disk_is_kept_and_done_once_when_space_returns() {
    let (folder, disk, handle, _thread) = on_small_disk(|_| {});
    propose(&handle, "before").await;
    disk.full.store(true, Ordering::SeqCst);
    let caught = tokio::spawn({
        let handle = handle.clone();
        async move { propose(&handle, "caught").await }
    });
    while disk.refused_writes.load(Ordering::SeqCst) == 0 {
        tokio::task::yield_now().await;
    }
    let refused = handle.propose("user:ana", None, create("refused")).await;
    assert!(
        matches!(refused, Err(ProposeError::DiskFull { .. })),
        "{refused:?}"
    );
    assert!(has(&handle, "before") && !has(&handle, "caught"));
    disk.full.store(false, Ordering::SeqCst);
    caught.await.expect("acknowledged late");
    until_taken(&handle, "after").await;
    let digest = handle.read(|state| state.digest());
    let copy = killed(folder.path());
    let (again, _thread) = open(copy.path());
    assert_eq!(again.read(|state| state.digest()), digest);
}

/// What happens to the disk while commands come in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    Full,
    ReadOnly,
    Cut,
    Changed,
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_fails_under_load_costs_nothing_that_was_acknowledged_without_a_word() {
    for fault in [Fault::Full, Fault::ReadOnly, Fault::Cut, Fault::Changed] {
        let (tell, told) = std::sync::mpsc::channel();
        let (folder, disk, handle, _thread) = on_small_disk(|config| {
            config.snapshot_after_entries = 50;
            config.keep_entries = 10;
            config.on_fatal = Box::new(move |reason| tell.send(reason).expect("heard"));
        });
        let load = creating(&handle, async |load| match fault {
            Fault::Full => {
                for _ in 0..5 {
                    let refused = disk.refused_writes.load(Ordering::SeqCst);
                    disk.full.store(true, Ordering::SeqCst);
                    while disk.refused_writes.load(Ordering::SeqCst) == refused {
                        tokio::task::yield_now().await;
                    }
                    disk.full.store(false, Ordering::SeqCst);
                    load.is_kept().await;
                }
            }
            Fault::ReadOnly => {
                disk.read_only.store(true, Ordering::SeqCst);
                load.is_answered().await;
            }
            Fault::Cut | Fault::Changed => {
                damage(&log_file(folder.path()), fault);
                load.is_answered().await;
            }
        })
        .await;
        if fault == Fault::ReadOnly {
            let reason = told.recv().expect("a reason");
            assert!(reason.contains("read-only"), "{reason}");
        }
        let copy = killed(folder.path());
        match start(DriverConfig::new(copy.path())) {
            Ok((again, _thread_again)) => is_all_in(&load.kept(), &again),
            Err(refused) => {
                let is_damaged = matches!(fault, Fault::Cut | Fault::Changed);
                assert!(
                    is_damaged && matches!(refused, StoreError::Damaged { .. }),
                    "{refused}"
                );
            }
        }
    }
}

/// Damages the middle of what a log file holds, while it is in use.
fn damage(path: &Path, fault: Fault) {
    let middle = written_end(&std::fs::read(path).expect("readable")) as u64 / 2;
    let file = File::options().write(true).open(path).expect("opens");
    match fault {
        Fault::Cut => file.set_len(middle).expect("cuts"),
        _ => file.write_all_at(&[7; 64], middle).expect("writes"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn whoever_wants_a_snapshot_for_which_there_is_no_room_is_told_so() {
    let (_folder, disk, handle, _thread) = on_small_disk(|_| {});
    propose(&handle, "before").await;
    disk.full.store(true, Ordering::SeqCst);
    let refused = handle.snapshot().await.expect_err("no room to write it");
    assert!(refused.to_string().contains("disk full"), "{refused}");
    disk.full.store(false, Ordering::SeqCst);
    disk.free.store(0, Ordering::SeqCst);
    while handle.propose("user:ana", None, create("t")).await.is_ok() {}
    let refused = handle.snapshot().await.expect_err("no room to begin");
    assert!(refused.to_string().contains("disk full"), "{refused}");
    disk.free.store(u64::MAX, Ordering::SeqCst);
    until_taken(&handle, "after").await;
    handle.snapshot().await.expect("room again");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_fsync_ends_the_driver_with_the_reason_and_acknowledges_nothing() {
    let (tell, told) = tokio::sync::oneshot::channel();
    let (_folder, disk, handle, _thread) = on_small_disk(|config| {
        config.on_fatal = Box::new(move |reason| tell.send(reason).expect("heard"));
    });
    propose(&handle, "before").await;
    disk.broken.store(true, Ordering::SeqCst);
    let lost = handle.propose("user:ana", None, create("lost")).await;
    assert!(matches!(lost, Err(ProposeError::Unknown(_))), "{lost:?}");
    let reason = told.await.expect("a reason");
    assert!(
        reason.contains("fsync of raft log file") && reason.contains("medium error"),
        "{reason}"
    );
    assert!(
        handle
            .propose("user:ana", None, create("later"))
            .await
            .is_err()
    );
    assert!(!has(&handle, "lost"));
}
