//! Measures the lease renewal rate, its cost to the leader, and whether a failover marks any live agent as lost.
//!
//! Usage: `heartbeats [AGENTS]` (default: three sizes). Each agent has its own certificate and connection and sends one
//! heartbeat per second. The nodes have no devices, so that only heartbeats are measured.

use anyhow::{Context as _, Result, ensure};
use futures::StreamExt as _;
use platform_benches::{cpu_seconds, print};
use platform_e2e::Cluster;
use platform_proto::AGENT_PROTOCOL_VERSION;
use platform_proto::agent::agent_service_client::AgentServiceClient;
use platform_proto::agent::{
    AgentMessage, Heartbeat, Hello, agent_message, coordinator_message::Message as Down,
};
use platform_transport::{
    Connector, Identity, JoinToken, SERVER_NAME, client_config, connector, join,
};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Endpoint;

const AGENTS: [usize; 3] = [200, 1_000, 2_000];
const STEADY_DURATION: Duration = Duration::from_secs(30);
/// Time for a new leader to find all expired leases: the 30 s lease, a safety margin and one scan for expiry.
const AFTER_FAILOVER: Duration = Duration::from_secs(45);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Number of nodes that join the cluster at once. Each join writes two Raft log entries.
const JOIN_CONCURRENCY: usize = 64;

#[derive(Default)]
struct RenewalStats {
    renewals: AtomicU64,
    /// Longest time that any agent went without a lease renewal.
    longest_gap_ms: AtomicU64,
    sessions: AtomicU64,
    stop: AtomicBool,
}

#[tokio::main]
async fn main() -> Result<()> {
    if let Some(agents) = std::env::args().nth(1) {
        return measure(agents.parse()?).await;
    }
    for agents in AGENTS {
        measure(agents).await?;
    }
    Ok(())
}

async fn measure(agents: usize) -> Result<()> {
    let mut cluster = tokio::task::spawn_blocking(|| Cluster::start(3)).await?;
    let addresses: Vec<http::Uri> = cluster
        .urls()
        .split(',')
        .map(str::parse)
        .collect::<Result<_, _>>()?;
    let client: Value =
        serde_json::from_slice(&std::fs::read(cluster.home().join("client.json"))?)?;
    let stats = Arc::new(RenewalStats::default());
    let joined = Instant::now();
    let joining = futures::stream::iter(0..agents).map(|number| {
        let (client, addresses) = (client.clone(), addresses.clone());
        async move {
            let name = format!("node-{number}");
            let connector = join_node(&client, &addresses, &name).await?;
            anyhow::Ok((name, connector))
        }
    });
    let mut joining = joining.buffer_unordered(JOIN_CONCURRENCY);
    let mut sessions = tokio::task::JoinSet::new();
    while let Some(agent) = joining.next().await {
        let (name, connector) = agent?;
        let stats = Arc::clone(&stats);
        sessions.spawn(async move { run_agent(&name, connector, &stats).await });
    }
    let joined = joined.elapsed();
    while stats.sessions.load(Ordering::Relaxed) < agents as u64 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }

    let leader = cluster.leader();
    let process = cluster.pid(leader).context("no leader")?;
    stats.longest_gap_ms.store(0, Ordering::Relaxed);
    let (renewed, cpu_before) = (
        stats.renewals.load(Ordering::Relaxed),
        cpu_seconds(process)?,
    );
    let started = Instant::now();
    tokio::time::sleep(STEADY_DURATION).await;
    let elapsed = started.elapsed().as_secs_f64();
    let cpu_percent = (cpu_seconds(process)? - cpu_before) / elapsed * 100.0;
    let renewals = (stats.renewals.load(Ordering::Relaxed) - renewed) as f64 / elapsed;
    let steady_gap_ms = stats.longest_gap_ms.load(Ordering::Relaxed);
    let memory_mib = memory_mib(process)?;

    cluster.kill(leader);
    tokio::time::sleep(AFTER_FAILOVER).await;
    let nodes = cluster.cli(&["nodes", "list", "--json"]).json();
    let nodes = nodes["nodes"].as_array().context("no nodes")?;
    let lost = nodes.iter().filter(|node| node["state"] == "lost").count();
    ensure!(
        nodes.len() == agents,
        "found {} nodes, expected {agents}",
        nodes.len()
    );
    stats.stop.store(true, Ordering::Relaxed);
    print(
        "heartbeats",
        renewals,
        "leases renewed/s",
        "one a second for each agent, none lost",
        json!({
            "agents": agents,
            "joined_in_s": joined.as_secs_f64(),
            "longest_without_renewal_ms": steady_gap_ms,
            "leader_cpu_percent_of_a_core": cpu_percent,
            "leader_memory_mib": memory_mib,
            "longest_without_renewal_over_a_failover_ms": stats.longest_gap_ms.load(Ordering::Relaxed),
            "believed_dead_after_a_failover": lost,
        }),
    );
    Ok(())
}

