//! The two streams that follow a run: state updates (the watch stream) and the log. Both reconnect automatically. The
//! watch stream then restarts from the run's current state, and the log resumes at its last byte offset.

use bytes::{Bytes, BytesMut};
use cli_client::{Client, describe_transport_error, with_query};
use cli_output::failure::{Failure, exit};
use cli_project::pack::Listing;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use platform_proto::http::{ArrayView, AttemptView, RunView, WatchLine};
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch as latest};

/// How long an attached client keeps reconnecting. Covers a server upgrade, which can take minutes.
pub const RECONNECT_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Debug, Clone)]
pub struct FollowOptions {
    /// Attempt whose log to show. `None` follows the latest attempt and all later ones.
    pub attempt: Option<u32>,
    pub rank: u32,
    /// Whether to keep terminal escape sequences.
    pub raw: bool,
    /// Whether to show state changes, metrics and a summary in addition to the log.
    pub summary: bool,
    /// Whether the user is attaching to a run that was submitted earlier.
    pub is_attach: bool,
    /// The project files uploaded with the run, if this process submitted it.
    pub uploaded: Option<Arc<Listing>>,
}

/// A run's state update or log output, sent to the loop that prints it.
#[derive(Debug)]
pub enum Event {
    Updated(Box<WatchLine>),
    Log(Bytes),
    Attempt(u32),
    /// The log has ended. The value is `false` if part of it could not be fetched.
    LogEnded(bool),
    /// The connection was lost and is being re-established.
    Disconnected,
    /// The run has ended, or cannot be watched.
    Ended(Box<Result<RunView, Failure>>),
}

const RECONNECT_DELAY: Duration = Duration::from_millis(150);
const MAX_LINE_BYTES: usize = 16 << 20;
/// Number of times that fetching a finished attempt's log may fail before the log is reported as incomplete.
const MAX_FAILURES_AFTER_END: u32 = 5;

/// How far to read a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadUntil {
    /// Up to the current end of the log.
    Now,
    Ended,
    /// Until the log ends, like `Ended`. The audit log also records that the user attached to the run.
    Detached,
}

/// Returns the API path of a rank's log, starting at byte `offset`.
pub fn log_path(
    run: &str,
    attempt: Option<u32>,
    rank: u32,
    offset: u64,
    until: ReadUntil,
) -> String {
    let query = [
        ("offset", Some(offset.to_string())),
        (
            "follow",
            (until != ReadUntil::Now).then(|| "true".to_owned()),
        ),
        (
            "attach",
            (until == ReadUntil::Detached).then(|| "true".to_owned()),
        ),
        ("attempt", attempt.map(|attempt| attempt.to_string())),
        ("member", Some(rank.to_string())),
    ];
    with_query(&format!("/v1/runs/{run}/logs"), &query)
}

/// Returns the exit code of `platform run` and `platform runs wait` for an ended run.
pub fn client_exit(run: &RunView) -> u8 {
    let code = run
        .client_exit_code
        .or(run.exit_code)
        .unwrap_or(match run.state.as_str() {
            "succeeded" => 0,
            "cancelled" => 143,
            _ => 125,
        });
    client_code(Some(code))
}

/// Converts an exit code that the server reported to the exit code of this CLI process.
pub fn client_code(code: Option<i32>) -> u8 {
    // Map an out-of-range code to an error, because a plain cast could wrap it around to 0.
    u8::try_from(code.unwrap_or(125)).unwrap_or(exit::ERROR)
}

/// Watches an array until all of its runs have ended, reconnecting as needed.
pub async fn watch_array(
    client: &Client,
    array: &str,
    mut on_update: impl FnMut(&ArrayView),
) -> Result<ArrayView, Failure> {
    let path = format!("/v1/arrays/{array}/watch");
    watch_until(client, &path, |view: &ArrayView| {
        on_update(view);
        view.ended_us.is_some()
    })
    .await
}

