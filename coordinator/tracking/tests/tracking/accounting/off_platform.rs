//! Accounting of GPU use outside the platform. Repeated reports are counted once.

use crate::backends::{TestDatabase, on_each_database};
use platform_spec::{NodeName, OffPlatformRow, OutboxBody, OutboxRecord};

on_each_database!(off_platform_usage_is_deduplicated_and_expires_after_two_years);

const HOUR_US: u64 = 3_600 * 1_000_000;

fn record(
    sequence: u64,
    node: &str,
    counted_since_us: u64,
    hour: u64,
    user: &str,
    gpu_us: u64,
) -> OutboxRecord {
    OutboxRecord {
        sequence,
        at_us: hour * HOUR_US,
        body: OutboxBody::OffPlatform(OffPlatformRow {
            node: NodeName::new(node).unwrap(),
            counted_since_us,
            hour_us: hour * HOUR_US,
            user: user.to_owned(),
            command: "python".to_owned(),
            gpu_us,
        }),
    }
}

async fn off_platform_usage_is_deduplicated_and_expires_after_two_years(db: TestDatabase) {
    let tracking = db.open().await;
    let records = [
        record(1, "a", 7, 5, "ben", 100),
        record(2, "a", 7, 5, "ben", 250),
        // A lagging coordinator reports a stale count.
        record(3, "a", 7, 5, "ben", 200),
        record(4, "b", 7, 5, "ben", 30),
        // A new agent process on the same node restarts the count.
        record(5, "a", 9, 5, "ben", 1),
        record(6, "a", 9, 6, "ben", 4_000),
        record(7, "a", 9, 6, "eve", 50_000),
    ];
    tracking.export(&records).await.unwrap();
    tracking.export(&records).await.unwrap();
    let used = async |since: u64, until: u64| {
        let used = tracking.off_platform(since * HOUR_US, until * HOUR_US);
        let used = used.await.unwrap().into_iter();
        used.map(|total| (total.user, total.nodes, total.gpu_us))
            .collect::<Vec<_>>()
    };
    let ben = |nodes, gpu_us| ("ben".to_owned(), nodes, gpu_us);
    assert_eq!(used(5, 6).await, [ben(2, 281)]);
    let eve = ("eve".to_owned(), 1, 50_000);
    assert_eq!(used(0, 100).await, [eve, ben(2, 4_281)]);
    assert_eq!(used(7, 100).await, []);
    let later = 3 * 366 * 24;
    let records = [record(8, "a", 9, later, "ben", 2)];
    tracking.export(&records).await.unwrap();
    assert_eq!(used(0, later + 1).await, [ben(1, 2)]);
}
