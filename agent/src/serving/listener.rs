//! The way in for gateways on other machines: by TLS, to the one replica of this node that they name.
//!
//! Requests are passed on one by one and not as a stream of bytes. Only on this machine does the kernel say that a
//! replica closed before it had read a request, and such a request may go to another replica.

use agent_core::Key;
use agent_runtime::attempt::socket;
use futures::future::BoxFuture;
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::{Either, Empty};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use platform_transport::{
    Identity, Party, Stranger, Strangers, Subject, TransportError, connect_locally,
    replica_of_name, was_left_unread,
};
use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConnection;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// Where gateways ask unless told otherwise: a company's firewall wants to know it.
const USUAL_PORT: u16 = 7481;
/// A gateway keeps some tens of connections to each replica.
const MOST_CONNECTIONS: usize = 8_192;
/// For so long a gateway that was known is let in without asking again: a revocation holds within a minute.
const KNOWN_FOR: Duration = Duration::from_secs(30);
/// Limit of each of the two phases of a shutdown. Together they stay below systemd's 90 s.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a connection stays open during a shutdown. Gateways reuse an idle connection for 3 s. Closing it
/// earlier could cross a request, and the gateway could not tell whether the replica had received it.
const CLOSE_IDLE_AFTER: Duration = Duration::from_secs(4);

/// Whoever can say whether a gateway may still come in.
pub(crate) trait Gatekeeper: Send + Sync + 'static {
    /// Whether the token behind this credential holds; nothing when nobody can say.
    fn knows<'a>(&'a self, credential: &'a str) -> BoxFuture<'a, Option<bool>>;
}

/// An open door.
pub(crate) struct Door {
    listener: TcpListener,
    address: SocketAddr,
    acceptor: TlsAcceptor,
    hall: Arc<Hall>,
}

/// What is behind it.
struct Hall {
    /// Folder of the attempts' folders.
    attempts: PathBuf,
    gatekeeper: Arc<dyn Gatekeeper>,
    known: Mutex<HashMap<String, Instant>>,
}

impl Door {
    /// Opens at `address`, or else at the node's own.
    ///
    /// # Errors
    ///
    /// Nothing can listen there, or neither is known.
    pub(crate) async fn open_at(
        address: Option<SocketAddr>,
        own: Option<IpAddr>,
        identity: &Arc<Identity>,
        attempts: PathBuf,
        gatekeeper: Arc<dyn Gatekeeper>,
    ) -> io::Result<Self> {
        let listener = match address {
            Some(address) => TcpListener::bind(address).await?,
            None => {
                let own = own.ok_or(io::ErrorKind::AddrNotAvailable)?;
                match TcpListener::bind((own, USUAL_PORT)).await {
                    // Another agent of this machine has it.
                    Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                        TcpListener::bind((own, 0)).await?
                    }
                    other => other?,
                }
            }
        };
        Self::at(listener, identity, attempts, gatekeeper).map_err(io::Error::other)
    }

    fn at(
        listener: TcpListener,
        identity: &Arc<Identity>,
        attempts: PathBuf,
        gatekeeper: Arc<dyn Gatekeeper>,
    ) -> Result<Self, TransportError> {
        let address = listener
            .local_addr()
            .map_err(|error| TransportError::Malformed(error.to_string()))?;
        Ok(Self {
            listener,
            address,
            acceptor: Arc::new(identity.server_config(None)?).into(),
            hall: Arc::new(Hall {
                attempts,
                gatekeeper,
                known: Mutex::default(),
            }),
        })
    }

    /// Where it is.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves gateways until `stops`, and then shuts down without failing a request:
    ///
    /// 1. Every response closes its connection. New connections are accepted until the earlier ones have ended.
    /// 2. The port closes, and the last requests finish. Gateways use other replicas, or wait for the next agent.
    pub(crate) async fn serve(self, stops: CancellationToken) {
        let strangers = Strangers::of_this_process();
        let mut earlier = self
            .accept_until(stops.cancelled(), &strangers, &stops)
            .await;
        let drained = timeout(DRAIN_TIMEOUT, drain(&mut earlier));
        let mut later = self.accept_until(drained, &strangers, &stops).await;
        drop(self.listener);
        let all = futures::future::join(drain(&mut earlier), drain(&mut later));
        if timeout(DRAIN_TIMEOUT, all).await.is_err() {
            tracing::warn!("answers of this node's replicas were cut off");
        }
    }

    /// Accepts connections until `end`, and returns those that are still open.
    async fn accept_until(
        &self,
        end: impl Future,
        strangers: &Arc<Strangers>,
        stops: &CancellationToken,
    ) -> JoinSet<()> {
        let mut connections = JoinSet::new();
        let mut end = pin!(async { drop(end.await) });
        loop {
            let has_room = connections.len() < MOST_CONNECTIONS;
            tokio::select! {
                () = &mut end => return connections,
                Some(_) = connections.join_next() => {}
                accepted = self.listener.accept(), if has_room => match accepted {
                    Ok((stream, _)) => {
                        let (acceptor, hall) = (self.acceptor.clone(), Arc::clone(&self.hall));
                        let (stops, standing) = (stops.clone(), strangers.admit());
                        connections.spawn(async move {
                            if let Err(error) = hall.admit(stream, &acceptor, standing, stops).await {
                                tracing::debug!(%error, "a gateway was not let in, or left early");
                            }
                        });
                    }
                    Err(error) => {
                        // No file is free, for instance: the next to leave makes room.
                        tracing::warn!(%error, "cannot let a gateway in");
                        tokio::time::sleep(Duration::from_millis(100)).await;
                    }
                }
            }
        }
    }
}

