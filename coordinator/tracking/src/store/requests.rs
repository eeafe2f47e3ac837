//! Requests to the writer task, and the names of the locks that they take.

use crate::database::{Connection, Database, Transaction};
use crate::error::TrackingError;
use crate::journal::Record;
use crate::views::{AppendResult, AttemptFence, Author};
use futures::future::BoxFuture;
use platform_spec::OutboxRecord;
use tokio::sync::oneshot;

/// Name of the lock that lets only one transaction at a time number model versions.
pub(crate) const MODELS_LOCK: &str = "models";

pub(crate) const ACCOUNTING_LOCK: &str = "books";

pub(crate) enum WriteRequest {
    Append(Append),
    Export {
        records: Vec<OutboxRecord>,
        reply: oneshot::Sender<Result<u64, TrackingError>>,
    },
    Change(Box<dyn Change>),
    Pause(Pause),
    Vacuum {
        reply: oneshot::Sender<Result<(), TrackingError>>,
    },
    Close {
        reply: oneshot::Sender<()>,
    },
}

/// Holds back all writes while the store switches to another database.
pub(crate) struct Pause {
    /// Signalled once all earlier writes have finished.
    pub paused: oneshot::Sender<()>,
    /// The database to continue with. If the sender is dropped, the writer continues with its current one.
    pub resume: oneshot::Receiver<(Database, Connection)>,
}

pub(crate) struct Append {
    pub run: String,
    pub author: Author,
    pub writer: String,
    pub records: Vec<Record>,
    pub fence: AttemptFence,
    pub reply: oneshot::Sender<Result<AppendResult, TrackingError>>,
}

/// A type-erased write that the writer task executes.
pub(crate) trait Change: Send {
    /// Returns the name of the lock that keeps other coordinators from making a conflicting write.
    fn lock(&self) -> &str;

    /// Executes the change, and holds its result until the transaction commits.
    fn store<'a, 'c>(
        &'a mut self,
        transaction: &'a mut Transaction<'c>,
    ) -> BoxFuture<'a, Result<(), sqlx::Error>>;

    /// Replaces the change's result with `error` after its transaction has failed.
    fn fail(&mut self, error: TrackingError);

    fn respond(self: Box<Self>);
}
