//! The store handle: one write connection owned by a task, and a pool of read connections.

use super::requests::{Append, WriteRequest};
use crate::database::{Database, ReadPool, Transaction};
use crate::disk_reserve::Reservation;
use crate::error::TrackingError;
use crate::journal::{self, Body, Record};
use crate::names::is_tracked_run;
use crate::views::{AppendResult, AttemptFence, Author, Registration};
use crate::{DiskReserve, MAX_CALL_BYTES};
use bytes::Bytes;
use futures::future::BoxFuture;
use platform_spec::OutboxRecord;
use platform_spec::database_move::DatabaseMove;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::{Semaphore, broadcast, mpsc, oneshot, watch};

/// Limit on journal bytes in memory across all callers. Further callers wait, and their data stays on the sender's
/// disk.
const MAX_PENDING_BYTES: usize = 4 * MAX_CALL_BYTES;
/// Requests above this size are parsed on a blocking thread. Parsing this much JSON takes about 10 ms.
const MAX_INLINE_PARSE_BYTES: usize = 128 << 10;

/// Assigns model version numbers outside this database, which may not hold all of the cluster's versions. Returning
/// `None` lets the database choose the number. [`TrackingError::Invalid`] rejects the registration.
pub type VersionAllocator = Arc<
    dyn Fn(Registration) -> BoxFuture<'static, Result<Option<u64>, TrackingError>> + Send + Sync,
>;

/// The tracking store. Cheap to clone. Dropping the last clone flushes pending writes and closes it.
#[derive(Clone)]
pub struct Tracking {
    /// The database and its read connections. Replaced when the store moves to PostgreSQL.
    backend: watch::Sender<(Database, ReadPool)>,
    pub(crate) database_move: watch::Sender<DatabaseMove>,
    /// The connection error, while the database is unavailable.
    outage: watch::Receiver<Option<TrackingError>>,
    writes: mpsc::Sender<WriteRequest>,
    pending: Arc<Semaphore>,
    changed: broadcast::Sender<String>,
    is_partial: bool,
    reserve: Option<Arc<DiskReserve>>,
    pub(crate) version_allocator: Option<VersionAllocator>,
}

impl Tracking {
    pub(crate) fn new(
        database: &Database,
        outage: watch::Receiver<Option<TrackingError>>,
        writes: mpsc::Sender<WriteRequest>,
        changed: broadcast::Sender<String>,
    ) -> Self {
        Self {
            backend: watch::Sender::new((database.clone(), database.readers())),
            database_move: watch::Sender::default(),
            outage,
            writes,
            pending: Arc::new(Semaphore::new(MAX_PENDING_BYTES >> 10)),
            changed,
            is_partial: false,
            reserve: None,
            version_allocator: None,
        }
    }

    /// Marks the store as holding only part of the ledger and audit log. Without a shared database, each coordinator
    /// stores only the outbox records exported while it is the leader.
    pub fn into_partial(mut self) -> Self {
        self.is_partial = true;
        self
    }

    /// Makes the store reject users' writes, but not ledger or audit rows, that need disk space kept for the Raft log.
    pub fn with_reserve(mut self, reserve: DiskReserve) -> Self {
        self.reserve = Some(Arc::new(reserve.with_half_headroom()));
        self
    }

    /// Reserves disk space for a write. SQLite stores the data twice: in its write-ahead log, then in the database.
    pub(crate) fn reserve_space(&self, bytes: usize) -> Result<Option<Reservation>, TrackingError> {
        let admitted = self
            .reserve
            .as_ref()
            .filter(|_| self.is_local())
            .map(|reserve| reserve.admit(2 * bytes as u64));
        admitted.transpose().map_err(|_| TrackingError::DiskFull)
    }

    pub fn with_version_allocator(mut self, version_allocator: VersionAllocator) -> Self {
        self.version_allocator = Some(version_allocator);
        self
    }

