//! Tracks export progress: the sequence number of the last record that the database has from the replicated state.

use crate::database::Transaction;

pub(crate) async fn watermark(transaction: &mut Transaction<'_>) -> Result<u64, sqlx::Error> {
    let (sequence,): (i64,) = transaction
        .query("SELECT sequence FROM outbox_watermark WHERE id = 1")
        .fetch_one()
        .await?;
    Ok(sequence as u64)
}
