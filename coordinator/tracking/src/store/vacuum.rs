//! Removes the traces of erased rows from SQLite's files.

use super::handle::closed;
use super::requests::WriteRequest;
use crate::error::TrackingError;
use crate::store::Tracking;
use tokio::sync::oneshot;

impl Tracking {
    /// Whether the database is PostgreSQL, whose files only its administrator can rewrite.
    pub async fn is_external(&self) -> Result<bool, TrackingError> {
        Ok(self.read().await?.is_shared())
    }

    /// Rewrites a SQLite database and empties its write-ahead log. Other writes wait. Does nothing on PostgreSQL.
    ///
    /// `secure_delete` would be cheaper, but misses the copies that earlier updates and page splits have left behind.
    pub async fn vacuum(&self) -> Result<(), TrackingError> {
        if self.is_external().await? {
            return Ok(());
        }
        let sql = "SELECT page_count * page_size FROM pragma_page_count(), pragma_page_size()";
        let (size_bytes,): (i64,) = self.read().await?.query(sql).fetch_one().await?;
        let _reservation = self.reserve_space(size_bytes as usize)?;
        let (reply, response) = oneshot::channel();
        self.write(WriteRequest::Vacuum { reply }).await?;
        response.await.map_err(|_| closed())?
    }
}
