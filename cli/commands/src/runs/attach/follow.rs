//! The two connections of an attached client. Each takes itself up again where it broke: the watch by
//! asking for the run as it is, the log by the byte it stopped at.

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

/// How long an attached client waits for a platform that has gone: a restart takes seconds, an
/// upgrade minutes. The run goes on meanwhile either way.
pub const RECONNECT_TIMEOUT: Duration = Duration::from_secs(600);

/// What is shown of a run.
#[derive(Debug, Clone)]
pub struct FollowOptions {
    /// Only this try's log; each in turn where absent.
    pub attempt: Option<u32>,
    /// Which member's log.
    pub rank: u32,
    /// Keep terminal escapes.
    pub raw: bool,
    /// States, metrics and a summary too, not the log alone.
    pub summary: bool,
    /// It runs already, and whoever asks was not with it from the start.
    pub is_attach: bool,
    /// What of this machine's files it was started with, where it was started here.
    pub uploaded: Option<Arc<Listing>>,
}

/// What the two connections tell the one that prints.
#[derive(Debug)]
pub enum Event {
    /// The run has changed.
    Updated(Box<WatchLine>),
    /// Bytes of the log.
    Log(Bytes),
    /// The log of a further attempt begins.
    Attempt(u32),
    /// Nothing more comes of the log; false: some of it could not be had.
    LogEnded(bool),
    /// The connection is gone; it is being made again.
    Disconnected,
    /// The run has ended, or cannot be watched.
    Ended(Box<Result<RunView, Failure>>),
}

/// Between two connections: short enough not to be felt, long enough not to be a storm.
const RECONNECT_DELAY: Duration = Duration::from_millis(150);
/// One line of a watch holds one run; a longer one is no line.
const MAX_LINE_BYTES: usize = 16 << 20;
/// Times that the log of an ended attempt is asked for before some of it counts as lost.
const MAX_FAILURES_AFTER_END: u32 = 5;

/// How far a log is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadUntil {
    /// What there is.
    Now,
    /// Until its member ends.
    Ended,
    /// The same for somebody who attaches to the run, which the audit log records.
    Detached,
}

/// URL path of the log of a member, from the byte `offset` on.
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

/// What `platform run` and `wait` exit with for a run that has ended.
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

/// An exit code as a process can give it.
pub fn client_code(code: Option<i32>) -> u8 {
    // A code that does not fit is still not success.
    u8::try_from(code.unwrap_or(125)).unwrap_or(exit::ERROR)
}

/// Watches an array until all of its runs have ended, through any number of connections.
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

/// Reads the lines of a watch until one is the last that is wanted, through any number of connections.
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

/// Watches a run to its end, through any number of connections; `until_sent`: until its nodes have sent all that it
/// recorded, too, or are lost.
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

/// What a watch says as it goes.
#[derive(Debug)]
pub enum WatchEvent {
    /// A line.
    Line(Box<WatchLine>),
    /// The connection broke; another is made.
    Disconnected,
}

/// Tells every change of a run.
pub async fn watch_events(
    client: Client,
    run: String,
    wait_for_uploads: bool,
    newest: latest::Sender<RunView>,
    events: mpsc::Sender<Event>,
) {
    let (forward, mut forwarded) = mpsc::unbounded_channel();
    // A watch line is small and comes at most a few times a second, so this queue needs no bound of
    // its own; the one behind it has one.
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
    // The receiver goes only when the whole command does.
    let _ = events.send(Event::Ended(Box::new(result))).await;
}

/// Tells the log of each attempt in turn, every byte once.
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
    /// False when some of the log could not be had.
    async fn read(&mut self) -> bool {
        if let Some(number) = self.follow.attempt {
            return self.read_attempt(number).await;
        }
        // `logs -f` of a run at its third try shows that one; who is attached from the start sees all.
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
            // Read before asking: only a log asked for after the end is known to be whole.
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
                // An older coordinator does not know what it is to attach.
                Err(failure)
                    if self.follow.is_attach
                        && matches!(failure.exit, exit::ERROR | exit::USAGE) =>
                {
                    self.follow.is_attach = false;
                }
                // No log, and none will come: it ended before it wrote anything.
                Err(failure) if ended && failure.exit == exit::NOT_FOUND => return true,
                Err(_) if ended => {
                    failures_after_end += 1;
                    if failures_after_end >= MAX_FAILURES_AFTER_END {
                        return false;
                    }
                }
                Err(_) => {}
            }
            // Whatever comes first: news of the run, or a moment.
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

/// Whole lines of a body.
struct LineReader {
    body: Incoming,
    buffer: BytesMut,
}

impl LineReader {
    /// The next whole line; `None` when the connection has ended or broken. A torn line is dropped: the
    /// next connection begins with the run as it is.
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
                return Err(Failure::error("a line in the watch stream exceeds 16 MiB"));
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
