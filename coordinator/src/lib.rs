//! Coordinator start-up and leader tasks.
//!
//! [`start`] opens the log and the stores, creates the local secrets, and serves the APIs and the peer protocol on one
//! port. Architecture invariant: this crate only performs I/O. The logic is in the pure crates below it.

pub mod backup;
pub mod backup_history;
mod config;
mod database;
mod error;
pub mod leader;
mod local_tokens;
mod model_versions;

pub use config::{CoordinatorConfig, DEFAULT_LEASE, LEASE_RANGE};
pub use error::CoordinatorError;
pub use local_tokens::{ADMIN_TOKEN_FILE, SERVICE_TOKENS};

use coordinator_api::cluster::members::bootstrap;
use coordinator_api::post_weekly;
use coordinator_api::routes::router::router;
use coordinator_api::server::forwarding::Forwarder;
use coordinator_api::server::{
    App, AppState, LoginLimiter, RecentRejections, SessionCodes, listener,
};
use coordinator_driver::peers::{PeerServer, Peers};
use coordinator_driver::{DriverConfig, DriverHandle, DriverThread};
use coordinator_replica::ReplicaConfig;
use coordinator_services::agents::exec::ExecSessions;
use coordinator_services::agents::sessions;
use coordinator_services::archive::Archive;
use coordinator_services::blobs::bucket::BucketSetting;
pub use coordinator_services::blobs::bucket::FilesConfig;
use coordinator_services::blobs::direct::DirectTransfers;
use coordinator_services::blobs::{Blobs, Collector, Replication};
use coordinator_services::credentials::encryption::{self, SecretCipher};
use coordinator_services::credentials::maintenance::maintain;
use coordinator_services::credentials::member::{self, Member};
use coordinator_services::credentials::run_tokens::RunTokens;
use coordinator_services::credentials::sso::SsoClient;
use coordinator_services::credentials::token_uses;
use coordinator_services::datasets::DataResolver;
use coordinator_services::private_files::{FileError, private_folder};
use coordinator_services::provisioners::Provisioners;
use coordinator_services::traffic;
use coordinator_tracking::{BlobStore, DiskReserve};
pub use coordinator_tracking::{Database, check_dump};
use local_tokens::LocalTokens;
use model_versions::version_allocator;
pub use platform_transport::Certificate;
use platform_transport::{EXPIRY_METRIC, expiry_seconds};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::sync::CancellationToken;

/// Time that in-flight requests get to finish at shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum wait for the bucket at start-up. After that, the coordinator starts and keeps trying in the background.
const BUCKET_TIMEOUT: Duration = Duration::from_secs(2);

pub struct Coordinator {
    pub address: SocketAddr,
    /// Local administrator's token. A coordinator that joined with a join token has none.
    pub admin_token: Option<String>,
    /// Token for local agents, in standalone mode.
    pub agent_token: Option<String>,
    /// Token for local gateways, in standalone mode.
    pub gateway_token: Option<String>,
    app: App,
    thread: Option<DriverThread>,
    tasks: JoinSet<()>,
    server: JoinHandle<()>,
    shutdown: CancellationToken,
}

