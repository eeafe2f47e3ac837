//! Baseline: a three-member etcd cluster, accessed through its gRPC API.

use crate::store::Store;
use anyhow::{Context as _, Result};
use http::uri::PathAndQuery;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

/// Time after which a request is retried on another member.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(250);
const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);
/// Size of each value written to etcd, chosen to match a run submission in the coordinator's Raft log.
const VALUE_BYTES: usize = 512;

#[derive(Clone, PartialEq, prost::Message)]
struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct StatusRequest {}

#[derive(Clone, PartialEq, prost::Message)]
struct ResponseHeader {
    #[prost(uint64, tag = "2")]
    member_id: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Response {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    /// Member id of the leader. Set only in status responses.
    #[prost(uint64, tag = "4")]
    leader: u64,
}

/// A three-member etcd cluster that stops when the last clone is dropped.
#[derive(Clone)]
pub struct Etcd {
    shared: Arc<Shared>,
}

struct Shared {
    folder: tempfile::TempDir,
    members: Vec<Member>,
    timing: Option<(u32, u32)>,
    current: AtomicUsize,
}

struct Member {
    client_port: u16,
    peer_port: u16,
    channel: Channel,
    process: Mutex<Option<Child>>,
}

fn free_port() -> Result<u16> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?.port())
}

impl Etcd {
    /// Starts the cluster, or returns `None` if etcd is not installed. `timing` overrides the heartbeat interval and
    /// the election timeout, in milliseconds.
    pub async fn start(timing: Option<(u32, u32)>) -> Result<Option<Self>> {
        if Command::new("etcd").arg("--version").output().is_err() {
            eprintln!("etcd not found; install it with: apt-get install etcd-server");
            return Ok(None);
        }
        let mut members = Vec::new();
        for _ in 0..3 {
            let client_port = free_port()?;
            let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{client_port}"))?;
            members.push(Member {
                client_port,
                peer_port: free_port()?,
                channel: endpoint.tcp_nodelay(true).connect_lazy(),
                process: Mutex::new(None),
            });
        }
        let shared = Shared {
            folder: tempfile::tempdir()?,
            members,
            timing,
            current: AtomicUsize::new(0),
        };
        for member in 0..3 {
            shared.launch(member)?;
        }
        let etcd = Self {
            shared: Arc::new(shared),
        };
        for member in 0..3 {
            etcd.wait_until_joined(member).await?;
        }
        Ok(Some(etcd))
    }

    async fn status(&self, member: usize) -> Result<Response> {
        let channel = self.shared.members[member].channel.clone();
        unary_call(
            channel,
            "/etcdserverpb.Maintenance/Status",
            StatusRequest {},
        )
        .await
    }

    /// Waits until etcd has a leader, and returns which of the three members it is (0 to 2).
    async fn leader(&self) -> usize {
        loop {
            for member in 0..3 {
                let is_leader = |status: Response| {
                    status
                        .header
                        .is_some_and(|header| header.member_id == status.leader)
                };
                if self.status(member).await.is_ok_and(is_leader) {
                    return member;
                }
            }
        }
    }

    async fn wait_until_joined(&self, member: usize) -> Result<()> {
        let started = Instant::now();
        while started.elapsed() < STARTUP_TIMEOUT {
            if self
                .status(member)
                .await
                .is_ok_and(|status| status.leader != 0)
            {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        anyhow::bail!("timed out waiting for etcd member {member} to find a leader")
    }
}

async fn unary_call<T: prost::Message + Default + 'static>(
    channel: Channel,
    path: &'static str,
    request: T,
) -> Result<Response> {
    let call = async {
        let mut client = Grpc::new(channel);
        client.ready().await?;
        let codec: ProstCodec<T, Response> = ProstCodec::default();
        let request = tonic::Request::new(request);
        let response = client
            .unary(request, PathAndQuery::from_static(path), codec)
            .await?;
        anyhow::Ok(response.into_inner())
    };
    tokio::time::timeout(REQUEST_TIMEOUT, call).await?
}

impl Shared {
    fn launch(&self, member: usize) -> Result<()> {
        let this = &self.members[member];
        let url = |port: u16| format!("http://127.0.0.1:{port}");
        let peers: Vec<String> = (0..3)
            .map(|peer| format!("m{peer}={}", url(self.members[peer].peer_port)))
            .collect();
        let data = self.folder.path().join(format!("m{member}"));
        // A restarted member reads its identity from its data directory.
        let state = if Path::new(&data).exists() {
            "existing"
        } else {
            "new"
        };
        let mut command = Command::new("etcd");
        command
            .args([
                "--name",
                &format!("m{member}"),
                "--initial-cluster-state",
                state,
            ])
            .arg("--data-dir")
            .arg(data)
            .args(["--initial-cluster", &peers.join(",")])
            .args(["--listen-client-urls", &url(this.client_port)])
            .args(["--advertise-client-urls", &url(this.client_port)])
            .args(["--listen-peer-urls", &url(this.peer_port)])
            .args(["--initial-advertise-peer-urls", &url(this.peer_port)])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        if let Some((heartbeat_ms, election_ms)) = self.timing {
            command
                .args(["--heartbeat-interval", &heartbeat_ms.to_string()])
                .args(["--election-timeout", &election_ms.to_string()]);
        }
        let child = command.spawn().context("failed to start etcd")?;
        *self.child(member) = Some(child);
        Ok(())
    }

    fn child(&self, member: usize) -> MutexGuard<'_, Option<Child>> {
        let process = &self.members[member].process;
        process.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn process(&self, member: usize) -> Option<u32> {
        self.child(member).as_ref().map(Child::id)
    }

    fn kill(&self, member: usize) {
        if let Some(mut child) = self.child(member).take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        (0..self.members.len()).for_each(|member| self.kill(member));
    }
}

impl Store for Etcd {
    async fn write(&self, _client: usize, key: u64) -> Result<()> {
        loop {
            let current = self.shared.current.load(Ordering::Relaxed);
            let channel = self.shared.members[current % 3].channel.clone();
            let put = PutRequest {
                key: key.to_string().into_bytes(),
                value: vec![b'x'; VALUE_BYTES],
            };
            if unary_call(channel, "/etcdserverpb.KV/Put", put)
                .await
                .is_ok()
            {
                return Ok(());
            }
            let next = (current + 1) % 3;
            let _ = self.shared.current.compare_exchange(
                current,
                next,
                Ordering::Relaxed,
                Ordering::Relaxed,
            );
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }

    async fn processes(&self) -> Result<Vec<u32>> {
        let leader = self.leader().await;
        let members = std::iter::once(leader).chain((0..3).filter(|member| *member != leader));
        Ok(members
            .filter_map(|member| self.shared.process(member))
            .collect())
    }

    async fn kill_leader(&self) -> Result<usize> {
        let leader = self.leader().await;
        self.shared.kill(leader);
        Ok(leader)
    }

    async fn restart_member(&self, member: usize) -> Result<()> {
        self.shared.launch(member)?;
        self.wait_until_joined(member).await
    }
}
