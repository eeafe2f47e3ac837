//! The launcher's one loop: starts asked for, ends of children, and who listens.

use super::docker_events::DockerEventStream;
use super::protocol::{
    CAPABILITIES_FILE, Event, FILE_RULES, Request, Response, RunningProcess, StartRequest, decode,
    encode,
};
use super::spawn::{self, SpawnOutcome, stop_signal};
use super::watchdog::{self, FenceAction, Watchdog};
use super::{cgroup, peer_auth};
use crate::sandbox::SandboxSupport;
use agent_host::disk::ignore_missing;
use agent_host::unix_socket::short_path;
use agent_host::{clock, signals};
use agent_runtime::attempt::exit::{ExitRecord, read_exit, write_exit};
use agent_runtime::attempt::records;
use nix::sys::signalfd::{SfdFlags, SignalFd};
use rustix::buffer::spare_capacity;
use rustix::event::{Timespec, epoll};
use rustix::fs::FlockOperation;
use rustix::process::{
    Pid, PidfdFlags, Resource, Rlimit, Signal, WaitId, WaitIdOptions, getpid, getrlimit,
    kill_process_group, pidfd_open, setrlimit, waitid,
};
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// With no child and no agent for this long, nothing needs a launcher.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// A service manager gives up on a minute of silence.
const NOTIFY_INTERVAL: Duration = Duration::from_secs(10);
/// How often a service looks whether the launcher that an agent has started has ended.
const LOCK_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Starts between two looks at ends and connections: a fork takes about a millisecond, so an end waits
/// at most a few of them.
const MAX_STARTS_PER_ITERATION: usize = 4;
/// An agent that does not read is cut off here; it comes back and reads the table instead.
const MAX_BACKLOG_BYTES: usize = 64 << 20;
/// What a stop grants, where the record does not say it.
const DEFAULT_GRACE: Duration = Duration::from_secs(30);
/// Open files of a workload, unless the machine's hard limit is lower.
const MAX_OPEN_FILES: u64 = 65_536;

const LISTENER: u64 = 0;
const DOCKER_EVENTS: u64 = u64::MAX - 3;
const STOP_SIGNAL: u64 = u64::MAX - 2;
const LEASE_UPDATE: u64 = u64::MAX - 1;
const LEASE_TIMER: u64 = u64::MAX;
/// Tokens above are connections, below are process ids of children.
const FIRST_CONNECTION: u64 = 1 << 40;

/// Runs the launcher until nothing needs it, or as a service until that is stopped, which tells by `alive` that it is,
/// some times a minute. Call it on the main thread of a fresh process, before any other thread exists.
pub fn main(socket: &Path, notify_alive: Option<fn()>) -> ExitCode {
    match Launcher::open(socket, notify_alive) {
        // Another launcher serves this folder: that one is as good.
        Ok(None) => ExitCode::SUCCESS,
        Ok(Some(mut launcher)) => match launcher.run(notify_alive) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => report_failure(socket, &error),
        },
        Err(error) => report_failure(socket, &error),
    }
}

fn report_failure(socket: &Path, error: &io::Error) -> ExitCode {
    // Standard error is the launcher's log file.
    let _ = writeln!(io::stderr(), "launcher {}: {error}", socket.display());
    ExitCode::FAILURE
}

struct Child {
    running: RunningProcess,
    folder: PathBuf,
    handle: OwnedFd,
    sigterm_sent: bool,
}

impl Child {
    /// Ends its whole group, or tells its program what comes. The leader is not reaped yet, so the number cannot belong to
    /// anyone else.
    fn signal(&self, signal: Signal) {
        let Some(leader) = Pid::from_raw(self.running.process.cast_signed()) else {
            return;
        };
        match signal {
            Signal::KILL => {
                let _ = kill_process_group(leader, signal);
            }
            Signal::TERM => {
                signals::terminate(leader);
            }
            warning => {
                signals::warn(leader, warning);
            }
        }
    }

