//! The single writer task. It commits queued writes in one transaction (group commit), then replies.
//!
//! A rejected write, such as one with a gap, has written nothing and does not affect the rest of its group. A database
//! error fails the entire group: nothing is acknowledged, so senders can retry.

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

/// Maximum writes per transaction: enough to share the cost of the disk sync without delaying the first write long.
const MAX_GROUP_SIZE: usize = 64;
/// Maximum writes waiting for the writer task. In practice, `MAX_PENDING_BYTES` is reached first.
const WRITE_QUEUE_CAPACITY: usize = 256;
/// Number of run ids that a [`Tracking::changed`] subscriber can fall behind before it gets a lag error.
const CHANGED_BACKLOG: usize = 1024;
const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);

/// A reply to send once the transaction is durable.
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

    /// Sends the reply, ignoring callers that were cancelled.
    fn send(self) {
        match self {
            Self::Append(reply, response) => drop(reply.send(response)),
            Self::Export(reply, response) => drop(reply.send(response)),
            Self::Change(change) => change.respond(),
        }
    }
}

pub(crate) struct Writer {
    pub database: Database,
    /// The write connection, or `None` while the database is unavailable.
    pub connection: Option<Connection>,
    /// Publishes connection errors so that readers can fail fast.
    pub outage: watch::Sender<Option<TrackingError>>,
    pub changed: broadcast::Sender<String>,
}

impl Writer {
    /// Processes writes until all senders are dropped or a close request arrives.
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

    /// Commits a group of writes and replies to each. Returns the reply channel of a close request, if any.
    async fn store(&mut self, group: &mut Vec<WriteRequest>) -> Option<oneshot::Sender<()>> {
        let mut closing = None;
        let mut pause = None;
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
                WriteRequest::Pause(request) => pause = Some(request),
                WriteRequest::Vacuum { reply } => {
                    let vacuumed = match &mut self.connection {
                        Some(connection) => connection.vacuum().await,
                        None => Err(not_attempted()),
                    };
                    let _ = reply.send(vacuumed);
                }
                // Defer closing, so that later writes in the same group are still committed.
                WriteRequest::Close { reply } => closing = Some(reply),
            }
        }
        let outcome = match &mut self.connection {
            Some(connection) => {
                // Catch panics, so that one request's input cannot kill the only writer task.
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
            // Ignore a send error, which only means that there are no subscribers.
            let _ = self.changed.send(run);
        }
        if let Some(pause) = pause
            && pause.paused.send(()).is_ok()
            && let Ok((database, connection)) = pause.resume.await
        {
            (self.database, self.connection) = (database, Some(connection));
        }
        closing
    }

    /// Makes one connection attempt and publishes the outcome to readers.
    ///
    /// A connection is never reused after an error: a server session may be lost or mid-response, and SQLite may have
    /// ended the transaction without sqlx noticing. The old connection is closed after the new one opens, because
    /// closing the last SQLite connection deletes files that cannot be recreated on a full disk.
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

/// A write request without its reply channel.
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
    /// Returns the locks to hold across coordinators. They are per run, as several processes may log the same metric.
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
            // `Writer::store` adds each write and its reply at the same index of the two lists.
            _ => unreachable!("write and reply variants must match"),
        }
    }
    let number = transaction.increment_counter().await?;
    transaction.commit().await?;
    connection.record_commit(number);
    Ok(())
}

impl Tracking {
    /// Opens the store, creating or migrating its schema as needed.
    ///
    /// Succeeds even if PostgreSQL is unreachable. Calls then fail with [`TrackingError::Unavailable`] until it is up.
    pub fn open(database: &Database) -> BoxFuture<'_, Result<Self, TrackingError>> {
        // Boxed so that the future is not compiled again for each caller.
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
            Ok(Self::new(database, outage_rx, writes, changed))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{AppendResult, AttemptFence, Author, WriteRequest, Writer};
    use crate::TrackingError;
    use crate::database::{CommitCounter, Connection, Database};
    use crate::store::Tracking;
    use crate::store::requests::Append;
    use bytes::Bytes;
    use sqlx::ConnectOptions;
    use sqlx::sqlite::SqliteConnectOptions;
    use tokio::sync::{broadcast, mpsc, oneshot, watch};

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

        // Simulate a full disk by capping the database size.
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
        // The writer still responds, and the last stored sequence number (the watermark) is unchanged.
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
