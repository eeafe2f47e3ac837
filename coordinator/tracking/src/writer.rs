//! The one task that writes: takes what waits, stores it in one transaction, then answers.
//!
//! A call that is refused (a gap) has written nothing when that is found out, so it does not cost the
//! others in its transaction. A database error fails them all: none of them is acknowledged, and each
//! sender still has its lines.

use crate::accounting::export;
use crate::database::{Connection, Database};
use crate::error::TrackingError;
use crate::journal::{Body, Record};
use crate::names::is_tracked_run;
use crate::runs::append;
use crate::store::Tracking;
use crate::store::requests::{ACCOUNTING_LOCK, Change, MODELS_LOCK, WriteRequest};
use crate::views::{AppendResult, AttemptFence, Author};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use platform_spec::OutboxRecord;
use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::time::Duration;
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio::time::Instant;

/// Writes committed together at most: enough to share one sync between all that wait on a busy
/// platform, few enough that the first does not wait for long.
const MAX_GROUP_SIZE: usize = 64;
/// Writes that may wait for the writer; the limit on pending bytes is reached first.
const WRITE_QUEUE_CAPACITY: usize = 256;
/// Run ids that a slow listener of [`Tracking::changed`] may lag behind before it is told that it
/// missed some.
const CHANGED_BACKLOG: usize = 1024;
/// How often a database that is away is asked for.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);

/// What to tell whom once the transaction is on disk.
enum PendingReply {
    Append(
        oneshot::Sender<Result<AppendResult, TrackingError>>,
        Result<AppendResult, TrackingError>,
    ),
    Export(
        oneshot::Sender<Result<u64, TrackingError>>,
        Result<u64, TrackingError>,
    ),
    Change(Box<dyn Change>),
}

impl PendingReply {
    fn fail(&mut self, error: &TrackingError) {
        match self {
            Self::Append(_, response) => *response = Err(error.clone()),
            Self::Export(_, response) => *response = Err(error.clone()),
            Self::Change(change) => change.fail(error.clone()),
        }
    }

    /// A caller that has gone away does not need its answer.
    fn send(self) {
        match self {
            Self::Append(reply, response) => drop(reply.send(response)),
            Self::Export(reply, response) => drop(reply.send(response)),
            Self::Change(change) => change.respond(),
        }
    }
}

/// The task that writes, with the one connection that it writes by.
pub(crate) struct Writer {
    pub database: Database,
    /// Absent while the database is away.
    pub connection: Option<Connection>,
    /// Told to those who read, so that they need not find out for themselves.
    pub outage: watch::Sender<Option<TrackingError>>,
    pub changed: broadcast::Sender<String>,
}

impl Writer {
    /// Writes until the last sender is gone, or asks to close.
    pub(crate) async fn run(mut self, mut queue: mpsc::Receiver<WriteRequest>) {
        let mut group = Vec::with_capacity(MAX_GROUP_SIZE);
        let mut closing = None;
        let mut connect_at = Instant::now() + RECONNECT_INTERVAL;
        while closing.is_none() {
            tokio::select! {
                received = queue.recv_many(&mut group, MAX_GROUP_SIZE) => {
                    if received == 0 {
                        break;
                    }
                    closing = self.store(&mut group).await;
                }
                () = tokio::time::sleep_until(connect_at), if self.connection.is_none() => {
                    self.connect().await;
                    connect_at = Instant::now() + RECONNECT_INTERVAL;
                }
            }
        }
        if let Some(connection) = self.connection
            && let Err(error) = connection.close().await
        {
            tracing::warn!(%error, "failed to close the tracking store cleanly; no acknowledged data was lost");
        }
        if let Some(reply) = closing {
            let _ = reply.send(());
        }
    }

