//! Connections to replicas, each driven by the request that uses it: no request waits for another thread to
//! be woken, and it is known how far each one got.

use super::request_body::{BodyError, Progress, Sent};
use crate::core::Failure;
use crate::runtime::threads;
use crate::runtime::wakeups::Wakeups;
use bytes::Bytes;
use http::{Request, Response};
use hyper::body::{Body as _, Frame, Incoming};
use hyper::client::conn::TrySendError;
use hyper::client::conn::http1::{self, Connection, SendRequest};
use hyper_util::rt::TokioIo;
use platform_transport::{Identity, replica_config, replica_name};
use platform_transport::{causes, was_left_unread};
use std::future::poll_fn;
use std::io;
use std::path::PathBuf;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::{TcpStream, UnixStream};
use tokio::time::{Instant, Sleep, sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_util::either::Either;

/// Servers close what has said nothing for a while, uvicorn after 5 s: whoever leaves first never writes to a
/// line that is being closed. An agent that shuts down relies on this value, too.
const IDLE_FOR: Duration = Duration::from_secs(3);
/// Of a replica, on each thread: more wait for a model than would be answered sooner.
const MOST_IDLE: usize = 64;

/// A node that does not answer within this is away, and another replica is asked.
const CONNECT_WITHIN: Duration = Duration::from_secs(1);
/// A machine that has vanished acknowledges nothing: requests under way to it fail after so long, and not only
/// when a model would have taken too long.
const UNACKNOWLEDGED_MS: u32 = 5_000;

type Socket = TokioIo<Either<UnixStream, Box<TlsStream<TcpStream>>>>;

/// Where a replica answers.
#[derive(Clone)]
pub enum Endpoint {
    /// A socket of this machine.
    Unix(PathBuf),
    /// Through the agent of another.
    Node {
        /// `HOST:PORT`.
        address: String,
        /// Asked for by TLS: it says which replica of the node.
        name: ServerName<'static>,
        /// Trusts this node alone, and shows who asks.
        tls: TlsConnector,
    },
}

impl std::fmt::Debug for Endpoint {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Unix(path) => write!(formatter, "{}", path.display()),
            Self::Node { address, name, .. } => write!(formatter, "{address} {name:?}"),
        }
    }
}

impl Endpoint {
    /// Reads `unix:/PATH` and `tls:HOST:PORT/NODE/REPLICA`; `None` for a kind that this gateway does not know, and
    /// for other machines as long as it has no certificate to show there.
    pub fn read(text: &str, identity: Option<&Arc<Identity>>) -> Option<Self> {
        if let Some(path) = text.strip_prefix("unix:") {
            return path.starts_with('/').then(|| Self::Unix(path.into()));
        }
        let mut parts = text.strip_prefix("tls:")?.split('/');
        let (Some(address), Some(node), Some(replica), None) =
            (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return None;
        };
        Some(Self::Node {
            address: address.to_owned(),
            name: replica_name(replica).ok()?,
            tls: Arc::new(replica_config(identity?, node).ok()?).into(),
        })
    }

    async fn dial(&self) -> io::Result<Socket> {
        let socket = match self {
            Self::Unix(path) => Either::Left(UnixStream::connect(path).await?),
            Self::Node { address, name, tls } => {
                let dialled = async {
                    let stream = TcpStream::connect(address).await?;
                    stream.set_nodelay(true)?;
                    rustix::net::sockopt::set_tcp_user_timeout(&stream, UNACKNOWLEDGED_MS)?;
                    tls.connect(name.clone(), stream).await
                };
                Either::Right(Box::new(timeout(CONNECT_WITHIN, dialled).await??))
            }
        };
        Ok(TokioIo::new(socket))
    }

    /// What an error of [`Self::dial`] means. A port that closes resets the connections that it has not accepted yet.
    fn failure(&self, error: &io::Error) -> Failure {
        use io::ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, UnexpectedEof};
        match (self, error.kind()) {
            (
                Self::Node { .. },
                ConnectionRefused | ConnectionReset | BrokenPipe | UnexpectedEof,
            ) => Failure::AgentDown,
            _ => Failure::NoConnection,
        }
    }

    fn is_of_this_machine(&self) -> bool {
        matches!(self, Self::Unix(_))
    }
}