    /// Returns whether other coordinators hold part of the ledger and audit log.
    pub fn is_partial(&self) -> bool {
        self.is_partial && self.is_local()
    }

    fn is_local(&self) -> bool {
        !self.backend.borrow().0.is_postgres()
    }

    pub fn database(&self) -> Database {
        self.backend.borrow().0.clone()
    }

    fn readers(&self) -> ReadPool {
        self.backend.borrow().1.clone()
    }

    pub(crate) fn switch_readers(&self, database: Database, readers: ReadPool) {
        self.backend.send_replace((database, readers));
    }

    /// Stores the journal lines of one logging process (`writer`) exactly once, and returns after the commit. See
    /// `docs/reference/journal.md`.
    ///
    /// Lines whose sequence number is already stored are skipped, and their original results are returned. A gap in the
    /// sequence fails the entire call with [`TrackingError::Gap`].
    pub async fn append_journal(
        &self,
        run: &str,
        author: &Author,
        writer: &str,
        lines: Bytes,
    ) -> Result<AppendResult, TrackingError> {
        self.append_fenced(run, author, writer, lines, AttemptFence::default())
            .await
    }

    /// Like [`append_journal`](Self::append_journal), but `fence` restricts what an ended attempt may still write.
    pub async fn append_fenced(
        &self,
        run: &str,
        author: &Author,
        writer: &str,
        lines: Bytes,
        fence: AttemptFence,
    ) -> Result<AppendResult, TrackingError> {
        let allow_all = |_| std::future::ready(Ok(BTreeSet::new()));
        self.append(run, author, writer, lines, fence, allow_all)
            .await
    }

    /// Like [`append_journal`](Self::append_journal), but rejects records that reference a blob the author may not
    /// read, because a stored reference grants read access. `forbidden` returns those blobs.
    pub async fn append_journal_checked<Fut>(
        &self,
        run: &str,
        author: &Author,
        writer: &str,
        lines: Bytes,
        forbidden: impl FnOnce(BTreeSet<String>) -> Fut,
    ) -> Result<AppendResult, TrackingError>
    where
        Fut: Future<Output = Result<BTreeSet<String>, TrackingError>>,
    {
        self.append(
            run,
            author,
            writer,
            lines,
            AttemptFence::default(),
            forbidden,
        )
        .await
    }

    /// Combines [`Self::append_fenced`] and [`Self::append_journal_checked`].
    pub async fn append<Fut>(
        &self,
        run: &str,
        author: &Author,
        writer: &str,
        lines: Bytes,
        fence: AttemptFence,
        forbidden: impl FnOnce(BTreeSet<String>) -> Fut,
    ) -> Result<AppendResult, TrackingError>
    where
        Fut: Future<Output = Result<BTreeSet<String>, TrackingError>>,
    {
        if !is_tracked_run(run) {
            return Err(TrackingError::Invalid(format!(
                "invalid run id {:?}; expected an id such as run-17",
                run.chars().take(80).collect::<String>()
            )));
        }
        if !platform_spec::is_name(writer) {
            return Err(TrackingError::Invalid(format!(
                "invalid writer name {:?}: expected 1 to 63 lower-case letters, digits, '-', '_' or '.'",
                writer.chars().take(80).collect::<String>()
            )));
        }
        if lines.len() > MAX_CALL_BYTES {
            return Err(TrackingError::TooLarge {
                given: lines.len(),
                limit: MAX_CALL_BYTES,
            });
        }
        let permits = u32::try_from(lines.len() >> 10).unwrap_or(u32::MAX).max(1);
        let _pending = self
            .pending
            .acquire_many(permits)
            .await
            .map_err(|_| closed())?;
        let _reservation = self.reserve_space(lines.len())?;
        let mut records = if lines.len() > MAX_INLINE_PARSE_BYTES {
            tokio::task::spawn_blocking(move || journal::parse(&lines))
                .await
                .map_err(|error| TrackingError::Unavailable(error.to_string()))??
        } else {
            journal::parse(&lines)?
        };
        if !writer.starts_with("agent-") {
            for record in &mut records {
                record.protect_log(run);
            }
        }
        let referenced: BTreeSet<String> = records
            .iter()
            .flat_map(Record::files)
            .map(|file| file.sha256.clone())
            .collect();
        if !referenced.is_empty() {
            let forbidden = forbidden(referenced).await?;
            records
                .iter_mut()
                .for_each(|record| record.reject_files(&forbidden));
        }
        for record in &mut records {
            // Box this future to keep the callers' futures small, because stack space is limited.
            Box::pin(self.assign_version(run, author, writer, record)).await?;
        }
        let (reply, response) = oneshot::channel();
        self.write(WriteRequest::Append(Append {
            run: run.to_owned(),
            author: author.clone(),
            writer: writer.to_owned(),
            records,
            fence,
            reply,
        }))
        .await?;
        response.await.map_err(|_| closed())?
    }

