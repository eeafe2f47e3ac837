//! Starts the parts of an agent in their order, and runs them until the agent is to stop.

use crate::checkpoints::SnapshotCache;
use crate::config::{AgentConfig, AgentError, MetricsEndpoint, Standing};
use crate::critical_task::vital;
use crate::launcher::{self, Word};
use crate::membership::agent_key;
use crate::process::launcher_client::ProcessSettings;
use crate::process::{Account, Environments, ProcessRuntime};
use crate::serving::listener::Door;
use crate::session::transfer::Transfer;
use crate::supervisor::event::Event;
use crate::supervisor::state::{Parts, Supervisor};
use crate::{relay, sdk, session};
use agent_docker::{DockerRuntime, ImageSettings};
use agent_host::file_lock::FileLock;
use agent_host::info::{self, Host};
use agent_runtime::api::ApiSocket;
use agent_runtime::attempt::records;
use agent_runtime::cache::blobs::BlobCache;
use agent_runtime::mps::Mps;
use agent_runtime::{NodeContext, Runtime};
use agent_telemetry::prometheus::{self, Board};
use agent_telemetry::{Telemetry, await_devices, open};
use std::fs::{self, File, Permissions};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// Networks that come late mostly come soon, and each start costs a new session.
const ASK_FOR_ADDRESS_AFTER: Duration = Duration::from_secs(5);
/// A container engine that is not back by then, after an upgrade for instance, may never be.
const ENGINE_WITHIN: Duration = Duration::from_secs(120);

/// Runs an agent until `shutdown`. Its workloads go on, and the next agent in the same folder adopts them.
pub async fn run(config: AgentConfig, shutdown: CancellationToken) -> Result<(), AgentError> {
    let (config, _lock) = take_folder(config)?;
    let folder = &config.data_folder;
    if let Standing::Certificate(member) = &config.standing {
        let (member, stops) = (Arc::clone(member), shutdown.clone());
        tokio::spawn(async move { member.keep(stops).await });
    }
    let (events, event_queue) = mpsc::unbounded_channel();
    let (runtime_events, runtime_queue) = mpsc::unbounded_channel();
    let transfer = Transfer::new(&config)?;
    let blobs = folder.join("blobs");
    let source = Arc::new(transfer.clone());
    let blobs =
        BlobCache::open(blobs.clone(), config.blob_limit_bytes, source).map_err(storage(&blobs))?;
    let sdk = folder.join("sdk");
    let sdk = sdk::unpack(&sdk).map_err(storage(&sdk))?;
    let (telemetry, host) = look_at_machine(&config).await?;
    let mps = config.mps.then(|| mps_of(folder, &*telemetry));
    let addresses = Addresses::find(&config).await;
    let _looking_for_address = match addresses.reached_at {
        Some(_) => None,
        None => start_anew_once_reached(&config),
    };
    let context = Arc::new(NodeContext {
        events: runtime_events.clone(),
        blobs: Arc::new(blobs),
        sdk,
        node: config.node.clone(),
        address: addresses.of_gangs(),
        link: addresses.of_gangs().and_then(info::link_of),
        devices: real_devices(&*telemetry),
        cuda_indices: telemetry.cuda_indices(),
        binds: config.binds.clone(),
        mps: mps.clone(),
        secrets: Some(Arc::new(transfer.clone())),
        api: api_socket(&config),
    });
    let word = Arc::new(Word::default());
    let process = process_runtime(&config, &context, &word)?;
    let mut runtimes: Vec<Arc<dyn Runtime>> = vec![process];
    let images = config.containers.then(|| ImageSettings {
        registry: config.registry.clone(),
        limit: config.environment_limit,
        logins: agent_docker::login_file(),
    });
    let mut engine_to_come = None;
    if let Some(images) = images {
        match DockerRuntime::connect(Arc::clone(&context), folder, images.clone()).await {
            Ok(docker) => runtimes.push(docker),
            Err(why) => {
                tracing::info!(%why, "no container runtime on this node yet");
                engine_to_come = Some(images);
            }
        }
    }
    let (relay, relay_queue) = mpsc::unbounded_channel();
    let relaying = relay::run(transfer.clone(), relay_queue, events.clone());
    let relaying = tokio::spawn(vital("relay", relaying));
    let snapshots = SnapshotCache::new(folder);
    snapshots.clear().map_err(storage(folder))?;
    let sweeping = snapshots.sweep_periodically();
    tokio::spawn(shutdown.clone().run_until_cancelled_owned(sweeping));
    let way = session::connect(&config)?;
    let door = open_door(&config, addresses.own, transfer.clone()).await;
    let serve_address = door.as_ref().map(Door::address);
    let door = door.map(|door| tokio::spawn(door.serve(shutdown.clone())));
    let (board, _serving_metrics) = config.metrics.map(serve_metrics).unzip();
    let supervisor = Supervisor::open(Parts {
        config: Arc::clone(&config),
        host,
        runtimes,
        telemetry,
        relay,
        transfer,
        events: events.clone(),
        runtime_events,
        address: addresses.reached_at,
        serve_address,
        word,
        mps,
        board,
    })
    .await?;
    // Only now: the supervisor has found out without the engine what there is in containers.
    let _looking_for_engine = engine_to_come.map(|images| {
        let looking = look_for_engine(Arc::clone(&config), context, images, events.clone());
        AbortOnDropHandle::new(tokio::spawn(looking))
    });
    let session = tokio::spawn(vital("session", session::run(way, events)));
    // The supervisor renews the lease while the last requests finish, so the next agent has all of it to start.
    let drained = CancellationToken::new();
    let supervising = supervisor.run(event_queue, runtime_queue, drained.clone());
    let _draining = AbortOnDropHandle::new(tokio::spawn(async move {
        shutdown.cancelled().await;
        if let Some(door) = door {
            // It has a timeout of its own.
            let _ = door.await;
        }
        drained.cancel();
    }));
    vital("supervisor", supervising).await;
    session.abort();
    relaying.abort();
    Ok(())
}

