//! Decisions of the replicated state, kept for a month and read by run.

use crate::database::{Transaction, column};
use crate::error::TrackingError;
use crate::store::Tracking;
use platform_spec::{Decision, OutboxRecord, RunId, TenantName, Verdict};

/// How long a decision is kept: the period of a bill, within which people ask why. At a grant each
/// second, some ten million rows of half a kilobyte at most.
const RETENTION_US: u64 = 31 * 24 * 3_600 * 1_000_000;

/// A decision and the name that it is asked for by.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredDecision {
    /// Its outbox record.
    pub sequence: u64,
    /// When it was recorded.
    pub at_us: u64,
    /// What was decided.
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

/// Forgets what is older than a month, as seen from `now_us`.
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

/// Sequence, time, body.
type DecisionRow = (i64, i64, String);

fn decode((sequence, at_us, body): &DecisionRow) -> Result<StoredDecision, sqlx::Error> {
    Ok(StoredDecision {
        sequence: *sequence as u64,
        at_us: *at_us as u64,
        decision: serde_json::from_str(body).map_err(|error| sqlx::Error::Decode(error.into()))?,
    })
}

impl Tracking {
    /// What was decided about a run, and whom it displaced, in order of time; the newest `limit`.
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

    /// The newest decisions, of one tenant or of all, in order of time.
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

    /// One decision.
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

/// Rows newest first, told oldest first.
fn decode_reversed(rows: &[DecisionRow]) -> Result<Vec<StoredDecision>, TrackingError> {
    let decisions: Result<Vec<StoredDecision>, sqlx::Error> =
        rows.iter().rev().map(decode).collect();
    Ok(decisions?)
}