    /// Assigns a version number if `record` registers a model. Skips another tenant's model, which is rejected later.
    async fn assign_version(
        &self,
        run: &str,
        author: &Author,
        writer: &str,
        record: &mut Record,
    ) -> Result<(), TrackingError> {
        let (Some(version_allocator), Ok(Body::Model { name, version, .. })) =
            (&self.version_allocator, &mut record.body)
        else {
            return Ok(());
        };
        let (owner, last_known) = self.last_version(name).await?;
        if !owner.is_empty() && owner != author.tenant {
            return Ok(());
        }
        let registration = Registration {
            model: name.clone(),
            author: author.clone(),
            run: run.to_owned(),
            last_known,
            key: format!("{run}/{writer}/{}", record.sequence),
        };
        match version_allocator(registration).await {
            Err(TrackingError::Invalid(reason)) => record.body = Err(reason),
            numbered => *version = numbered?,
        }
        Ok(())
    }

    /// Stores outbox records exactly once, and returns the sequence number up to which the outbox may be truncated.
    /// Skips records that are already stored, and fails if a stored record with the same number differs. See
    /// [`Tracking::accounting_gap`] for records that left the outbox before they were stored.
    pub async fn export(&self, records: &[OutboxRecord]) -> Result<u64, TrackingError> {
        let (reply, response) = oneshot::channel();
        self.write(WriteRequest::Export {
            records: records.to_vec(),
            reply,
        })
        .await?;
        response.await.map_err(|_| closed())?
    }

    /// Subscribes to the ids of runs changed by this process, sent after each commit. Changes that other coordinators
    /// make to a shared database are not reported and must be polled for.
    pub fn changed(&self) -> broadcast::Receiver<String> {
        self.changed.subscribe()
    }

    /// Returns whether the database is unavailable. Nodes buffer their records in the meantime.
    pub fn is_unavailable(&self) -> bool {
        self.outage.borrow().is_some()
    }

    /// Flushes pending writes and closes the store.
    pub async fn close(self) {
        let (reply, done) = oneshot::channel();
        if self.write(WriteRequest::Close { reply }).await.is_ok() {
            // Ignore an error, which only means that the writer task has already exited.
            let _ = done.await;
        }
        self.readers().close().await;
    }

    /// Starts a read transaction. Fails immediately during a known outage.
    pub(crate) async fn read(&self) -> Result<Transaction<'static>, TrackingError> {
        if let Some(outage) = &*self.outage.borrow() {
            return Err(outage.clone());
        }
        Ok(self.readers().begin().await?)
    }

    pub(crate) async fn write(&self, write: WriteRequest) -> Result<(), TrackingError> {
        self.writes.send(write).await.map_err(|_| closed())
    }
}

pub(crate) fn closed() -> TrackingError {
    TrackingError::Unavailable("the store is closed".to_owned())
}
