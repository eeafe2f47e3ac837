//! Stores scheduling decisions for a month and queries them by run or tenant.

use crate::database::{Transaction, column};
use crate::error::TrackingError;
use crate::store::Tracking;
use platform_spec::{Decision, OutboxRecord, RunId, TenantName, Verdict};

/// Decisions are kept for one billing period: at most about ten million 0.5 KB rows at one placement per second.
const RETENTION_US: u64 = 31 * 24 * 3_600 * 1_000_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredDecision {
    /// Outbox sequence number, which serves as the decision's id.
    pub sequence: u64,
    pub at_us: u64,
    pub decision: Decision,
}

pub(crate) async fn store(
    transaction: &mut Transaction<'_>,
    record: &OutboxRecord,
    decision: &Decision,
) -> Result<(), sqlx::Error> {
    let body =
        serde_json::to_string(decision).map_err(|error| sqlx::Error::Encode(error.into()))?;
    let preemptor = match &decision.verdict {
        Verdict::Preempted {
            claimant: preemptor,
            ..
        } => Some(preemptor.0 as i64),
        Verdict::Granted { .. } | Verdict::Waits { .. } | Verdict::Refused { .. } => None,
    };
    transaction
        .query(
            "INSERT INTO decision (sequence, at_us, run, claimant, tenant, body) \
         VALUES ($1, $2, $3, $4, $5, $6)",
        )
        .bind(column(record.sequence))
        .bind(column(record.at_us))
        .bind(decision.run.map(|run| run.0 as i64))
        .bind(preemptor)
        .bind(decision.tenant.as_str())
        .bind(&body)
        .execute()
        .await?;
    Ok(())
}

pub(crate) async fn delete_expired(
    transaction: &mut Transaction<'_>,
    now_us: u64,
) -> Result<(), sqlx::Error> {
    transaction
        .query("DELETE FROM decision WHERE at_us < $1")
        .bind(column(now_us.saturating_sub(RETENTION_US)))
        .execute()
        .await?;
    Ok(())
}

/// The columns `sequence`, `at_us` and `body`.
type DecisionRow = (i64, i64, String);

fn decode((sequence, at_us, body): &DecisionRow) -> Result<StoredDecision, sqlx::Error> {
    Ok(StoredDecision {
        sequence: *sequence as u64,
        at_us: *at_us as u64,
        decision: serde_json::from_str(body).map_err(|error| sqlx::Error::Decode(error.into()))?,
    })
}

impl Tracking {
    /// Returns the last `limit` decisions about a run or the runs it preempted, oldest first.
    pub async fn decisions_of(
        &self,
        run: RunId,
        limit: u32,
    ) -> Result<Vec<StoredDecision>, TrackingError> {
        let rows = self
            .read()
            .await?
            .query(
                "SELECT sequence, at_us, body FROM decision WHERE run = $1 OR claimant = $1 \
             ORDER BY sequence DESC LIMIT $2",
            )
            .bind(run.0 as i64)
            .bind(i64::from(limit))
            .fetch_all()
            .await?;
        decode_reversed(&rows)
    }

    /// Returns the last `limit` decisions, optionally for one tenant, oldest first.
    pub async fn decisions(
        &self,
        tenant: Option<&TenantName>,
        limit: u32,
    ) -> Result<Vec<StoredDecision>, TrackingError> {
        let rows = self
            .read()
            .await?
            .query(
                "SELECT sequence, at_us, body FROM decision WHERE tenant = COALESCE($1, tenant) \
             ORDER BY sequence DESC LIMIT $2",
            )
            .bind(tenant.map(TenantName::as_str))
            .bind(i64::from(limit))
            .fetch_all()
            .await?;
        decode_reversed(&rows)
    }

    pub async fn decision(&self, sequence: u64) -> Result<Option<StoredDecision>, TrackingError> {
        let row = self
            .read()
            .await?
            .query("SELECT sequence, at_us, body FROM decision WHERE sequence = $1")
            .bind(column(sequence))
            .fetch_optional()
            .await?;
        Ok(row.as_ref().map(decode).transpose()?)
    }
}

fn decode_reversed(rows: &[DecisionRow]) -> Result<Vec<StoredDecision>, TrackingError> {
    let decisions: Result<Vec<StoredDecision>, sqlx::Error> =
        rows.iter().rev().map(decode).collect();
    Ok(decisions?)
}
