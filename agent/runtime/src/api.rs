//! How the programs of a run reach the platform's API.
//!
//! A process reaches the coordinators as the agent does. A container may not: those of `platform up` listen on loopback
//! alone. So the container of a pipeline gets a unix socket, from which the agent passes the bytes on. TLS and the check of
//! the run's token remain between the run and the coordinator.

use agent_host::unix_socket::short_path;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpStream, UnixListener, UnixStream};
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

/// In an attempt's folder: `PLATFORM_HOME` of its programs.
pub const HOME: &str = "platform";
/// Name of the socket in its folder.
pub const SOCKET: &str = "socket";
/// Connections that are passed on at once. Each takes two file descriptors of the agent.
const MAX_CONNECTIONS: usize = 256;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// How to reach the coordinators. It changes when the cluster's membership does.
pub trait Coordinators: std::fmt::Debug + Send + Sync {
    /// Their URLs, separated by commas.
    fn urls(&self) -> String;

    /// The certificate authority that signs their certificates, if they use TLS.
    fn ca_certificate(&self) -> Option<String>;
}

/// Makes [`HOME`] in the folder of an attempt, with what `platform login` would write: `client.json`, with the run's token.
/// `socket` is the way to the coordinators as the run sees it, if it has no other. Safe to repeat.
pub fn write_client_config(
    coordinators: &dyn Coordinators,
    attempt: &Path,
    token: &str,
    socket: Option<&Path>,
) -> io::Result<()> {
    let folder = attempt.join(HOME);
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&folder)?;
    if token.is_empty() {
        return Ok(());
    }
    let mut client = serde_json::json!({ "url": coordinators.urls(), "token": token });
    if let Some(ca_certificate) = coordinators.ca_certificate() {
        client["authority"] = ca_certificate.into();
    }
    if let Some(socket) = socket {
        client["socket"] = socket.to_string_lossy().into();
    }
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);
    options
        .open(folder.join("client.json"))?
        .write_all(client.to_string().as_bytes())
}

/// The socket that leads to the coordinators, for as long as this value lives.
#[derive(Debug)]
pub struct ApiSocket {
    /// Containers mount the folder and not the socket, which the next agent makes anew.
    pub folder: PathBuf,
    /// Where it forwards connections.
    pub coordinators: Arc<dyn Coordinators>,
    _serving: AbortOnDropHandle<()>,
}

impl ApiSocket {
    /// Listens in the agent's folder.
    ///
    /// # Errors
    ///
    /// The socket cannot be made.
    pub fn open(agent_folder: &Path, coordinators: Arc<dyn Coordinators>) -> io::Result<Self> {
        let folder = agent_folder.join("api");
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&folder)?;
        let socket = folder.join(SOCKET);
        // If one of an earlier agent cannot be removed, binding says so.
        let _ = fs::remove_file(&socket);
        let (_keeps_path_valid, path) = short_path(&socket)?;
        let serving = tokio::spawn(serve(UnixListener::bind(path)?, Arc::clone(&coordinators)));
        Ok(Self {
            folder,
            coordinators,
            _serving: AbortOnDropHandle::new(serving),
        })
    }
}

async fn serve(listener: UnixListener, coordinators: Arc<dyn Coordinators>) {
    let mut connections = JoinSet::new();
    // A coordinator that takes connections may be cut off from the others, so each connection begins with the next one.
    for start in 0.. {
        while connections.try_join_next().is_some() {}
        if connections.len() >= MAX_CONNECTIONS {
            connections.join_next().await;
        }
        match listener.accept().await {
            Ok((run, _)) => drop(connections.spawn(forward(run, coordinators.urls(), start))),
            Err(_) => tokio::time::sleep(ACCEPT_RETRY_DELAY).await,
        }
    }
}

/// If no coordinator answers, the run sees its connection closed and tries again.
async fn forward(mut run: UnixStream, urls: String, start: usize) {
    let addresses = urls.split(',').filter_map(|url| {
        let url: http::Uri = url.trim().parse().ok()?;
        Some(format!("{}:{}", url.host()?, url.port_u16().unwrap_or(80)))
    });
    let addresses: Vec<String> = addresses.collect();
    for offset in 0..addresses.len() {
        let address = &addresses[(start + offset) % addresses.len()];
        if let Ok(Ok(mut coordinator)) =
            tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await
        {
            let _ = coordinator.set_nodelay(true);
            let _ = tokio::io::copy_bidirectional(&mut run, &mut coordinator).await;
            return;
        }
    }
}
