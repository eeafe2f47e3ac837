//! Sessions of `platform exec` and `platform port-forward`. When a session ends, the processes that it started are killed.

use agent_host::{clock, processes};
use bytes::Bytes;
use futures::stream::{BoxStream, Stream, StreamExt};
use platform_proto::agent::{self as wire, Terminal};
use rustix::process::Signal;
use std::path::Path;
use std::pin::Pin;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::io::ReaderStream;
use wire::outward::Part as Out;

/// The variable that holds the mark.
pub const SESSION_ID_VARIABLE: &str = "PLATFORM_VISIT";

/// An open connection into a member.
pub struct ExecSession {
    /// The program's standard input, or the sending half of the connection.
    pub input: Pin<Box<dyn AsyncWrite + Send>>,
    /// Output; of a program, with its exit code at the end.
    pub output: BoxStream<'static, Out>,
    /// Resizes the terminal.
    pub resize: Box<dyn Fn(TerminalSize) + Send + Sync>,
    /// First process of a program; absent for a port.
    pub process: Option<u32>,
    /// Cleans up when it is dropped.
    pub _cleanup: CleanupGuard,
}

/// Of a terminal, in characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TerminalSize {
    /// Height.
    pub rows: u16,
    /// Width.
    pub columns: u16,
}

impl From<&wire::Terminal> for TerminalSize {
    fn from(terminal: &wire::Terminal) -> Self {
        let clamp = |length: u32| u16::try_from(length).unwrap_or(u16::MAX);
        Self {
            rows: clamp(terminal.rows),
            columns: clamp(terminal.columns),
        }
    }
}

/// Runs a function when it is dropped, however the visit ends.
pub struct CleanupGuard(Option<Box<dyn FnOnce() + Send>>);

impl CleanupGuard {
    /// Runs `end` on drop.
    pub fn new(cleanup: impl FnOnce() + Send + 'static) -> Self {
        Self(Some(Box::new(cleanup)))
    }

    /// Does nothing on drop.
    pub fn noop() -> Self {
        Self(None)
    }
}

impl Drop for CleanupGuard {
    fn drop(&mut self) {
        if let Some(cleanup) = self.0.take() {
            cleanup();
        }
    }
}

/// The items of a stream until its end or first error.
pub fn until_error<T, E>(read: impl Stream<Item = Result<T, E>>) -> impl Stream<Item = T> {
    read.scan((), |(), item| std::future::ready(item.ok()))
}

/// A piece of what a program wrote.
pub fn output(bytes: Bytes) -> Out {
    Out::Output(bytes.into())
}

/// What to start.
#[derive(Debug, Clone)]
pub struct ExecCommand {
    /// The program and its arguments.
    pub command: Vec<String>,
    /// Absent: it has pipes.
    pub terminal: Option<Terminal>,
    /// By this everything is known that it starts.
    pub session_id: String,
}

/// In the marks of this agent alone: one that takes its place may have its number.
static AGENT_INSTANCE_ID: LazyLock<String> =
    LazyLock::new(|| format!("#{}-{}-", std::process::id(), clock::now().boottime_us));

/// One that no other visit on this machine has, into the attempt with this folder.
pub fn new_session_id(attempt: &Path) -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let next = NEXT.fetch_add(1, Ordering::Relaxed);
    format!("{}{}{next}", attempt.display(), *AGENT_INSTANCE_ID)
}

/// Kills what visitors of the attempts below this folder have left: the agent that led them in has ended. Nobody waits for
/// that, for a process that hangs in a driver keeps whoever looks at it.
pub fn kill_stale_sessions(attempts: &Path) {
    let prefix = format!("{}/", attempts.display());
    thread::spawn(move || {
        kill(|session_id| {
            let session_id = String::from_utf8_lossy(session_id);
            session_id.starts_with(&prefix) && !session_id.contains(&*AGENT_INSTANCE_ID)
        });
    });
}

fn kill(matches: impl Fn(&[u8]) -> bool) {
    processes::signal(Signal::KILL, |process| {
        processes::variable(process, SESSION_ID_VARIABLE)
            .is_some_and(|session_id| matches(&session_id))
    });
}

impl ExecCommand {
    /// Kills all that it has started, once the visit is over.
    pub fn kill_on_drop(&self) -> CleanupGuard {
        let own_id = self.session_id.clone();
        CleanupGuard::new(move || kill(|session_id| session_id == own_id.as_bytes()))
    }
}

/// What is read, until it ends; a terminal whose program has ended says so by an error.
pub fn read_chunks(reader: impl AsyncRead + Send + 'static) -> impl Stream<Item = Bytes> + Send {
    until_error(ReaderStream::with_capacity(reader, 16 * 1024))
}
