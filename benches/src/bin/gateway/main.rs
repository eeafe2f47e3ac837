//! Compares the gateway with nginx as a proxy to the same stub replica on a Unix socket.
//!
//! The binary re-executes itself to run the replica and the gateway in separate processes. It prints one line per entry
//! of [`LOADS`]. Ratios are medians over rounds that measure both proxies back to back.

mod http2;
mod load;
mod peer;

use anyhow::{Context as _, Result};
use gateway::{Certificate, GatewayConfig};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use load::{Load, Protocol};
use peer::Nginx;
use platform_benches::{cpu_seconds, percentile_ms, print};
use platform_proto::http::{ModelRoute, ReplicaRoute, RouteTable, VersionRoute, Whoami};
use platform_transport::{CertificateAuthority, SigningRequest};
use serde::Serialize;
use serde_json::{Value, json};
use std::convert::Infallible;
use std::fs;
use std::io::BufRead as _;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, SystemTime};
use tokio::net::TcpListener;

const ROUNDS: usize = 7;
const ROUND: Duration = Duration::from_millis(800);
const WARM_UP: Duration = Duration::from_millis(200);

const LOADS: [Load; 6] = [
    saturating(Protocol::Plain, 4),
    saturating(Protocol::Plain, 32),
    saturating(Protocol::Plain, 256),
    saturating(Protocol::Tls, 32),
    saturating(Protocol::Http2, 32),
    // 4,000 requests per second, which leaves the CPUs idle between requests.
    Load {
        interval: Some(Duration::from_millis(8)),
        ..saturating(Protocol::Plain, 32)
    },
];

const fn saturating(protocol: Protocol, callers: usize) -> Load {
    Load {
        protocol,
        callers,
        interval: None,
    }
}

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?;
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["replica", socket] => runtime.block_on(load::replica(Path::new(socket))),
        ["gateway", coordinator] => runtime.block_on(serve(coordinator, None)),
        ["gateway", coordinator, folder] => {
            let certificate = Certificate {
                chain: fs::read_to_string(Path::new(folder).join("chain.pem"))?,
                key: fs::read_to_string(Path::new(folder).join("key.pem"))?,
            };
            runtime.block_on(serve(coordinator, Some(certificate)))
        }
        _ => runtime.block_on(compare()),
    }
}

async fn serve(coordinator: &str, certificate: Option<Certificate>) -> Result<()> {
    let address = "127.0.0.1:0".parse()?;
    let config = GatewayConfig {
        certificate,
        ..GatewayConfig::new(address, coordinator.to_owned(), "gateway".to_owned())
    };
    let gateway = gateway::start(config, Default::default()).await?;
    println!("{}", gateway.address);
    gateway.wait().await;
    Ok(())
}

/// A child process that is killed on drop.
struct ChildGuard(Child);

impl ChildGuard {
    /// Spawns the process and waits for its first output line, which signals readiness and is returned.
    fn start(arguments: &[&str]) -> Result<(Self, String)> {
        let mut command = Command::new(std::env::current_exe()?);
        let child = command.args(arguments).stdout(Stdio::piped()).spawn()?;
        let mut guard = Self(child);
        let mut line = String::new();
        let stdout = guard.0.stdout.take().context("no output")?;
        std::io::BufReader::new(stdout).read_line(&mut line)?;
        Ok((guard, line.trim().to_owned()))
    }
}

impl Drop for ChildGuard {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

async fn compare() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let folder = folder.path();
    let text = |path: &Path| {
        path.to_str()
            .map(str::to_owned)
            .context("path is not valid UTF-8")
    };
    let socket = folder.join("replica");
    let ca = write_certificate(folder)?;
    let (_replica, _) = ChildGuard::start(&["replica", &text(&socket)?])?;
    let coordinator = coordinator(&socket).await?;
    let plain = ChildGuard::start(&["gateway", &coordinator])?;
    let tls = ChildGuard::start(&["gateway", &coordinator, &text(folder)?])?;
    let Some(nginx) = Nginx::start(folder, &socket)? else {
        return Ok(());
    };
    for load in LOADS {
        let ((gateway, address), nginx_address) = match load.protocol {
            Protocol::Plain => (&plain, nginx.plain),
            Protocol::Tls | Protocol::Http2 => (&tls, nginx.tls),
        };
        let mut proxies = [
            ProxyUnderTest::new(address.parse()?, vec![gateway.0.id()]),
            ProxyUnderTest::new(nginx_address, nginx.worker_pids()?),
        ];
        for proxy in &proxies {
            // Warm up the upstream connections, caches and token lookup of both proxies.
            let streams = load.connect(proxy.address, &ca).await?;
            load.run(streams, WARM_UP).await?;
        }
        for _ in 0..ROUNDS {
            for proxy in &mut proxies {
                proxy.round(load, &ca).await?;
            }
        }
        report(load, &proxies)?;
    }
    Ok(())
}

/// Writes `chain.pem` and `key.pem` for both proxies. Returns the CA certificate.
fn write_certificate(folder: &Path) -> Result<String> {
    let now = SystemTime::now();
    let (ca, request) = (CertificateAuthority::new(now)?, SigningRequest::new()?);
    let subject = "platform://coordinator/1/bench"
        .parse()
        .ok()
        .context("invalid certificate subject")?;
    let chain = ca.issue(&request.request_pem, &subject, &[], now)?;
    fs::write(folder.join("chain.pem"), chain)?;
    fs::write(folder.join("key.pem"), request.key_pem)?;
    Ok(ca.certificate_pem().to_owned())
}

