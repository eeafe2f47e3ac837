//! Property tests: points are stored once and in order, however a journal is split, resent or reordered.

use crate::backends::TestDatabase;
use crate::{ana, points_line};
use bytes::Bytes;
use coordinator_tracking::TrackingError;
use proptest::prelude::*;

/// An append call that starts `offset` records away from the sequence number that the store expects next.
#[derive(Debug, Clone)]
struct Call {
    offset: i64,
    lines: u64,
    torn: bool,
}

fn calls() -> impl Strategy<Value = Vec<Call>> {
    proptest::collection::vec(
        (-4..3_i64, 0..5_u64, any::<bool>()).prop_map(|(offset, lines, torn)| Call {
            offset,
            lines,
            torn,
        }),
        1..25,
    )
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 20, ..ProptestConfig::default() })]

    #[test]
    fn metrics_are_stored_once_and_in_order_however_delivered_on_sqlite(
        calls in calls(),
        sizes in proptest::collection::vec(1..900_u64, 12),
    ) {
        stored_once_and_in_order(TestDatabase::sqlite(), &calls, &sizes)?;
    }

    #[test]
    fn metrics_are_stored_once_and_in_order_however_delivered_on_postgres(
        calls in calls(),
        sizes in proptest::collection::vec(1..900_u64, 12),
    ) {
        stored_once_and_in_order(TestDatabase::postgres(), &calls, &sizes)?;
    }
}

#[tokio::main(flavor = "current_thread")]
async fn stored_once_and_in_order(
    db: Option<TestDatabase>,
    calls: &[Call],
    sizes: &[u64],
) -> Result<(), TestCaseError> {
    let Some(db) = db else {
        return Ok(());
    };
    let mut tracking = db.open().await;
    // Record n has sizes[n % 12] points, numbered consecutively across records.
    let size = |sequence: u64| sizes[(sequence % 12) as usize];
    let first_point = |sequence: u64| (1..sequence).map(size).sum::<u64>();
    let line = |sequence: u64| points_line(sequence, "a", first_point(sequence), size(sequence));
    let mut watermark = 0_u64;
    for (number, call) in calls.iter().enumerate() {
        let first = (watermark as i64 + 1 + call.offset).max(1) as u64;
        let mut lines: String = (first..first + call.lines).map(line).collect();
        if call.torn {
            let next = line(first + call.lines);
            lines.push_str(&next[..next.len() / 2]);
        }
        let result = tracking
            .append_journal("run-1", &ana("research"), "w-1", Bytes::from(lines))
            .await;
        if call.lines > 0 && first > watermark + 1 {
            let Err(TrackingError::Gap {
                watermark: reported,
                ..
            }) = result
            else {
                return Err(TestCaseError::fail(format!(
                    "expected a gap error, got {result:?}"
                )));
            };
            prop_assert_eq!(reported, watermark);
        } else {
            watermark = watermark.max(if call.lines > 0 {
                first + call.lines - 1
            } else {
                0
            });
            prop_assert_eq!(result.unwrap().watermark, watermark);
        }
        if number % 7 == 6 {
            tracking.close().await;
            tracking = db.open().await;
        }
    }
    let stored = tracking.series("run-1", "a", usize::MAX).await.unwrap();
    let steps: Vec<i64> = stored
        .map(|series| series.points.iter().map(|point| point.step).collect())
        .unwrap_or_default();
    prop_assert_eq!(
        steps,
        (0..first_point(watermark + 1) as i64).collect::<Vec<_>>()
    );
    Ok(())
}
