//! The supervisor's state. The other files of this folder add its methods.

use super::activity;
use super::event::Event;
use super::exec::ExecProcesses;
use super::launch_backoff::LaunchBackoff;
use super::lease::LeaseRecord;
use crate::config::AgentConfig;
use crate::launcher::{WatchdogClient, has_fenced};
use crate::outputs::RetainedOutputs;
use crate::relay::RelayCommand;
use crate::serving::Probe;
use crate::serving::bridge::Bridge;
use crate::session::Outbound;
use crate::session::transfer::TransferClient;
use crate::system_metrics::SystemMetrics;
use agent_core::{Core, Eviction, Exit, Key, Observation};
use agent_data::{DataCache, DataPin};
use agent_host::info::Host;
use agent_host::{boot_state, clock};
use agent_runtime::attempt::{Attempt, logs, port};
use agent_runtime::mps::Mps;
use agent_runtime::{Runtime, RuntimeEvents};
use agent_telemetry::health::{Faults, HungProcess};
use agent_telemetry::off_platform::OffPlatformUsage;
use agent_telemetry::prometheus::MetricsExporter;
use agent_telemetry::window::SampleWindow;
use agent_telemetry::{Sample, Telemetry};
use platform_proto::agent as wire;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// File in the data folder that persists faults across agent restarts.
pub(crate) const FAULTS_FILE: &str = "faults.json";

/// The components that the supervisor depends on.
pub(crate) struct Components {
    pub(crate) config: Arc<AgentConfig>,
    pub(crate) host: Host,
    pub(crate) runtimes: Vec<Arc<dyn Runtime>>,
    pub(crate) telemetry: Arc<dyn Telemetry>,
    pub(crate) transfer: TransferClient,
    pub(crate) data: DataCache,
    pub(crate) relay: mpsc::UnboundedSender<RelayCommand>,
    pub(crate) events: mpsc::UnboundedSender<Event>,
    pub(crate) runtime_events: RuntimeEvents,
    /// Address at which other machines reach this node.
    pub(crate) address: Option<IpAddr>,
    /// Address of the listener for remote gateways.
    pub(crate) serve_address: Option<SocketAddr>,
    pub(crate) watchdog: Arc<WatchdogClient>,
    /// MPS daemons that enforce GPU shares, if enabled.
    pub(crate) mps: Option<Arc<Mps>>,
    /// Prometheus exporter, if enabled.
    pub(crate) exporter: Option<MetricsExporter>,
}

pub(crate) struct Supervisor {
    pub(super) components: Components,
    pub(super) core: Core,
    pub(super) attempts: HashMap<Key, Arc<Attempt>>,
    pub(super) preparing: HashMap<Key, AbortHandle>,
    /// Keeps the data sets of live ranks in the cache.
    pub(super) data_pins: HashMap<Key, DataPin>,
    pub(super) data_status: Option<wire::DataStatus>,
    pub(super) readiness_probes: HashMap<Key, Probe>,
    pub(super) bridges: HashMap<Key, Arc<Bridge>>,
    pub(super) ports: HashMap<Key, port::Reservation>,
    pub(super) outbound: Option<Outbound>,
    /// False if the node's capabilities changed since it built the `Hello` that announces them to the coordinator.
    pub(super) hello_is_current: bool,
    pub(super) devices: DeviceState,
    pub(super) heartbeat: Duration,
    /// Log streaming tasks by request id.
    pub(super) log_readers: HashMap<u64, AbortHandle>,
    pub(super) exit_tokens: HashMap<Key, CancellationToken>,
    pub(super) lease_record: LeaseRecord,
    /// Ranks whose uploads are complete but not yet reported.
    pub(super) drained: BTreeSet<Key>,
    /// Ended ranks with pending uploads.
    pub(super) unsent: BTreeSet<Key>,
    pub(super) exec_processes: ExecProcesses,
    pub(super) activities: activity::ActivityTracker,
    pub(super) held_outputs: RetainedOutputs,
    pub(super) log_limiter: logs::LogLimiter,
    /// Root processes of containers adopted while the Docker daemon is down.
    pub(super) detached_containers: Vec<(Key, u32)>,
    pub(super) departure: DepartureState,
}

/// What decides when an ephemeral agent exits.
#[derive(Debug, Default)]
pub(super) struct DepartureState {
    /// Set once the agent is leaving.
    pub(super) eviction: Option<Eviction>,
    /// Whether the host has signalled the agent, and thus perhaps its workloads.
    pub(super) is_terminated: bool,
    pub(super) held_exits: Vec<HeldExit>,
    /// Since when only the goodbye remains.
    pub(super) done_since: Option<Instant>,
    pub(super) goodbye_sent_at: Option<Instant>,
    pub(super) is_goodbye_acknowledged: bool,
    pub(super) disconnected_since: Option<Instant>,
    pub(super) rejected_since: Option<Instant>,
    /// Why the last session could not be opened.
    pub(super) session_error: String,
}

