//! The open store: one writing connection behind its task, a few that only read.

use super::requests::{Append, WriteRequest};
use crate::database::{ReadPool, Transaction};
use crate::disk_reserve::Reservation;
use crate::error::TrackingError;
use crate::journal::{self, Body, Record};
use crate::names::is_tracked_run;
use crate::views::{AppendResult, AttemptFence, Author, Registration};
use crate::{DiskReserve, MAX_CALL_BYTES};
use bytes::Bytes;
use futures::future::BoxFuture;
use platform_spec::OutboxRecord;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::{Semaphore, broadcast, mpsc, oneshot, watch};

/// Journal bytes that may be in memory at once, over all callers: what a few calls of the largest size
/// need. More callers wait, and their senders keep what they have on disk.
const MAX_PENDING_BYTES: usize = 4 * MAX_CALL_BYTES;
/// Calls above this are parsed off the async threads: some 10 ms of JSON.
const MAX_INLINE_PARSE_BYTES: usize = 128 << 10;

/// Who gives the versions of models their numbers: the database may not be the only one that there was. `None`: the
/// database itself. [`TrackingError::Invalid`]: the version may not be registered, and why.
pub type VersionAllocator = Arc<
    dyn Fn(Registration) -> BoxFuture<'static, Result<Option<u64>, TrackingError>> + Send + Sync,
>;

/// The tracking store. Cheap to clone; the last clone dropped closes it once what waits is written.
#[derive(Clone)]
pub struct Tracking {
    readers: ReadPool,
    /// Why the database does not answer, while it does not.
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
        readers: ReadPool,
        outage: watch::Receiver<Option<TrackingError>>,
        writes: mpsc::Sender<WriteRequest>,
        changed: broadcast::Sender<String>,
    ) -> Self {
        Self {
            readers,
            outage,
            writes,
            pending: Arc::new(Semaphore::new(MAX_PENDING_BYTES >> 10)),
            changed,
            is_partial: false,
            reserve: None,
            version_allocator: None,
        }
    }

    /// The same store, of a coordinator whose cluster has no common one: it keeps what leaves the
    /// outbox while this coordinator leads, and others have the rest.
    pub fn into_partial(mut self) -> Self {
        self.is_partial = true;
        self
    }

    /// Rejects users' writes that would use the reserve. Ledger and audit rows are still stored.
    pub fn with_reserve(mut self, reserve: DiskReserve) -> Self {
        self.reserve = Some(Arc::new(reserve.with_half_headroom()));
        self
    }

    /// Reserves disk space for a write. SQLite writes it twice: to its log, then to the database.
    pub(crate) fn reserve_space(&self, bytes: usize) -> Result<Option<Reservation>, TrackingError> {
        let admitted = self
            .reserve
            .as_ref()
            .map(|reserve| reserve.admit(2 * bytes as u64));
        admitted.transpose().map_err(|_| TrackingError::DiskFull)
    }

    /// The same store, whose models are numbered by somebody else.
    pub fn with_version_allocator(mut self, version_allocator: VersionAllocator) -> Self {
        self.version_allocator = Some(version_allocator);
        self
    }

    /// Whether other coordinators have the rest of the books.
    pub fn is_partial(&self) -> bool {
        self.is_partial
    }

    /// Stores journal lines of one writer of one run, each record once; see `docs/reference/journal.md`.
    ///
    /// Lines at or below the writer's watermark are skipped (their answers are given again), lines
    /// that do not follow it are refused whole as [`TrackingError::Gap`]. The answer comes after the
    /// commit.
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

    /// The same for an attempt that may be over.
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

    /// [`append_journal`](Self::append_journal) from somebody who may name blobs that are not theirs: `foreign`
    /// chooses those among the ones that the records refer to. Such a record is answered with an error, or the author
    /// could read the blob through it.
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

    async fn append<Fut>(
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
            // In a box: it would make the future of every call larger, and stacks are small.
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

    /// Gives a record its number, if it registers a version of a model. One of another tenant's model has none: it is
    /// refused when it is stored.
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

    /// Stores outbox records, each once by its sequence, and answers up to where they may be forgotten:
    /// the last of them. Without any it answers with the watermark. Records at or below the watermark
    /// are there already and skipped; records of another history than the one in the books are refused. For
    /// records that the outbox has forgotten and the books lack, see [`Tracking::accounting_gap`].
    pub async fn export(&self, records: &[OutboxRecord]) -> Result<u64, TrackingError> {
        let (reply, response) = oneshot::channel();
        self.write(WriteRequest::Export {
            records: records.to_vec(),
            reply,
        })
        .await?;
        response.await.map_err(|_| closed())?
    }

    /// Run ids whose tracking changed through this process, told after the commit. What another
    /// coordinator stores in a shared database is not told: who must know asks again.
    pub fn changed(&self) -> broadcast::Receiver<String> {
        self.changed.subscribe()
    }

    /// Whether the database is away: what is recorded waits for it on the nodes.
    pub fn is_unavailable(&self) -> bool {
        self.outage.borrow().is_some()
    }

    /// Closes the store: what was handed over is written, then the files are let go.
    pub async fn close(self) {
        let (reply, done) = oneshot::channel();
        if self.write(WriteRequest::Close { reply }).await.is_ok() {
            // An error means that the writer is gone already.
            let _ = done.await;
        }
        self.readers.close().await;
    }

    /// Begins to read. While the database is known to be away, the answer does not wait for it.
    pub(crate) async fn read(&self) -> Result<Transaction<'static>, TrackingError> {
        if let Some(outage) = &*self.outage.borrow() {
            return Err(outage.clone());
        }
        Ok(self.readers.begin().await?)
    }

    pub(crate) async fn write(&self, write: WriteRequest) -> Result<(), TrackingError> {
        self.writes.send(write).await.map_err(|_| closed())
    }
}

pub(crate) fn closed() -> TrackingError {
    TrackingError::Unavailable("the store is closed".to_owned())
}
