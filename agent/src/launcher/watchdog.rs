//! Ends what is fenced when the node's lease does, whether or not the agent is there to do it.
//!
//! The agent tells each lease in a datagram and does the fencing itself. What it has not ended by the last
//! moment for it, because it is dead, hangs or is late, the launcher kills: two attempts of a run must
//! never live at once. It asks no container engine, which may hang as well: a container's processes are
//! found by their control group. Architecture invariant: nothing here decides when; that is
//! [`agent_core::Lease`]'s.
//!
//! The socket is one of its own, so that an agent finds out whether the launcher, which may be of an older
//! version than itself, has a watchdog.

use super::docker_events;
use agent_core::Lease;
use agent_host::disk::{ignore_missing, replace};
use agent_host::processes;
use agent_host::unix_socket::short_path;
use agent_runtime::attempt::container::ContainerRecord;
use agent_runtime::attempt::exit::read_exit;
use agent_runtime::attempt::records;
use rustix::process::Signal;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use serde::{Deserialize, Serialize};
use std::fs;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

const SOCKET: &str = "lease.sock";
/// In the folder of an attempt that the watchdog has ended.
const FENCED_MARKER: &str = "fenced";
/// A lease and a path.
const MAX_MESSAGE_BYTES: usize = 8 * 1024;

/// What the agent tells the watchdog.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchdogUpdate {
    /// The newest lease; none where nobody could start elsewhere what runs here.
    pub lease: Option<Lease>,
    /// Where the attempts' folders lie.
    pub attempts: PathBuf,
    /// Where the container engine listens that runs some of them.
    #[serde(default)]
    pub engine: Option<PathBuf>,
}

impl WatchdogUpdate {
    /// Tells the launcher that keeps its sockets in this folder.
    pub fn send(&self, folder: &Path) -> io::Result<()> {
        let (_folder, path) = short_path(&folder.join(SOCKET))?;
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        socket.send_to(&serde_json::to_vec(self)?, path)?;
        Ok(())
    }
}

/// The agent's newest word to the watchdog, kept to be said again: a launcher that has only just been started must not
/// hold a run of whose lease it knows nothing.
#[derive(Debug, Default)]
pub struct WatchdogClient(Mutex<Option<WatchdogUpdate>>);

impl WatchdogClient {
    /// Tells the launcher that keeps its sockets in this folder, and whichever comes after it.
    pub fn update(&self, watch: WatchdogUpdate, folder: &Path) -> io::Result<()> {
        let result = watch.send(folder);
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(watch);
        result
    }

    /// To a launcher that was just met, before anything is asked of it.
    pub(crate) fn resend(&self, folder: &Path) -> io::Result<()> {
        let message = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        message.as_ref().map_or(Ok(()), |watch| watch.send(folder))
    }
}

/// Whether the watchdog has ended the attempt with this folder.
pub(crate) fn has_fenced(attempt: &Path) -> bool {
    attempt.join(FENCED_MARKER).exists()
}

/// What the lease's end asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FenceAction {
    /// That they be asked to end, where there is no agent to ask them.
    Stop,
    /// That they end.
    Kill,
}

pub(super) struct Watchdog {
    pub(super) socket: UnixDatagram,
    /// By CLOCK_BOOTTIME: a machine that slept past its lease fences as soon as it wakes.
    pub(super) timer: OwnedFd,
    watch: Option<WatchdogUpdate>,
    last_action: Option<FenceAction>,
}

impl Watchdog {
    /// Listens beside the launcher's own socket.
    pub(super) fn open(launcher_socket: &Path) -> io::Result<Self> {
        let (_folder, path) = short_path(&launcher_socket.with_file_name(SOCKET))?;
        ignore_missing(fs::remove_file(&path))?;
        let socket = UnixDatagram::bind(&path)?;
        socket.set_nonblocking(true)?;
        let flags = TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK;
        Ok(Self {
            socket,
            timer: timerfd_create(TimerfdClockId::Boottime, flags)?,
            watch: None,
            last_action: None,
        })
    }

    /// What the agent said last.
    pub(super) fn watch(&self) -> Option<&WatchdogUpdate> {
        self.watch.as_ref()
    }

    /// Whether a container of the agent lives.
    pub(super) fn has_containers(&self) -> bool {
        let Some(watch) = &self.watch else {
            return false;
        };
        let containers = docker_events::container_attempts(&watch.attempts);
        let containers = containers.filter_map(|attempt| ContainerRecord::container_of(&attempt));
        let containers: Vec<String> = containers.collect();
        let is_inside = |process: &Path| {
            containers
                .iter()
                .any(|one| processes::is_in_container(process, one))
        };
        !containers.is_empty() && processes::any(is_inside)
    }

