//! Tracks outbox records that are permanently missing from this database.
//!
//! The replicated state drops a record once any database acknowledges it. Gaps arise when coordinators use separate
//! databases, or when a database is wiped or replaced. Export continues after a gap, and reports disclose it.

use super::watermark::watermark;
use crate::database::{Transaction, column, record};
use crate::error::TrackingError;
use crate::store::Tracking;

/// The number and time range of missing accounting records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AccountingGap {
    pub records: u64,
    pub since_us: u64,
    pub until_us: u64,
}

record! {
    struct GapColumns {
        first_sequence: i64,
        last_sequence: i64,
        since_us: i64,
        until_us: i64,
    }
}

/// Records that `first..=last` are missing. `until_us` is the time of the first record after the gap.
pub(crate) async fn store(
    transaction: &mut Transaction<'_>,
    (first, last): (u64, u64),
    until_us: u64,
) -> Result<(), sqlx::Error> {
    let since_us = newest_us(transaction).await?;
    transaction
        .query(
            "INSERT INTO books_gap (first_sequence, last_sequence, since_us, until_us) \
             VALUES ($1, $2, $3, $4)",
        )
        .bind(column(first))
        .bind(column(last))
        .bind(since_us)
        .bind(column(until_us))
        .execute()
        .await
}

/// Returns the time of the newest audit entry. Every state change produces an audit entry.
async fn newest_us(transaction: &mut Transaction<'_>) -> Result<i64, sqlx::Error> {
    let newest: Option<(i64,)> = transaction
        .query("SELECT at_us FROM audit ORDER BY at_us DESC, entry_sequence DESC LIMIT 1")
        .fetch_optional()
        .await?;
    Ok(newest.map_or(0, |(at_us,)| at_us))
}

impl Tracking {
    /// Summarises the records missing between `since_us` and `now_us`. `acknowledged` is the last outbox record that
    /// any database has acknowledged.
    pub async fn accounting_gap(
        &self,
        since_us: u64,
        acknowledged: u64,
        now_us: u64,
    ) -> Result<Option<AccountingGap>, TrackingError> {
        let mut snapshot = self.read().await?;
        let rows: Vec<GapColumns> = snapshot
            .query("SELECT * FROM books_gap WHERE until_us >= $1")
            .bind(column(since_us))
            .fetch_all()
            .await?;
        let mut gaps: Vec<AccountingGap> = rows
            .into_iter()
            .map(|gap| AccountingGap {
                records: (gap.last_sequence - gap.first_sequence + 1) as u64,
                since_us: gap.since_us as u64,
                until_us: gap.until_us as u64,
            })
            .collect();
        // Also check for a gap after the last stored record. Only the next export would record that gap.
        let stored = watermark(&mut snapshot).await?;
        if stored < acknowledged {
            gaps.push(AccountingGap {
                records: acknowledged - stored,
                since_us: newest_us(&mut snapshot).await? as u64,
                until_us: now_us,
            });
        }
        Ok(gaps.into_iter().reduce(|all, gap| AccountingGap {
            records: all.records + gap.records,
            since_us: all.since_us.min(gap.since_us),
            until_us: all.until_us.max(gap.until_us),
        }))
    }
}
