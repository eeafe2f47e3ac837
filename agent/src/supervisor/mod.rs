//! The one loop: observe, ask the core, act, record.
//!
//! Everything that happens to this node arrives as an [`Event`]; the core says what is owed; the loop
//! owes nothing else. It never waits for a disk full of journals, a slow coordinator or a runtime.

mod activity;
mod cordon;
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
pub(crate) mod state;
mod unkillable;

use crate::checkpoints;
use crate::config::AgentError;
use crate::critical_task::vital;
use crate::launcher::{self, Watch};
use crate::outputs::HeldOutputs;
use crate::relay::{RelayCommand, RelayEvent};
use crate::serving::{Answers, Replica};
use crate::session::{SessionEvent, convert};
use agent_core::{Action, Assignment, Core, Key, Observation, StopCause};
use agent_host::clock;
use agent_host::disk::replace;
use agent_runtime::attempt::{Attempt, LaunchFailure, logs, records, secrets};
use agent_runtime::exec::end_all;
use agent_runtime::{Runtime, RuntimeEvent};
use event::Event;
use exec::{Destination, Visitors};
use lease::{STANDING, Standing};
use platform_proto::agent as wire;
use prepare::Preparing;
use state::{Devices, Parts, Supervisor, runtime_name, with_fencing};
use std::collections::{BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// Events taken at once: a burst of starts becomes one message to the launcher and one report.
const BATCH: usize = 1024;
const ALIVE_EVERY: Duration = Duration::from_secs(1);
const IDLE: Duration = Duration::from_secs(3600);

impl Supervisor {
    /// Reads the disk, adopts what lives, and knows again what the last agent knew.
    pub(crate) async fn open(parts: Parts) -> Result<Self, AgentError> {
        let folder = &parts.config.data_folder;
        let mut standing = Standing::read(folder, &parts.host.boot_id);
        if standing.boot_id != parts.host.boot_id {
            // The clock of the lease began anew, and nothing that it could fence is alive.
            standing.boot_id.clone_from(&parts.host.boot_id);
            standing.lease = None;
        }
        if let Some(coordinator) = parts.config.coordinator_within {
            standing.lease = Some(coordinator.lease);
        }
        let core = Core::new(standing.session_epoch, standing.lease);
        let devices = Devices::of(&parts);
        let log_keeper = logs::Keeper::new(parts.config.log_limit_bytes);
        let mut supervisor = Self {
            activities: activity::Activities::default(),
            held_outputs: HeldOutputs::start(folder, parts.transfer.clone()),
            parts,
            core,
            attempts: HashMap::new(),
            preparing: HashMap::new(),
            asking: HashMap::new(),
            outbound: None,
            hello_is_true: true,
            devices,
            heartbeat: Duration::from_secs(1),
            readers: HashMap::new(),
            ends: HashMap::new(),
            standing,
            drained: BTreeSet::new(),
            unsent: BTreeSet::new(),
            visitors: Visitors::default(),
            log_keeper,
            without_engine: Vec::new(),
        };
        supervisor.tell_watchdog();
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
        let found = records::find(&folder, &self.parts.host.boot_id).map_err(storage)?;
        for attempt in found.retired {
            self.unsent.insert(attempt.key());
            self.tell_relay(RelayCommand::Ended {
                secrets: secrets::values(&attempt),
                attempt,
                retired: true,
            });
        }
        end_all(&folder);
        let mut observed: HashMap<Key, Observation> = HashMap::new();
        if self.runtime(true).is_none() {
            observed.extend(self.adopt_without_engine(&found.here)?);
        }
        for runtime in self.parts.runtimes.clone() {
            let own: Vec<Arc<Attempt>> = found
                .here
                .iter()
                .filter(|attempt| runtime_name(attempt) == runtime.name())
                .cloned()
                .collect();
            let answer = runtime.adopt(own).await.map_err(AgentError::Adoption)?;
            observed.extend(answer);
        }
        let here = found.here.into_iter().map(|attempt| {
            let seen = observed.remove(&attempt.key());
            let seen = seen.map(|seen| with_fencing(&attempt, seen));
            (attempt, seen)
        });
        let all: Vec<_> = here.chain(found.before).collect();
        let count = all.len();
        for (attempt, seen) in all {
            let key = attempt.key();
            let cause = records::stop_cause(&attempt);
            if let Some(Observation::Ended { exit, .. }) = &seen {
                checkpoints::record_exit(&attempt, exit);
            }
            let lives = matches!(seen, Some(Observation::Running { .. }));
            if lives {
                self.tell_relay(RelayCommand::Watch(Arc::clone(&attempt)));
            }
            let assignment = attempt.assignment.clone();
            self.attempts.insert(key, attempt);
            let actions = self.core.adopt(assignment, seen, cause, clock::now());
            if lives {
                self.begin_caps(key);
                self.ask_whether_ready(key);
            }
            self.act(actions);
        }
        if count > 0 {
            tracing::info!(
                count,
                live = self.core.live(),
                "took over from the agent before"
            );
        }
        Ok(())
    }

    fn attempts_folder(&self) -> PathBuf {
        self.parts.config.data_folder.join(records::FOLDER)
    }

    fn tell_relay(&self, command: RelayCommand) {
        // The relay ends only with the agent.
        let _ = self.parts.relay.send(command);
    }

    /// The loop.
    pub(crate) async fn run(
        mut self,
        mut events: mpsc::UnboundedReceiver<Event>,
        mut runtime_events: mpsc::UnboundedReceiver<RuntimeEvent>,
        shutdown: CancellationToken,
    ) {
        let mut batch = Vec::with_capacity(BATCH);
        let mut runtime_batch = Vec::with_capacity(BATCH);
        let mut heartbeat = Instant::now();
        let mut sample = tokio::time::interval(self.parts.telemetry.sample_every());
        sample.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut cap = tokio::time::interval(logs::LOOK_EVERY);
        cap.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut look = tokio::time::interval(devices::LOOK_EVERY);
        look.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut alive = tokio::time::interval(ALIVE_EVERY);
        alive.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let wake = self.next_wake(heartbeat);
            tokio::select! {
                () = shutdown.cancelled() => return self.leave(&mut events).await,
                count = events.recv_many(&mut batch, BATCH) => {
                    if count == 0 {
                        return;
                    }
                }
                _ = runtime_events.recv_many(&mut runtime_batch, BATCH) => {}
                () = tokio::time::sleep_until(wake) => {}
                _ = sample.tick() => self.sample(),
                _ = look.tick(), if self.devices.has_capped() => self.look_at_memory(),
                _ = cap.tick() => self.hold_logs_to_their_limits(),
                _ = alive.tick() => {
                    (self.parts.config.alive)();
                    self.poll_activity();
                }
            }
            let mut actions = Vec::new();
            for event in runtime_batch.drain(..) {
                self.observe(event.key, event.observation, &mut actions);
            }
            for event in batch.drain(..) {
                self.take(event, &mut actions);
            }
            actions.extend(self.core.tick(clock::now()));
            self.act(actions);
            if self.outbound.is_some() && Instant::now() >= heartbeat {
                heartbeat = Instant::now() + self.heartbeat;
                self.beat();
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
        let first = [core, beat].into_iter().flatten().min();
        // Past deadlines are at most a core tick away; without a session reports wait for one.
        first.map_or(now + IDLE, |at| at.max(now + Duration::from_millis(1)))
    }

    fn observe(&mut self, key: Key, observation: Observation, actions: &mut Vec<Action>) {
        let observation = match self.attempts.get(&key) {
            Some(attempt) => with_fencing(attempt, observation),
            None => observation,
        };
        if let (Observation::Ended { exit, .. }, Some(attempt)) =
            (&observation, self.attempts.get(&key))
        {
            checkpoints::record_exit(attempt, exit);
        }
        if !self.lingers(key, &observation) && !self.doubts(key, &observation) {
            self.told(key, observation, actions);
        }
    }

    /// Has the core hear what a runtime saw.
    fn told(&mut self, key: Key, observation: Observation, actions: &mut Vec<Action>) {
        let lives = matches!(observation, Observation::Running { .. });
        match &observation {
            Observation::Running { .. } => {
                metrics::counter!("agent_starts_total").increment(1);
                self.launched(key, None);
                if let Some(attempt) = self.attempts.get(&key) {
                    let attempt = Arc::clone(attempt);
                    self.tell_relay(RelayCommand::Watch(attempt));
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
                    self.launched(key, Some(message));
                }
            }
            Observation::Ended { exit, .. } => tracing::debug!(run = %key, ?exit, "ended"),
            Observation::Progress { .. } | Observation::Prepared => {}
        }
        actions.extend(self.core.observe(key, observation, clock::now()));
        if lives {
            self.begin_window(key);
            self.begin_caps(key);
            self.ask_whether_ready(key);
        }
    }

    /// Has a workload that serves asked for as long as it lives. Until it is found otherwise it is what the
    /// agent before us found.
    fn ask_whether_ready(&mut self, key: Key) {
        let replica = self.attempts.get(&key).and_then(|one| {
            let (node, door) = (&self.parts.config.node, self.parts.serve_address);
            Replica::of(one, node, door)
        });
        if let Some(replica) = replica {
            self.core.answers_at(key, replica.endpoint());
            let asking = replica.watch(self.parts.events.clone());
            let asking = tokio::spawn(vital("asking of replicas", asking));
            self.asking.insert(key, AbortOnDropHandle::new(asking));
        }
    }

    fn take(&mut self, event: Event, actions: &mut Vec<Action>) {
        match event {
            Event::Session(event) => self.take_session(event, actions),
            Event::Prepared { key, outcome } => {
                self.preparing.remove(&key);
                let observation = outcome.map_or_else(Into::into, |()| Observation::Prepared);
                self.observe(key, observation, actions);
            }
            Event::Relay(RelayEvent::Drained(key)) => {
                self.unsent.remove(&key);
                self.drained.insert(key);
                self.tell_drained();
            }
            Event::Relay(RelayEvent::Checkpointed { key, at_us }) => {
                actions.extend(self.core.checkpointed(key, at_us, clock::now()));
            }
            Event::Answers(Answers { key, endpoint }) => self.core.answers_at(key, endpoint),
            Event::ActivityPolled(polled) => self.report_activity(polled),
            Event::Sampled(sample) => self.sampled(*sample, actions),
            Event::ToolkitJudged(trouble) => self.toolkit_judged(trouble),
            Event::MemoryHeld(held) => self.memory_held(&held, actions),
            Event::MemoryLimited(key) => self.memory_limited(key),
            Event::Hangs { key, process } => self.give_up(key, process, actions),
            Event::Tried(outcome) => self.tried(outcome),
            Event::EngineFound(runtime) => self.take_over_from(runtime),
            Event::EngineAway => self.give_up_engine(actions),
            Event::EngineReady(runtime, found) => self.take_engine(runtime, found, actions),
        }
    }

    fn take_session(&mut self, event: SessionEvent, actions: &mut Vec<Action>) {
        match event {
            SessionEvent::HelloWanted(answer) => {
                let _ = answer.send(self.hello());
            }
            SessionEvent::Opened {
                outbound,
                session_epoch,
                lease_ms,
                heartbeat_ms,
                hello_us,
            } => match self.core.welcomed(session_epoch, lease_ms, hello_us) {
                Ok(()) => {
                    tracing::info!(session_epoch, lease_ms, "session open");
                    self.heartbeat = Duration::from_millis(heartbeat_ms.max(10));
                    // Dropped, it ends the session, and the next one begins with the truth.
                    self.outbound = Some(outbound).filter(|_| self.hello_is_true);
                    self.devices.tell_soon();
                    self.tell_drained();
                    self.remember_standing();
                    self.tell_relay(RelayCommand::Reachable);
                }
                Err(stale) => {
                    tracing::warn!(?stale, "a coordinator of the past is not listened to");
                    drop(outbound);
                }
            },
            SessionEvent::Desired(desired) => match self.core.desired(desired, clock::now()) {
                Ok(owed) => actions.extend(owed),
                Err(stale) => {
                    tracing::warn!(?stale, "wishes of the past are not followed");
                    self.outbound = None;
                }
            },
            SessionEvent::Acknowledged(sequence) => self.core.acknowledged(sequence),
            SessionEvent::LeaseRenewed(sent_us) => {
                self.core.lease_renewed(sent_us);
                self.remember_standing();
            }
            SessionEvent::LogRequested {
                request,
                key,
                offset,
                follow,
            } => self.read_log(request, key, offset, follow),
            SessionEvent::LogCancelled(request) => {
                if let Some(reader) = self.readers.remove(&request) {
                    reader.abort();
                }
            }
            SessionEvent::OutputsRequested { key, epoch } => self.held_outputs.upload(key, epoch),
            SessionEvent::Visited { request, client } => {
                let to = self.destination(&request);
                let visitors = self.visitors.clone();
                tokio::spawn(exec::serve(*client, request, to, visitors));
            }
            SessionEvent::Closed => {
                self.outbound = None;
                for (_, reader) in self.readers.drain() {
                    reader.abort();
                }
            }
        }
    }

    fn runtime(&self, container: bool) -> Option<&Arc<dyn Runtime>> {
        let name = if container { "docker" } else { "process" };
        self.parts
            .runtimes
            .iter()
            .find(|runtime| runtime.name() == name)
    }

    fn runtime_of(&self, assignment: &Assignment) -> Option<&Arc<dyn Runtime>> {
        self.runtime(!assignment.workload.image.is_empty())
    }

    /// The lease and the newest coordinator met, for the next agent on this disk.
    fn remember_standing(&mut self) {
        self.standing.session_epoch = self.core.session_epoch();
        self.standing.lease = self.core.lease();
        let folder = &self.parts.config.data_folder;
        let written = serde_json::to_vec(&self.standing)
            .map_err(std::io::Error::other)
            .and_then(|bytes| replace(folder, STANDING, &bytes));
        if let Err(error) = written {
            tracing::warn!(%error, "cannot keep the lease on disk");
        }
        self.tell_watchdog();
    }

    /// Each lease anew; a launcher that comes later is told the last one when it is met.
    fn tell_watchdog(&self) {
        let config = &self.parts.config;
        let watch = Watch {
            lease: match config.coordinator_within {
                Some(_) => None,
                None => self.core.lease(),
            },
            attempts: self.attempts_folder(),
            engine: self.runtime(true).and_then(|runtime| runtime.engine()),
        };
        let folder = launcher::folder(&config.data_folder);
        if let Err(error) = self.parts.word.say(watch, &folder) {
            tracing::debug!(%error, "the launcher is not told of the lease");
        }
    }

    /// Does what the core says is owed.
    fn act(&mut self, actions: Vec<Action>) {
        let mut prepare = Vec::new();
        for action in actions {
            match action {
                Action::Prepare(key) => prepare.extend(self.begin(key)),
                Action::CancelPreparation(key) => {
                    if let Some(preparation) = self.preparing.remove(&key) {
                        preparation.abort();
                    }
                }
                Action::Start(key) => self.start(key),
                Action::Signal { key, signal, cause } => self.signal(key, signal, &cause),
                Action::Warn { key, signal } => self.warn(key, signal),
                Action::Note(key) => self.note(key),
                Action::Examine(key) => self.examine(key),
                Action::Ended(key) => self.ended(key),
                Action::Retire(key) => {
                    if let Some(attempt) = self.attempts.remove(&key) {
                        if let Some(runtime) = self.runtime_of(&attempt.assignment) {
                            runtime.forget(key);
                        }
                        self.tell_relay(RelayCommand::Retired(key));
                    }
                }
            }
        }
        if !prepare.is_empty() {
            let preparing = Preparing {
                boot_id: self.parts.host.boot_id.clone(),
                events: self.parts.events.clone(),
                progress: self.parts.runtime_events.clone(),
                transfer: self.parts.transfer.clone(),
            };
            self.preparing.extend(preparing.begin(prepare));
        }
    }

    fn begin(&mut self, key: Key) -> Option<(Arc<Attempt>, Arc<dyn Runtime>)> {
        let assignment = self.core.assignment(key)?.clone();
        let attempt = Arc::new(Attempt {
            folder: self.attempts_folder().join(key.to_string()),
            assignment,
        });
        self.attempts.insert(key, Arc::clone(&attempt));
        match self.runtime_of(&attempt.assignment) {
            Some(runtime) => Some((attempt, Arc::clone(runtime))),
            None => {
                let failure = LaunchFailure::node("this node has no container engine that answers");
                let _ = self.parts.events.send(Event::Prepared {
                    key,
                    outcome: Err(failure),
                });
                None
            }
        }
    }

    fn start(&self, key: Key) {
        let Some(attempt) = self.attempts.get(&key) else {
            return;
        };
        if let Some(runtime) = self.runtime_of(&attempt.assignment) {
            tracing::debug!(run = %key, "start");
            runtime.start(Arc::clone(attempt));
        }
    }

    fn signal(&mut self, key: Key, signal: agent_core::Signal, cause: &StopCause) {
        let Some(attempt) = self.attempts.get(&key).cloned() else {
            return;
        };
        if attempt.assignment.workload.serves {
            // Its callers are told to go elsewhere before it is told to end.
            self.report();
        }
        if let Err(error) = records::record_stop(&attempt, cause) {
            // A full disk must not keep a workload alive; only the words of its end may suffer.
            tracing::warn!(run = %key, %error, "cannot record why it is stopped");
        }
        tracing::info!(run = %key, ?signal, ?cause, "stop");
        if let Some(runtime) = self.runtime_of(&attempt.assignment) {
            runtime.signal(key, signal);
        }
    }

    fn warn(&self, key: Key, signal: agent_core::WarningSignal) {
        let Some(attempt) = self.attempts.get(&key) else {
            return;
        };
        match records::record_warning(attempt) {
            Ok(true) => {}
            // An agent before us has sent it.
            Ok(false) => return,
            // A full disk must not keep the word from the workload; it may come twice.
            Err(error) => tracing::warn!(run = %key, %error, "cannot record that it is warned"),
        }
        tracing::info!(run = %key, signal = signal.as_str(), "its time limit is near");
        if let Some(runtime) = self.runtime_of(&attempt.assignment) {
            runtime.signal(key, agent_core::Signal::Warn(signal));
        }
    }

    fn note(&self, key: Key) {
        if let (Some(attempt), Some(assignment)) =
            (self.attempts.get(&key), self.core.assignment(key))
            && let Err(error) = records::note(attempt, &assignment.notice)
        {
            tracing::warn!(run = %key, %error, "its log cannot tell: {}", assignment.notice);
        }
    }

    fn ended(&mut self, key: Key) {
        self.forget_caps(key);
        self.asking.remove(&key);
        if let Some(readers) = self.ends.remove(&key) {
            readers.cancel();
        }
        if let Some(attempt) = self.attempts.get(&key) {
            let secrets = secrets::values(attempt);
            if let Err(error) = secrets::remove(&attempt.folder) {
                tracing::warn!(run = %key, %error, "its secrets are still in memory");
            }
            self.tell_relay(RelayCommand::Ended {
                attempt: Arc::clone(attempt),
                retired: false,
                secrets,
            });
            self.unsent.insert(key);
        }
    }

    /// Where a visitor is to be led.
    fn destination(&mut self, request: &wire::VisitRequest) -> Result<Destination, String> {
        let key = request.key.map(convert::key).ok_or("no member was named")?;
        let attempt = self.attempts.get(&key).cloned();
        let own = self.processes().into_iter().filter(|(of, _)| *of == key);
        let processes: BTreeSet<u32> = own.map(|(_, process)| process).collect();
        let Some(attempt) = attempt.filter(|_| !processes.is_empty()) else {
            return Err("the run does not run here any more".to_owned());
        };
        let runtime = self.runtime_of(&attempt.assignment);
        Ok(Destination {
            runtime: Arc::clone(runtime.ok_or("this node cannot reach it")?),
            attempt,
            processes,
            ended: self.ends.entry(key).or_default().clone(),
        })
    }
}