/// Reads the stream of updates at `path` until `is_last` returns true for one, reconnecting as needed.
pub async fn watch_until<T: DeserializeOwned>(
    client: &Client,
    path: &str,
    mut is_last: impl FnMut(&T) -> bool,
) -> Result<T, Failure> {
    loop {
        let mut lines = LineReader {
            body: client.stream(path).await?,
            buffer: BytesMut::new(),
        };
        while let Some(line) = lines.next().await? {
            let view: T = serde_json::from_slice(&line).map_err(|error| {
                Failure::error(format!("unexpected response from {path}: {error}"))
            })?;
            if is_last(&view) {
                return Ok(view);
            }
        }
        tokio::time::sleep(RECONNECT_DELAY).await;
    }
}

/// Watches a run until it ends, reconnecting as needed. With `wait_for_uploads`, also waits until each of its nodes has
/// finished uploading or is lost.
pub async fn watch(
    client: &Client,
    run: &str,
    wait_for_uploads: bool,
    mut on_update: impl FnMut(WatchEvent),
) -> Result<RunView, Failure> {
    let path = match wait_for_uploads {
        true => format!("/v1/runs/{run}/watch?settling=true"),
        false => format!("/v1/runs/{run}/watch"),
    };
    loop {
        let mut lines = LineReader {
            body: client.stream(&path).await?,
            buffer: BytesMut::new(),
        };
        while let Some(line) = lines.next().await? {
            let line: WatchLine = serde_json::from_slice(&line).map_err(|error| {
                Failure::error(format!("unexpected response while watching {run}: {error}"))
            })?;
            let is_last = line.run.ended_us.is_some() && !line.is_settling;
            let ended = is_last.then(|| line.run.clone());
            on_update(WatchEvent::Line(Box::new(line)));
            if let Some(run) = ended {
                return Ok(run);
            }
        }
        on_update(WatchEvent::Disconnected);
        tokio::time::sleep(RECONNECT_DELAY).await;
    }
}

/// An event on the stream of a run's state updates.
#[derive(Debug)]
pub enum WatchEvent {
    Line(Box<WatchLine>),
    /// The connection was lost and is being re-established.
    Disconnected,
}

/// Sends every update of a run to `events`.
pub async fn watch_events(
    client: Client,
    run: String,
    wait_for_uploads: bool,
    newest: latest::Sender<RunView>,
    events: mpsc::Sender<Event>,
) {
    let (forward, mut forwarded) = mpsc::unbounded_channel();
    // This queue can be unbounded: watch lines are small and arrive at most a few times per second.
    let sending = async {
        while let Some(event) = forwarded.recv().await {
            let event = match event {
                WatchEvent::Line(line) => {
                    newest.send_replace(line.run.clone());
                    Event::Updated(line)
                }
                WatchEvent::Disconnected => Event::Disconnected,
            };
            if events.send(event).await.is_err() {
                return;
            }
        }
    };
    let watching = async move {
        watch(&client, &run, wait_for_uploads, |event| {
            drop(forward.send(event))
        })
        .await
    };
    let (result, ()) = futures::join!(watching, sending);
    // Ignore send errors: the receiver is dropped only when the command exits.
    let _ = events.send(Event::Ended(Box::new(result))).await;
}

/// Sends the log of each attempt to `events` in order, without gaps or duplicates.
pub async fn log_events(
    client: Client,
    run: String,
    follow: FollowOptions,
    run_state: latest::Receiver<RunView>,
    events: mpsc::Sender<Event>,
) {
    let mut reader = LogReader {
        client: client.with_retry_timeout(Duration::from_secs(5)),
        run,
        follow,
        run_state,
        events,
    };
    let complete = reader.read().await;
    let _ = reader.events.send(Event::LogEnded(complete)).await;
}

struct LogReader {
    client: Client,
    run: String,
    follow: FollowOptions,
    run_state: latest::Receiver<RunView>,
    events: mpsc::Sender<Event>,
}

