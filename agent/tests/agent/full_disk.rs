//! The agent's folder on a disk that fills while runs end, and an agent that is killed meanwhile.

use super::crashes::start;
use super::last;
use super::support::{Coordinator, assignment};
use platform_e2e::small_disk;
use platform_proto::agent as wire;
use std::fs;
use std::io::Write as _;
use std::path::Path;

const RUNS: u64 = 6;
/// Records in each run's journal.
const RECORDS: usize = 50;

#[test]
fn runs_that_end_on_a_full_disk_are_told_of_with_their_exit_codes_and_records() {
    if let Some(disk) = small_disk(32) {
        end_while_full(&disk);
    }
}

/// Writes until nothing more fits.
pub fn fill(file: &Path) {
    let mut file = fs::File::create(file).unwrap();
    for piece in [64 << 10, 1] {
        while file.write_all(&vec![7; piece]).is_ok() {}
    }
}

#[tokio::main(worker_threads = 2)]
async fn end_while_full(disk: &Path) {
    let coordinator = Coordinator::start().await;
    let (folder, elsewhere) = (disk.join("agent"), tempfile::tempdir_in("/tmp").unwrap());
    fs::create_dir(&folder).unwrap();
    let (go, filler) = (elsewhere.path().join("go"), disk.join("filler"));
    let script = format!(
        r#"d=$PLATFORM_SPOOL/$PLATFORM_RUN_ID/w-0123456789abcdef; mkdir -p $d
for i in $(seq {RECORDS}); do echo "{{\"s\":$i,\"k\":\"progress\",\"done\":$i,\"total\":{RECORDS}}}"; done >$d/00000001.ndjson
until [ -e {} ]; do sleep 0.02; done; exit $((10 + ${{PLATFORM_RUN_ID#run-}}))"#,
        go.display()
    );
    coordinator.with(|seen| seen.refuses_journals = Some(tonic::Code::Unavailable));
    let agent = start(&coordinator, &folder, "", &[]);
    let runs = (1..=RUNS).map(|run| assignment(run, &script));
    coordinator.wish(runs.collect()).await;
    let written = |run| folder.join(format!("attempts/run-{run}-1-0/spool/run-{run}"));
    for run in 1..=RUNS {
        coordinator.until("running", |seen| seen.running(run)).await;
        let journal = written(run).join("w-0123456789abcdef/00000001.ndjson");
        let records = || fs::read_to_string(&journal).map_or(0, |text| text.lines().count());
        while records() < RECORDS {
            tokio::task::yield_now().await;
        }
    }

    fill(&filler);
    fs::write(&go, "").unwrap();
    coordinator
        .until("an end", |seen| (1..=RUNS).any(|run| seen.ended(run)))
        .await;
    // Killed as it is dropped, but its launcher and what it knows live on.
    agent.kill();
    let _next = start(&coordinator, &folder, "", &[]);
    for run in 1..=RUNS {
        coordinator.until("every end", |seen| seen.ended(run)).await;
        let report = last(&coordinator, run);
        let expected = (wire::EndKind::Exited, 10 + run as i32);
        assert_eq!((report.end(), report.exit_code), expected, "{report:?}");
    }

    fs::remove_file(&filler).unwrap();
    coordinator.with(|seen| seen.refuses_journals = None);
    for run in 1..=RUNS {
        coordinator.retire(run).await;
        coordinator
            .until("its records", |seen| {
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