/// An exit that is not reported until it is clear whether the host cluster caused it.
#[derive(Debug)]
pub(super) struct HeldExit {
    pub(super) key: Key,
    pub(super) observation: Observation,
    pub(super) until: Instant,
}

/// Replaces the exit status with `Exit::Fenced` if the watchdog killed the attempt as the node's lease ran out.
pub(crate) fn with_fencing(attempt: &Attempt, observation: Observation) -> Observation {
    match observation {
        Observation::Ended { at, .. } if has_fenced(&attempt.folder) => Observation::Ended {
            exit: Exit::Fenced,
            at,
        },
        observation => observation,
    }
}

pub(crate) fn runtime_name(attempt: &Attempt) -> &'static str {
    if attempt.assignment.workload.image.is_empty() {
        "process"
    } else {
        "docker"
    }
}

/// Sampling, fault and memory cap state of the node's devices.
#[derive(Debug, Default)]
pub(super) struct DeviceState {
    pub(super) window: SampleWindow,
    pub(super) system_metrics: SystemMetrics,
    /// Ranks started since the last telemetry report.
    pub(super) newly_started: BTreeSet<Key>,
    pub(super) reported_at: Option<Instant>,
    pub(super) sampled_at: Option<Instant>,
    pub(super) off_platform: OffPlatformUsage,
    /// Whether a sample is in flight. Prevents queries from piling up on a hung driver.
    pub(super) is_sampling: bool,
    pub(super) is_polling_memory: bool,
    pub(super) faults: Faults,
    /// Whether the platform runs on this machine only. Its owner may then use the GPUs outside the platform.
    pub(super) is_standalone: bool,
    /// Reason why containers cannot safely use GPUs on this node, if any.
    pub(super) toolkit_problem: Option<String>,
    pub(super) toolkit_checked_at: Option<Instant>,
    /// Start time and handle of the task that restarts MPS daemons.
    pub(super) mps: Option<(Instant, JoinHandle<()>)>,
    pub(super) sample_started_at: Option<Instant>,
    pub(super) suspect_exits: Vec<SuspectExit>,
    /// Devices on which a rank has a memory cap.
    pub(super) capped: BTreeSet<String>,
    /// Ranks whose GPU memory caps the driver enforces.
    pub(super) driver_limited: BTreeSet<Key>,
    /// Ranks whose GPU memory caps are enforced by MPS, NVIDIA's service for sharing a GPU.
    pub(super) mps_limited: BTreeSet<Key>,
    /// Highest observed memory use on one device, for each capped rank.
    pub(super) peak_memory_mib: BTreeMap<Key, u64>,
    pub(super) backoff: LaunchBackoff,
    pub(super) is_shutting_down: bool,
    pub(super) hung: Vec<HungProcess>,
    pub(super) lingering: Vec<LingeringExit>,
    pub(super) reported_sample: Sample,
    pub(super) reported_images: Option<Arc<BTreeSet<String>>>,
}

/// A failed exit that is not reported until the next GPU sample shows whether a GPU fault caused it.
#[derive(Debug)]
pub(crate) struct SuspectExit {
    pub(super) key: Key,
    pub(super) observation: Observation,
    pub(super) at: Instant,
}

impl DeviceState {
    pub(super) fn new(components: &Components) -> Self {
        Self {
            is_standalone: components.config.embedded_coordinator.is_some(),
            backoff: LaunchBackoff::load(&components.config.data_folder),
            // Discard faults from before a reboot, which resets CLOCK_BOOTTIME and may have fixed them.
            faults: boot_state::read::<Faults>(&components.config.data_folder, FAULTS_FILE)
                .unwrap_or_default()
                .after_restart(clock::now()),
            ..Self::default()
        }
    }

    pub(super) fn has_capped(&self) -> bool {
        !self.capped.is_empty()
    }

    /// Sends telemetry with the next sample instead of waiting for the report interval.
    pub(super) fn report_next_sample(&mut self) {
        self.reported_at = None;
    }

    /// Returns all container images on this node, if that list is known and differs from the last one reported.
    pub(super) fn image_update(
        &mut self,
        images: Option<Arc<BTreeSet<String>>>,
    ) -> Option<wire::Images> {
        let changed = images.filter(|images| self.reported_images.as_ref() != Some(images))?;
        let names = changed.iter().cloned().collect();
        self.reported_images = Some(changed);
        Some(wire::Images { names })
    }
}

/// An exit that is not reported until no process remains that could hold the run's GPUs.
#[derive(Debug)]
pub(super) struct LingeringExit {
    pub(super) key: Key,
    pub(super) observation: Observation,
    pub(super) group: u32,
    pub(super) since: Instant,
}
