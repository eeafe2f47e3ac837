//! Streams a run's log from a byte offset: from its node while it runs, and from the blob store afterwards. If the
//! stream is interrupted, the client resumes from its current offset.

use super::exec;
use super::handlers::visible_run;
use crate::provisioning::ephemeral::has_left;
use crate::server::params::run_id;
use crate::server::streaming::{BodySender, OctetStream};
use crate::server::{ApiError, App, Call, Identity};
use axum::extract::{Path, Query};
use axum::http::header;
use axum::response::IntoResponse as _;
use coordinator_core::runs::EndKind;
use coordinator_tracking::BlobError;
use futures::TryStreamExt;
use platform_spec::{NodeName, RankKey, RankPhase, RunId};
use schemars::JsonSchema;
use serde::Deserialize;
use std::ops::{ControlFlow, Range};
use std::time::Duration;

const MAX_BUFFERED_CHUNKS: usize = 16;
/// An agent responds to this offset with the offset of the log's end.
const PAST_THE_END: u64 = 1 << 60;
const READ_TIMEOUT: Duration = Duration::from_secs(20);

/// Selects a log and the position to read from.
#[derive(Debug, Clone, Copy, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LogQuery {
    /// Number of bytes to skip.
    offset: Option<u64>,
    /// Whether to continue until the run ends.
    follow: Option<bool>,
    /// Attempt number. Defaults to the latest attempt.
    attempt: Option<u32>,
    /// Rank in a distributed run. Defaults to 0.
    member: Option<u32>,
    /// Record the access in the audit log, even for the caller's own run.
    attach: Option<bool>,
}

/// GET /v1/runs/{run}/logs. Streams a run's log. Audited for another user's live run, or if `attach` is set.
pub async fn logs(
    Call { app, identity }: Call,
    Path(run): Path<String>,
    Query(query): Query<LogQuery>,
) -> Result<OctetStream, ApiError> {
    let id = run_id(&run)?;
    let is_own = authorize(&app, &identity, id, &query).await?;
    check_not_deleted(&app, id, &query).await?;
    check_not_lost(&app, id, &query).await?;
    let follow = query.follow.unwrap_or(false);
    let is_audited = query.attach.unwrap_or(false) || !is_own;
    let body = BodySender::body(MAX_BUFFERED_CHUNKS, move |chunks| async move {
        let member = query.member.unwrap_or(0);
        let reading = LogStreamer {
            app: &app,
            id,
            member,
            attempt: query.attempt,
            follow,
            offset: query.offset.unwrap_or(0),
            chunks: &chunks,
        };
        // If the rank is already running, audit the access before sending any output.
        let is_audited = !is_audited || audit_attach(&app, &identity, (id, member), false).await?;
        let mut reading = std::pin::pin!(reading.send_all());
        if !is_audited && follow {
            tokio::select! {
                biased;
                audited = audit_attach(&app, &identity, (id, member), true) => {
                    audited?;
                }
                read = &mut reading => return read,
            }
        }
        reading.await
    });
    Ok(OctetStream::new((
        [(header::CACHE_CONTROL, "no-store")],
        body,
    )))
}

/// Checks that the caller may see the run, and that it has the attempt and the rank. Returns whether the caller owns it.
async fn authorize(
    app: &App,
    identity: &Identity,
    id: RunId,
    query: &LogQuery,
) -> Result<bool, ApiError> {
    app.archive()
        .read_run(id, |state| {
            let run = visible_run(state, identity, id)?;
            match query.attempt {
                Some(number) if number == 0 || run.attempt(number).is_none() => {
                    Err(ApiError::not_found(format!("{id} has no attempt {number}"))
                        .allowed(format!("1 to {}", run.attempts.len())))
                }
                _ if query.member.is_some_and(|member| member >= run.spec.nodes) => Err(
                    ApiError::not_found(format!("{id} has no rank {}", query.member.unwrap_or(0)))
                        .allowed(format!("0 to {}", run.spec.nodes - 1)),
                ),
                _ => Ok(identity.owns(&run.user, run.submitter_tenant())),
            }
        })
        .await?
}

/// Fails if the log was deleted, which would otherwise look like a run without output.
async fn check_not_deleted(app: &App, id: RunId, query: &LogQuery) -> Result<(), ApiError> {
    let ended = app
        .archive()
        .read_runs(&[id], |runs| {
            let run = runs.get(id)?;
            let attempt = query
                .attempt
                .map_or(run.last_attempt(), |number| run.attempt(number))?;
            attempt.is_ended().then_some(attempt.number)
        })
        .await?;
    let Some(attempt) = ended else {
        return Ok(());
    };
    let path = log_path(attempt, query.member.unwrap_or(0));
    // Leave a database error to the stream, which reads the same table.
    if app.tracking.is_log_deleted(&id.to_string(), &path).await == Ok(true) {
        return Err(
            ApiError::not_found(format!("the log of {id} was deleted")).hint(format!(
                "see whether it can be restored: platform artifacts list {id} --deleted"
            )),
        );
    }
    Ok(())
}