/// Starts a coordinator, and returns once it accepts requests.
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
    // Bind first, so that a port conflict leaves the data folder untouched.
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
    let cipher = SecretCipher::load(member.as_deref(), folder)?;
    let mut driver_config = DriverConfig::new(&raft_folder);
    let disk = Arc::clone(&driver_config.disk);
    let log_floor_bytes = driver_config.min_free_bytes;
    let reserve = |name: &str| {
        let path = folder.join(name);
        DiskReserve::new(&path, &raft_folder, log_floor_bytes)
            .map_err(|source| FileError { path, source })
    };
    let (mut peers, mut leader_connector) = (None, None);
    if let Some(member) = &member {
        let connector = member.connector().map_err(member_error)?;
        leader_connector = Some(connector.clone());
        let to_peers = Peers::new(
            member.info.id,
            connector,
            raft_folder.clone(),
            member.info.coordinators.clone(),
        );
        to_peers.set_moved(member.info.moved.clone());
        driver_config.replica = ReplicaConfig::new(member.info.id);
        driver_config.bootstrap = member.start_mode(folder).map_err(member_error)?;
        driver_config.send = to_peers.sender();
        peers = Some(to_peers);
    }
    let (driver, thread) =
        tokio::task::spawn_blocking(move || coordinator_driver::start(driver_config))
            .await
            .map_err(|error| CoordinatorError::Start(error.to_string()))??;
    let clustered = member.clone().zip(peers.clone());
    if let Some(peers) = &peers {
        peers.attach(driver.clone());
    }
    let is_only_coordinator = member.as_ref().is_none_or(|member| {
        member.info.coordinators.len() <= 1
            && driver.read(|state| state.cluster().coordinators.len() <= 1)
    });
    let mut tracking = database::open(&config, is_only_coordinator).await?;
    let is_sqlite = !tracking.database().is_postgres();
    if member.is_some() && is_sqlite {
        tracing::warn!(
            "the coordinators of this cluster share no database, so each has only the experiments and costs \
             recorded while it was leader; start them all with the same --database"
        );
        tracking = tracking.into_partial();
    }
    if is_sqlite {
        tracking = tracking.with_reserve(reserve("tracking")?);
    }
    tracking = tracking.with_version_allocator(version_allocator(&driver));
    let local_blobs = BlobStore::open(&folder.join("blobs")).await?;
    let local_blobs = local_blobs.with_reserve(reserve("blobs")?);
    let bucket = BucketSetting::new(config.files.clone(), driver.clone());
    let blobs = Blobs::new(local_blobs.clone(), peers, bucket, driver.clone());
    let own_id = member.as_ref().map_or(1, |member| member.info.id);
    let replication = Arc::new(Replication::new(
        own_id,
        blobs.clone(),
        driver.clone(),
        tracking.clone(),
    ));
    let tokens = LocalTokens::load_or_create(&driver, member.as_deref(), &config).await?;
    blobs
        .setting()
        .check_config()
        .map_err(|error| CoordinatorError::Start(error.to_string()))?;
    let run_tokens = RunTokens::new(&encryption::key_material(member.as_deref(), folder)?);
    let agent_sessions = sessions::AgentSessions::new(run_tokens.clone());
    let traffic = traffic::Traffic::default();
    let sso = Arc::new(SsoClient::new(cipher.clone()));
    let token_uses = token_uses::TokenUses::default();
    let collector = Arc::new(Collector::new(
        own_id,
        blobs.clone(),
        driver.clone(),
        tracking.clone(),
        cipher.clone(),
        agent_sessions.clone(),
    ));
    let data = Arc::new(DataResolver::new(
        driver.clone(),
        tracking.clone(),
        blobs.clone(),
        cipher.clone(),
    ));
    let leader = Arc::new(leader::Leader {
        data: Arc::clone(&data),
        collector: Arc::clone(&collector),
        driver: driver.clone(),
        sessions: agent_sessions.clone(),
        tracking: tracking.clone(),
        traffic: traffic.clone(),
        sso: Arc::clone(&sso),
        token_uses: token_uses.clone(),
        cipher: cipher.clone(),
        lease: config.lease,
    });
    let app = App::new(AppState {
        data,
        member: member.clone(),
        traffic,
        recent_rejections: RecentRejections::default(),
        browser_links: SessionCodes::default(),
        session_codes: SessionCodes::default(),
        limit_changes: tokio::sync::Mutex::default(),
        logins: LoginLimiter::default(),
        sso,
        token_uses,
        demo_host: OnceLock::new(),
        provisioners: Provisioners::default(),
        exec_sessions: ExecSessions::default(),
        cipher,
        run_tokens,
        driver: driver.clone(),
        tracking,
        direct: DirectTransfers::new(blobs.clone()),
        blobs,
        replication: Arc::clone(&replication),
        collector,
        agent_sessions,
        lease: config.lease,
        metrics: config.metrics.clone(),
    });
    let forwarder = leader_connector.map(|connector| Forwarder::new(driver.clone(), connector));
    let mut router = router(app.clone(), forwarder, coordinator_mlflow::routes());
    let mut tls = None;
    let mut background = JoinSet::new();
    background.spawn(leader::run(leader, shutdown.clone()));
    let stop_repair = shutdown.clone();
    background.spawn(async move {
        stop_repair
            .run_until_cancelled(Box::pin(replication.run()))
            .await;
    });
    let sweep = shutdown
        .clone()
        .run_until_cancelled_owned(Arc::clone(&app.direct).sweep());
    background.spawn(async move { sweep.await.unwrap_or_default() });
    let expiry = shutdown
        .clone()
        .run_until_cancelled_owned(coordinator_api::expire_deleted(app.clone()));
    background.spawn(async move { expiry.await.unwrap_or_default() });
    let weekly_reports = shutdown
        .clone()
        .run_until_cancelled_owned(post_weekly(app.clone()));
    background.spawn(async move { weekly_reports.await.unwrap_or_default() });
    if let Some((member, peers)) = clustered {
        let messages = PeerServer::service(driver.clone(), local_blobs, raft_folder, disk);
        router = router.route_service("/platform.peer.v1.PeerService/{*method}", messages);
        let acceptor = member
            .acceptor(config.certificate.as_ref())
            .map_err(member_error)?;
        tls = Some(acceptor);
        let public = config.certificate.as_ref();
        if let Some(expiry) = public.and_then(|public| expiry_seconds(&public.chain)) {
            metrics::gauge!(EXPIRY_METRIC, "certificate" => "public").set(expiry);
        }
        // Bootstrap only on the first start: after a restart, this member may be a follower with a stale log.
        if member.is_bootstrap_member() && !member.has_started(folder) {
            bootstrap(&app, &member)
                .await
                .map_err(|error| CoordinatorError::Start(error.body.message))?;
        }
        member.mark_started()?;
        let maintenance = maintain(member, driver.clone(), peers);
        let maintenance = shutdown.clone().run_until_cancelled_owned(maintenance);
        background.spawn(async move { maintenance.await.unwrap_or_default() });
    }
    let _ = tokio::time::timeout(BUCKET_TIMEOUT, Box::pin(app.blobs.setting().poll())).await;
    let server = tokio::spawn(listener::serve(listener, tls, router, shutdown.clone()));
    tracing::info!(%address, "coordinator listening");
    Ok(Coordinator {
        address,
        admin_token: tokens.admin,
        agent_token: tokens.agent,
        gateway_token: tokens.gateway,
        app,
        thread: Some(thread),
        tasks: background,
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

impl Coordinator {
    /// Returns whether this coordinator belongs to a cluster, but uses a local database.
    pub fn has_partial_database(&self) -> bool {
        self.app.tracking.is_partial()
    }

    /// Returns a handle for reading the state and proposing commands without the API.
    pub fn driver(&self) -> &DriverHandle {
        &self.app.driver
    }

    /// Returns access to all runs, archived or not.
    pub fn archive(&self) -> Archive<'_> {
        self.app.archive()
    }

    /// Returns the services behind the API.
    pub fn app(&self) -> &App {
        &self.app
    }

    /// Returns the number of unfinished runs. They continue across a coordinator restart.
    pub fn live_runs(&self) -> usize {
        self.app.driver.read(|state| state.live().len())
    }

    /// Serves until shutdown, waits briefly for in-flight requests, and closes the log.
    pub async fn wait(mut self) -> Result<(), CoordinatorError> {
        self.shutdown.cancelled().await;
        while self.tasks.join_next().await.is_some() {}
        // Abort the server after a timeout. This is the usual case: sessions and watches never end on their own.
        if tokio::time::timeout(SHUTDOWN_TIMEOUT, &mut self.server)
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