async fn drain(connections: &mut JoinSet<()>) {
    while connections.join_next().await.is_some() {}
}

impl Hall {
    async fn admit(
        &self,
        stream: TcpStream,
        acceptor: &TlsAcceptor,
        standing: Arc<Stranger>,
        stops: CancellationToken,
    ) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let stream = tokio::select! {
            shaken = acceptor.accept(stream) => shaken?,
            () = Arc::clone(&standing).has_to_leave() => return Err(io::ErrorKind::TimedOut.into()),
        };
        let (credential, replica) = asked(stream.get_ref().1).ok_or_else(refused)?;
        if !self.knows(credential).await {
            return Err(refused());
        }
        standing.is_known_now();
        let line = Line {
            socket: socket::path(&self.attempts.join(replica.to_string())),
            sender: tokio::sync::Mutex::default(),
        };
        let served = http1::Builder::new().serve_connection(
            TokioIo::new(stream),
            service_fn(|request| async {
                let mut answer = line.ask(request).await?;
                if stops.is_cancelled() {
                    let close = HeaderValue::from_static("close");
                    answer.headers_mut().insert(header::CONNECTION, close);
                }
                Ok::<_, io::Error>(answer)
            }),
        );
        let mut served = pin!(served);
        let stopped = async {
            stops.cancelled().await;
            tokio::time::sleep(CLOSE_IDLE_AFTER).await;
        };
        let ended = tokio::select! {
            ended = served.as_mut() => ended,
            () = stopped => {
                served.as_mut().graceful_shutdown();
                served.await
            }
        };
        ended.map_err(io::Error::other)
    }

    async fn knows(&self, credential: String) -> bool {
        let known = || self.known.lock().unwrap_or_else(PoisonError::into_inner);
        let is_fresh = known()
            .get(&credential)
            .is_some_and(|since| since.elapsed() < KNOWN_FOR);
        if is_fresh {
            return true;
        }
        match self.gatekeeper.knows(&credential).await {
            Some(true) => {
                known().insert(credential, Instant::now());
                true
            }
            Some(false) => {
                known().remove(&credential);
                false
            }
            // The certificate was good, and served models go on while no coordinator answers.
            None => true,
        }
    }
}

/// Which gateway asks, and for which replica.
fn asked(session: &ServerConnection) -> Option<(String, Key)> {
    let certificate = session.peer_certificates()?.first()?;
    let Subject {
        party: Party::Gateway(_),
        credential,
    } = Subject::of_certificate(certificate)?
    else {
        return None;
    };
    let replica = replica_of_name(session.server_name()?)?.parse().ok()?;
    Some((credential, replica))
}

fn refused() -> io::Error {
    io::Error::new(
        io::ErrorKind::PermissionDenied,
        "it is no gateway of this cluster, or asks for no replica",
    )
}

type Answer = Response<Either<Incoming, Empty<Bytes>>>;

