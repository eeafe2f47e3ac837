//! Tests coordinators that share one PostgreSQL: stale leaders, journals sent through any of them, and crashes.

use crate::accounting::audit::audit_after;
use crate::backends::TestDatabase;
use crate::{ana, points_line, steps};
use bytes::Bytes;
use coordinator_tracking::{Database, Tracking, TrackingError};
use platform_spec::{AuditEntry, OutboxBody, OutboxRecord};
use proptest::prelude::*;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Number of accounting records to export. Every coordinator derives the same ones from the Raft log.
const RECORDS: u64 = 400;

fn record(sequence: u64) -> OutboxRecord {
    OutboxRecord {
        sequence,
        at_us: sequence * 10,
        body: OutboxBody::Audit(AuditEntry {
            sequence,
            at_us: sequence * 10,
            actor: "user:ana".into(),
            action: "run.submit".into(),
            subject: format!("run-{sequence}"),
            detail: "{}".into(),
            previous: "00".into(),
            hash: "ff".into(),
        }),
    }
}

/// A simulated leader that is killed and restarted after each of `lifetimes_us`, and finally runs to completion.
#[derive(Debug, Clone)]
struct Leader {
    lifetimes_us: Vec<u64>,
    batch: u64,
    /// Number of acknowledged records that this leader still considers pending.
    lag: u64,
}

fn leader() -> impl Strategy<Value = Leader> {
    let lifetimes = proptest::collection::vec(0..60_000_u64, 0..6);
    (lifetimes, 1..150_u64, 0..100_u64).prop_map(|(lifetimes_us, batch, lag)| Leader {
        lifetimes_us,
        batch,
        lag,
    })
}

impl Leader {
    /// Acts as the leader, with a new runtime per lifetime. Dropping one aborts tasks and connections like a crash.
    fn lead(&self, database: &Database, acknowledged: &AtomicU64) {
        let lifetimes = self.lifetimes_us.iter().copied().map(Duration::from_micros);
        for lifetime in lifetimes.chain([Duration::from_secs(60)]) {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .unwrap();
            let exported = async { self.export(database, acknowledged).await };
            let done = runtime.block_on(async { tokio::time::timeout(lifetime, exported).await });
            if done.is_ok() {
                return;
            }
        }
        panic!("the outbox was not exported within a minute");
    }

    async fn export(&self, database: &Database, acknowledged: &AtomicU64) {
        let tracking = Tracking::open(database).await.unwrap();
        loop {
            let known = acknowledged.load(Ordering::SeqCst);
            if known == RECORDS {
                return;
            }
            let first = known.saturating_sub(self.lag) + 1;
            let batch: Vec<_> = (first..=RECORDS.min(first + self.batch + self.lag))
                .map(record)
                .collect();
            let through = tracking.export(&batch).await.unwrap();
            acknowledged.fetch_max(through, Ordering::SeqCst);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 25, ..ProptestConfig::default() })]

    #[test]
    fn competing_leaders_export_exactly_once_despite_crashes_on_postgres(
        leaders in [leader(), leader()],
    ) {
        let Some(db) = TestDatabase::postgres() else {
            return Ok(());
        };
        let database = db.database();
        let acknowledged = AtomicU64::new(0);
        std::thread::scope(|scope| {
            for leader in &leaders {
                scope.spawn(|| leader.lead(&database, &acknowledged));
            }
        });
        let found = audit_sequences(&database);
        prop_assert_eq!(found, (1..=RECORDS).collect::<Vec<_>>());
    }
}

#[tokio::main(flavor = "current_thread")]
async fn audit_sequences(database: &Database) -> Vec<u64> {
    let tracking = Tracking::open(database).await.unwrap();
    assert_eq!(tracking.export_watermark().await, Ok(RECORDS));
    let entries = audit_after(&tracking, 0).await;
    entries.into_iter().map(|entry| entry.sequence).collect()
}

/// Sends one journal through both coordinators at once. Each sender tracks its own acknowledged position.
async fn send(members: &[Tracking; 2], run: &str, writer: &str, line: impl Fn(u64) -> String) {
    const RECORDS: u64 = 40;
    let through = async |member: &Tracking, batch_size: u64| {
        let mut watermark = 0;
        while watermark < RECORDS {
            let lines: String = (watermark + 1..=RECORDS.min(watermark + batch_size))
                .map(&line)
                .collect();
            let sent = member
                .append_journal(run, &ana("research"), writer, Bytes::from(lines))
                .await;
            watermark = match sent {
                Ok(appended) => appended.watermark,
                Err(TrackingError::Gap { watermark, .. }) => watermark,
                Err(error) => panic!("{error}"),
            };
        }
    };
    tokio::join!(through(&members[0], 3), through(&members[1], 7));
}

#[tokio::test]
async fn records_sent_via_two_coordinators_are_stored_once_on_postgres() {
    let Some(db) = TestDatabase::postgres() else {
        return;
    };
    let members = [db.open().await, db.open().await];
    let model = |sequence| {
        format!(
            r#"{{"s":{sequence},"k":"model","name":"churn","framework":"sklearn","manifest":{{}},"files":[]}}"#
        ) + "\n"
    };
    // Two writers share one metric of a run, and two runs register versions of the same model.
    tokio::join!(
        send(&members, "run-1", "w-1", |at| points_line(
            at,
            "a",
            at * 2,
            2
        )),
        send(&members, "run-1", "w-2", |at| points_line(
            at,
            "a",
            1000 + at * 2,
            2
        )),
        send(&members, "run-2", "w-1", model),
        send(&members, "run-3", "w-1", model),
    );
    let stored = steps(&members[0], "a").await;
    let (first, second): (Vec<i64>, Vec<i64>) = stored.iter().partition(|&&step| step < 1000);
    assert_eq!(first, (2..82).collect::<Vec<_>>());
    assert_eq!(second, (1002..1082).collect::<Vec<_>>());
    let model = members[1].model("churn").await.unwrap().unwrap();
    let versions: Vec<u64> = model
        .versions
        .iter()
        .map(|version| version.version)
        .collect();
    assert_eq!(versions, (1..=80).collect::<Vec<_>>());
}
