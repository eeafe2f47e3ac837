//! Connections to replicas, each driven by the request that uses it: no request waits for another thread to
//! be woken, and it is known how far each one got.

use super::request_body::{BodyError, Progress, RequestBody};
use crate::core::Failure;
use crate::runtime::threads;
use crate::runtime::wakeups::WakeFilter;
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
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);
/// Of a replica, on each thread: more wait for a model than would be answered sooner.
const MAX_IDLE_CONNECTIONS: usize = 64;

/// A node that does not answer within this is away, and another replica is asked.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// A machine that has vanished acknowledges nothing: requests under way to it fail after so long, and not only
/// when a model would have taken too long.
const TCP_USER_TIMEOUT_MS: u32 = 5_000;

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
    pub fn parse(text: &str, identity: Option<&Arc<Identity>>) -> Option<Self> {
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
                    rustix::net::sockopt::set_tcp_user_timeout(&stream, TCP_USER_TIMEOUT_MS)?;
                    tls.connect(name.clone(), stream).await
                };
                Either::Right(Box::new(timeout(CONNECT_TIMEOUT, dialled).await??))
            }
        };
        Ok(TokioIo::new(socket))
    }

    /// What an error of [`Self::dial`] means. A port that closes resets the connections that it has not accepted yet.
    fn classify_dial_error(&self, error: &io::Error) -> Failure {
        use io::ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, UnexpectedEof};
        match (self, error.kind()) {
            (
                Self::Node { .. },
                ConnectionRefused | ConnectionReset | BrokenPipe | UnexpectedEof,
            ) => Failure::AgentDown,
            _ => Failure::NoConnection,
        }
    }

    fn is_local(&self) -> bool {
        matches!(self, Self::Unix(_))
    }
}

/// The lines to one replica.
#[derive(Debug)]
pub struct ConnectionPool {
    endpoint: Endpoint,
    /// By thread. The one used last is used next, so that the others grow old.
    idle: Vec<Mutex<Vec<PooledConnection>>>,
}

impl ConnectionPool {
    /// None is open yet.
    pub fn new(endpoint: Endpoint) -> Arc<Self> {
        Arc::new(Self {
            endpoint,
            idle: (0..threads::count()).map(|_| Mutex::default()).collect(),
        })
    }

    fn idle(&self, thread: usize) -> std::sync::MutexGuard<'_, Vec<PooledConnection>> {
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
    pub async fn send(
        &self,
        mut body: RequestBody,
        request: impl Fn(RequestBody) -> Request<RequestBody>,
        read_timeout: Duration,
    ) -> Result<UpstreamResponse, UpstreamError> {
        let mut pooled = self.take_idle();
        loop {
            let is_reused = pooled.is_some();
            let mut connection = match pooled.take() {
                Some(connection) => connection,
                None => match self.open().await {
                    Ok(connection) => connection,
                    Err(error) => {
                        return Err(UpstreamError::Failed(
                            self.endpoint.classify_dial_error(&error),
                            Some(body),
                        ));
                    }
                },
            };
            let retry_body = body.try_clone();
            let progress = body.progress();
            let failure = match connection
                .send(request(body), progress.as_deref(), read_timeout)
                .await
            {
                Ok(response) => {
                    return Ok(UpstreamResponse {
                        connection,
                        response,
                        retry_body,
                    });
                }
                Err(SendError::Unsent(body)) => {
                    UpstreamError::Failed(Failure::NotTaken, Some(body))
                }
                Err(SendError::Failed(failure)) => UpstreamError::Failed(failure, retry_body),
                Err(SendError::Caller(error)) => UpstreamError::Caller(error),
            };
            match failure {
                UpstreamError::Failed(Failure::NotTaken, Some(retry_body)) if is_reused => {
                    body = retry_body
                }
                failure => return Err(failure),
            }
        }
    }

    fn take_idle(&self) -> Option<PooledConnection> {
        let connection = self.idle(threads::current()).pop()?;
        (connection.idle_since.elapsed() < IDLE_TIMEOUT).then_some(connection)
    }

    async fn open(&self) -> io::Result<PooledConnection> {
        let socket = self.endpoint.dial().await?;
        // Copying a small body behind its head is cheaper than a vectored write.
        let handshake = http1::Builder::new().writev(false).handshake(socket);
        let (sender, connection) = handshake.await.map_err(io::Error::other)?;
        Ok(PooledConnection {
            is_local: self.endpoint.is_local(),
            sender,
            driver: Some(Box::new(connection)),
            idle_since: Instant::now(),
            timer: Box::pin(sleep(IDLE_TIMEOUT)),
            wakeups: WakeFilter::new(),
        })
    }

    /// The last answer on this line has come whole: it may be used again, if the replica keeps it open.
    pub fn release(&self, mut connection: PooledConnection) {
        if connection.driver.is_none() || !connection.sender.is_ready() {
            return;
        }
        connection.idle_since = Instant::now();
        let mut idle = self.idle(threads::current());
        if idle.len() < MAX_IDLE_CONNECTIONS {
            idle.push(connection);
        }
    }

