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
pub const MARK: &str = "PLATFORM_VISIT";

/// An open connection into a member.
pub struct Visit {
    /// The program's standard input, or the sending half of the connection.
    pub input: Pin<Box<dyn AsyncWrite + Send>>,
    /// Output; of a program, with its exit code at the end.
    pub output: BoxStream<'static, Out>,
    /// Resizes the terminal.
    pub resize: Box<dyn Fn(Size) + Send + Sync>,
    /// First process of a program; absent for a port.
    pub process: Option<u32>,
    /// Cleans up when it is dropped.
    pub _end: Ending,
}

/// Of a terminal, in characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Size {
    /// Height.
    pub rows: u16,
    /// Width.
    pub columns: u16,
}

impl From<&wire::Terminal> for Size {
    fn from(terminal: &wire::Terminal) -> Self {
        let side = |length: u32| u16::try_from(length).unwrap_or(u16::MAX);
        Self {
            rows: side(terminal.rows),
            columns: side(terminal.columns),
        }
    }
}

/// Runs a function when it is dropped, however the visit ends.
pub struct Ending(Option<Box<dyn FnOnce() + Send>>);

impl Ending {
    /// Runs `end` on drop.
    pub fn with(end: impl FnOnce() + Send + 'static) -> Self {
        Self(Some(Box::new(end)))
    }

    /// Does nothing on drop.
    pub fn without() -> Self {
        Self(None)
    }
}

impl Drop for Ending {
    fn drop(&mut self) {
        if let Some(end) = self.0.take() {
            end();
        }
    }
}

/// The items of a stream until its end or first error.
pub fn unbroken<T, E>(read: impl Stream<Item = Result<T, E>>) -> impl Stream<Item = T> {
    read.scan((), |(), piece| std::future::ready(piece.ok()))
}

/// A piece of what a program wrote.
pub fn output(bytes: Bytes) -> Out {
    Out::Output(bytes.into())
}

/// What to start.
#[derive(Debug, Clone)]
pub struct Program {
    /// The program and its arguments.
    pub command: Vec<String>,
    /// Absent: it has pipes.
    pub terminal: Option<Terminal>,
    /// By this everything is known that it starts.
    pub mark: String,
}

/// In the marks of this agent alone: one that takes its place may have its number.
static OF_THIS_AGENT: LazyLock<String> =
    LazyLock::new(|| format!("#{}-{}-", std::process::id(), clock::now().boottime_us));

/// One that no other visit on this machine has, into the attempt with this folder.
pub fn new_mark(attempt: &Path) -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let next = NEXT.fetch_add(1, Ordering::Relaxed);
    format!("{}{}{next}", attempt.display(), *OF_THIS_AGENT)
}

/// Kills what visitors of the attempts below this folder have left: the agent that led them in has ended. Nobody waits for
/// that, for a process that hangs in a driver keeps whoever looks at it.
pub fn end_all(attempts: &Path) {
    let below = format!("{}/", attempts.display());
    thread::spawn(move || {
        kill(|mark| {
            let mark = String::from_utf8_lossy(mark);
            mark.starts_with(&below) && !mark.contains(&*OF_THIS_AGENT)
        });
    });
}

fn kill(is_meant: impl Fn(&[u8]) -> bool) {
    processes::signal(Signal::KILL, |process| {
        processes::variable(process, MARK).is_some_and(|mark| is_meant(&mark))
    });
}

impl Program {
    /// Kills all that it has started, once the visit is over.
    pub fn ending(&self) -> Ending {
        let own = self.mark.clone();
        Ending::with(move || kill(|mark| mark == own.as_bytes()))
    }
}

/// What is read, until it ends; a terminal whose program has ended says so by an error.
pub fn pieces(reader: impl AsyncRead + Send + 'static) -> impl Stream<Item = Bytes> + Send {
    unbroken(ReaderStream::with_capacity(reader, 16 * 1024))
}