/// Fails if the rank's node has left without uploading the log.
async fn check_not_lost(app: &App, id: RunId, query: &LogQuery) -> Result<(), ApiError> {
    let member = query.member.unwrap_or(0);
    let interrupted = app.archive().read_run(id, |state| {
        let run = state.runs().get(&id)?;
        let attempt = query
            .attempt
            .map_or(run.last_attempt(), |number| run.attempt(number))?;
        let node = &attempt.members.get(member as usize)?.node;
        let key = RankKey {
            run: id,
            attempt: attempt.number,
            member,
        };
        state
            .has_unsent_on_lost_node(key, node)
            .then(|| (attempt.number, node.clone()))
    });
    if let Some((attempt, node)) = interrupted.await?
        && has_left(app, &node)
        && app
            .tracking
            .artifact(&id.to_string(), &log_path(attempt, member))
            .await?
            .is_none()
    {
        return Err(ApiError::not_found(format!(
            "the log of attempt {attempt} of {id} is lost: the job of node {node} ended before the upload"
        )).hint(format!("after its first 15 s, an attempt's recent output is in a .partial file: platform artifacts list {id}")));
    }
    Ok(())
}

/// Whether no log is expected any more from an ended rank whose node is away. Nodes do not store empty logs.
async fn is_upload_over(app: &App, key: RankKey) -> Result<bool, ApiError> {
    let node = app.archive().read_run(key.run, |state| {
        let attempt = state.runs().get(&key.run)?.attempt(key.attempt)?;
        let rank = attempt.members.get(key.member as usize)?;
        (rank.end.as_ref()?.kind != EndKind::Lost).then(|| rank.node.clone())
    });
    let Some(name) = node.await? else {
        return Ok(false);
    };

    let has_reported = app.agent_sessions.has_unsent(key, &name).is_some();
    Ok(app.driver.read(|state| {
        let is_away = state
            .nodes()
            .get(&name)
            .is_none_or(|node| node.is_lost() || node.is_unheard);
        // A restored cluster only presumes that a node it never heard from has uploads left.
        let is_presumed = state.storage().is_restored && !has_reported;
        is_away && (is_presumed || !state.has_unsent_on_lost_node(key, &name))
    }))
}

fn log_path(attempt: u32, member: u32) -> String {
    format!("logs/attempt-{attempt}-member-{member}.log")
}

/// Returns a rank's key, its node and whether it has ended, or `None` if it cannot have a log yet.
async fn locate(
    app: &App,
    id: RunId,
    attempt: Option<u32>,
    rank: u32,
) -> Result<Option<(RankKey, NodeName, bool)>, ApiError> {
    let found = app.archive().read_run(id, |state| {
        let run = state.runs().get(&id)?;
        let attempt = match attempt {
            Some(number) => run.attempt(number)?,
            None => run.last_attempt()?,
        };
        // An attempt has no log until the host cluster has started its job.
        if attempt.awaits_host && !attempt.is_ended() {
            return None;
        }
        let member = attempt.members.get(rank as usize)?;
        let key = RankKey {
            run: id,
            attempt: attempt.number,
            member: rank,
        };
        Some((key, member.node.clone(), member.phase == RankPhase::Ended))
    });
    Ok(found.await?)
}

/// Returns the last `max_bytes` of a run's log, read with the caller's permissions.
pub async fn tail(call: Call, id: RunId, max_bytes: usize) -> Result<Vec<u8>, ApiError> {
    let log = LogSource::open(call, id, None, None).await?;
    let (size, mut tail) = (log.size().await?, Vec::new());
    let append = |bytes: &[u8]| {
        tail.extend_from_slice(bytes);
        ControlFlow::Continue(())
    };
    let _ = log
        .read(size.saturating_sub(max_bytes as u64)..size, append)
        .await?;
    Ok(tail)
}

/// Random access to the log of one rank and attempt, with the caller's permissions.
pub(super) struct LogSource {
    call: Call,
    id: RunId,
    query: LogQuery,
    location: Option<(RankKey, NodeName, bool)>,
}

impl LogSource {
    pub(super) async fn open(
        call: Call,
        id: RunId,
        attempt: Option<u32>,
        member: Option<u32>,
    ) -> Result<Self, ApiError> {
        let mut query = LogQuery {
            attempt,
            member,
            ..LogQuery::default()
        };
        authorize(&call.app, &call.identity, id, &query).await?;
        let location = locate(&call.app, id, attempt, member.unwrap_or(0)).await?;
        query.attempt = location.as_ref().map(|(key, ..)| key.attempt);
        Ok(Self {
            call,
            id,
            query,
            location,
        })
    }

