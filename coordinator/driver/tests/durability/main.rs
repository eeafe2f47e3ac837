//! Durability tests of the driver and its store on real files: crashes, corruption and full disks.

mod disks;

use coordinator_core::commands::{self, Command};
use coordinator_core::state::Event;
use coordinator_driver::storage::StoreError;
use coordinator_driver::{DriverConfig, DriverHandle, DriverThread, ProposeError, start};
use platform_e2e::{Load, WriteOutcome};
use platform_spec::TenantName;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

fn create(name: &str) -> Command {
    Command::CreateTenant(commands::CreateTenant {
        tenant: TenantName::new(name).expect("a valid name"),
        parent: None,
        weight: None,
    })
}

fn open(folder: &Path) -> (DriverHandle, DriverThread) {
    start(DriverConfig::new(folder)).expect("start driver")
}

fn has_tenant(handle: &DriverHandle, name: &str) -> bool {
    handle.read(|state| state.tenants().contains_key(name))
}

async fn propose(handle: &DriverHandle, name: &str) -> u64 {
    let applied = handle
        .propose("user:ana", Some(format!("key-{name}")), create(name))
        .await
        .expect("proposal should succeed");
    assert!(
        !matches!(applied.events[0], Event::Rejected { .. }),
        "{:?}",
        applied.events
    );
    applied.index
}

/// Creates tenants continuously while `fault` runs. Tenant `t3-17` is request 17 of proposer 3.
async fn run_load(handle: &DriverHandle, fault: impl AsyncFnOnce(&Load)) -> Load {
    let create = async |proposer, number| {
        let name = format!("t{proposer}-{number}");
        let proposed = handle.propose("user:ana", Some(name.clone()), create(&name));
        match proposed.await {
            Ok(applied) => match &applied.events[0] {
                Event::Rejected { refusal } => WriteOutcome::Failed(refusal.message.clone()),
                _ => WriteOutcome::Acknowledged(number),
            },
            Err(ProposeError::DiskFull { .. }) => WriteOutcome::Rejected,
            Err(error) => WriteOutcome::Failed(error.to_string()),
        }
    };
    Load::during(8, create, fault).await
}

/// Asserts that the state contains every tenant that was acknowledged to a proposer.
fn assert_all_applied(acked: &[u64], handle: &DriverHandle) {
    for (proposer, acked) in acked.iter().enumerate() {
        for number in 1..=*acked {
            let name = format!("t{proposer}-{number}");
            assert!(
                has_tenant(handle, &name),
                "{name} was acknowledged but is missing"
            );
        }
    }
}

/// Copies the folder as `kill -9` would leave it. Retries if a background snapshot writes during the copy.
fn crash_copy(folder: &Path) -> tempfile::TempDir {
    loop {
        let before = file_stats(folder);
        let copy = tempfile::tempdir().expect("create folder");
        copy_folder(folder, copy.path());
        if file_stats(folder) == before {
            return copy;
        }
    }
}

/// Returns the size and modification time of every file under `folder`.
fn file_stats(folder: &Path) -> BTreeMap<PathBuf, (u64, SystemTime)> {
    let mut files = BTreeMap::new();
    for entry in std::fs::read_dir(folder).expect("read test data").flatten() {
        // Skip files that were deleted concurrently.
        let Ok(metadata) = entry.metadata() else {
            continue;
        };
        if metadata.is_dir() {
            files.extend(file_stats(&entry.path()));
        } else {
            let modified = metadata.modified().expect("read mtime");
            files.insert(entry.path(), (metadata.len(), modified));
        }
    }
    files
}

fn copy_folder(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("create folder");
    for entry in std::fs::read_dir(from).expect("read test data") {
        let entry = entry.expect("read test data");
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_folder(&entry.path(), &target);
        } else {
            // Skip a file that was deleted concurrently. The caller detects this and retries the copy.
            match std::fs::copy(entry.path(), target) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                copied => drop(copied.expect("copy file")),
            }
        }
    }
}

fn log_file(folder: &Path) -> PathBuf {
    let mut files: Vec<_> = std::fs::read_dir(folder.join("log"))
        .expect("read test data")
        .map(|entry| entry.expect("read test data").path())
        .filter(|path| {
            path.extension()
                .is_some_and(|extension| extension == "raftlog")
        })
        .collect();
    files.sort();
    files.pop().expect("log file exists")
}

