//! What the books do not have and will not get: outbox records that went to another database, or were lost
//! with one.
//!
//! The replicated state forgets a record once a database has acknowledged it. Coordinators without a common
//! database each acknowledge their own part, and a folder that is emptied or a database that is replaced
//! takes its part along. Nobody can send those records again, so the books go on behind them, and whoever
//! reads the books is told what they lack.

use super::watermark::watermark;
use crate::database::{Transaction, column, record};
use crate::error::TrackingError;
use crate::store::Tracking;

/// How much of the books is missing, and from when.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AccountingGap {
    /// Outbox records.
    pub records: u64,
    /// They were made after this moment.
    pub since_us: u64,
    /// And before this one.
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

/// Notes that the books go on with a record made at `until_us`, and lack those from `first` to `last`.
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

/// When the newest audit entry was made: there is one for every change.
async fn newest_us(transaction: &mut Transaction<'_>) -> Result<i64, sqlx::Error> {
    let newest: Option<(i64,)> = transaction
        .query("SELECT at_us FROM audit ORDER BY at_us DESC, entry_sequence DESC LIMIT 1")
        .fetch_optional()
        .await?;
    Ok(newest.map_or(0, |(at_us,)| at_us))
}

impl Tracking {
    /// What the books lack of what was recorded since `since_us`, as far as the state knows at `now_us`.
    /// `acknowledged` is the newest outbox record that the state has forgotten: some database had it.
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
        // Noted with the next record, which may be long in coming.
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