    /// Stores what came together, answers it, and says whether to close.
    async fn store(&mut self, group: &mut Vec<WriteRequest>) -> Option<oneshot::Sender<()>> {
        let mut closing = None;
        let mut replies = Vec::with_capacity(group.len());
        let mut runs = BTreeSet::new();
        let mut ops = Vec::with_capacity(group.len());
        for write in group.drain(..) {
            match write {
                WriteRequest::Append(append) => {
                    replies.push(PendingReply::Append(append.reply, Err(not_attempted())));
                    ops.push(WriteOp::Append {
                        run: append.run,
                        author: append.author,
                        writer: append.writer,
                        records: append.records,
                        fence: append.fence,
                    });
                }
                WriteRequest::Export { records, reply } => {
                    replies.push(PendingReply::Export(reply, Err(not_attempted())));
                    ops.push(WriteOp::Export { records });
                }
                WriteRequest::Change(change) => {
                    ops.push(WriteOp::Change {
                        lock: change.lock().to_owned(),
                    });
                    replies.push(PendingReply::Change(change));
                }
                // What came behind it in the same group is still written.
                WriteRequest::Close { reply } => closing = Some(reply),
            }
        }
        let outcome = match &mut self.connection {
            Some(connection) => {
                // This is the only writer: a panic on one request's input must not end it.
                let committed = AssertUnwindSafe(commit(connection, ops, &mut replies, &mut runs));
                match committed.catch_unwind().await {
                    Ok(committed) => committed.map_err(TrackingError::from),
                    Err(_) => Err(TrackingError::Unavailable(
                        "a write failed with an internal error".to_owned(),
                    )),
                }
            }
            None => Err(self.outage.borrow().clone().unwrap_or_else(not_attempted)),
        };
        if let Err(error) = outcome {
            tracing::error!(calls = replies.len(), %error, "failed to commit tracking writes");
            replies
                .iter_mut()
                .for_each(|response| response.fail(&error));
            runs.clear();
            if self.connection.is_some() {
                self.connect().await;
            }
        }
        replies.into_iter().for_each(PendingReply::send);
        for run in runs {
            // Nobody listening is no error.
            let _ = self.changed.send(run);
        }
        closing
    }

    /// Asks for a connection once, and tells readers how that went.
    ///
    /// No connection is used again after an error, whatever the error was. A session with a server may be
    /// lost or in the middle of an answer, and SQLite may have ended the transaction without sqlx knowing.
    /// The old one is closed only after the new one is open: the last to close an SQLite removes files that
    /// opening it again has to create, which a full disk does not allow.
    async fn connect(&mut self) {
        let connected = self.database.connect().await;
        self.connection = None;
        match connected {
            Ok(connection) => {
                self.connection = Some(connection);
                if self.outage.send_replace(None).is_some() {
                    tracing::warn!(database = %self.database, "reconnected to the tracking store; buffered records will now be stored");
                }
            }
            Err(error) => {
                if self.outage.send_replace(Some(error.clone())).is_none() {
                    tracing::error!(%error, "the tracking store is unavailable; runs continue and their records are buffered");
                }
            }
        }
    }
}

fn not_attempted() -> TrackingError {
    TrackingError::Unavailable("the write was not attempted".to_owned())
}

/// A write without its reply.
enum WriteOp {
    Append {
        run: String,
        author: Author,
        writer: String,
        records: Vec<Record>,
        fence: AttemptFence,
    },
    Export {
        records: Vec<OutboxRecord>,
    },
    Change {
        lock: String,
    },
}

impl WriteOp {
    /// What no other coordinator may write meanwhile. Runs are locked as a whole: their writers share
    /// their metrics.
    fn locks(&self) -> impl Iterator<Item = &str> {
        let (first, second) = match self {
            Self::Append { run, records, .. } => {
                let registers = |record: &Record| matches!(record.body, Ok(Body::Model { .. }));
                (
                    run.as_str(),
                    records.iter().any(registers).then_some(MODELS_LOCK),
                )
            }
            Self::Export { .. } => (ACCOUNTING_LOCK, None),
            Self::Change { lock } => (lock.as_str(), None),
        };
        std::iter::once(first).chain(second)
    }
}

async fn commit(
    connection: &mut Connection,
    writes: Vec<WriteOp>,
    replies: &mut [PendingReply],
    runs: &mut BTreeSet<String>,
) -> Result<(), sqlx::Error> {
    let mut transaction = connection
        .begin(writes.iter().flat_map(WriteOp::locks))
        .await?;
    for (write, response) in writes.into_iter().zip(replies.iter_mut()) {
        match (write, response) {
            (
                WriteOp::Append {
                    run,
                    author,
                    writer,
                    records,
                    fence,
                },
                PendingReply::Append(_, response),
            ) => {
                let stored =
                    append::store(&mut transaction, &run, &author, &writer, records, fence);
                *response = stored.await?;
                if response.is_ok() {
                    runs.insert(run);
                }
            }
            (WriteOp::Export { records }, PendingReply::Export(_, response)) => {
                *response = export::store(&mut transaction, &records).await?;
            }
            (WriteOp::Change { lock }, PendingReply::Change(change)) => {
                change.store(&mut transaction).await?;
                if is_tracked_run(&lock) {
                    runs.insert(lock);
                }
            }
            // Built side by side above.
            _ => unreachable!("write and reply variants must match"),
        }
    }
    let number = transaction.increment_counter().await?;
    transaction.commit().await?;
    connection.record_commit(number);
    Ok(())
}

