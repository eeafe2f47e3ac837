//! Stores GPU use outside the platform for two years, to allow year-over-year comparison.

use crate::database::{Transaction, column};
use crate::error::TrackingError;
use crate::store::Tracking;
use platform_spec::{OffPlatformRow, OffPlatformTotal};

const RETENTION_US: u64 = 2 * 366 * 24 * 3_600 * 1_000_000;

/// Stores an agent's running total of GPU time used outside the platform, keeping the highest value reported.
pub(crate) async fn store(
    transaction: &mut Transaction<'_>,
    row: &OffPlatformRow,
) -> Result<(), sqlx::Error> {
    transaction
        .query(
            "INSERT INTO off_platform (hour_us, node, counted_since_us, user_name, command, gpu_us) \
             VALUES ($1, $2, $3, $4, $5, $6) \
             ON CONFLICT (hour_us, node, counted_since_us, user_name, command) \
             DO UPDATE SET gpu_us = excluded.gpu_us WHERE excluded.gpu_us > off_platform.gpu_us",
        )
        .bind(column(row.hour_us))
        .bind(row.node.as_str())
        .bind(column(row.counted_since_us))
        .bind(&row.user)
        .bind(&row.command)
        .bind(column(row.gpu_us))
        .execute()
        .await
}

pub(crate) async fn delete_expired(
    transaction: &mut Transaction<'_>,
    now_us: u64,
) -> Result<(), sqlx::Error> {
    transaction
        .query("DELETE FROM off_platform WHERE hour_us < $1")
        .bind(column(now_us.saturating_sub(RETENTION_US)))
        .execute()
        .await
}

impl Tracking {
    /// Returns off-platform GPU use for the hours that start within the window, largest first.
    pub async fn off_platform(
        &self,
        since_us: u64,
        until_us: u64,
    ) -> Result<Vec<OffPlatformTotal>, TrackingError> {
        let rows: Vec<(String, String, i64, i64)> = self
            .read()
            .await?
            .query(
                "SELECT user_name, command, COUNT(DISTINCT node), CAST(SUM(gpu_us) AS BIGINT) FROM off_platform \
                 WHERE hour_us >= $1 AND hour_us < $2 GROUP BY user_name, command \
                 ORDER BY SUM(gpu_us) DESC, user_name, command",
            )
            .bind(column(since_us))
            .bind(column(until_us))
            .fetch_all()
            .await?;
        let number = |column: i64| u64::try_from(column).unwrap_or(0);
        let total = |(user, command, nodes, gpu_us)| OffPlatformTotal {
            user,
            command,
            nodes: number(nodes),
            gpu_us: number(gpu_us),
        };
        Ok(rows.into_iter().map(total).collect())
    }
}
