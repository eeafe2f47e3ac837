//! The coordinator's tokio shell around its pure core.
//!
//! [`start`] opens the log and the stores, elects itself, makes the local secrets, starts what a
//! leader does and serves one port. Architecture invariant: nothing here decides; rules live in
//! `coordinator-core`, and this crate only performs effects and converts at the edge.

mod adoption;
mod api;
pub mod backup;
mod blobs;
pub mod calendar;
mod channels;
mod convert_agent;
mod cron;
pub mod driver;
mod leader;
mod listener;
pub mod member;
mod model_numbers;
mod peers;
mod run_tokens;
mod seal;
mod secrets;
mod sessions;
mod sign_on;
pub mod storage;
mod support;
mod token_uses;
mod traffic;
mod visits;

/// How a client reads a period's history, with the conversions that wrote it.
pub mod history {
    pub use crate::api::{array_from_http, read_frame, run_from_http};
}

/// What a leader decides, without the loops that ask for it: the simulator of whole clusters asks by a
/// clock of its own.
pub mod duties {
    pub use crate::convert_agent::report;
    pub use crate::leader::dispatch::{Concerned, changes, everything};
    pub use crate::leader::leases::{LeaseClock, due};
    pub use crate::leader::membership::{Step, next_step};
}

use crate::blobs::{Blobs, Replication};
use crate::driver::{DriverConfig, DriverHandle, DriverThread};
use crate::member::Member;
use crate::peers::{PeerMessages, Peers};
use crate::run_tokens::RunTokens;
use crate::seal::Seal;
pub use api::{LARGEST_BLOB_BYTES, http_reference};
use coordinator_admission::policy::Role;
use coordinator_replica::ReplicaConfig;
use coordinator_tracking::{BlobStore, DiskReserve, Tracking};
pub use coordinator_tracking::{Database, check_dump, check_path};
use metrics_exporter_prometheus::PrometheusHandle;
pub use platform_transport::Certificate;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::net::TcpListener;
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::sync::CancellationToken;

/// Version of this program: decisions say which made them.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Open requests may take so long to finish when the process is asked to stop.
const STOP_BOUND: Duration = Duration::from_millis(500);

/// How a coordinator runs.
#[derive(Debug, Clone)]
pub struct CoordinatorConfig {
    /// Everything it keeps lies beneath.
    pub data_folder: PathBuf,
    /// Where the tracking store stands, when not in an SQLite of its own beneath.
    pub database: Option<Database>,
    /// Where to listen; loopback only, but for a member of a cluster.
    pub listen: SocketAddr,
    /// What browsers are shown by a member of a cluster.
    pub certificate: Option<Certificate>,
    /// Lease granted to agents.
    pub lease: Duration,
    /// User that the local administrator's token speaks for.
    pub local_user: String,
    /// Renders the process's metrics, when it records any.
    pub metrics: Option<PrometheusHandle>,
}

/// Lease granted to agents unless told otherwise: an agent may be unheard for so long before its
/// runs are stopped and started elsewhere.
pub const DEFAULT_LEASE: Duration = Duration::from_secs(30);
/// Leases that may be granted: with less a busy node loses its runs to a hiccup, and with more a dead one
/// keeps them for longer than anybody waits.
pub const LEASES: RangeInclusive<Duration> = Duration::from_secs(2)..=Duration::from_secs(3600);

