//! Requests to the writer task, and the names of the locks that they take.

use crate::database::Transaction;
use crate::error::TrackingError;
use crate::journal::Record;
use crate::views::{AppendResult, AttemptFence, Author};
use futures::future::BoxFuture;
use platform_spec::OutboxRecord;
use tokio::sync::oneshot;

/// What is locked to number a version of a model, and to write to the books.
pub(crate) const MODELS_LOCK: &str = "models";

pub(crate) const ACCOUNTING_LOCK: &str = "books";

pub(crate) enum WriteRequest {
    Append(Append),
    Export {
        records: Vec<OutboxRecord>,
        reply: oneshot::Sender<Result<u64, TrackingError>>,
    },
    Change(Box<dyn Change>),
    Close {
        reply: oneshot::Sender<()>,
    },
}

pub(crate) struct Append {
    pub run: String,
    pub author: Author,
    pub writer: String,
    pub records: Vec<Record>,
    pub fence: AttemptFence,
    pub reply: oneshot::Sender<Result<AppendResult, TrackingError>>,
}

/// A change on its way through the writer.
pub(crate) trait Change: Send {
    /// What no other coordinator may change meanwhile.
    fn lock(&self) -> &str;

    /// Stores it, and keeps its answer until the transaction is on disk.
    fn store<'a, 'c>(
        &'a mut self,
        transaction: &'a mut Transaction<'c>,
    ) -> BoxFuture<'a, Result<(), sqlx::Error>>;

    /// The transaction has failed.
    fn fail(&mut self, error: TrackingError);

    /// Answers whoever asked for it.
    fn respond(self: Box<Self>);
}