    /// Returns the current size, or why the log cannot be read.
    pub(super) async fn size(&self) -> Result<u64, ApiError> {
        let app = &self.call.app;
        let Some((key, node, has_ended)) = &self.location else {
            return Ok(0);
        };
        check_not_deleted(app, self.id, &self.query).await?;
        check_not_lost(app, self.id, &self.query).await?;
        let path = log_path(key.attempt, key.member);
        if *has_ended
            && let Some(sha256) = app.tracking.artifact(&self.id.to_string(), &path).await?
        {
            let size = app.blobs.size(&sha256).await?;
            return size.ok_or_else(|| {
                ApiError::unavailable(format!("the stored log of {} is missing", self.id))
            });
        }
        if *has_ended && (has_left(app, node) || is_upload_over(app, *key).await?) {
            return Ok(0);
        }
        let reader = app.agent_sessions.read_log(node, *key, PAST_THE_END, false);
        let mut reader =
            reader.ok_or_else(|| ApiError::unavailable(format!("node {node} is not connected")))?;
        match within_timeout(reader.next()).await? {
            Some(chunk) if chunk.error.is_empty() && chunk.offset < PAST_THE_END => {
                return Ok(chunk.offset);
            }
            Some(chunk) if chunk.absent && !*has_ended => return Ok(0),
            _ => {}
        }
        // The agent is too old to report the size, or has just uploaded the log.
        let mut size = 0;
        let count = |bytes: &[u8]| {
            size += bytes.len() as u64;
            ControlFlow::Continue(())
        };
        let _ = self.read(0..u64::MAX, count).await?;
        Ok(size)
    }

    /// Passes the bytes in `range` to `visit`, until it breaks.
    pub(super) async fn read(
        &self,
        range: Range<u64>,
        mut visit: impl FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, ApiError> {
        if range.is_empty() {
            return Ok(ControlFlow::Continue(()));
        }
        let call = Call {
            app: self.call.app.clone(),
            identity: self.call.identity.clone(),
        };
        let query = LogQuery {
            offset: Some(range.start),
            ..self.query
        };
        let log = logs(call, Path(self.id.to_string()), Query(query)).await?;
        let mut chunks = log.into_response().into_body().into_data_stream();
        let mut remaining = usize::try_from(range.end - range.start).unwrap_or(usize::MAX);
        let unavailable = |error: axum::Error| ApiError::unavailable(error.to_string());
        while remaining > 0
            && let Some(mut chunk) = within_timeout(chunks.try_next())
                .await?
                .map_err(unavailable)?
        {
            chunk.truncate(remaining);
            remaining -= chunk.len();
            if visit(&chunk).is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }
}

async fn within_timeout<T>(read: impl Future<Output = T>) -> Result<T, ApiError> {
    let read = tokio::time::timeout(READ_TIMEOUT, read).await;
    read.map_err(|_| ApiError::unavailable("reading the log timed out"))
}

/// Records access to a running rank's output in the audit log. With `wait`, first waits for the rank to start. Returns
/// `false`, without recording anything, if the rank has not started yet.
async fn audit_attach(
    app: &App,
    identity: &Identity,
    (id, member): (RunId, u32),
    wait: bool,
) -> Result<bool, ApiError> {
    let mut applied = app.driver.watch();
    loop {
        applied.borrow_and_update();
        let phase = app.driver.read(|state| {
            let run = state.runs().get(&id).filter(|run| !run.is_ended())?;
            let members = run.last_attempt().map(|attempt| &attempt.members);
            let member = members.and_then(|members| members.get(member as usize));
            Some(member.map(|member| member.phase))
        });
        match phase {
            None => return Ok(true),
            Some(Some(RankPhase::Running)) => {
                exec::audit_access_once(app, identity, id, member, "its output".to_owned()).await?;
                return Ok(true);
            }
            Some(_) if !wait || applied.changed().await.is_err() => return Ok(false),
            Some(_) => {}
        }
    }
}

struct LogStreamer<'a> {
    app: &'a App,
    id: RunId,
    member: u32,
    attempt: Option<u32>,
    follow: bool,
    offset: u64,
    chunks: &'a BodySender,
}

enum NodeReadOutcome {
    Complete,
    ClientDisconnected,
    /// The node is not connected, has disconnected, or cannot read the log.
    Unavailable(String),
    NotFound(String),
}

impl LogStreamer<'_> {
    async fn send_all(mut self) -> Result<(), ApiError> {
        let mut applied = self.app.driver.watch();
        let mut sessions = self.app.agent_sessions.changes();
        loop {
            applied.borrow_and_update();
            sessions.borrow_and_update();
            let found = self.locate().await?;
            let mut missing = "the run has not been assigned to a node yet".to_owned();
            if let Some((key, node, ended)) = found {
                if ended && let Some(sha256) = self.stored_log_sha256(key).await? {
                    return self.send_stored(&sha256).await;
                }
                let before = self.offset;
                let mut absent = has_left(self.app, &node);
                match self.send_from_node(key, &node).await {
                    // The client read too slowly, or the agent reconnected: resume from the current offset.
                    NodeReadOutcome::Unavailable(_) if self.offset > before => continue,
                    NodeReadOutcome::Complete | NodeReadOutcome::ClientDisconnected => {
                        return Ok(());
                    }
                    NodeReadOutcome::Unavailable(reason) => missing = reason,
                    NodeReadOutcome::NotFound(reason) => (absent, missing) = (true, reason),
                }
                if let Some(sha256) = self.stored_log_sha256(key).await? {
                    return self.send_stored(&sha256).await;
                }
                // Treat a finished rank's missing log as empty: a node stores any non-empty log before it deletes its
                // record of the rank.
                if ended && (absent || is_upload_over(self.app, key).await?) {
                    return Ok(());
                }
                if ended && !self.follow {
                    return Err(ApiError::unavailable(missing));
                }
            } else if !self.follow || self.has_run_ended() {
                return Ok(());
            }
            tokio::select! {
                changed = applied.changed() => changed.map_err(|_| ApiError::unavailable(missing))?,
                changed = sessions.changed() => changed.map_err(|_| ApiError::unavailable(missing))?,
                () = self.chunks.closed() => return Ok(()),
            }
        }
    }

