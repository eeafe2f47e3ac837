//! Tests that a full, failing or corrupting disk never silently loses acknowledged commands.

use super::{
    assert_all_applied, crash_copy, create, has_tenant, log_file, open, propose, run_load,
    written_end,
};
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

#[derive(Default)]
struct FaultyDisk {
    free: AtomicU64,
    full: AtomicBool,
    read_only: AtomicBool,
    broken: AtomicBool,
    failed_writes: AtomicU64,
}

impl Disk for FaultyDisk {
    fn free_bytes(&self, _: &Path) -> Result<u64> {
        Ok(self.free.load(Ordering::SeqCst))
    }

    fn before_write(&self, _: usize) -> Result<()> {
        if self.full.load(Ordering::SeqCst) {
            self.failed_writes.fetch_add(1, Ordering::SeqCst);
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

fn on_faulty_disk(
    configure: impl FnOnce(&mut DriverConfig),
) -> (TempDir, Arc<FaultyDisk>, DriverHandle, DriverThread) {
    let folder = tempfile::tempdir().expect("create temp dir");
    let disk = Arc::new(FaultyDisk {
        free: AtomicU64::new(u64::MAX),
        ..FaultyDisk::default()
    });
    let mut config = DriverConfig::new(folder.path());
    config.disk = disk.clone();
    config.tick = Duration::from_millis(5);
    configure(&mut config);
    let (handle, thread) = start(config).expect("start driver");
    (folder, disk, handle, thread)
}

async fn propose_with_retry(handle: &DriverHandle, name: &str) {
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
async fn rejects_commands_while_free_disk_space_is_below_minimum() {
    let (_folder, disk, handle, _thread) = on_faulty_disk(|config| config.min_free_bytes = 1000);
    propose(&handle, "before").await;
    disk.free.store(999, Ordering::SeqCst);
    let mut number = 0;
    let error = loop {
        number += 1;
        match handle
            .propose("user:ana", None, create(&format!("t{number}")))
            .await
        {
            Ok(_) => tokio::task::yield_now().await,
            Err(error) => break error,
        }
    };
    assert!(
        error
            .to_string()
            .contains("disk full: 999 bytes free, at least 1000 needed"),
        "{error}"
    );
    assert!(has_tenant(&handle, "before"), "reads should still work");
    disk.free.store(1250, Ordering::SeqCst);
    propose_with_retry(&handle, "after").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retries_write_after_disk_full_and_applies_it_once() {
    let (folder, disk, handle, _thread) = on_faulty_disk(|_| {});
    propose(&handle, "before").await;
    disk.full.store(true, Ordering::SeqCst);
    let blocked = tokio::spawn({
        let handle = handle.clone();
        async move { propose(&handle, "caught").await }
    });
    while disk.failed_writes.load(Ordering::SeqCst) == 0 {
        tokio::task::yield_now().await;
    }
    let result = handle.propose("user:ana", None, create("refused")).await;
    assert!(
        matches!(result, Err(ProposeError::DiskFull { .. })),
        "{result:?}"
    );
    assert!(has_tenant(&handle, "before") && !has_tenant(&handle, "caught"));
    disk.full.store(false, Ordering::SeqCst);
    blocked
        .await
        .expect("proposal should succeed after space is freed");
    propose_with_retry(&handle, "after").await;
    let digest = handle.read(|state| state.digest());
    let copy = crash_copy(folder.path());
    let (reopened, _thread) = open(copy.path());
    assert_eq!(reopened.read(|state| state.digest()), digest);
}

/// A disk fault to inject under load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    Full,
    ReadOnly,
    Truncate,
    Corrupt,
}

#[tokio::test(flavor = "multi_thread")]
async fn disk_faults_never_silently_lose_acknowledged_commands() {
    for fault in [
        Fault::Full,
        Fault::ReadOnly,
        Fault::Truncate,
        Fault::Corrupt,
    ] {
        let (sender, receiver) = std::sync::mpsc::channel();
        let (folder, disk, handle, _thread) = on_faulty_disk(|config| {
            config.snapshot_after_entries = 50;
            config.keep_entries = 10;
            config.on_fatal =
                Box::new(move |reason| sender.send(reason).expect("send fatal error"));
        });
        let load = run_load(&handle, async |load| match fault {
            Fault::Full => {
                for _ in 0..5 {
                    let before = disk.failed_writes.load(Ordering::SeqCst);
                    disk.full.store(true, Ordering::SeqCst);
                    while disk.failed_writes.load(Ordering::SeqCst) == before {
                        tokio::task::yield_now().await;
                    }
                    disk.full.store(false, Ordering::SeqCst);
                    load.wait_for_acks().await;
                }
            }
            Fault::ReadOnly => {
                disk.read_only.store(true, Ordering::SeqCst);
                load.wait_for_responses().await;
            }
            Fault::Truncate | Fault::Corrupt => {
                corrupt(&log_file(folder.path()), fault);
                load.wait_for_responses().await;
            }
        })
        .await;
        if fault == Fault::ReadOnly {
            let reason = receiver.recv().expect("receive fatal error");
            assert!(reason.contains("read-only"), "{reason}");
        }
        let copy = crash_copy(folder.path());
        match start(DriverConfig::new(copy.path())) {
            Ok((reopened, _new_thread)) => assert_all_applied(&load.acknowledged(), &reopened),
            Err(before) => {
                let is_damaged = matches!(fault, Fault::Truncate | Fault::Corrupt);
                assert!(
                    is_damaged && matches!(before, StoreError::Damaged { .. }),
                    "{before}"
                );
            }
        }
    }
}

/// Corrupts the middle of the written part of an open log file.
fn corrupt(path: &Path, fault: Fault) {
    let middle = written_end(&std::fs::read(path).expect("read log file")) as u64 / 2;
    let file = File::options()
        .write(true)
        .open(path)
        .expect("open log file");
    match fault {
        Fault::Truncate => file.set_len(middle).expect("truncate log file"),
        _ => file.write_all_at(&[7; 64], middle).expect("write log file"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_request_fails_when_disk_is_full() {
    let (_folder, disk, handle, _thread) = on_faulty_disk(|_| {});
    propose(&handle, "before").await;
    disk.full.store(true, Ordering::SeqCst);
    let error = handle.snapshot().await.expect_err("write should fail");
    assert!(error.to_string().contains("disk full"), "{error}");
    disk.full.store(false, Ordering::SeqCst);
    disk.free.store(0, Ordering::SeqCst);
    while handle.propose("user:ana", None, create("t")).await.is_ok() {}
    let error = handle
        .snapshot()
        .await
        .expect_err("space check should fail");
    assert!(error.to_string().contains("disk full"), "{error}");
    disk.free.store(u64::MAX, Ordering::SeqCst);
    propose_with_retry(&handle, "after").await;
    handle.snapshot().await.expect("create snapshot");
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_fsync_stops_driver_without_acknowledging() {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let (_folder, disk, handle, _thread) = on_faulty_disk(|config| {
        config.on_fatal = Box::new(move |reason| sender.send(reason).expect("send fatal error"));
    });
    propose(&handle, "before").await;
    disk.broken.store(true, Ordering::SeqCst);
    let lost = handle.propose("user:ana", None, create("lost")).await;
    assert!(matches!(lost, Err(ProposeError::Unknown(_))), "{lost:?}");
    let reason = receiver.await.expect("receive fatal error");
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
    assert!(!has_tenant(&handle, "lost"));
}