/// Joins the cluster as `node` with a new join token. Returns a connector with the node's certificate.
async fn join_node(client: &Value, addresses: &[http::Uri], node: &str) -> Result<Connector> {
    let address = addresses[0].authority().context("no address")?.to_string();
    let ca_pem = client["authority"].as_str();
    let trust = connector(platform_transport::anonymous_client_config(ca_pem)?);
    let token = client["token"].as_str().context("no token")?;
    let body = json!({"role": "agent", "node": node});
    let request = http::Request::post(format!("https://{address}/v1/cluster/tokens"))
        .header("authorization", format!("Bearer {token}"))
        .header("content-type", "application/json")
        .body(http_body_util::Full::new(bytes::Bytes::from(
            serde_json::to_vec(&body)?,
        )))?;
    let http = hyper_util::client::legacy::Client::builder(hyper_util::rt::TokioExecutor::new());
    let response = http.build(trust).request(request).await?;
    let body = http_body_util::BodyExt::collect(response.into_body())
        .await?
        .to_bytes();
    let created: Value = serde_json::from_slice(&body)?;
    let token = created["token"]
        .as_str()
        .with_context(|| format!("no token in {created}"))?;
    let token: JoinToken = token
        .parse()
        .map_err(|()| anyhow::anyhow!("invalid join token"))?;
    let (key, response) = join(&address, &token, None, None, 1).await?;
    let identity = Identity::new(&response.authority, &response.certificate, &key)?;
    Ok(connector(client_config(&identity)?).with_addresses(addresses.to_vec()))
}

/// Simulates an agent that sends one heartbeat per second and reconnects when its session ends.
async fn run_agent(node: &str, connector: Connector, stats: &RenewalStats) {
    let Ok(endpoint) = Endpoint::from_shared(format!("https://{SERVER_NAME}")) else {
        return;
    };
    let channel = endpoint
        .http2_keep_alive_interval(Duration::from_secs(5))
        .keep_alive_timeout(Duration::from_secs(5))
        .connect_with_connector_lazy(connector);
    let mut renewed = Instant::now();
    while !stats.stop.load(Ordering::Relaxed) {
        let _ = session(
            node,
            AgentServiceClient::new(channel.clone()),
            stats,
            &mut renewed,
        )
        .await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn session(
    node: &str,
    mut client: AgentServiceClient<tonic::transport::Channel>,
    stats: &RenewalStats,
    renewed: &mut Instant,
) -> Result<()> {
    let (outbound, stream) = mpsc::channel(4);
    let hello = Hello {
        node: node.to_owned(),
        pool: "default".to_owned(),
        boot_id: "boot".to_owned(),
        agent_version: "0.1.0".to_owned(),
        protocol_version: AGENT_PROTOCOL_VERSION,
        ..Hello::default()
    };
    let wrap = |message| AgentMessage {
        message: Some(message),
    };
    outbound
        .send(wrap(agent_message::Message::Hello(hello)))
        .await?;
    let mut inbound = client
        .session(ReceiverStream::new(stream))
        .await?
        .into_inner();
    stats.sessions.fetch_add(1, Ordering::Relaxed);
    let mut beats = tokio::time::interval(HEARTBEAT_INTERVAL);
    beats.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = beats.tick() => {
                let beat = Heartbeat { sent_boottime_us: 1 };
                outbound.send(wrap(agent_message::Message::Heartbeat(beat))).await?;
            }
            message = inbound.message() => {
                if let Some(Down::LeaseRenewed(_)) = message?.context("session closed")?.message {
                    let gap_ms = u64::try_from(renewed.elapsed().as_millis())?;
                    stats.longest_gap_ms.fetch_max(gap_ms, Ordering::Relaxed);
                    stats.renewals.fetch_add(1, Ordering::Relaxed);
                    *renewed = Instant::now();
                }
            }
        }
    }
}

fn memory_mib(process: u32) -> Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{process}/status"))?;
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))
        .context("no VmRSS")?;
    let kib: f64 = line.trim().trim_end_matches(" kB").parse()?;
    Ok(kib / 1024.0)
}
