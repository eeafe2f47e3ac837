//! Fences workloads when the node's lease expires, even if the agent is down.
//!
//! The agent sends each lease in a datagram and normally does the fencing itself. If it is dead, hung or late, the
//! launcher kills the workloads at the deadline: two attempts of a run must never overlap. Container processes are
//! found by cgroup, because Docker may hang too. Architecture invariant: all deadlines come from [`agent_core::Lease`].
//!
//! The watchdog has its own socket, so that the agent can detect an older launcher without one.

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
const FENCED_MARKER: &str = "fenced";
const MAX_MESSAGE_BYTES: usize = 8 * 1024;

/// A message from the agent to the watchdog.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchdogUpdate {
    /// The latest lease; `None` if this node's runs cannot be rescheduled elsewhere.
    pub lease: Option<Lease>,
    /// Parent of the attempt folders.
    pub attempts: PathBuf,
    /// The Docker daemon's socket, if any.
    #[serde(default)]
    pub engine: Option<PathBuf>,
}

impl WatchdogUpdate {
    /// Sends this update to the launcher in `folder`.
    pub fn send(&self, folder: &Path) -> io::Result<()> {
        let (_folder, path) = short_path(&folder.join(SOCKET))?;
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        socket.send_to(&serde_json::to_vec(self)?, path)?;
        Ok(())
    }
}

/// Sends watchdog updates. Caches the latest, because a new launcher must know the lease before it starts a run.
#[derive(Debug, Default)]
pub struct WatchdogClient(Mutex<Option<WatchdogUpdate>>);

impl WatchdogClient {
    /// Sends an update to the launcher in `folder`, and caches it for future launchers.
    pub fn update(&self, watch: WatchdogUpdate, folder: &Path) -> io::Result<()> {
        let result = watch.send(folder);
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(watch);
        result
    }

    /// Resends the latest update. Call after connecting, before any request.
    pub(crate) fn resend(&self, folder: &Path) -> io::Result<()> {
        let message = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        message.as_ref().map_or(Ok(()), |watch| watch.send(folder))
    }
}

pub(crate) fn has_fenced(attempt: &Path) -> bool {
    attempt.join(FENCED_MARKER).exists()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FenceAction {
    /// Send SIGTERM, unless an agent is connected.
    Stop,
    Kill,
}

pub(super) struct Watchdog {
    pub(super) socket: UnixDatagram,
    /// The lease timer. It uses `CLOCK_BOOTTIME`, so it fires on resume if the lease expired during a suspend.
    pub(super) timer: OwnedFd,
    watch: Option<WatchdogUpdate>,
    last_action: Option<FenceAction>,
}

impl Watchdog {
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

    /// Returns the agent's latest update.
    pub(super) fn watch(&self) -> Option<&WatchdogUpdate> {
        self.watch.as_ref()
    }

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
                // An invalid message leaves the previous lease in force.
                Err(error) => {
                    let _ = writeln!(io::stderr(), "launcher: invalid lease message: {error}");
                }
            }
        }
        self.arm()
    }

    /// Returns whether workloads must now be stopped or killed. Each action is returned at most once per lease.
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
        // Use at least 1 for a deadline, because 0 disarms the timer. A time in the past fires immediately.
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

    /// Whether the lease is too close to expiry to start this attempt.
    pub(super) fn rejects_start(&self, attempt: &Path, now_us: u64) -> bool {
        let is_expired = |lease: Lease| now_us >= lease.stop_at_us();
        self.lease().is_some_and(is_expired) && records::is_fenced(attempt)
    }

    /// Signals what a process group signal misses at lease expiry: containers, and processes that left the group.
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

/// Records that the attempt is stopped because the node's lease ran out, so its exit is not a failure of the run.
pub(super) fn mark_fenced(attempt: &Path) {
    // Skip an attempt that has already exited, so that killing its leftover processes does not change its outcome.
    if read_exit(attempt).is_none() {
        // Ignore write errors: the attempt must be stopped even on a full disk. Only the reported reason is affected.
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
                // Like Docker, send SIGTERM only to the init process, which forwards it.
                processes::is_in_container(process, container)
                    && (signal == Signal::KILL || processes::is_namespace_init(process))
            }
            // The launcher sends SIGTERM to the process group. Escaped processes only get SIGKILL.
            None if signal != Signal::KILL => false,
            None => processes::variable(process, "PLATFORM_SPOOL")
                .is_some_and(|spool| spool == self.spool.as_os_str().as_bytes()),
        }
    }
}