/// One gateway's connection to one replica.
struct Line {
    socket: PathBuf,
    sender: tokio::sync::Mutex<Option<Open>>,
}

struct Open {
    sender: SendRequest<Incoming>,
    _connection: AbortOnDropHandle<()>,
}

impl Line {
    /// Passes a request on. One that the replica surely has not begun is answered as a replica that has too much to
    /// do would; after any other failure the connection breaks off, as the replica's own did.
    async fn ask(&self, mut request: Request<Incoming>) -> io::Result<Answer> {
        let mut open = self.sender.lock().await;
        loop {
            let (mut line, is_used) = match open.take() {
                Some(line) => (line, true),
                None => match self.open().await {
                    Ok(line) => (line, false),
                    Err(_) => return Ok(not_begun()),
                },
            };
            let mut failure = match line.sender.try_send_request(request).await {
                Ok(answer) => {
                    *open = Some(line);
                    return Ok(answer.map(Either::Left));
                }
                Err(failure) => failure,
            };
            match failure.take_message() {
                // It had closed meanwhile.
                Some(unsent) if is_used => request = unsent,
                Some(_) => return Ok(not_begun()),
                None => {
                    let error = failure.into_error();
                    if was_left_unread(&error) {
                        return Ok(not_begun());
                    }
                    return Err(io::Error::other(error));
                }
            }
        }
    }

    async fn open(&self) -> io::Result<Open> {
        let stream = TokioIo::new(connect_locally(&self.socket).await?);
        let (sender, connection) = handshake(stream).await.map_err(io::Error::other)?;
        let connection = tokio::spawn(async move {
            // Whoever waits for an answer hears of its end.
            let _ = connection.await;
        });
        Ok(Open {
            sender,
            _connection: AbortOnDropHandle::new(connection),
        })
    }
}

