//! Start-up of a coordinator, and the duties of the leader.
//!
//! [`start`] opens the log and the stores, creates the local secrets, and serves the APIs and the peer protocol on one
//! port. Architecture invariant: this crate only performs effects. The rules are in the pure crates below it.

pub mod backup;
mod config;
mod error;
pub mod leader;
mod local_tokens;
mod model_versions;

pub use config::{CoordinatorConfig, DEFAULT_LEASE, LEASES};
pub use error::CoordinatorError;

use coordinator_api::server::forwarding::PassingOn;
use coordinator_api::server::{App, Codes, Logins, Parts, Refusals, listener};
use coordinator_api::{found, post_weekly, router};
use coordinator_driver::peers::{PeerMessages, Peers};
use coordinator_driver::{DriverConfig, DriverHandle, DriverThread};
use coordinator_replica::ReplicaConfig;
use coordinator_services::agents::exec::Visits;
use coordinator_services::agents::sessions;
use coordinator_services::blobs::{Blobs, Replication};
use coordinator_services::credentials::encryption::{self, Seal};
use coordinator_services::credentials::member::{self, Member};
use coordinator_services::credentials::run_tokens::RunTokens;
use coordinator_services::credentials::sso::SignOnClient;
use coordinator_services::credentials::token_uses;
use coordinator_services::private_files::{FileError, private_folder};
use coordinator_services::traffic;
use coordinator_tracking::{BlobStore, DiskReserve, Tracking};
pub use coordinator_tracking::{Database, check_dump};
use local_tokens::LocalTokens;
use model_versions::numbering;
pub use platform_transport::Certificate;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::sync::CancellationToken;

/// Open requests may take so long to finish when the process is asked to stop.
const STOP_BOUND: Duration = Duration::from_millis(500);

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
            .map_err(|source| FileError { path, source })
    };
    let (mut peers, mut to_leader) = (None, None);
    if let Some(member) = &member {
        let connector = member.connector().map_err(member_error)?;
        to_leader = Some(connector.clone());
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
    let (driver, thread) =
        tokio::task::spawn_blocking(move || coordinator_driver::start(driver_config))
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
    tracking = tracking.numbered_by(numbering(&driver));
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
    let run_tokens = RunTokens::new(&encryption::material(member.as_deref(), folder)?);
    let hub = sessions::Hub::new(run_tokens.clone());
    let traffic = traffic::Traffic::default();
    let sign_on = Arc::new(SignOnClient::new(seal.clone()));
    let token_uses = token_uses::TokenUses::default();
    let leader = Arc::new(leader::Leader {
        driver: driver.clone(),
        hub: hub.clone(),
        tracking: tracking.clone(),
        traffic: traffic.clone(),
        sign_on: Arc::clone(&sign_on),
        token_uses: token_uses.clone(),
        seal: seal.clone(),
        lease: config.lease,
    });
    let app = App::new(Parts {
        member: member.clone(),
        traffic,
        refusals: Refusals::default(),
        codes: Codes::default(),
        logins: Logins::default(),
        sign_on,
        token_uses,
        visits: Visits::default(),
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
    let passing_on = to_leader.map(|connector| PassingOn::new(driver.clone(), connector));
    let mut router = router(app.clone(), passing_on, coordinator_mlflow::routes());
    let mut tls = None;
    let mut background = JoinSet::new();
    background.spawn(leader::run(leader, shutdown.clone()));
    let stop_repair = shutdown.clone();
    background.spawn(async move {
        stop_repair
            .run_until_cancelled(Box::pin(replication.run()))
            .await;
    });
    let posting = shutdown
        .clone()
        .run_until_cancelled_owned(post_weekly(app.clone()));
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
            found(&app, &member)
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

impl Coordinator {
    /// Reads the replicated state and proposes commands, without going through the API.
    pub fn driver(&self) -> &DriverHandle {
        &self.driver
    }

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