    /// The same, but asks it to end only once: a script that saves its work takes a second time for the last word.
    fn signal_deduplicated(&mut self, signal: Signal) {
        if signal != Signal::TERM || !std::mem::replace(&mut self.sigterm_sent, true) {
            self.signal(signal);
        }
    }
}

struct Connection {
    stream: UnixStream,
    input: Vec<u8>,
    output: Vec<u8>,
    wants_to_write: bool,
    /// It has the table; events come after it.
    table_sent: bool,
}

struct Launcher {
    listener: UnixListener,
    poll: OwnedFd,
    /// Held for life: one launcher for each folder.
    _lock: File,
    pid: Pid,
    children: HashMap<u64, Child>,
    names: HashMap<String, u64>,
    connections: BTreeMap<u64, Connection>,
    next_connection: u64,
    queue: VecDeque<StartRequest>,
    watchdog: Watchdog,
    docker_events: Option<DockerEventStream>,
    idle_since: Option<Instant>,
    /// By this a service hears that it is to stop.
    stop_signal: Option<SignalFd>,
    /// It is being stopped, and its children have until then.
    shutdown_deadline: Option<Instant>,
    /// By what its children are kept from files.
    sandbox_support: SandboxSupport,
    /// Locked by the agent, whom alone it obeys.
    agent_lock_path: PathBuf,
}

impl Launcher {
    /// `None` where another one serves. A service would only be started again, and waits until that one has ended.
    fn open(socket: &Path, notify_alive: Option<fn()>) -> io::Result<Option<Self>> {
        // Fails where we are a session leader already, which is what we want to be.
        let _ = rustix::process::setsid();
        let (folder, short) = short_path(socket)?;
        let lock = File::create(short.with_extension("lock"))?;
        while rustix::fs::flock(&lock, FlockOperation::NonBlockingLockExclusive).is_err() {
            let Some(notify_alive) = notify_alive else {
                return Ok(None);
            };
            // The agent is not to be kept from starting: it is served as it was.
            notify_alive();
            std::thread::sleep(LOCK_RETRY_INTERVAL);
        }
        // First: whoever reaches the launcher tells it of the lease at once, and then has it start things.
        let watchdog = Watchdog::open(socket)?;
        ignore_missing(fs::remove_file(&short))?;
        // Before the agent can reach it.
        fs::write(short.with_file_name(CAPABILITIES_FILE), FILE_RULES)?;
        cgroup::init(&short, notify_alive.is_some())?;
        let listener = UnixListener::bind(&short)?;
        fs::set_permissions(&short, fs::Permissions::from_mode(0o600))?;
        drop(folder);
        listener.set_nonblocking(true)?;
        set_inherited_rlimits();
        let poll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let signal = notify_alive.map(|_| stop_signal_fd()).transpose()?;
        let watched = [
            (listener.as_fd(), LISTENER),
            (watchdog.socket.as_fd(), LEASE_UPDATE),
            (watchdog.timer.as_fd(), LEASE_TIMER),
        ];
        let stop = signal.iter().map(|signal| (signal.as_fd(), STOP_SIGNAL));
        for (descriptor, token) in watched.into_iter().chain(stop) {
            let token = epoll::EventData::new_u64(token);
            epoll::add(&poll, descriptor, token, epoll::EventFlags::IN)?;
        }
        Ok(Some(Self {
            listener,
            poll,
            _lock: lock,
            pid: getpid(),
            children: HashMap::new(),
            names: HashMap::new(),
            connections: BTreeMap::new(),
            next_connection: FIRST_CONNECTION,
            queue: VecDeque::new(),
            watchdog,
            docker_events: None,
            idle_since: Some(Instant::now()),
            stop_signal: signal,
            shutdown_deadline: None,
            sandbox_support: SandboxSupport::detect(),
            agent_lock_path: peer_auth::agent_lock_path(socket),
        }))
    }