    fn has_run_ended(&self) -> bool {
        self.app.driver.read(|state| {
            state
                .runs()
                .get(&self.id)
                .is_none_or(coordinator_core::runs::Run::is_ended)
        })
    }

    /// Locates the rank. The first attempt found is reused by later calls.
    async fn locate(&mut self) -> Result<Option<(RankKey, NodeName, bool)>, ApiError> {
        let found = locate(self.app, self.id, self.attempt, self.member).await?;
        if let Some((key, ..)) = &found {
            self.attempt = Some(key.attempt);
        }
        Ok(found)
    }

    async fn stored_log_sha256(&self, key: RankKey) -> Result<Option<String>, ApiError> {
        let path = log_path(key.attempt, key.member);
        Ok(self
            .app
            .tracking
            .artifact(&self.id.to_string(), &path)
            .await?)
    }

    async fn send_stored(&mut self, sha256: &str) -> Result<(), ApiError> {
        let blobs = &self.app.blobs;
        // Only `get` verifies the checksum, so use it whenever possible.
        let mut stream = if self.offset == 0 {
            blobs.get(sha256).await?
        } else {
            let size = blobs
                .size(sha256)
                .await?
                .ok_or_else(|| BlobError::NotFound(sha256.to_owned()))?;
            if self.offset >= size {
                return Ok(());
            }
            blobs.get_range(sha256, self.offset..size).await?
        };
        while let Some(bytes) = stream.try_next().await? {
            if !self.chunks.send(bytes).await {
                return Ok(());
            }
        }
        Ok(())
    }

    async fn send_from_node(&mut self, key: RankKey, node: &NodeName) -> NodeReadOutcome {
        let Some(mut reader) =
            self.app
                .agent_sessions
                .read_log(node, key, self.offset, self.follow)
        else {
            return NodeReadOutcome::Unavailable(format!("node {node} is not connected"));
        };
        loop {
            let chunk = tokio::select! {
                chunk = reader.next() => chunk,
                () = self.chunks.closed() => return NodeReadOutcome::ClientDisconnected,
            };
            let Some(chunk) = chunk else {
                return NodeReadOutcome::Unavailable(format!("node {node} closed the log stream"));
            };
            if !chunk.error.is_empty() {
                return if chunk.absent {
                    NodeReadOutcome::NotFound(chunk.error)
                } else {
                    NodeReadOutcome::Unavailable(chunk.error)
                };
            }
            // Reject a chunk that does not start at the current offset, since it would repeat or skip bytes.
            if !chunk.content.is_empty() && chunk.offset != self.offset {
                return NodeReadOutcome::Unavailable(format!(
                    "node {node} sent a log chunk at unexpected offset {}",
                    chunk.offset
                ));
            }
            self.offset += chunk.content.len() as u64;
            if !chunk.content.is_empty() && !self.chunks.send(chunk.content.into()).await {
                return NodeReadOutcome::ClientDisconnected;
            }
            if chunk.end {
                return NodeReadOutcome::Complete;
            }
        }
    }
}
