//! Stored scheduling decisions: deduplication, queries and one-month retention.

use crate::backends::{TestDatabase, on_each_database};
use platform_spec::{Decision, OutboxBody, OutboxRecord, RunId, TenantName, Verdict};

on_each_database!(
    queries_decisions_by_run_preemptor_and_tenant,
    export_prunes_decisions_older_than_a_month,
);

const DAY_US: u64 = 24 * 3_600 * 1_000_000;

fn record(
    sequence: u64,
    at_us: u64,
    run: Option<u64>,
    tenant: &str,
    verdict: Verdict,
) -> OutboxRecord {
    OutboxRecord {
        sequence,
        at_us,
        body: OutboxBody::Decision(Box::new(Decision {
            index: sequence + 10,
            now_us: at_us,
            version: "1.0.0".to_owned(),
            run: run.map(RunId),
            tenant: TenantName::new(tenant).unwrap(),
            verdict,
        })),
    }
}

fn waiting() -> Verdict {
    Verdict::Waits {
        tier: "over-quota".to_owned(),
        summary: "it would borrow".to_owned(),
        reasons: vec!["4 of 4 nodes: full".to_owned()],
    }
}

fn preempted(preemptor: u64) -> Verdict {
    Verdict::Preempted {
        attempt: 1,
        claimant: RunId(preemptor),
        lost_gpu_us: 5,
        plan: "ab".to_owned(),
    }
}

fn rejected() -> Verdict {
    Verdict::Refused {
        actor: "user:ana".to_owned(),
        message: "too much".to_owned(),
    }
}

async fn queries_decisions_by_run_preemptor_and_tenant(db: TestDatabase) {
    let tracking = db.open().await;
    let records = [
        record(1, 1, Some(7), "nlp", waiting()),
        record(2, 2, Some(3), "guests", preempted(7)),
        record(3, 3, None, "nlp", rejected()),
        record(4, 4, Some(8), "nlp", waiting()),
    ];
    tracking.export(&records).await.unwrap();
    tracking.export(&records).await.unwrap();
    let sequences = |decisions: Vec<coordinator_tracking::StoredDecision>| -> Vec<u64> {
        decisions.iter().map(|stored| stored.sequence).collect()
    };
    assert_eq!(
        sequences(tracking.decisions_of(RunId(7), 10).await.unwrap()),
        [1, 2]
    );
    assert_eq!(
        sequences(tracking.decisions_of(RunId(7), 1).await.unwrap()),
        [2]
    );
    let nlp = TenantName::new("nlp").unwrap();
    assert_eq!(
        sequences(tracking.decisions(Some(&nlp), 10).await.unwrap()),
        [1, 3, 4]
    );
    assert_eq!(
        sequences(tracking.decisions(None, 2).await.unwrap()),
        [3, 4]
    );
    let one = tracking.decision(2).await.unwrap().unwrap();
    assert_eq!(
        OutboxBody::Decision(Box::new(one.decision)),
        records[1].body
    );
    assert_eq!(tracking.decision(5).await.unwrap(), None);
}

async fn export_prunes_decisions_older_than_a_month(db: TestDatabase) {
    let tracking = db.open().await;
    let stored = |sequence, day| record(sequence, day * DAY_US, Some(1), "nlp", waiting());
    tracking
        .export(&[stored(1, 1), stored(2, 20)])
        .await
        .unwrap();
    assert_eq!(tracking.decisions_of(RunId(1), 10).await.unwrap().len(), 2);
    tracking.export(&[stored(3, 40)]).await.unwrap();
    let remaining = tracking.decisions_of(RunId(1), 10).await.unwrap();
    assert_eq!(
        remaining
            .iter()
            .map(|stored| stored.sequence)
            .collect::<Vec<_>>(),
        [2, 3]
    );
}
