//! Disk faults while runs write journals. Every record must be uploaded or reported as lost, and every exit reported.

use super::crashes::start;
use super::full_disk::fill;
use super::last_report;
use super::support::{FakeCoordinator, assignment};
use platform_e2e::{Load, ReadOnly, WriteOutcome, small_disk};
use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

const RUNS: usize = 4;
const WRITER: &str = "w-0123456789abcdef";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DiskFault {
    Full,
    ReadOnly,
    Truncated,
    Corrupted,
}

#[test]
fn disk_faults_under_load_never_lose_records_silently() {
    if let Some(disk) = small_disk(64) {
        for fault in [
            DiskFault::Full,
            DiskFault::ReadOnly,
            DiskFault::Truncated,
            DiskFault::Corrupted,
        ] {
            for restarts in [false, true] {
                run_with_fault(&disk, fault, restarts);
            }
        }
    }
}

fn record(journal: &Path, number: u64) -> WriteOutcome {
    let line = format!("{{\"s\":{number},\"k\":\"progress\",\"done\":{number},\"total\":0}}\n");
    let Ok(mut file) = File::options().create(true).append(true).open(journal) else {
        return WriteOutcome::Rejected;
    };
    let before = file.metadata().unwrap().len();
    if file.write_all(line.as_bytes()).is_ok() {
        return WriteOutcome::Acknowledged(number);
    }
    // Roll back a partial write.
    file.set_len(before).unwrap();
    WriteOutcome::Rejected
}

#[tokio::main(worker_threads = 2)]
async fn run_with_fault(disk: &Path, fault: DiskFault, restarts: bool) {
    let coordinator = FakeCoordinator::start().await;
    let (folder, scratch) = (disk.join("agent"), tempfile::tempdir_in("/tmp").unwrap());
    fs::create_dir(&folder).unwrap();
    let go = scratch.path().join("go");
    let script = format!(
        "mkdir -p $PLATFORM_SPOOL/$PLATFORM_RUN_ID/{WRITER}; until [ -e {} ]; do sleep 0.02; done; exit 7",
        go.display()
    );
    let mut agent = Some(start(&coordinator, &folder, "", &[]));
    let runs = 1..=RUNS as u64;
    let assignments = runs.clone().map(|run| assignment(run, &script));
    coordinator.assign(assignments.collect()).await;
    let journal = |run: u64| -> PathBuf {
        folder.join(format!(
            "attempts/run-{run}-1-0/spool/run-{run}/{WRITER}/00000001.ndjson"
        ))
    };
    for run in runs.clone() {
        while !journal(run).parent().unwrap().exists() {
            tokio::task::yield_now().await;
        }
    }
    let write = async |run, number| record(&journal(run as u64 + 1), number);
    let load = Load::during(RUNS, write, async |load| {
        match fault {
            DiskFault::Full => {
                fill(&disk.join("filler"));
                load.wait_for_rejections().await;
                fs::remove_file(disk.join("filler")).unwrap();
            }
            DiskFault::ReadOnly => {
                let _locked = ReadOnly::new(&folder);
                load.wait_for_rejections().await;
            }
            DiskFault::Truncated | DiskFault::Corrupted => {
                for run in runs.clone() {
                    damage(&journal(run), fault);
                }
            }
        }
        load.wait_for_acks().await;
        if restarts {
            // The new agent must recover from the data folder.
            agent.take().unwrap().kill();
            agent = Some(start(&coordinator, &folder, "", &[]));
            load.wait_for_acks().await;
        }
    })
    .await;
    fs::write(&go, "").unwrap();
    for (run, written) in runs.zip(load.acknowledged()) {
        coordinator
            .wait_until("the journal upload", |seen| {
                seen.ended(run) && seen.drained.contains(&run)
            })
            .await;
        assert_eq!(last_report(&coordinator, run).exit_code, 7, "{fault:?}");
        let key = (format!("run-{run}"), WRITER.to_owned());
        let records = coordinator.with(|seen| seen.journals[&key].clone());
        assert!(
            records.len() as u64 >= written,
            "{fault:?}: {} of {written}",
            records.len()
        );
        let lost = (1..).zip(&records).filter(|(number, record)| {
            let is_lost = record["k"] == "lost";
            assert!(is_lost || record["done"] == *number, "{fault:?}: {record}");
            is_lost
        });
        let lost = lost.count();
        let is_damaged = matches!(fault, DiskFault::Truncated | DiskFault::Corrupted);
        assert!(lost == 0 || is_damaged, "{fault:?}: {lost} of {written}");
    }
    drop(agent);
    fs::remove_dir_all(folder).unwrap();
}

/// Truncates or corrupts a file at its midpoint.
fn damage(path: &Path, fault: DiskFault) {
    let file = File::options().write(true).open(path).unwrap();
    let middle = file.metadata().unwrap().len() / 2;
    match fault {
        DiskFault::Truncated => file.set_len(middle).unwrap(),
        _ => file.write_all_at(&[7; 100], middle).unwrap(),
    }
}