/// The lines to one replica.
#[derive(Debug)]
pub struct Lines {
    endpoint: Endpoint,
    /// By thread. The one used last is used next, so that the others grow old.
    idle: Vec<Mutex<Vec<Line>>>,
}

impl Lines {
    /// None is open yet.
    pub fn to(endpoint: Endpoint) -> Arc<Self> {
        Arc::new(Self {
            endpoint,
            idle: (0..threads::count()).map(|_| Mutex::default()).collect(),
        })
    }

    fn idle(&self, thread: usize) -> std::sync::MutexGuard<'_, Vec<Line>> {
        self.idle[thread]
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a request and waits for the head of its answer: on a line that is open, and on a new one when
    /// that has closed meanwhile.
    ///
    /// # Errors
    ///
    /// None came, or nothing for so long.
    pub async fn ask(
        &self,
        mut body: Sent,
        request: impl Fn(Sent) -> Request<Sent>,
        silence: Duration,
    ) -> Result<Answered, Unanswered> {
        let mut used = self.used();
        loop {
            let is_used = used.is_some();
            let mut line = match used.take() {
                Some(line) => line,
                None => match self.open().await {
                    Ok(line) => line,
                    Err(error) => {
                        return Err(Unanswered::Failed(
                            self.endpoint.failure(&error),
                            Some(body),
                        ));
                    }
                },
            };
            let again = body.again();
            let progress = body.progress();
            let failure = match line.ask(request(body), progress.as_deref(), silence).await {
                Ok(response) => {
                    return Ok(Answered {
                        line,
                        response,
                        again,
                    });
                }
                Err(Broken::Unsent(body)) => Unanswered::Failed(Failure::NotTaken, Some(body)),
                Err(Broken::Failed(failure)) => Unanswered::Failed(failure, again),
                Err(Broken::Caller(error)) => Unanswered::Caller(error),
            };
            match failure {
                Unanswered::Failed(Failure::NotTaken, Some(again)) if is_used => body = again,
                failure => return Err(failure),
            }
        }
    }

    fn used(&self) -> Option<Line> {
        let line = self.idle(threads::current()).pop()?;
        (line.idle_since.elapsed() < IDLE_FOR).then_some(line)
    }

    async fn open(&self) -> io::Result<Line> {
        let socket = self.endpoint.dial().await?;
        // Copying a small body behind its head is cheaper than a vectored write.
        let handshake = http1::Builder::new().writev(false).handshake(socket);
        let (sender, connection) = handshake.await.map_err(io::Error::other)?;
        Ok(Line {
            is_of_this_machine: self.endpoint.is_of_this_machine(),
            sender,
            connection: Some(Box::new(connection)),
            idle_since: Instant::now(),
            silence: Box::pin(sleep(IDLE_FOR)),
            wakeups: Wakeups::new(),
        })
    }

    /// The last answer on this line has come whole: it may be used again, if the replica keeps it open.
    pub fn keep(&self, mut line: Line) {
        if line.connection.is_none() || !line.sender.is_ready() {
            return;
        }
        line.idle_since = Instant::now();
        let mut idle = self.idle(threads::current());
        if idle.len() < MOST_IDLE {
            idle.push(line);
        }
    }

    /// Closes what has been idle for too long.
    pub fn close_idle(&self) {
        let mut old = Vec::new();
        for thread in 0..self.idle.len() {
            let mut idle = self.idle(thread);
            let fresh = idle.partition_point(|line| line.idle_since.elapsed() >= IDLE_FOR);
            old.extend(idle.drain(..fresh));
        }
        // Closed after the locks are released.
        drop(old);
    }
}