fn not_begun() -> Answer {
    let mut answer = Response::new(Either::Right(Empty::new()));
    *answer.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    let now = HeaderValue::from_static("0");
    answer.headers_mut().insert(header::RETRY_AFTER, now);
    answer
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::{BodyExt as _, Full};
    use platform_transport::{Authority, replica_config, replica_name};
    use std::time::SystemTime;
    use tokio::io::AsyncReadExt as _;
    use tokio::net::UnixListener;
    use tokio_rustls::TlsConnector;

    struct Known(&'static str);

    impl Gatekeeper for Known {
        fn knows<'a>(&'a self, credential: &'a str) -> BoxFuture<'a, Option<bool>> {
            Box::pin(async move { Some(credential == self.0) })
        }
    }

    fn identity(authority: &Authority, party: Party, credential: &str) -> Arc<Identity> {
        let request = platform_transport::Request::new().unwrap();
        let subject = Subject {
            party,
            credential: credential.to_owned(),
        };
        let certified = authority.certify(&request.request_pem, &subject, &[], SystemTime::now());
        let certificate = authority.certificate_pem();
        Identity::new(certificate, &certified.unwrap(), &request.key_pem).unwrap()
    }

    /// A node with the sockets of two replicas: `run-1-1-0` answers, `run-2-1-0` closes without having read.
    struct Node {
        authority: Authority,
        address: SocketAddr,
        _folder: tempfile::TempDir,
        stops: CancellationToken,
        serving: tokio::task::JoinHandle<()>,
    }

    impl Node {
        async fn start() -> Self {
            let folder = tempfile::tempdir().unwrap();
            let socket = |replica: &str| {
                let attempt = folder.path().join(replica);
                std::fs::create_dir(&attempt).unwrap();
                socket::make(&attempt).unwrap();
                UnixListener::bind(socket::path(&attempt)).unwrap()
            };
            let (answers, deaf) = (socket("run-1-1-0"), socket("run-2-1-0"));
            tokio::spawn(async move {
                loop {
                    let (stream, _) = answers.accept().await.unwrap();
                    let answer = service_fn(|request: Request<Incoming>| async {
                        Ok::<_, hyper::Error>(Response::new(request.into_body()))
                    });
                    let served =
                        http1::Builder::new().serve_connection(TokioIo::new(stream), answer);
                    tokio::spawn(served);
                }
            });
            tokio::spawn(async move {
                loop {
                    let (mut stream, _) = deaf.accept().await.unwrap();
                    stream.read_u8().await.unwrap();
                }
            });
            let authority = Authority::new(SystemTime::now()).unwrap();
            let agent = identity(&authority, Party::Agent("node-1".to_owned()), "c1");
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let attempts = folder.path().to_owned();
            let door = Door::at(listener, &agent, attempts, Arc::new(Known("token-1"))).unwrap();
            let (address, stops) = (door.address(), CancellationToken::new());
            Self {
                authority,
                address,
                _folder: folder,
                serving: tokio::spawn(door.serve(stops.clone())),
                stops,
            }
        }

        async fn connect(
            &self,
            who: &Arc<Identity>,
            node: &str,
            replica: &str,
        ) -> Option<SendRequest<Full<Bytes>>> {
            let tls = TlsConnector::from(Arc::new(replica_config(who, node).unwrap()));
            let stream = TcpStream::connect(self.address).await.ok()?;
            let stream = tls
                .connect(replica_name(replica).unwrap(), stream)
                .await
                .ok()?;
            let (sender, connection) = handshake(TokioIo::new(stream)).await.ok()?;
            tokio::spawn(connection);
            Some(sender)
        }

        /// Asks as this party; `None` when nothing is answered.
        async fn ask(
            &self,
            who: &Arc<Identity>,
            node: &str,
            replica: &str,
        ) -> Option<(u16, Bytes)> {
            let mut sender = self.connect(who, node, replica).await?;
            let request = Request::new(Full::new(Bytes::from_static(b"rows")));
            let answer = sender.send_request(request).await.ok()?;
            let status = answer.status().as_u16();
            let asks_elsewhere = answer.headers().contains_key(header::RETRY_AFTER);
            assert_eq!(asks_elsewhere, status == 503);
            Some((
                status,
                answer.into_body().collect().await.unwrap().to_bytes(),
            ))
        }
    }

    #[tokio::test]
    async fn a_shutdown_answers_on_an_idle_connection_before_it_closes_it() {
        let node = Node::start().await;
        let gateway = identity(
            &node.authority,
            Party::Gateway("gateway-1".to_owned()),
            "token-1",
        );
        let mut idle = node.connect(&gateway, "node-1", "run-1-1-0").await.unwrap();
        node.stops.cancel();
        let on_a_new_one = node.ask(&gateway, "node-1", "run-1-1-0").await;
        assert_eq!(on_a_new_one, Some((200, Bytes::from_static(b"rows"))));
        let answer = idle.send_request(Request::default()).await.unwrap();
        assert_eq!(answer.status(), StatusCode::OK);
        assert_eq!(answer.headers()[header::CONNECTION], "close");
        node.serving.await.unwrap();
    }

    #[tokio::test]
    async fn a_gateway_reaches_the_replica_that_it_names_and_nobody_else_reaches_any() {
        let mut node = Node::start().await;
        let party = |party, credential| identity(&node.authority, party, credential);
        let gateway = party(Party::Gateway("gateway-1".to_owned()), "token-1");
        let rows = Some((200, Bytes::from_static(b"rows")));
        assert_eq!(node.ask(&gateway, "node-1", "run-1-1-0").await, rows);
        let refused = Some((503, Bytes::new()));
        for not_begun in ["run-2-1-0", "run-3-1-0"] {
            assert_eq!(node.ask(&gateway, "node-1", not_begun).await, refused);
        }
        assert_eq!(node.ask(&gateway, "node-2", "run-1-1-0").await, None);
        assert_eq!(node.ask(&gateway, "node-1", "run-01-1-0").await, None);
        let strangers = [
            party(Party::Gateway("gateway-1".to_owned()), "revoked"),
            party(Party::Agent("node-1".to_owned()), "token-1"),
            party(Party::Coordinator(1), "token-1"),
            identity(
                &Authority::new(SystemTime::now()).unwrap(),
                Party::Gateway("gateway-1".to_owned()),
                "token-1",
            ),
        ];
        for stranger in &strangers {
            assert_eq!(node.ask(stranger, "node-1", "run-1-1-0").await, None);
        }
        node.stops.cancel();
        (&mut node.serving).await.unwrap();
        assert_eq!(node.ask(&gateway, "node-1", "run-1-1-0").await, None);
    }
}