    fn run(&mut self, notify_alive: Option<fn()>) -> io::Result<()> {
        let mut ready = Vec::with_capacity(256);
        loop {
            if let Some(notify_alive) = notify_alive {
                notify_alive();
            }
            if let Some(shutdown_deadline) = self.shutdown_deadline
                && (self.children.is_empty() || Instant::now() >= shutdown_deadline)
            {
                // The kernel would end them with this process, but not what they have started.
                for child in self.children.values() {
                    child.signal(Signal::KILL);
                }
                return Ok(());
            }
            let idle = self.children.is_empty()
                && self.connections.is_empty()
                && self.queue.is_empty()
                // Containers may live of which it knows nothing yet.
                && !self.watchdog.is_armed();
            let wait = if !self.queue.is_empty() {
                self.idle_since = None;
                Some(Duration::ZERO)
            } else if notify_alive.is_some() {
                let soon = Instant::now() + NOTIFY_INTERVAL;
                let next = self.shutdown_deadline.map_or(soon, |at| at.min(soon));
                Some(next.saturating_duration_since(Instant::now()))
            } else if idle {
                let since = *self.idle_since.get_or_insert_with(Instant::now);
                let remaining = IDLE_TIMEOUT.saturating_sub(since.elapsed());
                if !remaining.is_zero() {
                    Some(remaining)
                } else if self.watchdog.has_containers() {
                    // Who ends them has yet to be written down.
                    self.idle_since = None;
                    Some(IDLE_TIMEOUT)
                } else {
                    return Ok(());
                }
            } else {
                self.idle_since = None;
                None
            };
            let wait = wait.map(|wait| Timespec {
                tv_sec: i64::try_from(wait.as_secs()).unwrap_or(i64::MAX),
                tv_nsec: i64::from(wait.subsec_nanos()),
            });
            ready.clear();
            match epoll::wait(&self.poll, spare_capacity(&mut ready), wait.as_ref()) {
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
            let mut events = Vec::new();
            for event in &ready {
                match event.data.u64() {
                    LISTENER => self.accept(),
                    LEASE_UPDATE => {
                        self.watchdog.receive_updates()?;
                        self.subscribe_to_docker();
                    }
                    DOCKER_EVENTS => self.read_docker_events(),
                    LEASE_TIMER => self.fence()?,
                    STOP_SIGNAL => self.stop(),
                    token if token >= FIRST_CONNECTION => {
                        self.handle_connection(token, event.flags)
                    }
                    token => self.reap(token, &mut events),
                }
            }
            if self.shutdown_deadline.is_some() {
                // An agent that is still there asks whoever comes next.
                self.queue.clear();
            }
            for _ in 0..MAX_STARTS_PER_ITERATION {
                let Some(request) = self.queue.pop_front() else {
                    break;
                };
                self.start(request, &mut events);
            }
            if !events.is_empty() {
                self.broadcast(&Response::Events(events));
            }
            if self.queue.is_empty() {
                self.send_tables();
            }
        }
    }

    /// Has the engine tell what it does to containers. One that is away is asked when the agent says again where it is.
    fn subscribe_to_docker(&mut self) {
        let Some(daemon_socket) = self
            .watchdog
            .watch()
            .and_then(|watch| watch.engine.as_ref())
        else {
            return;
        };
        if self.docker_events.is_none()
            && let Ok(events) = DockerEventStream::subscribe(daemon_socket)
        {
            let token = epoll::EventData::new_u64(DOCKER_EVENTS);
            let added = epoll::add(&self.poll, &events.stream, token, epoll::EventFlags::IN);
            self.docker_events = added.is_ok().then_some(events);
        }
    }

    fn read_docker_events(&mut self) {
        if let (Some(events), Some(watch)) = (&mut self.docker_events, self.watchdog.watch())
            && !events.read_events(&watch.attempts)
        {
            self.docker_events = None;
        }
    }

    /// Sends the table to those who have come. Only when nothing that an earlier agent asked for is still
    /// to be started: what a table does not name and the disk says was started is taken for dead.
    fn send_tables(&mut self) {
        let new: Vec<u64> = self
            .connections
            .iter()
            .filter(|(_, connection)| !connection.table_sent)
            .map(|(token, _)| *token)
            .collect();
        for token in new {
            let table = self.children.values().map(|child| child.running.clone());
            let table = Response::Table(table.collect());
            if let Some(connection) = self.connections.get_mut(&token) {
                connection.table_sent = true;
                if encode(&table, &mut connection.output).is_err() {
                    self.connections.remove(&token);
                }
            }
            self.flush(token);
        }
    }

    fn accept(&mut self) {
        while let Ok((stream, _)) = self.listener.accept() {
            if !peer_auth::is_agent(&stream, &self.agent_lock_path) {
                let _ = writeln!(
                    io::stderr(),
                    "launcher: rejected a connection that is not from the agent"
                );
                continue;
            }
            // A new agent comes after the old one has died: take all the old one had sent first.
            for token in self.connections.keys().copied().collect::<Vec<_>>() {
                self.handle_connection(token, epoll::EventFlags::IN);
            }
            let token = self.next_connection;
            self.next_connection += 1;
            let connection = Connection {
                stream,
                input: Vec::new(),
                output: Vec::new(),
                wants_to_write: false,
                table_sent: false,
            };
            let added = connection.stream.set_nonblocking(true).is_ok()
                && epoll::add(
                    &self.poll,
                    &connection.stream,
                    epoll::EventData::new_u64(token),
                    epoll::EventFlags::IN,
                )
                .is_ok();
            if added {
                self.connections.insert(token, connection);
            }
        }
    }

    fn handle_connection(&mut self, token: u64, flags: epoll::EventFlags) {
        if flags.contains(epoll::EventFlags::OUT) {
            self.flush(token);
        }
        let Some(connection) = self.connections.get_mut(&token) else {
            return;
        };
        let mut chunk = [0; 64 << 10];
        let mut open = loop {
            match connection.stream.read(&mut chunk) {
                Ok(0) => break false,
                Ok(read) => connection.input.extend_from_slice(&chunk[..read]),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => break error.kind() == io::ErrorKind::WouldBlock,
            }
        };
        // What arrived whole counts, also from an agent that has died since: it recorded its intent.
        loop {
            let Some(connection) = self.connections.get_mut(&token) else {
                return;
            };
            match decode::<Request>(&mut connection.input) {
                Ok(Some(Request::Start(starts))) => self.queue.extend(starts),
                Ok(Some(Request::Signal { name, signal })) => self.signal(&name, signal),
                Ok(None) => break,
                Err(error) => {
                    let _ = writeln!(io::stderr(), "launcher: invalid frame: {error}");
                    open = false;
                    break;
                }
            }
        }
        if !open {
            self.connections.remove(&token);
        }
    }

    /// Has its children end in order, as a stop of each would, before it ends itself.
    fn stop(&mut self) {
        if let Some(signal) = &self.stop_signal {
            let _ = signal.read_signal();
        }
        let graces = self.children.values();
        let graces = graces.map(|child| records::grace(&child.folder).unwrap_or(DEFAULT_GRACE));
        self.shutdown_deadline = Some(Instant::now() + graces.max().unwrap_or_default());
        for child in self.children.values_mut() {
            child.signal_deduplicated(Signal::TERM);
        }
    }

    /// Does what the lease's end asks for and the agent has not done.
    fn fence(&mut self) -> io::Result<()> {
        let signal = match self.watchdog.due(clock::now().boottime_us)? {
            // An agent that is there asks them itself.
            Some(FenceAction::Stop) if !self.connections.is_empty() => return Ok(()),
            Some(FenceAction::Stop) => Signal::TERM,
            Some(FenceAction::Kill) => Signal::KILL,
            None => return Ok(()),
        };
        let fenced = self
            .children
            .values_mut()
            .filter(|child| records::is_fenced(&child.folder));
        for child in fenced {
            let _ = writeln!(
                io::stderr(),
                "launcher: {} is fenced: the node's lease is expiring and the agent has not stopped it",
                child.running.name
            );
            watchdog::mark_fenced(&child.folder);
            child.signal_deduplicated(signal);
        }
        self.watchdog.signal_others(signal);
        Ok(())
    }

    fn signal(&mut self, name: &str, signal: i32) {
        let child = self
            .names
            .get(name)
            .and_then(|token| self.children.get_mut(token));
        if let Some(child) = child
            && let Some(signal) = Signal::from_named_raw(signal)
        {
            child.signal_deduplicated(signal);
        }
    }

    fn start(&mut self, request: StartRequest, events: &mut Vec<Event>) {
        if let Some(child) = self
            .names
            .get(&request.name)
            .and_then(|token| self.children.get(token))
        {
            events.push(Event::Started(child.running.clone()));
            return;
        }
        if self
            .watchdog
            .rejects_start(&request.folder, clock::now().boottime_us)
        {
            watchdog::mark_fenced(&request.folder);
            let exit = ExitRecord {
                lost: Some("the node lost its lease before the workload started".to_owned()),
                ..empty_exit_record()
            };
            let _ = write_exit(&request.folder, &exit);
            events.push(Event::Ended {
                name: request.name,
                exit,
            });
            return;
        }
        let (spawned, started) = spawn::spawn(&request, self.pid, self.sandbox_support);
        match spawned {
            SpawnOutcome::AlreadyStarted => events.push(recorded_exit_event(request)),
            SpawnOutcome::Failed {
                message,
                node_fault,
            } => {
                let exit = ExitRecord {
                    failed: Some(message.clone()),
                    node_fault,
                    ..empty_exit_record()
                };
                // A full disk cannot keep it; the answer still says so.
                let _ = write_exit(&request.folder, &exit);
                events.push(Event::Failed {
                    name: request.name,
                    message,
                    node_fault,
                });
            }
            SpawnOutcome::Process(process) => {
                let running = RunningProcess {
                    name: request.name.clone(),
                    process,
                    started_boottime_us: clock::now().boottime_us,
                    at_us: clock::now().wall_us,
                    confined_by: request.files.is_some().then_some(self.sandbox_support),
                };
                if let Some(started) = started {
                    spawn::record(started, &running);
                }
                let token = u64::from(process);
                match self.watch(process) {
                    Ok(handle) => {
                        self.names.insert(request.name, token);
                        self.children.insert(
                            token,
                            Child {
                                running: running.clone(),
                                folder: request.folder,
                                handle,
                                sigterm_sent: false,
                            },
                        );
                        events.push(Event::Started(running));
                    }
                    Err(error) => {
                        // It cannot be waited for, so it must not live.
                        if let Some(group) = Pid::from_raw(process.cast_signed()) {
                            let _ = kill_process_group(group, Signal::KILL);
                            let _ = waitid(WaitId::Pid(group), WaitIdOptions::EXITED);
                        }
                        events.push(Event::Failed {
                            name: request.name,
                            message: format!("failed to watch the process: {error}"),
                            node_fault: true,
                        });
                    }
                }
            }
        }
    }

    fn watch(&self, process: u32) -> io::Result<OwnedFd> {
        let process = Pid::from_raw(process.cast_signed())
            .ok_or_else(|| io::Error::other("invalid PID 0"))?;
        let handle = pidfd_open(process, PidfdFlags::empty())?;
        epoll::add(
            &self.poll,
            &handle,
            epoll::EventData::new_u64(u64::from(process.as_raw_nonzero().get().cast_unsigned())),
            epoll::EventFlags::IN,
        )?;
        Ok(handle)
    }

    fn reap(&mut self, token: u64, events: &mut Vec<Event>) {
        let Some(child) = self.children.get(&token) else {
            return;
        };
        // What the leader left behind in its group dies with it: an ended run holds nothing. Before the
        // wait, while the dead leader still keeps the number from being given to another.
        child.signal(Signal::KILL);
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG;
        let status = match waitid(WaitId::PidFd(child.handle.as_fd()), options) {
            Ok(Some(status)) => status,
            Ok(None) | Err(rustix::io::Errno::INTR) => return,
            Err(error) => {
                let _ = writeln!(io::stderr(), "launcher: waitid failed: {error}");
                return;
            }
        };
        let Some(child) = self.children.remove(&token) else {
            return;
        };
        let is_stopping = self.shutdown_deadline.is_some();
        let exit = ExitRecord {
            code: status.exit_status(),
            signal: status.terminating_signal(),
            // Also with an exit code of 0: it may have saved its work, and is not done.
            lost: is_stopping.then(|| "its node was being stopped".to_owned()),
            ..empty_exit_record()
        };
        if let Err(error) = write_exit(&child.folder, &exit) {
            let _ = writeln!(
                io::stderr(),
                "launcher: {}: {error}",
                child.folder.display()
            );
        }
        self.names.remove(&child.running.name);
        events.push(Event::Ended {
            name: child.running.name,
            exit,
        });
    }

    /// Tells every agent that listens.
    fn broadcast(&mut self, response: &Response) {
        let mut frame = Vec::new();
        if encode(response, &mut frame).is_err() {
            return;
        }
        for token in self.connections.keys().copied().collect::<Vec<_>>() {
            if let Some(connection) = self.connections.get_mut(&token)
                && connection.table_sent
            {
                connection.output.extend_from_slice(&frame);
                if connection.output.len() > MAX_BACKLOG_BYTES {
                    self.connections.remove(&token);
                } else {
                    self.flush(token);
                }
            }
        }
    }

    fn flush(&mut self, token: u64) {
        let Some(connection) = self.connections.get_mut(&token) else {
            return;
        };
        let mut sent = 0;
        let mut open = true;
        while sent < connection.output.len() {
            match connection.stream.write(&connection.output[sent..]) {
                Ok(0) => open = false,
                Ok(wrote) => {
                    sent += wrote;
                    continue;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => open = error.kind() == io::ErrorKind::WouldBlock,
            }
            break;
        }
        connection.output.drain(..sent);
        let wants_to_write = !connection.output.is_empty();
        if open && wants_to_write != connection.wants_to_write {
            connection.wants_to_write = wants_to_write;
            let mut flags = epoll::EventFlags::IN;
            flags.set(epoll::EventFlags::OUT, wants_to_write);
            let data = epoll::EventData::new_u64(token);
            open = epoll::modify(&self.poll, &connection.stream, data, flags).is_ok();
        }
        if !open {
            self.connections.remove(&token);
        }
    }
}

/// The stop signal, as something that can be waited for beside all else.
fn stop_signal_fd() -> io::Result<SignalFd> {
    let signal = stop_signal();
    signal.thread_block()?;
    Ok(SignalFd::with_flags(&signal, SfdFlags::SFD_CLOEXEC)?)
}

fn empty_exit_record() -> ExitRecord {
    ExitRecord {
        code: None,
        signal: None,
        failed: None,
        node_fault: false,
        lost: None,
        at_us: clock::now().wall_us,
        boottime_us: Some(clock::now().boottime_us),
    }
}

/// A name that was started before and does not live: how it ended, as far as anyone knows.
fn recorded_exit_event(request: StartRequest) -> Event {
    match read_exit(&request.folder) {
        Some(ExitRecord {
            failed: Some(message),
            node_fault,
            ..
        }) => Event::Failed {
            name: request.name,
            message,
            node_fault,
        },
        Some(exit) => Event::Ended {
            name: request.name,
            exit,
        },
        None => Event::Ended {
            name: request.name,
            exit: ExitRecord {
                lost: Some("the launcher that started it died".to_owned()),
                ..empty_exit_record()
            },
        },
    }
}

/// Limits that every child inherits, set once here and not once a fork.
fn set_inherited_rlimits() {
    let core = Rlimit {
        current: Some(0),
        maximum: Some(0),
    };
    let _ = setrlimit(Resource::Core, core);
    let files = getrlimit(Resource::Nofile);
    let wanted = files
        .maximum
        .map_or(MAX_OPEN_FILES, |max| max.min(MAX_OPEN_FILES));
    let _ = setrlimit(
        Resource::Nofile,
        Rlimit {
            current: Some(wanted),
            maximum: files.maximum,
        },
    );
}