/// One connection to a replica.
#[derive(Debug)]
pub struct Line {
    is_of_this_machine: bool,
    sender: SendRequest<Sent>,
    /// Gone when it has closed.
    connection: Option<Box<Connection<Socket, Sent>>>,
    idle_since: Instant,
    /// Kept between requests: to put it off costs next to nothing, to set one up for each does not.
    silence: Pin<Box<Sleep>>,
    wakeups: Wakeups,
}

/// A replica has answered.
#[derive(Debug)]
pub struct Answered {
    /// To be kept when the answer has come whole.
    pub line: Line,
    /// Its head, and its body as it comes.
    pub response: Response<Incoming>,
    /// The request's body, if it could be sent again.
    pub again: Option<Sent>,
}

/// A request that came to nothing.
#[derive(Debug)]
pub enum Unanswered {
    /// The replica's doing; with the request's body, if it could be sent again.
    Failed(Failure, Option<Sent>),
    /// The caller's doing: too large, or broken off. The replica was sent a part.
    Caller(BodyError),
}

/// The same, on one line.
enum Broken {
    /// It had closed before any of the request was sent: here it is again.
    Unsent(Sent),
    Failed(Failure),
    Caller(BodyError),
}

impl Line {
    async fn ask(
        &mut self,
        request: Request<Sent>,
        progress: Option<&Progress>,
        silence: Duration,
    ) -> Result<Response<Incoming>, Broken> {
        self.listen(silence);
        let mut answer = pin!(self.sender.try_send_request(request));
        let is_of_this_machine = self.is_of_this_machine;
        let moved = || progress.map_or(0, Progress::moved_bytes);
        let mut before = moved();
        let mut poll = |context: &mut Context<'_>| {
            drive(&mut self.connection, context);
            if let Poll::Ready(answered) = answer.as_mut().poll(context) {
                return Poll::Ready(answered.map_err(|why| broken(why, is_of_this_machine)));
            }
            while self.silence.as_mut().poll(context).is_ready() {
                let now = moved();
                if now == before {
                    return Poll::Ready(Err(Broken::Failed(Failure::Silent)));
                }
                // A large body may take longer to come than the model to answer.
                before = now;
                self.silence.as_mut().reset(Instant::now() + silence);
            }
            Poll::Pending
        };
        poll_fn(|context| self.wakeups.poll(context, &mut poll)).await
    }

    /// Something was heard: the replica may be silent for so long from now on.
    pub fn listen(&mut self, silence: Duration) {
        self.silence.as_mut().reset(Instant::now() + silence);
    }

    /// The next frame of the answer on this line. Nothing else reads from the replica.
    pub fn poll_frame(
        &mut self,
        body: &mut Incoming,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BrokenOff>>> {
        self.wakeups.poll(context, |context| {
            let mut next = Pin::new(&mut *body).poll_frame(context);
            if next.is_pending() {
                drive(&mut self.connection, context);
                next = Pin::new(&mut *body).poll_frame(context);
            }
            if next.is_pending() && self.silence.as_mut().poll(context).is_ready() {
                return Poll::Ready(Some(Err(BrokenOff)));
            }
            next.map_err(|_| BrokenOff)
        })
    }
}

fn drive(connection: &mut Option<Box<Connection<Socket, Sent>>>, context: &mut Context<'_>) {
    let closed = connection
        .as_mut()
        .is_some_and(|connection| Pin::new(connection).poll(context).is_ready());
    // Dropped at once: whoever still waits for it learns so.
    if closed {
        *connection = None;
    }
}

fn broken(mut failure: TrySendError<Request<Sent>>, is_of_this_machine: bool) -> Broken {
    if let Some(request) = failure.take_message() {
        return Broken::Unsent(request.into_body());
    }
    let error = failure.into_error();
    if let Some(body) = causes(&error).find_map(|cause| cause.downcast_ref::<BodyError>()) {
        return Broken::Caller(*body);
    }
    Broken::Failed(match is_of_this_machine && was_left_unread(&error) {
        true => Failure::NotTaken,
        false => Failure::NoAnswer,
    })
}

/// The replica broke off in the middle of its answer.
#[derive(Debug, thiserror::Error)]
#[error("the replica broke off in the middle of its answer")]
pub struct BrokenOff;
