//! The unix socket through which gateways reach a service or workspace.
//!
//! The bridge copies bytes to the command's TCP port or socket. It sees every connection, so the agent can tell when a
//! replica has drained without asking the gateways.

use super::load::Load;
use super::tcp::{self, Listener};
use agent_host::disk::ignore_missing;
use agent_runtime::attempt::{Attempt, port, socket};
use platform_transport::connect_unix_socket;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, io};
use tokio::io::{AsyncWriteExt as _, copy, sink, split};
use tokio::net::{TcpStream, UnixListener, UnixStream};
use tokio::sync::Mutex;
use tokio_util::either::Either;
use tokio_util::io::InspectReader;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// How the response that opens a WebSocket begins.
const UPGRADE_RESPONSE: &[u8] = b"HTTP/1.1 101 ";

#[derive(Debug)]
pub(crate) struct Bridge {
    pub(super) attempt: Arc<Attempt>,
    /// The run's root processes.
    pub(super) roots: BTreeSet<u32>,
    /// `$PORT`, unless the command listens on a unix socket.
    port: Option<u16>,
    /// The command's listening socket, cached because finding it scans `/proc`.
    listener: Mutex<Option<Listener>>,
    connections: TaskTracker,
    pub(super) load: Arc<Load>,
}

impl Bridge {
    /// Accepts connections until the run has `ended`. The task outlives the supervisor, because the TLS listener still
    /// finishes requests while the agent shuts down.
    pub(crate) fn open(
        attempt: Arc<Attempt>,
        roots: BTreeSet<u32>,
        ended: CancellationToken,
    ) -> io::Result<Arc<Self>> {
        let path = socket::bridge_path(&attempt.folder);
        ignore_missing(fs::remove_file(&path))?;
        let listener = UnixListener::bind(&path)?;
        let bridge = Arc::new(Self {
            port: port::assigned(&attempt),
            attempt,
            roots,
            listener: Mutex::default(),
            connections: TaskTracker::new(),
            load: Arc::default(),
        });
        let accepting = Arc::clone(&bridge);
        tokio::spawn(async move {
            ended.run_until_cancelled(accepting.accept(&listener)).await;
            let _ = fs::remove_file(path);
        });
        Ok(bridge)
    }

    async fn accept(self: &Arc<Self>, listener: &UnixListener) {
        loop {
            match listener.accept().await {
                // The replica is draining. The gateway sees that its request was not read, and tries another.
                Ok(_) if self.connections.is_closed() => {}
                Ok((gateway, _)) => drop(self.connections.spawn(Arc::clone(self).relay(gateway))),
                Err(error) => {
                    tracing::warn!(run = %self.attempt.key(), %error, "failed to accept a connection to a service");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    /// Copies bytes until either side closes. Closing with a request unread tells the gateway that it may retry.
    async fn relay(self: Arc<Self>, mut gateway: UnixStream) {
        let mut caller = Some(self.load.callers.token());
        let Ok(command) = self.connect().await else {
            return;
        };
        let ((from_gateway, mut to_gateway), (from_command, mut to_command)) =
            (gateway.split(), split(command));
        let awaits_response = AtomicBool::new(false);
        let record = |bytes: &[u8], is_request| {
            if !bytes.is_empty() {
                awaits_response.store(is_request, Ordering::Relaxed);
            }
        };
        let mut from_gateway = InspectReader::new(from_gateway, |bytes| record(bytes, true));
        let mut from_command = InspectReader::new(from_command, |bytes| {
            record(bytes, false);
            if bytes.starts_with(UPGRADE_RESPONSE) {
                caller = None;
            }
            if caller.is_some() && !bytes.is_empty() {
                self.load.record_response();
            }
        });

        let requests = async {
            let _ = copy(&mut from_gateway, &mut to_command).await;
            // The command may respond without reading the whole request.
            let _ = copy(&mut from_gateway, &mut sink()).await;
        };
        let has_caller_left = tokio::select! {
            biased;
            _ = copy(&mut from_command, &mut to_gateway) => false,
            () = requests => true,
        };

        if has_caller_left {
            let command = from_command.into_inner().unsplit(to_command);
            let is_abandoned = caller.is_some() && awaits_response.load(Ordering::Relaxed);
            if is_abandoned && self.attempt.assignment.workload.serves {
                self.load.watch_abandoned(command);
            }
            return;
        }
        // The command may have acted on the start of a request, so leave none of it unread.
        if awaits_response.load(Ordering::Relaxed) {
            let _ = to_gateway.shutdown().await;
            let _ = copy(&mut from_gateway, &mut sink()).await;
        }
    }

    /// Connects to the command. Fails with `NotFound` if it does not listen, even if another program has its port.
    pub(super) async fn connect(&self) -> io::Result<Either<UnixStream, TcpStream>> {
        let Some(port) = self.port else {
            let path = socket::path(&self.attempt.folder);
            return connect_unix_socket(&path).await.map(Either::Left);
        };
        let listener = self
            .find_listener(port)
            .await
            .ok_or(io::ErrorKind::NotFound)?;
        listener.connect().await.map(Either::Right)
    }

    /// Returns the `/proc` folder of the process that was last found to listen on the port.
    pub(super) async fn listening_process(&self) -> Option<PathBuf> {
        let cached = self.listener.lock().await;
        let listener = cached.as_ref().filter(|listener| listener.is_open())?;
        Some(listener.process.clone())
    }

    async fn find_listener(&self, port: u16) -> Option<Listener> {
        let mut cached = self.listener.lock().await;
        if cached.as_ref().is_some_and(Listener::is_open) {
            return cached.clone();
        }
        let mut found = tcp::listeners(&self.roots, Some(port)).await;
        // A command that ignores `$PORT` still works, if it got the port that its deployment names.
        if found.is_empty() && port::preferred(&self.attempt) != Some(port) {
            found = tcp::listeners(&self.roots, port::preferred(&self.attempt)).await;
        }
        let listener = found.into_iter().next()?;
        let address = listener.address;
        if cached.is_none()
            && !address.ip().to_canonical().is_loopback()
            && !port::has_own_network(&self.attempt)
        {
            self.attempt.log_notice(&format!(
                "the command listens on {address}, where other machines can reach it without a token; listen on 127.0.0.1"
            ));
        }
        Some(cached.insert(listener).clone())
    }

    /// Says where the command should listen, and where it listens instead.
    pub(super) async fn describe_missing_listener(&self) -> String {
        let Some(port) = self.port else {
            return "the command does not listen on its socket yet".to_owned();
        };
        let has_listened = self.listener.lock().await.is_some();
        let listeners = tcp::listeners(&self.roots, None).await;
        let others = listeners.iter().map(|listener| listener.address.port());
        match others.filter(|other| *other != port).min() {
            Some(other) => format!(
                "the command listens on port {other}, not on {port} ($PORT): make it use $PORT, or deploy with --port {other}"
            ),
            None if has_listened => format!("the command no longer listens on port {port} ($PORT)"),
            None => format!("the command does not listen on port {port} ($PORT) yet"),
        }
    }

    pub(crate) fn open_connections(&self) -> usize {
        self.connections.len()
    }

    /// Stops accepting connections, and waits for the open ones to close.
    pub(crate) async fn drain(&self) {
        self.connections.close();
        self.connections.wait().await;
    }
}
