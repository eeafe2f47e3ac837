//! The sequence number of the last outbox record that the database has stored.

use crate::database::Transaction;

pub(crate) async fn watermark(transaction: &mut Transaction<'_>) -> Result<u64, sqlx::Error> {
    let (sequence,): (i64,) = transaction
        .query("SELECT sequence FROM outbox_watermark WHERE id = 1")
        .fetch_one()
        .await?;
    Ok(sequence as u64)
}
