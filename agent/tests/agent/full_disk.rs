//! Tests what happens to runs that end while the agent's disk is full and the agent is killed.

use super::crashes::start;
use super::last_report;
use super::support::{FakeCoordinator, assignment};
use platform_e2e::small_disk;
use platform_proto::agent as wire;
use std::fs;
use std::io::Write as _;
use std::path::Path;

const RUNS: u64 = 6;
const RECORDS: usize = 50;

#[test]
fn reports_exit_codes_and_uploads_records_despite_full_disk() {
    if let Some(disk) = small_disk(32) {
        end_while_full(&disk);
    }
}

/// Writes to `file` until the disk is full.
pub fn fill(file: &Path) {
    let mut file = fs::File::create(file).unwrap();
    for chunk_size in [64 << 10, 1] {
        while file.write_all(&vec![7; chunk_size]).is_ok() {}
    }
}

#[tokio::main(worker_threads = 2)]
async fn end_while_full(disk: &Path) {
    let coordinator = FakeCoordinator::start().await;
    let (folder, scratch) = (disk.join("agent"), tempfile::tempdir_in("/tmp").unwrap());
    fs::create_dir(&folder).unwrap();
    let (go, filler) = (scratch.path().join("go"), disk.join("filler"));
    let script = format!(
        r#"d=$PLATFORM_SPOOL/$PLATFORM_RUN_ID/w-0123456789abcdef; mkdir -p $d
for i in $(seq {RECORDS}); do echo "{{\"s\":$i,\"k\":\"progress\",\"done\":$i,\"total\":{RECORDS}}}"; done >$d/00000001.ndjson
until [ -e {} ]; do sleep 0.02; done; exit $((10 + ${{PLATFORM_RUN_ID#run-}}))"#,
        go.display()
    );
    coordinator.with(|seen| seen.journal_error = Some(tonic::Code::Unavailable));
    let agent = start(&coordinator, &folder, "", &[]);
    let runs = (1..=RUNS).map(|run| assignment(run, &script));
    coordinator.assign(runs.collect()).await;
    let written = |run| folder.join(format!("attempts/run-{run}-1-0/spool/run-{run}"));
    for run in 1..=RUNS {
        coordinator
            .wait_until("running", |seen| seen.running(run))
            .await;
        let journal = written(run).join("w-0123456789abcdef/00000001.ndjson");
        let records = || fs::read_to_string(&journal).map_or(0, |text| text.lines().count());
        while records() < RECORDS {
            tokio::task::yield_now().await;
        }
    }

    fill(&filler);
    fs::write(&go, "").unwrap();
    coordinator
        .wait_until("any run to end", |seen| {
            (1..=RUNS).any(|run| seen.ended(run))
        })
        .await;
    // Only the agent dies. The launcher survives with the exit codes in memory.
    agent.kill();
    let _next = start(&coordinator, &folder, "", &[]);
    for run in 1..=RUNS {
        coordinator
            .wait_until("all runs to end", |seen| seen.ended(run))
            .await;
        let report = last_report(&coordinator, run);
        let expected = (wire::EndKind::Exited, 10 + run as i32);
        assert_eq!((report.end(), report.exit_code), expected, "{report:?}");
    }

    fs::remove_file(&filler).unwrap();
    coordinator.with(|seen| seen.journal_error = None);
    for run in 1..=RUNS {
        coordinator.retire(run).await;
        coordinator
            .wait_until("the journal upload", |seen| {
                seen.ended(run) && seen.drained.contains(&run)
            })
            .await;
        let journal = (format!("run-{run}"), "w-0123456789abcdef".to_owned());
        assert_eq!(
            coordinator.with(|seen| seen.journals[&journal].len()),
            RECORDS
        );
    }
}