/// Returns the offset at which a log file's data ends and its preallocated zeros start.
fn written_end(bytes: &[u8]) -> usize {
    bytes
        .iter()
        .rposition(|byte| *byte != 0)
        .map_or(0, |last| last + 1)
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_acknowledged_commands_survive_kill_9() {
    let folder = tempfile::tempdir().expect("create folder");
    let (handle, _thread) = open(folder.path());
    let mut proposers = Vec::new();
    for proposer in 0..32 {
        let handle = handle.clone();
        proposers.push(tokio::spawn(async move {
            for number in 0..20 {
                propose(&handle, &format!("t{proposer}-{number}")).await;
            }
        }));
    }
    for proposer in proposers {
        proposer.await.expect("join proposer");
    }
    let digest = handle.read(|state| state.digest());
    let copy = crash_copy(folder.path());
    let (reopened, _new_thread) = open(copy.path());
    for proposer in 0..32 {
        for number in 0..20 {
            assert!(has_tenant(&reopened, &format!("t{proposer}-{number}")));
        }
    }
    assert_eq!(reopened.read(|state| state.digest()), digest);
    propose(&reopened, "after").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn crash_under_load_loses_no_acknowledged_commands() {
    let folder = tempfile::tempdir().expect("create folder");
    let mut config = DriverConfig::new(folder.path());
    config.snapshot_after_entries = 50;
    config.keep_entries = 10;
    let (handle, _thread) = start(config).expect("start driver");
    let load = run_load(&handle, async |load| {
        for _ in 0..5 {
            load.wait_for_acks().await;
            let before = load.acknowledged();
            if let Some(copy) = crash_copy_under_load(folder.path()) {
                let (reopened, _new_thread) = open(copy.path());
                assert_all_applied(&before, &reopened);
            }
        }
    });
    assert_eq!(load.await.failures(), [] as [&str; 0]);
}

/// Copies the folder during writes. Only the log is safe to copy while it grows, so snapshots are copied first. Returns
/// `None` if a snapshot was created during the copy.
fn crash_copy_under_load(folder: &Path) -> Option<tempfile::TempDir> {
    let list_snapshots = || {
        let mut names: Vec<_> = std::fs::read_dir(folder.join("snapshots"))
            .expect("read test data")
            .flatten()
            .map(|entry| entry.file_name())
            .collect();
        names.sort();
        names
    };
    let snapshots = list_snapshots();
    let copy = tempfile::tempdir().expect("create folder");
    std::fs::create_dir(copy.path().join("log")).expect("create folder");
    std::fs::copy(folder.join("synced"), copy.path().join("synced")).expect("copy file");
    std::fs::create_dir(copy.path().join("snapshots")).expect("create folder");
    for name in &snapshots {
        let from = folder.join("snapshots").join(name);
        std::fs::copy(from, copy.path().join("snapshots").join(name)).ok()?;
    }
    copy_folder(&folder.join("log"), &copy.path().join("log"));
    (list_snapshots() == snapshots).then_some(copy)
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_restores_same_state_from_snapshot_and_later_log_entries() {
    let folder = tempfile::tempdir().expect("create folder");
    let mut config = DriverConfig::new(folder.path());
    config.snapshot_after_entries = 100;
    config.keep_entries = 8;
    let (handle, thread) = start(config).expect("start driver");
    for number in 0..250 {
        propose(&handle, &format!("t{number}")).await;
    }
    let digest = handle.read(|state| state.digest());
    // Dropping `thread` waits for the event loop to exit. A snapshot in progress finishes in the background.
    drop(thread);
    let snapshots = || {
        std::fs::read_dir(folder.path().join("snapshots"))
            .expect("read test data")
            .flatten()
            .filter_map(|entry| entry.path().file_stem()?.to_str()?.parse::<u64>().ok())
            .max()
    };
    assert!(
        snapshots().expect("snapshot exists") > 1,
        "expected a snapshot newer than the initial one"
    );
    let copy = crash_copy(folder.path());
    let (reopened, _thread) = open(copy.path());
    assert_eq!(reopened.read(|state| state.digest()), digest);
    // Idempotency keys from before the snapshot still return the original result.
    let repeated = reopened
        .propose("user:ana", Some("key-t1".to_owned()), create("t1"))
        .await
        .expect("proposal should succeed");
    assert!(
        !matches!(repeated.events[0], Event::Rejected { .. }),
        "{:?}",
        repeated.events
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn discards_partial_last_write_but_refuses_to_start_on_corruption() {
    let folder = tempfile::tempdir().expect("create folder");
    let (handle, _thread) = open(folder.path());
    for number in 0..20 {
        propose(&handle, &format!("t{number}")).await;
    }
    let copy = crash_copy(folder.path());
    let file = log_file(copy.path());
    let clean = std::fs::read(&file).expect("read test data");
    let end = written_end(&clean);

    // Append garbage to simulate a write that a crash interrupted before it was acknowledged.
    let mut torn = clean.clone();
    let garbage: Vec<u8> = (0..300u32).map(|number| (number * 7 + 13) as u8).collect();
    torn[end..end + garbage.len()].copy_from_slice(&garbage);
    std::fs::write(&file, &torn).expect("write file");
    let (reopened, thread) = open(copy.path());
    assert!(has_tenant(&reopened, "t19"));
    propose(&reopened, "later").await;
    drop((reopened, thread));
    let (reopened, thread) = open(copy.path());
    assert!(has_tenant(&reopened, "later"));
    drop((reopened, thread));

    // Flip one bit in acknowledged data, at several offsets after the file header.
    for position in (96..end).step_by(end / 12) {
        let copy = crash_copy(folder.path());
        let file = log_file(copy.path());
        let mut corrupt = std::fs::read(&file).expect("read test data");
        corrupt[position] ^= 1;
        std::fs::write(&file, &corrupt).expect("write file");
        let error = start(DriverConfig::new(copy.path()))
            .err()
            .unwrap_or_else(|| panic!("bit flip at {position} was not detected"));
        assert!(matches!(error, StoreError::Damaged { .. }), "{error}");
        let after = std::fs::read(&file).expect("read test data");
        assert!(
            after[..end] == corrupt[..end],
            "recovery must not truncate written data"
        );
    }
    // Truncate or delete the log file.
    for cut in [Some(end / 2), None] {
        let copy = crash_copy(folder.path());
        let file = log_file(copy.path());
        match cut {
            Some(length) => std::fs::write(&file, &clean[..length]).expect("write file"),
            None => std::fs::remove_file(&file).expect("remove log file"),
        }
        assert!(matches!(
            start(DriverConfig::new(copy.path())),
            Err(StoreError::Damaged { .. })
        ));
    }
    // Corrupt the snapshot.
    let copy = crash_copy(folder.path());
    let snapshot = copy
        .path()
        .join("snapshots")
        .join(format!("{:020}.snap", 1));
    let intact = std::fs::read(&snapshot).expect("read test data");
    let mut corrupt = intact.clone();
    corrupt[20] ^= 1;
    for damaged in [&corrupt[..], &intact[..intact.len() - 1], &intact[..9], &[]] {
        std::fs::write(&snapshot, damaged).expect("write file");
        let error = start(DriverConfig::new(copy.path())).err();
        let error = error.expect("start should fail").to_string();
        assert!(
            error.contains(".snap is damaged") && error.contains("from a backup"),
            "{error}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn log_timestamps_never_decrease_when_wall_clock_is_set_back() {
    let folder = tempfile::tempdir().expect("create folder");
    let clock = Arc::new(AtomicU64::new(5_000_000));
    let steady_clock = Arc::new(AtomicU64::new(0));
    let config = || {
        let mut config = DriverConfig::new(folder.path());
        let (clock, steady_clock) = (clock.clone(), steady_clock.clone());
        config.clock = Arc::new(move || clock.load(Ordering::SeqCst));
        config.monotonic_clock = Arc::new(move || steady_clock.load(Ordering::SeqCst));
        config
    };
    let (handle, thread) = start(config()).expect("start driver");
    propose(&handle, "first").await;
    assert_eq!(handle.read(|state| state.time_us()), 5_000_000);
    clock.store(1_000_000, Ordering::SeqCst);
    propose(&handle, "second").await;
    assert_eq!(handle.read(|state| state.time_us()), 5_000_000);
    steady_clock.store(1_000, Ordering::SeqCst);
    propose(&handle, "third").await;
    assert_eq!(handle.read(|state| state.time_us()), 5_000_990);
    drop((handle, thread));
    let (handle, _thread) = start(config()).expect("start driver");
    propose(&handle, "fourth").await;
    assert_eq!(handle.read(|state| state.time_us()), 5_000_990);
}

#[tokio::test(flavor = "multi_thread")]
async fn subscribers_receive_events_in_order_or_get_lag_error() {
    let folder = tempfile::tempdir().expect("create folder");
    let mut config = DriverConfig::new(folder.path());
    config.event_buffer = 64;
    let (handle, _thread) = start(config).expect("start driver");
    let mut fast = handle.subscribe();
    let mut slow = handle.subscribe();
    let mut last = handle.applied_index();
    for number in 0..100 {
        let index = propose(&handle, &format!("t{number}")).await;
        let applied = fast.recv().await.expect("receive event");
        assert_eq!(applied.index, index);
        assert!(applied.index > last);
        last = applied.index;
    }
    assert!(matches!(
        slow.recv().await,
        Err(tokio::sync::broadcast::error::RecvError::Lagged(_))
    ));
    assert_eq!(handle.linearize().await.expect("linearize"), last);
    assert_eq!(*handle.watch().borrow(), last);
}

#[test]
fn rejects_opening_same_folder_twice() {
    let folder = tempfile::tempdir().expect("create folder");
    let _first = open(folder.path());
    assert!(start(DriverConfig::new(folder.path())).is_err());
}