fn storage(path: &Path) -> impl FnOnce(io::Error) -> AgentError {
    let path = path.to_owned();
    move |error| AgentError::Storage { path, error }
}

/// Makes the agent's folder and takes it for this process, for as long as the returned lock lives. The settings then
/// name the folder in full and have the agent's own key.
fn take_folder(config: AgentConfig) -> Result<(Arc<AgentConfig>, FileLock), AgentError> {
    let folder = &config.data_folder;
    fs::create_dir_all(folder).map_err(storage(folder))?;
    // Canonical, because workloads see these paths from other folders.
    let folder = folder.canonicalize().map_err(storage(folder))?;
    // Logs and packages are other people's: only this user may look into it.
    fs::set_permissions(&folder, Permissions::from_mode(0o700)).map_err(storage(&folder))?;
    let lock = lock(&folder)?;
    let own_key = match (&config.standing, &config.coordinator_within) {
        (Standing::Token(token), Some(_)) => agent_key::of_token(token),
        _ => agent_key::load(&folder).map_err(storage(&folder))?,
    };
    let config = AgentConfig {
        data_folder: folder,
        own_key,
        ..config
    };
    Ok((Arc::new(config), lock))
}

fn lock(folder: &Path) -> Result<FileLock, AgentError> {
    let path = folder.join(launcher::AGENTS_LOCK);
    let file = File::create(&path).map_err(storage(&path))?;
    let lock = FileLock::take_over(&file).map_err(storage(&path))?;
    lock.ok_or_else(|| AgentError::InUse(folder.to_owned()))
}

/// What this machine is, and its devices.
async fn look_at_machine(
    config: &Arc<AgentConfig>,
) -> Result<(Arc<dyn Telemetry>, Host), AgentError> {
    let settings = Arc::clone(config);
    let looked = tokio::task::spawn_blocking(move || {
        let AgentConfig {
            devices,
            node,
            data_folder,
            ..
        } = &*settings;
        (open(devices, node, data_folder, true), info::look())
    });
    let looked = looked.await.map_err(io::Error::other);
    let (telemetry, host) = looked.map_err(storage(&config.data_folder))?;
    if let Some(start_anew) = config.start_anew {
        await_devices(&telemetry, start_anew);
    }
    Ok((telemetry, host))
}

fn mps_of(folder: &Path, telemetry: &dyn Telemetry) -> Arc<Mps> {
    let devices = telemetry.devices().into_iter();
    let caps = devices.filter_map(|device| {
        let cap = telemetry.memory_cap(&device.id)?;
        Some((device.id, cap))
    });
    Arc::new(Mps::new(folder, caps.collect()))
}

fn real_devices(telemetry: &dyn Telemetry) -> u32 {
    let devices = telemetry.devices().into_iter();
    let devices = devices.filter(|device| !device.simulated).count();
    u32::try_from(devices).unwrap_or(u32::MAX)
}

