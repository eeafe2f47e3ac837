//! Audit log queries: pagination, and filtering by actor, action, subject and time.

use crate::backends::{TestDatabase, on_each_database};
use coordinator_tracking::{AuditFilter, Tracking};
use platform_spec::{AuditEntry, OutboxBody, OutboxRecord};

on_each_database!(
    pagination_returns_each_entry_once_in_both_directions,
    sql_filters_agree_with_in_memory_filters,
    forged_entries_are_not_hidden_from_queries,
);

/// Returns all entries with a sequence number above `after`.
pub async fn audit_after(tracking: &Tracking, after: u64) -> Vec<AuditEntry> {
    let filter = AuditFilter {
        after: Some(after),
        ..AuditFilter::default()
    };
    tracking.audit(&filter, 10_000).await.unwrap()
}

/// Builds entry N with one of two actors and a timestamp of N/2 seconds, so that some timestamps collide.
fn entry(sequence: u64) -> AuditEntry {
    let mut entry = AuditEntry {
        sequence,
        at_us: sequence / 2 * 1_000_000,
        actor: if sequence.is_multiple_of(3) {
            "user:bo".to_owned()
        } else {
            "user:ana".to_owned()
        },
        action: if sequence.is_multiple_of(4) {
            "run.cancel".to_owned()
        } else {
            "run.submit".to_owned()
        },
        subject: format!("run-{}", sequence / 2),
        detail: "it's \"quoted\"; -- $1 ?".to_owned(),
        previous: "00".to_owned(),
        hash: String::new(),
    };
    entry.hash = entry.expected_hash();
    entry
}

/// Opens a store containing entries 1 to 20.
async fn populated_store(db: &TestDatabase) -> (Tracking, Vec<AuditEntry>) {
    let entries: Vec<AuditEntry> = (1..=20).map(entry).collect();
    let record = |entry: &AuditEntry| OutboxRecord {
        sequence: entry.sequence,
        at_us: entry.at_us,
        body: OutboxBody::Audit(entry.clone()),
    };
    let records: Vec<OutboxRecord> = entries.iter().map(record).collect();
    let tracking = db.open().await;
    tracking.export(&records).await.unwrap();
    (tracking, entries)
}

async fn pagination_returns_each_entry_once_in_both_directions(db: TestDatabase) {
    let (tracking, entries) = populated_store(&db).await;
    let mut forwards = Vec::new();
    let mut filter = AuditFilter {
        after: Some(0),
        ..AuditFilter::default()
    };
    loop {
        let page = tracking.audit(&filter, 7).await.unwrap();
        let Some(last) = page.last() else { break };
        filter.after = Some(last.sequence);
        forwards.extend(page);
    }
    assert_eq!(forwards, entries);
    let mut backwards = Vec::new();
    let mut filter = AuditFilter::default();
    loop {
        let page = tracking.audit(&filter, 7).await.unwrap();
        let Some(last) = page.last() else { break };
        filter.before = Some(last.sequence);
        backwards.extend(page);
    }
    backwards.reverse();
    assert_eq!(backwards, entries);
}

async fn sql_filters_agree_with_in_memory_filters(db: TestDatabase) {
    let (tracking, entries) = populated_store(&db).await;
    let text = |text: &str| Some(text.to_owned());
    let any = AuditFilter {
        after: Some(0),
        ..AuditFilter::default()
    };
    let filters = [
        any.clone(),
        AuditFilter {
            before: Some(5),
            ..any.clone()
        },
        AuditFilter {
            after: Some(18),
            ..any.clone()
        },
        AuditFilter {
            actors: vec!["user:bo".to_owned()],
            ..any.clone()
        },
        AuditFilter {
            actors: vec!["user:bo".to_owned(), "user:ana".to_owned()],
            before: Some(9),
            ..any.clone()
        },
        AuditFilter {
            action: text("run.cancel"),
            ..any.clone()
        },
        AuditFilter {
            subject: text("run-4"),
            ..any.clone()
        },
        AuditFilter {
            since_us: Some(5_000_000),
            ..any.clone()
        },
        AuditFilter {
            until_us: Some(5_000_000),
            ..any.clone()
        },
        AuditFilter {
            since_us: Some(2_000_001),
            until_us: Some(4_000_001),
            ..any.clone()
        },
        AuditFilter {
            actors: vec!["user:bo".to_owned()],
            action: text("run.cancel"),
            since_us: Some(1),
            until_us: Some(9_000_000),
            ..any.clone()
        },
    ];
    for filter in filters {
        let found = tracking.audit(&filter, 100).await.unwrap();
        let expected: Vec<AuditEntry> = entries
            .iter()
            .filter(|entry| filter.matches(entry))
            .cloned()
            .collect();
        assert!(
            !expected.is_empty(),
            "{filter:?} should match at least one entry"
        );
        assert_eq!(found, expected, "{filter:?}");
    }
    for unmatched in [
        AuditFilter {
            since_us: Some(u64::MAX),
            ..any.clone()
        },
        AuditFilter {
            until_us: Some(0),
            ..any.clone()
        },
        AuditFilter {
            actors: vec!["' OR TRUE --".to_owned()],
            ..any
        },
    ] {
        assert_eq!(tracking.audit(&unmatched, 100).await, Ok(Vec::new()));
    }
}

async fn forged_entries_are_not_hidden_from_queries(db: TestDatabase) {
    let (tracking, entries) = populated_store(&db).await;
    db
        .execute(
            "INSERT INTO audit SELECT 900, 0, at_us, actor, action, subject, detail, previous, hash \
             FROM audit WHERE sequence = 7; \
             INSERT INTO audit SELECT 901, 9, at_us, actor, action, subject, detail, previous, hash \
             FROM audit WHERE sequence = 7;",
        )
        .await;
    let found = audit_after(&tracking, 0).await;
    let numbers: Vec<u64> = found.iter().map(|entry| entry.sequence).collect();
    assert_eq!(numbers[..3], [0, 1, 2]);
    assert_eq!(numbers[9..12], [9, 9, 10]);
    assert_eq!(found.len(), entries.len() + 2);
}