fn report(load: Load, [gateway, nginx]: &[ProxyUnderTest; 2]) -> Result<()> {
    let ratio = |figure: fn(&Round) -> f64| {
        let ratios = gateway.rounds.iter().zip(&nginx.rounds);
        median(ratios.map(|(gateway, nginx)| figure(gateway) / figure(nginx)))
    };
    let p99_ratio = ratio(|round| round.p99_ms);
    let (value, unit, target) = match load.interval {
        None => (
            ratio(|round| round.per_second),
            "times the requests/s of nginx",
            "at least 0.95, and p99 no worse",
        ),
        Some(_) => (
            p99_ratio,
            "times the p99 of nginx at a steady rate",
            "at most 1",
        ),
    };
    let details = json!({
        "protocol": load.protocol,
        "callers": load.callers,
        "p99_ratio": p99_ratio,
        "processor_time_ratio": ratio(|round| round.cpu_us),
        "gateway": gateway.summary(),
        "nginx": nginx.summary(),
        "load_average": fs::read_to_string("/proc/loadavg")?.split(' ').next(),
    });
    print("gateway", value, unit, target, details);
    Ok(())
}

struct ProxyUnderTest {
    address: SocketAddr,
    processes: Vec<u32>,
    rounds: Vec<Round>,
}

struct Round {
    per_second: f64,
    /// CPU time of the proxy per request.
    cpu_us: f64,
    p50_ms: f64,
    p99_ms: f64,
}

impl ProxyUnderTest {
    fn new(address: SocketAddr, processes: Vec<u32>) -> Self {
        Self {
            address,
            processes,
            rounds: Vec::new(),
        }
    }

    fn processor_seconds(&self) -> Result<f64> {
        self.processes
            .iter()
            .map(|process| cpu_seconds(*process))
            .sum()
    }

    async fn round(&mut self, load: Load, ca: &str) -> Result<()> {
        // Connect before measuring, to exclude the handshakes.
        let streams = load.connect(self.address, ca).await?;
        let before = self.processor_seconds()?;
        let result = load.run(streams, ROUND).await?;
        let processor = self.processor_seconds()? - before;
        let requests = result.times.len() as f64;
        self.rounds.push(Round {
            per_second: requests / result.elapsed.as_secs_f64(),
            cpu_us: processor * 1e6 / requests,
            p50_ms: percentile_ms(&result.times, 0.5),
            p99_ms: percentile_ms(&result.times, 0.99),
        });
        Ok(())
    }

    fn summary(&self) -> Value {
        let figure = |figure: fn(&Round) -> f64| {
            let value = median(self.rounds.iter().map(figure));
            (value * 1000.0).round() / 1000.0
        };
        json!({
            "requests_per_second": figure(|round| round.per_second),
            "processor_us_a_request": figure(|round| round.cpu_us),
            "p50_ms": figure(|round| round.p50_ms),
            "p99_ms": figure(|round| round.p99_ms),
        })
    }
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

/// Starts a stub coordinator that advertises one replica and accepts every token.
async fn coordinator(socket: &Path) -> Result<String> {
    let table = RouteTable {
        workspaces: Vec::new(),
        index: 1,
        models: vec![ModelRoute {
            token_limits: Default::default(),
            model: "tiny".to_owned(),
            tenant: "research".to_owned(),
            versions: vec![VersionRoute {
                version: 1,
                weight_percent: 100,
                canary: false,
                stateful: false,
                shadow_percent: 0,
                replicas: vec![ReplicaRoute {
                    id: "run-1-1-0".to_owned(),
                    endpoint: format!("unix:{}", socket.display()),
                }],
                ..VersionRoute::default()
            }],
        }],
    };
    let whoami = Whoami {
        memberships: Vec::new(),
        user: "ana".to_owned(),
        tenant: "research".to_owned(),
        role: "member".to_owned(),
        token: "tok-1".to_owned(),
        server_version: "0".to_owned(),
        simulated: false,
        currency: "EUR".to_owned(),
        tenants: None,
        sample_data: false,
    };
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", listener.local_addr()?);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (table, whoami) = (table.clone(), whoami.clone());
            let service = service_fn(move |request: http::Request<hyper::body::Incoming>| {
                let (table, whoami) = (table.clone(), whoami.clone());
                async move {
                    Ok::<_, Infallible>(match (request.uri().path(), request.uri().query()) {
                        // The routes never change, so a long poll never returns.
                        ("/v1/routes", Some(_)) => std::future::pending().await,
                        ("/v1/routes", None) => document(&table),
                        ("/v1/whoami", _) => document(&whoami),
                        _ => document(&()),
                    })
                }
            });
            let connection = hyper::server::conn::http1::Builder::new();
            tokio::spawn(connection.serve_connection(TokioIo::new(stream), service));
        }
    });
    Ok(url)
}

fn document(document: &impl Serialize) -> http::Response<http_body_util::Full<bytes::Bytes>> {
    http::Response::new(serde_json::to_vec(document).unwrap_or_default().into())
}