/// Why a coordinator could not start or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum CoordinatorError {
    /// It would have been reachable from other machines, in clear text.
    #[error(
        "will not listen on {address}: it is not a loopback address, and only a member of a cluster has TLS"
    )]
    NotLoopback {
        /// Asked for.
        address: SocketAddr,
    },
    /// The port is taken, or may not be used.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// Asked for.
        address: SocketAddr,
        /// Why.
        source: std::io::Error,
    },
    /// A file or folder of its own.
    #[error("{}: {source}", path.display())]
    File {
        /// Which.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// The replicated log.
    #[error("the log cannot be opened: {0}")]
    Log(#[from] storage::StoreError),
    /// The tracking store.
    #[error("the tracking store cannot be opened: {0}")]
    Tracking(#[from] coordinator_tracking::TrackingError),
    /// The artifact store.
    #[error("the artifact store cannot be opened: {0}")]
    Blobs(#[from] coordinator_tracking::BlobError),
    /// Its standing in a cluster.
    #[error(transparent)]
    Member(#[from] Box<member::MemberError>),
    /// It could not become ready.
    #[error("the coordinator could not become ready: {0}")]
    Start(String),
}

/// A coordinator that is serving.
pub struct Coordinator {
    /// Where it listens.
    pub address: SocketAddr,
    /// Secret of the local administrator; of a cluster the first coordinator alone keeps one.
    pub admin_token: Option<String>,
    /// Secret with which agents on this machine call, where the coordinator serves alone.
    pub agent_token: Option<String>,
    /// The same for gateways.
    pub gateway_token: Option<String>,
    driver: DriverHandle,
    thread: Option<DriverThread>,
    loops: JoinSet<()>,
    server: JoinHandle<()>,
    shutdown: CancellationToken,
}

/// Starts a coordinator; it answers when this returns.
pub async fn start(
    config: CoordinatorConfig,
    shutdown: CancellationToken,
) -> Result<Coordinator, CoordinatorError> {
    let member = load_member(&config.data_folder).await?;
    if member.is_none() && !config.listen.ip().is_loopback() {
        return Err(CoordinatorError::NotLoopback {
            address: config.listen,
        });
    }
    // The port first: when it is taken, nothing else has been touched.
    let listener =
        TcpListener::bind(config.listen)
            .await
            .map_err(|source| CoordinatorError::Listen {
                address: config.listen,
                source,
            })?;
    let address = listener
        .local_addr()
        .map_err(|source| CoordinatorError::Listen {
            address: config.listen,
            source,
        })?;
    let folder = &config.data_folder;
    private_folder(folder)?;
    let raft_folder = folder.join("raft");
    let seal = Seal::of(member.as_deref(), folder)?;
    let mut driver_config = DriverConfig::new(&raft_folder);
    let disk = Arc::clone(&driver_config.disk);
    let log_floor_bytes = driver_config.free_floor_bytes;
    let reserve = |name: &str| {
        let path = folder.join(name);
        DiskReserve::new(&path, &raft_folder, log_floor_bytes)
            .map_err(|source| CoordinatorError::File { path, source })
    };
    let (mut peers, mut passing_on) = (None, None);
    if let Some(member) = &member {
        let connector = member.connector().map_err(member_error)?;
        passing_on = Some(api::PassingOn::new(connector.clone()));
        let to_peers = Peers::new(
            member.card.id,
            connector,
            raft_folder.clone(),
            member.card.coordinators.clone(),
        );
        driver_config.replica = ReplicaConfig::new(member.card.id);
        driver_config.beginning = member.beginning(folder).map_err(member_error)?;
        driver_config.send = to_peers.sender();
        peers = Some(to_peers);
    }
    let (driver, thread) = tokio::task::spawn_blocking(move || driver::start(driver_config))
        .await
        .map_err(|error| CoordinatorError::Start(error.to_string()))??;
    if let Some(peers) = &peers {
        peers.begin(driver.clone());
    }
    let own = Database::sqlite(&folder.join("tracking"));
    let mut tracking = Tracking::open(config.database.as_ref().unwrap_or(&own)).await?;
    if member.is_some() && config.database.is_none() {
        tracing::warn!(
            "the coordinators of this cluster share no database: each keeps the experiments and books of \
             the time in which it leads; start each with --database"
        );
        tracking = tracking.keeping_a_part();
    }
    if config.database.is_none() {
        tracking = tracking.with_reserve(reserve("tracking")?);
    }
    tracking = tracking.numbered_by(model_numbers::numbering(&driver));
    let local_blobs = BlobStore::open(&folder.join("blobs")).await?;
    let local_blobs = local_blobs.with_reserve(reserve("blobs")?);
    let blobs = Blobs::new(local_blobs.clone(), peers);
    let own_id = member.as_ref().map_or(1, |member| member.card.id);
    let replication = Arc::new(Replication::new(
        own_id,
        blobs.clone(),
        driver.clone(),
        tracking.clone(),
    ));
    let tokens = LocalTokens::of(&driver, member.as_deref(), &config).await?;
    let run_tokens = RunTokens::new(&seal::material(member.as_deref(), folder)?);
    let hub = sessions::Hub::new(run_tokens.clone());
    let traffic = traffic::Traffic::default();
    let sign_on = Arc::new(sign_on::SignOnClient::new(seal.clone()));
    let token_uses = token_uses::TokenUses::default();
    let loops = leader::run(
        driver.clone(),
        hub.clone(),
        tracking.clone(),
        traffic.clone(),
        leader::Access {
            sign_on: Arc::clone(&sign_on),
            token_uses: token_uses.clone(),
            seal: seal.clone(),
        },
        config.lease,
        shutdown.clone(),
    );
    let app = api::App::new(api::Parts {
        member: member.clone(),
        passing_on,
        traffic,
        refusals: api::Refusals::default(),
        codes: api::Codes::default(),
        logins: api::Logins::default(),
        sign_on,
        token_uses,
        visits: visits::Visits::default(),
        seal,
        run_tokens,
        driver: driver.clone(),
        tracking,
        blobs,
        replication: Arc::clone(&replication),
        hub,
        lease: config.lease,
        metrics: config.metrics.clone(),
    });
    let mut router = api::router(app.clone());
    let mut tls = None;
    let mut background = JoinSet::new();
    background.spawn(loops);
    let stop_repair = shutdown.clone();
    background.spawn(async move {
        stop_repair
            .run_until_cancelled(Box::pin(replication.run()))
            .await;
    });
    let posting = shutdown
        .clone()
        .run_until_cancelled_owned(api::post_weekly(app.clone()));
    background.spawn(async move { posting.await.unwrap_or_default() });
    if let Some(member) = member {
        let messages = PeerMessages::service(driver.clone(), local_blobs, raft_folder, disk);
        router = router.route_service("/platform.peer.v1.PeerService/{*method}", messages);
        let acceptor = member
            .acceptor(config.certificate.as_ref())
            .map_err(member_error)?;
        tls = Some(acceptor);
        // Later it need not lead, nor know yet all that was agreed on.
        if member.is_founder() && !member.has_begun(folder) {
            api::found(&app, &member)
                .await
                .map_err(|error| CoordinatorError::Start(error.body.message))?;
        }
        member.note_begun(folder).map_err(member_error)?;
        let (standing, stops) = (driver.clone(), shutdown.clone());
        background.spawn(async move { member::keep(member, standing, stops).await });
    }
    let server = tokio::spawn(listener::serve(listener, tls, router, shutdown.clone()));
    tracing::info!(%address, "the coordinator serves");
    Ok(Coordinator {
        address,
        admin_token: tokens.admin,
        agent_token: tokens.agent,
        gateway_token: tokens.gateway,
        driver,
        thread: Some(thread),
        loops: background,
        server,
        shutdown,
    })
}

async fn load_member(data_folder: &Path) -> Result<Option<Arc<Member>>, CoordinatorError> {
    let folder = data_folder.to_owned();
    let loaded = tokio::task::spawn_blocking(move || Member::load(&folder))
        .await
        .map_err(|error| CoordinatorError::Start(error.to_string()))?;
    Ok(loaded.map_err(member_error)?.map(Arc::new))
}

fn member_error(error: impl Into<member::MemberError>) -> CoordinatorError {
    CoordinatorError::Member(Box::new(error.into()))
}

/// Secrets kept in files of this machine.
struct LocalTokens {
    admin: Option<String>,
    agent: Option<String>,
    gateway: Option<String>,
}

impl LocalTokens {
    /// A coordinator alone has both. Of a cluster the first has the administrator's, made when it
    /// begins: later it may not lead, and only reads it.
    async fn of(
        driver: &DriverHandle,
        member: Option<&Member>,
        config: &CoordinatorConfig,
    ) -> Result<Self, CoordinatorError> {
        let folder = &config.data_folder;
        let path = folder.join("admin.token");
        if member.is_some_and(|member| !member.is_founder() || member.has_begun(folder)) {
            let kept = std::fs::read_to_string(&path).ok();
            let admin = kept.map(|secret| secret.trim().to_owned());
            return Ok(Self {
                admin,
                agent: None,
                gateway: None,
            });
        }
        let user = &config.local_user;
        let admin = secrets::ensure_local_token(driver, &path, user, Role::PlatformAdmin).await?;
        if member.is_some() {
            return Ok(Self {
                admin: Some(admin),
                agent: None,
                gateway: None,
            });
        }
        let path = folder.join("agent.token");
        let agent = secrets::ensure_local_token(driver, &path, "agent", Role::Agent).await?;
        let path = folder.join("gateway.token");
        let gateway = secrets::ensure_local_token(driver, &path, "gateway", Role::Gateway).await?;
        Ok(Self {
            admin: Some(admin),
            agent: Some(agent),
            gateway: Some(gateway),
        })
    }
}

impl Coordinator {
    /// Runs that have not ended: they go on when this process stops, and are adopted by the next.
    pub fn live_runs(&self) -> usize {
        self.driver.read(|state| state.live().len())
    }

    /// Serves until `shutdown`, then lets open requests finish within a bound and closes the log.
    pub async fn wait(mut self) -> Result<(), CoordinatorError> {
        self.shutdown.cancelled().await;
        while self.loops.join_next().await.is_some() {}
        // Sessions and watches never end by themselves, so the bound is the rule, not the exception.
        if tokio::time::timeout(STOP_BOUND, &mut self.server)
            .await
            .is_err()
        {
            self.server.abort();
        }
        let thread = self.thread.take();
        tokio::task::spawn_blocking(move || drop(thread))
            .await
            .map_err(|error| CoordinatorError::Start(error.to_string()))
    }
}

/// Microseconds since the Unix epoch. What goes into the log is stamped by the driver, which never lets
/// it go back.
pub(crate) fn now_us() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| {
            u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
        })
}

fn private_folder(folder: &Path) -> Result<(), CoordinatorError> {
    use std::os::unix::fs::DirBuilderExt as _;
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(folder)
        .map_err(|source| CoordinatorError::File {
            path: folder.to_owned(),
            source,
        })
}