    /// Closes what has been idle for too long.
    pub fn close_idle(&self) {
        let mut expired = Vec::new();
        for thread in 0..self.idle.len() {
            let mut idle = self.idle(thread);
            let fresh =
                idle.partition_point(|connection| connection.idle_since.elapsed() >= IDLE_TIMEOUT);
            expired.extend(idle.drain(..fresh));
        }
        // Closed after the locks are released.
        drop(expired);
    }
}

/// One connection to a replica.
#[derive(Debug)]
pub struct PooledConnection {
    is_local: bool,
    sender: SendRequest<RequestBody>,
    /// Gone when it has closed.
    driver: Option<Box<Connection<Socket, RequestBody>>>,
    idle_since: Instant,
    /// Kept between requests: to put it off costs next to nothing, to set one up for each does not.
    timer: Pin<Box<Sleep>>,
    wakeups: WakeFilter,
}

/// A replica has answered.
#[derive(Debug)]
pub struct UpstreamResponse {
    /// To be kept when the answer has come whole.
    pub connection: PooledConnection,
    /// Its head, and its body as it comes.
    pub response: Response<Incoming>,
    /// The request's body, if it could be sent again.
    pub retry_body: Option<RequestBody>,
}

/// A request that came to nothing.
#[derive(Debug)]
pub enum UpstreamError {
    /// The replica's doing; with the request's body, if it could be sent again.
    Failed(Failure, Option<RequestBody>),
    /// The caller's doing: too large, or broken off. The replica was sent a part.
    Caller(BodyError),
}

/// The same, on one line.
enum SendError {
    /// It had closed before any of the request was sent: here it is again.
    Unsent(RequestBody),
    Failed(Failure),
    Caller(BodyError),
}

impl PooledConnection {
    async fn send(
        &mut self,
        request: Request<RequestBody>,
        progress: Option<&Progress>,
        read_timeout: Duration,
    ) -> Result<Response<Incoming>, SendError> {
        self.reset_timer(read_timeout);
        let mut response = pin!(self.sender.try_send_request(request));
        let is_local = self.is_local;
        let uploaded = || progress.map_or(0, Progress::streamed_bytes);
        let mut before = uploaded();
        let mut poll = |context: &mut Context<'_>| {
            drive(&mut self.driver, context);
            if let Poll::Ready(result) = response.as_mut().poll(context) {
                return Poll::Ready(result.map_err(|reason| classify_send_error(reason, is_local)));
            }
            while self.timer.as_mut().poll(context).is_ready() {
                let now = uploaded();
                if now == before {
                    return Poll::Ready(Err(SendError::Failed(Failure::Silent)));
                }
                // A large body may take longer to come than the model to answer.
                before = now;
                self.timer.as_mut().reset(Instant::now() + read_timeout);
            }
            Poll::Pending
        };
        poll_fn(|context| self.wakeups.poll(context, &mut poll)).await
    }

    /// Something was heard: the replica may be silent for so long from now on.
    pub fn reset_timer(&mut self, read_timeout: Duration) {
        self.timer.as_mut().reset(Instant::now() + read_timeout);
    }

    /// The next frame of the answer on this line. Nothing else reads from the replica.
    pub fn poll_frame(
        &mut self,
        body: &mut Incoming,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ResponseAborted>>> {
        self.wakeups.poll(context, |context| {
            let mut next = Pin::new(&mut *body).poll_frame(context);
            if next.is_pending() {
                drive(&mut self.driver, context);
                next = Pin::new(&mut *body).poll_frame(context);
            }
            if next.is_pending() && self.timer.as_mut().poll(context).is_ready() {
                return Poll::Ready(Some(Err(ResponseAborted)));
            }
            next.map_err(|_| ResponseAborted)
        })
    }
}

fn drive(connection: &mut Option<Box<Connection<Socket, RequestBody>>>, context: &mut Context<'_>) {
    let closed = connection
        .as_mut()
        .is_some_and(|connection| Pin::new(connection).poll(context).is_ready());
    // Dropped at once: whoever still waits for it learns so.
    if closed {
        *connection = None;
    }
}

fn classify_send_error(
    mut failure: TrySendError<Request<RequestBody>>,
    is_local: bool,
) -> SendError {
    if let Some(request) = failure.take_message() {
        return SendError::Unsent(request.into_body());
    }
    let error = failure.into_error();
    if let Some(body) = causes(&error).find_map(|cause| cause.downcast_ref::<BodyError>()) {
        return SendError::Caller(*body);
    }
    SendError::Failed(match is_local && was_left_unread(&error) {
        true => Failure::NotTaken,
        false => Failure::NoAnswer,
    })
}

/// The replica broke off in the middle of its answer.
#[derive(Debug, thiserror::Error)]
#[error("the replica disconnected or timed out mid-response")]
pub struct ResponseAborted;