impl Tracking {
    /// Opens the store, creating it or bringing its schema up to date.
    ///
    /// A PostgreSQL that does not answer yet is no error: calls fail as
    /// [`TrackingError::Unavailable`] until it does.
    pub fn open(database: &Database) -> BoxFuture<'_, Result<Self, TrackingError>> {
        // In a box: whoever awaits it would compile all of it anew.
        Box::pin(async move {
            let (connection, outage) = match database.connect().await {
                Ok(connection) => (Some(connection), None),
                Err(error) if database.is_transient(&error) => {
                    tracing::warn!(%error, "failed to connect to the tracking store; starting without it and retrying");
                    (None, Some(error))
                }
                Err(error) => return Err(error),
            };
            let (outage, outage_rx) = watch::channel(outage);
            let (writes, queue) = mpsc::channel(WRITE_QUEUE_CAPACITY);
            let (changed, _) = broadcast::channel(CHANGED_BACKLOG);
            let writer = Writer {
                database: database.clone(),
                connection,
                outage,
                changed: changed.clone(),
            };
            tokio::spawn(writer.run(queue));
            Ok(Self::new(database.readers(), outage_rx, writes, changed))
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::TrackingError;
    use crate::store::Tracking;
    use bytes::Bytes;
    use sqlx::ConnectOptions;
    use sqlx::sqlite::SqliteConnectOptions;
    use tokio::sync::{broadcast, mpsc, oneshot, watch};

    use super::{AppendResult, AttemptFence, Author, WriteRequest, Writer};
    use crate::database::{CommitCounter, Connection, Database};
    use crate::store::requests::Append;

    fn ana() -> Author {
        Author {
            user: "ana".to_owned(),
            tenant: "research".to_owned(),
        }
    }

    async fn append(
        writes: &mpsc::Sender<WriteRequest>,
        lines: &str,
    ) -> Result<AppendResult, TrackingError> {
        let (reply, response) = oneshot::channel();
        let append = Append {
            run: "run-1".into(),
            author: ana(),
            writer: "w-1".into(),
            records: crate::journal::parse(lines.as_bytes()).unwrap(),
            fence: AttemptFence::default(),
            reply,
        };
        assert!(writes.send(WriteRequest::Append(append)).await.is_ok());
        response.await.unwrap()
    }

    #[tokio::test]
    async fn append_on_full_disk_is_atomic_and_retryable() {
        let folder = tempfile::tempdir().unwrap();
        let database = Database::sqlite(folder.path());
        let first = "{\"s\":1,\"k\":\"params\",\"params\":{\"a\":1}}\n";
        let tracking = Tracking::open(&database).await.unwrap();
        tracking
            .append_journal("run-1", &ana(), "w-1", Bytes::from(first))
            .await
            .unwrap();
        tracking.close().await;

        // A database that may not grow answers as one on a full disk does.
        let options = SqliteConnectOptions::new().filename(folder.path().join("tracking.sqlite"));
        let connection = options
            .pragma("max_page_count", "1")
            .connect()
            .await
            .unwrap();
        let (writes, queue) = mpsc::channel(1);
        let writer = Writer {
            database: database.clone(),
            connection: Some(Connection::Sqlite(
                connection,
                CommitCounter::open(folder.path()),
            )),
            outage: watch::channel(None).0,
            changed: broadcast::channel(1).0,
        };
        tokio::spawn(writer.run(queue));
        let large = format!(
            "{{\"s\":2,\"k\":\"params\",\"params\":{{\"small\":1}}}}\n{{\"s\":3,\"k\":\"params\",\"params\":{{\"large\":\"{}\"}}}}\n",
            "x".repeat(200_000)
        );
        assert_eq!(append(&writes, &large).await, Err(TrackingError::DiskFull));
        // It answers on: what it holds is still what it held.
        assert_eq!(append(&writes, first).await.unwrap().watermark, 1);
        drop(writes);

        let tracking = Tracking::open(&database).await.unwrap();
        let run = tracking.run("run-1").await.unwrap().unwrap();
        assert_eq!(run.params.into_keys().collect::<Vec<_>>(), ["a"]);
        let appended = tracking
            .append_journal("run-1", &ana(), "w-1", Bytes::from(large))
            .await
            .unwrap();
        assert_eq!(appended.watermark, 3);
    }
}
