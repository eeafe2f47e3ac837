//! The agent's event loop: feeds each [`Event`] to the core and executes the actions that the core returns.
//!
//! The loop never blocks on journal uploads, the coordinator or a runtime.

mod activity;
mod cordon;
mod departure;
mod devices;
mod docker_outage;
pub(crate) mod event;
mod exec;
mod launch_backoff;
mod lease;
mod log_readers;
pub(crate) mod port_forward;
mod prepare;
mod reports;
mod serving;
pub(crate) mod state;
mod unkillable;
mod workspace_stop;
mod workspace_use;

use crate::checkpoints;
use crate::config::AgentError;
use crate::launcher::{self, WatchdogUpdate};
use crate::outputs::RetainedOutputs;
use crate::relay::{RelayCommand, RelayEvent};
use crate::serving::EndpointUpdate;
use crate::session::{SessionEvent, convert};
use agent_core::{Action, Assignment, Core, Key, Observation, StopCause};
use agent_host::clock;
use agent_host::disk::replace;
use agent_runtime::attempt::{Attempt, LaunchFailure, logs, masking, records, secrets};
use agent_runtime::exec::kill_stale_sessions;
use agent_runtime::{Runtime, RuntimeEvent};
use event::Event;
use exec::{ExecProcesses, ExecTarget};
use lease::{LEASE_FILE, LeaseRecord};
use platform_proto::agent as wire;
use prepare::Preparer;
use state::{Components, DepartureState, DeviceState, Supervisor, runtime_name, with_fencing};
use std::collections::{BTreeSet, HashMap};
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

/// Maximum events per iteration. Batching turns a burst of starts into one launcher message and one report.
const MAX_EVENT_BATCH: usize = 1024;
const LIVENESS_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_WAKE_INTERVAL: Duration = Duration::from_secs(3600);

impl Supervisor {
    /// Restores the previous agent's state from disk and adopts its running workloads.
    pub(crate) async fn open(parts: Components) -> Result<Self, AgentError> {
        let folder = &parts.config.data_folder;
        let mut lease_record = LeaseRecord::read(folder, &parts.host.boot_id);
        if lease_record.boot_id != parts.host.boot_id {
            // Discard a lease from before a reboot: CLOCK_BOOTTIME was reset, and no workload is left to stop.
            lease_record.boot_id.clone_from(&parts.host.boot_id);
            lease_record.lease = None;
        }
        if let Some(coordinator) = parts.config.embedded_coordinator {
            lease_record.lease = Some(coordinator.lease);
        }
        let core = Core::new(lease_record.session_epoch, lease_record.lease);
        let devices = DeviceState::new(&parts);
        let log_limiter = logs::LogLimiter::new(parts.config.log_limit_bytes);
        let mut supervisor = Self {
            activities: activity::ActivityTracker::default(),
            held_outputs: RetainedOutputs::start(folder, parts.transfer.clone()),
            components: parts,
            core,
            attempts: HashMap::new(),
            preparing: HashMap::new(),
            data_pins: HashMap::new(),
            data_status: None,
            readiness_probes: HashMap::new(),
            bridges: HashMap::new(),
            ports: HashMap::new(),
            outbound: None,
            hello_is_current: true,
            devices,
            heartbeat: Duration::from_secs(1),
            log_readers: HashMap::new(),
            exit_tokens: HashMap::new(),
            lease_record,
            drained: BTreeSet::new(),
            unsent: BTreeSet::new(),
            exec_processes: ExecProcesses::default(),
            log_limiter,
            detached_containers: Vec::new(),
            departure: DepartureState::default(),
        };
        supervisor.update_watchdog();
        supervisor.adopt().await?;
        Ok(supervisor)
    }