impl LogReader {
    /// Streams the log. Returns `false` if part of it could not be fetched.
    async fn read(&mut self) -> bool {
        if let Some(number) = self.follow.attempt {
            return self.read_attempt(number).await;
        }
        // Start at the latest attempt. A client that is attached from the start therefore sees all attempts.
        let newest = self
            .run_state
            .borrow()
            .attempts
            .last()
            .map_or(1, |attempt| attempt.number);
        let (mut number, mut complete) = (newest, true);
        loop {
            let exists = self
                .run_state
                .wait_for(|run| attempt(run, number).is_some() || run.ended_us.is_some())
                .await
                .map(|run| attempt(&run, number).is_some());
            if !matches!(exists, Ok(true)) {
                return complete;
            }
            if number > newest && self.events.send(Event::Attempt(number)).await.is_err() {
                return complete;
            }
            complete &= self.read_attempt(number).await;
            number += 1;
        }
    }

    async fn read_attempt(&mut self, number: u32) -> bool {
        let mut offset = 0;
        let mut failures_after_end = 0;
        loop {
            // Check whether the attempt has ended before requesting its log. Only a log that is requested after the
            // end is known to be complete.
            let ended = attempt_ended(&self.run_state.borrow_and_update(), number);
            let until = match (ended, self.follow.is_attach) {
                (true, _) => ReadUntil::Now,
                (false, true) => ReadUntil::Detached,
                (false, false) => ReadUntil::Ended,
            };
            let path = log_path(&self.run, Some(number), self.follow.rank, offset, until);
            let result = match self.client.stream(&path).await {
                Ok(body) => self.forward(body, &mut offset).await,
                Err(failure) => Err(failure),
            };
            match result {
                Ok(()) if ended => return true,
                Ok(()) => {}
                // Retry without the `attach` parameter, which older coordinators reject.
                Err(failure)
                    if self.follow.is_attach
                        && matches!(failure.exit, exit::ERROR | exit::USAGE) =>
                {
                    self.follow.is_attach = false;
                }
                // The attempt ended without writing a log.
                Err(failure) if ended && failure.exit == exit::NOT_FOUND => return true,
                Err(_) if ended => {
                    failures_after_end += 1;
                    if failures_after_end >= MAX_FAILURES_AFTER_END {
                        return false;
                    }
                }
                Err(_) => {}
            }
            // Retry after a short delay, or sooner if the run changes.
            let _ = tokio::time::timeout(RECONNECT_DELAY, self.run_state.changed()).await;
            if self.events.is_closed() {
                return false;
            }
        }
    }

    async fn forward(&self, mut body: Incoming, offset: &mut u64) -> Result<(), Failure> {
        while let Some(frame) = body.frame().await {
            let frame =
                frame.map_err(|error| Failure::unavailable(describe_transport_error(&error)))?;
            if let Ok(chunk) = frame.into_data() {
                *offset += chunk.len() as u64;
                if self.events.send(Event::Log(chunk)).await.is_err() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}

fn attempt(run: &RunView, number: u32) -> Option<&AttemptView> {
    run.attempts.iter().find(|attempt| attempt.number == number)
}

fn attempt_ended(run: &RunView, number: u32) -> bool {
    run.ended_us.is_some() || attempt(run, number).is_some_and(|attempt| attempt.ended_us.is_some())
}

struct LineReader {
    body: Incoming,
    buffer: BytesMut,
}

impl LineReader {
    /// Returns the next complete line, or `None` once the connection has closed. A partial line is dropped, because the
    /// next connection starts with the run's current state.
    async fn next(&mut self) -> Result<Option<BytesMut>, Failure> {
        loop {
            if let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                let line = self.buffer.split_to(end + 1);
                if line.iter().all(u8::is_ascii_whitespace) {
                    continue;
                }
                return Ok(Some(line));
            }
            if self.buffer.len() > MAX_LINE_BYTES {
                return Err(Failure::error(
                    "a line in the stream of run updates exceeds 16 MiB",
                ));
            }
            match self.body.frame().await {
                Some(Ok(frame)) => {
                    if let Ok(chunk) = frame.into_data() {
                        self.buffer.extend_from_slice(&chunk);
                    }
                }
                Some(Err(_)) | None => return Ok(None),
            }
        }
    }
}