    fn lease(&self) -> Option<Lease> {
        self.watch.as_ref()?.lease
    }

    /// Takes the agent's newest word.
    pub(super) fn receive_updates(&mut self) -> io::Result<()> {
        let mut message = [0; MAX_MESSAGE_BYTES];
        while let Ok(length) = self.socket.recv(&mut message) {
            match serde_json::from_slice::<WatchdogUpdate>(&message[..length]) {
                Ok(watch) => {
                    if watch.lease != self.lease() {
                        self.last_action = None;
                    }
                    self.watch = Some(watch);
                }
                // The lease before stands, and its end: a word that is not understood renews nothing.
                Err(error) => {
                    let _ = writeln!(io::stderr(), "launcher: invalid lease message: {error}");
                }
            }
        }
        self.arm()
    }

    /// What is due now and was not done yet.
    pub(super) fn due(&mut self, now_us: u64) -> io::Result<Option<FenceAction>> {
        let due = match (self.lease(), self.last_action) {
            (Some(lease), None) if now_us >= lease.stop_at_us() => Some(FenceAction::Stop),
            (Some(lease), Some(FenceAction::Stop)) if now_us >= lease.kill_at_us() => {
                Some(FenceAction::Kill)
            }
            _ => None,
        };
        self.last_action = due.or(self.last_action);
        self.arm()?;
        Ok(due)
    }

    /// Whether there is still something to come.
    pub(super) fn is_armed(&self) -> bool {
        self.next_us().is_some()
    }

    fn next_us(&self) -> Option<u64> {
        let lease = self.lease()?;
        match self.last_action {
            None => Some(lease.stop_at_us()),
            Some(FenceAction::Stop) => Some(lease.kill_at_us()),
            Some(FenceAction::Kill) => None,
        }
    }

    fn arm(&self) -> io::Result<()> {
        // Zero would disarm it; a moment that has passed fires at once.
        let at_us = self.next_us().map_or(0, |at_us| at_us.max(1));
        let to_i64 = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        let at = Timespec {
            tv_sec: to_i64(at_us / 1_000_000),
            tv_nsec: to_i64(at_us % 1_000_000 * 1_000),
        };
        let once = Itimerspec {
            it_interval: Timespec::default(),
            it_value: at,
        };
        timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &once)?;
        Ok(())
    }

    /// Whether an attempt comes too late to be started.
    pub(super) fn rejects_start(&self, attempt: &Path, now_us: u64) -> bool {
        let is_expired = |lease: Lease| now_us >= lease.stop_at_us();
        self.lease().is_some_and(is_expired) && records::is_fenced(attempt)
    }

    /// Signals what is fenced and does not belong to a child of the launcher: containers, and processes
    /// that have left their group.
    pub(super) fn signal_others(&self, signal: Signal) {
        let Some(watch) = &self.watch else { return };
        let fenced: Vec<FencedAttempt> = fs::read_dir(&watch.attempts)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path())
            .filter(|attempt| records::is_fenced(attempt))
            .map(|attempt| FencedAttempt {
                spool: attempt.join("spool"),
                container: ContainerRecord::container_of(&attempt),
                attempt,
            })
            .collect();
        if fenced.is_empty() {
            return;
        }
        processes::signal(signal, |process| {
            let owner = fenced.iter().find(|fenced| fenced.owns(process, signal));
            owner.is_some_and(|owner| {
                mark_fenced(&owner.attempt);
                true
            })
        });
    }
}

/// Writes down that the watchdog ends it, so that nobody takes it for a failure of the run.
pub(super) fn mark_fenced(attempt: &Path) {
    // What is left of one that had ended by itself changes nothing about how.
    if read_exit(attempt).is_none() {
        // A full disk must not keep it alive; only the words of its end suffer.
        let _ = replace(attempt, FENCED_MARKER, b"");
    }
}

struct FencedAttempt {
    attempt: PathBuf,
    spool: PathBuf,
    container: Option<String>,
}

impl FencedAttempt {
    fn owns(&self, process: &Path, signal: Signal) -> bool {
        match &self.container {
            Some(container) => {
                // As the engine does: only the first process is asked, and passes it on.
                processes::is_in_container(process, container)
                    && (signal == Signal::KILL || processes::is_namespace_init(process))
            }
            // Its group is asked by the launcher; here are those that have left it.
            None if signal != Signal::KILL => false,
            None => processes::variable(process, "PLATFORM_SPOOL")
                .is_some_and(|spool| spool == self.spool.as_os_str().as_bytes()),
        }
    }
}