    async fn adopt(&mut self) -> Result<(), AgentError> {
        let folder = self.attempts_folder();
        let storage = |error| AgentError::Storage {
            path: folder.clone(),
            error,
        };
        std::fs::create_dir_all(&folder).map_err(storage)?;
        let found = records::find(&folder, &self.components.host.boot_id).map_err(storage)?;
        for attempt in found.retired {
            self.unsent.insert(attempt.key());
            self.notify_relay(RelayCommand::Ended {
                secrets: secrets::values(&attempt),
                attempt,
                retired: true,
            });
        }
        kill_stale_sessions(&folder);
        let mut observed: HashMap<Key, Observation> = HashMap::new();
        if self.runtime(true).is_none() {
            observed.extend(self.adopt_without_docker(&found.adoptable)?);
        }
        for runtime in self.components.runtimes.clone() {
            let own: Vec<Arc<Attempt>> = found
                .adoptable
                .iter()
                .filter(|attempt| runtime_name(attempt) == runtime.name())
                .cloned()
                .collect();
            let response = runtime.adopt(own).await.map_err(AgentError::Adoption)?;
            observed.extend(response);
        }
        let here = found.adoptable.into_iter().map(|attempt| {
            let observation = observed.remove(&attempt.key());
            let observation = observation.map(|observation| with_fencing(&attempt, observation));
            (attempt, observation)
        });
        let all: Vec<_> = here.chain(found.interrupted).collect();
        let count = all.len();
        for (attempt, observation) in all {
            let key = attempt.key();
            let cause = records::stop_cause(&attempt);
            if let Some(Observation::Ended { exit, .. }) = &observation {
                checkpoints::record_exit(&attempt, exit);
            }
            let is_running = matches!(observation, Some(Observation::Running { .. }));
            if is_running {
                self.pin_data(&attempt, true);
                self.notify_relay(RelayCommand::Watch(Arc::clone(&attempt)));
            }
            let assignment = attempt.assignment.clone();
            self.attempts.insert(key, attempt);
            let actions = self
                .core
                .adopt(assignment, observation, cause, clock::now());
            if is_running {
                self.enforce_caps(key);
                self.start_readiness_probe(key);
            }
            self.execute_actions(actions);
        }
        if count > 0 {
            tracing::info!(
                count,
                live = self.core.live_count(),
                "adopted attempts from the previous agent"
            );
        }
        Ok(())
    }

    fn pin_data(&mut self, attempt: &Arc<Attempt>, is_running: bool) {
        if let Some(pin) = self.components.data.pin(attempt, is_running) {
            self.data_pins.insert(attempt.key(), pin);
        }
    }

    fn attempts_folder(&self) -> PathBuf {
        self.components.config.data_folder.join(records::FOLDER)
    }

    fn notify_relay(&self, command: RelayCommand) {
        // Ignore send errors, which occur only while the agent shuts down.
        let _ = self.components.relay.send(command);
    }

