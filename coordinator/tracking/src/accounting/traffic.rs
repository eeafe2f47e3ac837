//! Stores request statistics of deployed models for three months.

use crate::database::{Transaction, column};
use crate::error::TrackingError;
use crate::store::Tracking;
use platform_spec::{ModelName, OutboxRecord, TrafficRow};

/// How long request statistics are kept. At one row per minute, this is about 130,000 rows per model version.
const RETENTION_US: u64 = 92 * 24 * 3_600 * 1_000_000;

pub(crate) async fn store(
    transaction: &mut Transaction<'_>,
    record: &OutboxRecord,
    row: &TrafficRow,
) -> Result<(), sqlx::Error> {
    transaction
        .query(
            "INSERT INTO traffic (sequence, model, version, from_us, until_us, requests, errors, p50_us, p99_us) \
             VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9)",
        )
        .bind(column(record.sequence))
        .bind(row.model.as_str())
        .bind(column(row.version))
        .bind(column(row.from_us))
        .bind(column(row.until_us))
        .bind(column(row.requests))
        .bind(column(row.errors))
        .bind(column(row.p50_us))
        .bind(column(row.p99_us))
        .execute()
        .await?;
    Ok(())
}

pub(crate) async fn delete_expired(
    transaction: &mut Transaction<'_>,
    now_us: u64,
) -> Result<(), sqlx::Error> {
    transaction
        .query("DELETE FROM traffic WHERE until_us < $1")
        .bind(column(now_us.saturating_sub(RETENTION_US)))
        .execute()
        .await?;
    Ok(())
}

type Row = (i64, i64, i64, i64, i64, i64, i64);

impl Tracking {
    /// Returns the first `limit` per-minute traffic rows of a model that overlap the window, oldest first.
    pub async fn traffic(
        &self,
        model: &ModelName,
        since_us: u64,
        until_us: u64,
        limit: u32,
    ) -> Result<Vec<TrafficRow>, TrackingError> {
        let rows: Vec<Row> = self
            .read()
            .await?
            .query(
                "SELECT version, from_us, until_us, requests, errors, p50_us, p99_us FROM traffic \
                 WHERE model = $1 AND until_us > $2 AND from_us <= $3 ORDER BY until_us, version LIMIT $4",
            )
            .bind(model.as_str())
            .bind(column(since_us))
            .bind(column(until_us))
            .bind(i64::from(limit))
            .fetch_all()
            .await?;
        let number = |column: i64| u64::try_from(column).unwrap_or(0);
        let row =
            |(version, from_us, until_us, requests, errors, p50_us, p99_us): Row| TrafficRow {
                model: model.clone(),
                version: number(version),
                from_us: number(from_us),
                until_us: number(until_us),
                requests: number(requests),
                errors: number(errors),
                p50_us: number(p50_us),
                p99_us: number(p99_us),
            };
        Ok(rows.into_iter().map(row).collect())
    }
}