/// Addresses of this machine.
struct Addresses {
    /// From which it reaches the coordinators; absent: they are on this machine, or no way to them is known.
    own: Option<IpAddr>,
    /// At which other nodes reach it; absent: they do not yet.
    reached_at: Option<IpAddr>,
}

impl Addresses {
    async fn find(config: &AgentConfig) -> Self {
        match &config.standing {
            // Who has a token alone is on the coordinators' own machine, as are all nodes that it may meet.
            Standing::Token(_) => Self {
                own: None,
                reached_at: Some(Ipv4Addr::LOCALHOST.into()),
            },
            Standing::Certificate(member) => {
                let own = member.own_address().await;
                let own = own.inspect_err(
                    |error| tracing::warn!(%error, "no way to the coordinators is known"),
                );
                let own = own.ok();
                Self {
                    own,
                    reached_at: own.filter(|own| member.is_reached_at(*own)),
                }
            }
        }
    }

    /// At which members of a gang on other machines reach those here.
    fn of_gangs(&self) -> Option<IpAddr> {
        self.own.filter(|address| !address.is_loopback())
    }
}

/// An agent that was there before the network knows no address for its gangs, and opens no door for gateways: it starts
/// anew when there is one.
fn start_anew_once_reached(config: &AgentConfig) -> Option<AbortOnDropHandle<()>> {
    let Standing::Certificate(member) = &config.standing else {
        return None;
    };
    let (member, start_anew) = (Arc::clone(member), config.start_anew?);
    Some(AbortOnDropHandle::new(tokio::spawn(async move {
        member
            .look_for_address(ASK_FOR_ADDRESS_AFTER, start_anew)
            .await;
    })))
}

fn api_socket(config: &Arc<AgentConfig>) -> Option<ApiSocket> {
    let socket = config
        .containers
        .then(|| ApiSocket::open(&config.data_folder, config.clone()))?;
    socket
        .inspect_err(
            |error| tracing::warn!(%error, "pipelines cannot run in containers on this node"),
        )
        .ok()
}

fn process_runtime(
    config: &Arc<AgentConfig>,
    context: &Arc<NodeContext>,
    word: &Arc<Word>,
) -> Result<Arc<ProcessRuntime>, AgentError> {
    let folder = &config.data_folder;
    let environments = folder.join("environments");
    let (python, limit) = (config.python.clone(), config.environment_limit);
    let environments =
        Environments::open(environments.clone(), python, limit).map_err(storage(&environments))?;
    let settings = ProcessSettings {
        launcher: config.launcher.clone(),
        launcher_arguments: config.launcher_arguments.clone(),
        folder: launcher::folder(folder),
        word: Arc::clone(word),
    };
    let account = Account::of(Arc::clone(config));
    let environments = Arc::new(environments);
    ProcessRuntime::open(Arc::clone(context), environments, account, settings)
        .map_err(storage(folder))
}

/// Lets gateways on other machines in, where there are any.
async fn open_door(
    config: &AgentConfig,
    own_address: Option<IpAddr>,
    transfer: Transfer,
) -> Option<Door> {
    let Standing::Certificate(member) = &config.standing else {
        return None;
    };
    let attempts = config.data_folder.join(records::FOLDER);
    let (address, identity) = (config.serve_address, member.identity());
    let door = Door::open_at(address, own_address, identity, attempts, Arc::new(transfer));
    let door = door.await.inspect_err(|error| {
        tracing::warn!(%error, "models served here can be asked from this machine alone");
    });
    door.ok()
}

/// What the supervisor writes metrics on, and who hands them out.
fn serve_metrics(endpoint: MetricsEndpoint) -> (Board, AbortOnDropHandle<()>) {
    let board = Board::default();
    let serving = prometheus::serve_at(endpoint.address, board.clone(), endpoint.process);
    (board, AbortOnDropHandle::new(tokio::spawn(serving)))
}

/// Tells the supervisor of a container engine that was away when the agent started.
async fn look_for_engine(
    config: Arc<AgentConfig>,
    context: Arc<NodeContext>,
    images: ImageSettings,
    events: mpsc::UnboundedSender<Event>,
) {
    let mut docker = pin!(DockerRuntime::connect_later(
        context,
        &config.data_folder,
        images
    ));
    let docker = match timeout(ENGINE_WITHIN, &mut docker).await {
        Ok(docker) => docker,
        Err(_) => {
            let _ = events.send(Event::EngineAway);
            docker.await
        }
    };
    let _ = events.send(Event::EngineFound(docker));
}