    /// Runs the event loop until `shutdown`, or until an ephemeral agent has left.
    pub(crate) async fn run(
        mut self,
        mut events: mpsc::UnboundedReceiver<Event>,
        mut runtime_events: mpsc::UnboundedReceiver<RuntimeEvent>,
        shutdown: CancellationToken,
    ) -> Result<(), AgentError> {
        let mut batch = Vec::with_capacity(MAX_EVENT_BATCH);
        let mut runtime_batch = Vec::with_capacity(MAX_EVENT_BATCH);
        let mut heartbeat = Instant::now();
        let mut sample = tokio::time::interval(self.components.telemetry.sample_interval());
        sample.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut log_limit_check = tokio::time::interval(logs::LIMIT_CHECK_INTERVAL);
        log_limit_check.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut memory_poll = tokio::time::interval(devices::MEMORY_POLL_INTERVAL);
        memory_poll.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut alive = tokio::time::interval(LIVENESS_INTERVAL);
        alive.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let wake = self.next_wake(heartbeat);
            tokio::select! {
                () = shutdown.cancelled() => {
                    self.announce_shutdown(&mut events).await;
                    return Ok(());
                }
                count = events.recv_many(&mut batch, MAX_EVENT_BATCH) => {
                    if count == 0 {
                        return Ok(());
                    }
                }
                _ = runtime_events.recv_many(&mut runtime_batch, MAX_EVENT_BATCH) => {}
                () = tokio::time::sleep_until(wake) => {}
                _ = sample.tick() => self.sample(),
                _ = memory_poll.tick(), if self.devices.has_capped() => self.poll_memory(),
                _ = log_limit_check.tick() => self.enforce_log_limits(),
                _ = alive.tick() => {
                    (self.components.config.notify_alive)();
                    self.poll_activity();
                }
            }
            let mut actions = Vec::new();
            for event in runtime_batch.drain(..) {
                self.observe_or_hold(event.key, event.observation, &mut actions);
            }
            for event in batch.drain(..) {
                self.handle_event(event, &mut actions);
            }
            actions.extend(self.core.tick(clock::now()));
            self.execute_actions(actions);
            if let ControlFlow::Break(outcome) = self.advance_departure() {
                return outcome;
            }
            if self.outbound.is_some() && Instant::now() >= heartbeat {
                heartbeat = Instant::now() + self.heartbeat;
                self.send_heartbeat();
            }
            self.report();
        }
    }

    fn next_wake(&self, heartbeat: Instant) -> Instant {
        let now = Instant::now();
        let core = self.core.next_wake_us().map(|due_us| {
            let now_us = clock::now().boottime_us;
            now + Duration::from_micros(due_us.saturating_sub(now_us))
        });
        let beat = self.outbound.as_ref().map(|_| heartbeat);
        let exits = self.departure.held_exits.iter().map(|exit| exit.until);
        let first = [core, beat].into_iter().flatten().chain(exits).min();
        // Sleep at least 1 ms to avoid a busy loop: without a session, a report stays overdue.
        first.map_or(now + IDLE_WAKE_INTERVAL, |at| {
            at.max(now + Duration::from_millis(1))
        })
    }

    fn observe(&mut self, key: Key, observation: Observation, actions: &mut Vec<Action>) {
        let mut observation = match self.attempts.get(&key) {
            Some(attempt) => with_fencing(attempt, observation),
            None => observation,
        };
        // The message may quote the end of an installer's output.
        if let (
            Observation::LaunchFailed { message, .. } | Observation::Declined { message },
            Some(attempt),
        ) = (&mut observation, self.attempts.get(&key))
        {
            masking::mask_message(&attempt.folder, message);
        }
        if let (Observation::Ended { exit, .. }, Some(attempt)) =
            (&observation, self.attempts.get(&key))
        {
            checkpoints::record_exit(attempt, exit);
        }
        if !self.defer_lingering_exit(key, &observation)
            && !self.defer_suspect_exit(key, &observation)
        {
            self.apply_observation(key, observation, actions);
        }
    }

    fn apply_observation(&mut self, key: Key, observation: Observation, actions: &mut Vec<Action>) {
        let is_running = matches!(observation, Observation::Running { .. });
        match &observation {
            Observation::Running { .. } => {
                metrics::counter!("agent_starts_total").increment(1);
                self.record_launch(key, None);
                if let Some(attempt) = self.attempts.get(&key) {
                    let attempt = Arc::clone(attempt);
                    self.notify_relay(RelayCommand::Watch(attempt));
                }
            }
            Observation::LaunchFailed {
                message,
                node_fault,
            } => {
                metrics::counter!("agent_launch_failures_total", "node_fault" => if *node_fault { "true" } else { "false" })
                    .increment(1);
                tracing::warn!(run = %key, message, node_fault, "launch failed");
                if *node_fault {
                    self.record_launch(key, Some(message));
                }
            }
            Observation::Declined { message } => tracing::warn!(run = %key, message, "declined"),
            Observation::Ended { exit, .. } => tracing::debug!(run = %key, ?exit, "ended"),
            Observation::Progress { .. } | Observation::Prepared => {}
        }
        actions.extend(self.core.observe(key, observation, clock::now()));
        if is_running {
            self.schedule_first_metrics(key);
            self.enforce_caps(key);
            self.start_readiness_probe(key);
        }
    }

    fn handle_event(&mut self, event: Event, actions: &mut Vec<Action>) {
        match event {
            Event::Session(event) => self.handle_session_event(event, actions),
            Event::Terminated => self.on_terminated(),
            Event::Prepared { key, outcome } => {
                self.preparing.remove(&key);
                let observation = outcome.map_or_else(Into::into, |()| Observation::Prepared);
                self.observe_or_hold(key, observation, actions);
            }
            Event::Relay(RelayEvent::Drained(key)) => {
                self.unsent.remove(&key);
                self.drained.insert(key);
                self.report_drained();
            }
            Event::Relay(RelayEvent::Checkpointed { key, at_us }) => {
                actions.extend(self.core.record_checkpoint(key, at_us, clock::now()));
            }
            Event::EndpointChanged(EndpointUpdate {
                key,
                endpoint,
                reason,
            }) => {
                self.core.set_endpoint(key, endpoint);
                self.core.set_unready_reason(key, reason);
            }
            Event::DataChanged(status) => {
                self.data_status = Some(status);
                self.report_data();
            }
            Event::ActivityPolled(polled) => self.report_activity(polled),
            Event::Sampled(sample) => self.on_sample(*sample, actions),
            Event::ToolkitChecked(problem) => self.on_toolkit_checked(problem),
            Event::MemoryPolled(held) => self.on_memory_polled(&held, actions),
            Event::MemoryLimited(key) => self.on_memory_limited(key),
            Event::ProcessHung { key, process } => self.abandon_hung_rank(key, process, actions),
            Event::LaunchProbed(outcome) => self.on_launch_probe(outcome),
            Event::DockerConnected(runtime) => self.reconcile_containers(runtime),
            Event::DockerTimedOut => self.on_docker_timeout(actions),
            Event::DockerReady(runtime, found) => self.on_docker_ready(runtime, found, actions),
        }
    }

    fn handle_session_event(&mut self, event: SessionEvent, actions: &mut Vec<Action>) {
        match event {
            SessionEvent::HelloRequested(response) => {
                let _ = response.send(self.hello());
            }
            SessionEvent::Opened {
                outbound,
                session_epoch,
                lease_ms,
                heartbeat_ms,
                hello_us,
            } => match self.core.on_welcome(session_epoch, lease_ms, hello_us) {
                Ok(()) => {
                    tracing::info!(session_epoch, lease_ms, "session open");
                    self.heartbeat = Duration::from_millis(heartbeat_ms.max(10));
                    // If `Hello` is outdated, drop `outbound` to reconnect with a current one.
                    self.outbound = Some(outbound).filter(|_| self.hello_is_current);
                    self.report_lifetime();
                    self.components.data.prefetch(Vec::new());
                    self.report_data();
                    self.devices.report_next_sample();
                    self.report_drained();
                    self.persist_lease();
                    self.notify_relay(RelayCommand::Reachable);
                }
                Err(stale) => {
                    tracing::warn!(?stale, "rejecting session from a stale coordinator");
                    drop(outbound);
                }
            },
            SessionEvent::Desired(mut desired) => {
                self.adapt_to_job(&mut desired);
                match self.core.apply_desired(desired, clock::now()) {
                    Ok(new_actions) => actions.extend(new_actions),
                    Err(stale) => {
                        tracing::warn!(?stale, "ignoring desired state from a stale coordinator");
                        self.outbound = None;
                    }
                }
            }
            SessionEvent::Prefetches(wanted) => self.components.data.prefetch(wanted),
            SessionEvent::Acknowledged(sequence) => self.core.acknowledge(sequence),
            SessionEvent::LeaseRenewed(sent_us) => {
                self.departure.rejected_since = None;
                self.core.renew_lease(sent_us);
                self.persist_lease();
            }
            SessionEvent::LogRequested {
                request,
                key,
                offset,
                follow,
            } => self.read_log(request, key, offset, follow),
            SessionEvent::LogCancelled(request) => {
                if let Some(reader) = self.log_readers.remove(&request) {
                    reader.abort();
                }
            }
            SessionEvent::OutputsDiscarded(key) => self.held_outputs.discard(key),
            SessionEvent::OutputsRequested { key, epoch } => self.held_outputs.upload(key, epoch),
            SessionEvent::ExecRequested { request, client } => {
                let target = self.exec_target(&request);
                let exec_processes = self.exec_processes.clone();
                tokio::spawn(exec::serve(*client, request, target, exec_processes));
            }
            SessionEvent::Dismissed(reason) => self.leave(&reason),
            SessionEvent::GoodbyeAcknowledged => self.departure.is_goodbye_acknowledged = true,
            SessionEvent::Failed(status) => self.on_session_failed(&status),
            SessionEvent::Closed => {
                self.outbound = None;
                for (_, reader) in self.log_readers.drain() {
                    reader.abort();
                }
            }
        }
    }

    fn runtime(&self, container: bool) -> Option<&Arc<dyn Runtime>> {
        let name = if container { "docker" } else { "process" };
        self.components
            .runtimes
            .iter()
            .find(|runtime| runtime.name() == name)
    }

    fn runtime_of(&self, assignment: &Assignment) -> Option<&Arc<dyn Runtime>> {
        self.runtime(!assignment.workload.image.is_empty())
    }

    /// Persists the lease and the highest session epoch for the next agent.
    fn persist_lease(&mut self) {
        self.lease_record.session_epoch = self.core.session_epoch();
        self.lease_record.lease = self.core.lease();
        let folder = &self.components.config.data_folder;
        let written = serde_json::to_vec(&self.lease_record)
            .map_err(std::io::Error::other)
            .and_then(|bytes| replace(folder, LEASE_FILE, &bytes));
        if let Err(error) = written {
            tracing::warn!(%error, "failed to persist the lease");
        }
        self.update_watchdog();
    }

    /// Sends the current lease to the watchdog. A launcher that starts later receives it on connection.
    fn update_watchdog(&self) {
        let config = &self.components.config;
        let watch = WatchdogUpdate {
            lease: match config.embedded_coordinator {
                Some(_) => None,
                None => self.core.lease(),
            },
            attempts: self.attempts_folder(),
            engine: self
                .runtime(true)
                .and_then(|runtime| runtime.daemon_socket()),
        };
        let folder = launcher::folder(&config.data_folder);
        if let Err(error) = self.components.watchdog.update(watch, &folder) {
            tracing::debug!(%error, "failed to send the lease to the launcher");
        }
    }

    fn execute_actions(&mut self, actions: Vec<Action>) {
        let mut prepare = Vec::new();
        for action in actions {
            match action {
                Action::Prepare(key) => prepare.extend(self.create_attempt(key)),
                Action::CancelPreparation(key) => {
                    if let Some(preparation) = self.preparing.remove(&key) {
                        preparation.abort();
                    }
                }
                Action::Start(key) => self.start(key),
                Action::Signal { key, signal, cause } => self.signal(key, signal, &cause),
                Action::Warn { key, signal } => self.warn(key, signal),
                Action::WriteNotice(key) => self.write_notice(key),
                Action::RecordTimeLimit { key, warns_again } => {
                    self.record_time_limit(key, warns_again)
                }
                Action::CheckHung(key) => self.check_for_hang(key),
                Action::Ended(key) => self.on_ended(key),
                Action::Retire(key) => {
                    self.data_pins.remove(&key);
                    if let Some(attempt) = self.attempts.remove(&key) {
                        if let Some(runtime) = self.runtime_of(&attempt.assignment) {
                            runtime.forget(key);
                        }
                        self.notify_relay(RelayCommand::Retired(key));
                    }
                }
            }
        }
        if !prepare.is_empty() {
            let preparer = Preparer {
                config: Arc::clone(&self.components.config),
                boot_id: self.components.host.boot_id.clone(),
                events: self.components.events.clone(),
                progress: self.components.runtime_events.clone(),
                transfer: self.components.transfer.clone(),
            };
            self.preparing
                .extend(preparer.begin(prepare, &self.data_pins));
        }
    }

    fn create_attempt(&mut self, key: Key) -> Option<(Arc<Attempt>, Arc<dyn Runtime>)> {
        let assignment = self.core.assignment(key)?.clone();
        let attempt = Arc::new(Attempt {
            folder: self.attempts_folder().join(key.to_string()),
            assignment,
        });
        self.attempts.insert(key, Arc::clone(&attempt));
        self.pin_data(&attempt, false);
        match self.runtime_of(&attempt.assignment) {
            Some(runtime) => Some((attempt, Arc::clone(runtime))),
            None => {
                let failure = LaunchFailure::node(match self.components.config.ephemeral {
                    Some(_) => "the node's job was not started in the run's image",
                    None => "the Docker daemon on this node is not responding",
                });
                let _ = self.components.events.send(Event::Prepared {
                    key,
                    outcome: Err(failure),
                });
                None
            }
        }
    }

    fn start(&mut self, key: Key) {
        if let Err(error) = self.reserve_port(key) {
            let observation =
                LaunchFailure::node(format!("failed to assign a port: {error}")).into();
            let _ = self
                .components
                .runtime_events
                .send(RuntimeEvent { key, observation });
            return;
        }
        let Some(attempt) = self.attempts.get(&key) else {
            return;
        };
        if let Some(runtime) = self.runtime_of(&attempt.assignment) {
            tracing::debug!(run = %key, "starting workload");
            runtime.start(Arc::clone(attempt));
        }
    }

    fn signal(&mut self, key: Key, signal: agent_core::Signal, cause: &StopCause) {
        let Some(attempt) = self.attempts.get(&key).cloned() else {
            return;
        };
        if attempt.socket().is_some() {
            // Report first, so that gateways stop routing to the replica before it gets the signal.
            self.report();
        }
        if let Err(error) = records::record_stop(&attempt, cause) {
            // Stop the workload anyway, e.g. on a full disk. At worst, the reported reason is inaccurate.
            tracing::warn!(run = %key, %error, "failed to record the stop reason");
        }
        tracing::info!(run = %key, ?signal, ?cause, "stopping workload");
        if let Some(runtime) = self.runtime_of(&attempt.assignment).cloned() {
            self.signal_after_drain(attempt, runtime, signal, cause);
        }
    }

    fn warn(&self, key: Key, signal: agent_core::WarningSignal) {
        let Some(attempt) = self.attempts.get(&key) else {
            return;
        };
        match records::record_warning(attempt) {
            Ok(true) => {}
            // A previous agent already sent the warning.
            Ok(false) => return,
            // Send the warning signal anyway, e.g. on a full disk. At worst, it is sent twice.
            Err(error) => tracing::warn!(run = %key, %error, "failed to record the warning signal"),
        }
        tracing::info!(run = %key, signal = signal.as_str(), "sending time limit warning");
        if let Some(runtime) = self.runtime_of(&attempt.assignment) {
            runtime.signal(key, agent_core::Signal::Warn(signal));
        }
    }

    fn record_time_limit(&self, key: Key, warns_again: bool) {
        let Some((attempt, assignment)) = self.attempts.get(&key).zip(self.core.assignment(key))
        else {
            return;
        };
        let limit_ms = assignment.workload.time_limit_ms;
        tracing::info!(run = %key, limit_ms, "time limit changed");
        if let Err(error) = records::record_time_limit(attempt, limit_ms, warns_again) {
            tracing::warn!(run = %key, %error, "failed to record the time limit");
        }
    }

    fn write_notice(&self, key: Key) {
        if let (Some(attempt), Some(assignment)) =
            (self.attempts.get(&key), self.core.assignment(key))
            && let Err(error) = records::record_notice(attempt, &assignment.notice)
        {
            tracing::warn!(run = %key, %error, "failed to write notice to the run's log: {}", assignment.notice);
        }
    }

    fn on_ended(&mut self, key: Key) {
        self.forget_caps(key);
        self.data_pins.remove(&key);
        self.readiness_probes.remove(&key);
        self.bridges.remove(&key);
        self.ports.remove(&key);
        if let Some(readers) = self.exit_tokens.remove(&key) {
            readers.cancel();
        }
        if let Some(attempt) = self.attempts.get(&key) {
            let secrets = secrets::values(attempt);
            if let Err(error) = secrets::remove(&attempt.folder) {
                tracing::warn!(run = %key, %error, "failed to remove the run's secrets from memory");
            }
            self.notify_relay(RelayCommand::Ended {
                attempt: Arc::clone(attempt),
                retired: false,
                secrets,
            });
            self.unsent.insert(key);
        }
    }

    fn exec_target(&mut self, request: &wire::ExecRequest) -> Result<ExecTarget, String> {
        let key = request
            .key
            .map(convert::key)
            .ok_or("the request does not specify a rank")?;
        let attempt = self.attempts.get(&key).cloned();
        let own = self
            .processes()
            .into_iter()
            .filter(|(owner, _)| *owner == key);
        let processes: BTreeSet<u32> = own.map(|(_, process)| process).collect();
        let Some(attempt) = attempt.filter(|_| !processes.is_empty()) else {
            return Err("the run is no longer running on this node".to_owned());
        };
        let runtime = self.runtime_of(&attempt.assignment);
        Ok(ExecTarget {
            runtime: Arc::clone(
                runtime.ok_or("the runtime that started the run is unavailable on this node")?,
            ),
            attempt,
            processes,
            ended: self.exit_tokens.entry(key).or_default().clone(),
        })
    }
}
