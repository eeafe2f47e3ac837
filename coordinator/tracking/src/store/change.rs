//! Runs direct API writes on the writer task, in transactions shared with journal and accounting records.

use super::handle::closed;
use super::requests::{Change, WriteRequest};
use crate::database::Transaction;
use crate::error::TrackingError;
use crate::store::Tracking;
use futures::future::BoxFuture;
use tokio::sync::oneshot;

/// Disk space to reserve per change, whose real size is not known in advance. Most changes are far smaller.
const ESTIMATED_BYTES: usize = 1 << 20;

/// Result of a direct write. Return the inner error (a rejection) before writing, as the transaction is shared.
pub(crate) type ChangeResult<T> = Result<Result<T, TrackingError>, sqlx::Error>;

struct ChangeJob<T, F> {
    lock: String,
    work: Option<F>,
    outcome: Option<Result<T, TrackingError>>,
    reply: oneshot::Sender<Result<T, TrackingError>>,
}

impl<T, F> Change for ChangeJob<T, F>
where
    T: Send + 'static,
    F: for<'a, 'c> FnOnce(&'a mut Transaction<'c>) -> BoxFuture<'a, ChangeResult<T>> + Send,
{
    fn lock(&self) -> &str {
        &self.lock
    }

    fn store<'a, 'c>(
        &'a mut self,
        transaction: &'a mut Transaction<'c>,
    ) -> BoxFuture<'a, Result<(), sqlx::Error>> {
        Box::pin(async move {
            if let Some(work) = self.work.take() {
                self.outcome = Some(work(transaction).await?);
            }
            Ok(())
        })
    }

    fn fail(&mut self, error: TrackingError) {
        self.outcome = Some(Err(error));
    }

    fn respond(self: Box<Self>) {
        let outcome = self.outcome.unwrap_or_else(|| Err(closed()));
        // Ignore a send error: the caller may have been cancelled.
        let _ = self.reply.send(outcome);
    }
}

impl Tracking {
    /// Runs `work` on the writer task, holding `lock` across coordinators. If `lock` names a run, notifies its
    /// watchers.
    pub(crate) async fn change<T, F>(
        &self,
        lock: impl Into<String>,
        work: F,
    ) -> Result<T, TrackingError>
    where
        T: Send + 'static,
        F: for<'a, 'c> FnOnce(&'a mut Transaction<'c>) -> BoxFuture<'a, ChangeResult<T>>
            + Send
            + 'static,
    {
        let _reservation = self.reserve_space(ESTIMATED_BYTES)?;
        self.change_unreserved(lock, work).await
    }

    /// Like [`Self::change`], but also works on a nearly full disk. For deletions, which are how users free space.
    pub(crate) async fn change_unreserved<T, F>(
        &self,
        lock: impl Into<String>,
        work: F,
    ) -> Result<T, TrackingError>
    where
        T: Send + 'static,
        F: for<'a, 'c> FnOnce(&'a mut Transaction<'c>) -> BoxFuture<'a, ChangeResult<T>>
            + Send
            + 'static,
    {
        let (reply, response) = oneshot::channel();
        self.write(WriteRequest::Change(Box::new(ChangeJob {
            lock: lock.into(),
            work: Some(work),
            outcome: None,
            reply,
        })))
        .await?;
        response.await.map_err(|_| closed())?
    }
}
