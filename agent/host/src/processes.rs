//! Finds processes through `/proc` and signals them without PID reuse races.
//!
//! PIDs are reused, so processes are identified by their environment or cgroup rather than by a stored PID.

use crate::clock;
use rustix::net::sockopt::socket_peercred;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

/// Buffer size, large enough to read the environment of most processes in one call.
const READ_BYTES: usize = 128 << 10;
const EXEC_WINDOW_US: u64 = 1_000_000;
/// Maximum rereads of an empty process environment, so that processes without variables cannot stall a scan.
const MAX_EMPTY_READS: u32 = 4;
const RETRY_INTERVAL: Duration = Duration::from_micros(200);
/// Task flags from the kernel's sched.h.
const PF_KTHREAD: u64 = 0x0020_0000;
const PF_EXITING: u64 = 0x4;
/// The `num_threads` field of `/proc/PID/stat`.
const THREADS_FIELD: usize = 20;
/// The `env_start` and `env_end` fields of `/proc/PID/stat`.
const ENVIRONMENT_FIELDS: [usize; 2] = [50, 51];

/// Lists the PID and `/proc` folder of every process.
pub fn all() -> impl Iterator<Item = (Pid, PathBuf)> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| {
        let number = entry.file_name().to_str()?.parse().ok()?;
        Some((Pid::from_raw(number)?, entry.path()))
    })
}

/// Returns whether any process's `/proc` folder matches the predicate.
pub fn any(predicate: impl Fn(&Path) -> bool) -> bool {
    first(predicate).is_some()
}

/// Returns the PID of the first process whose `/proc` folder matches the predicate.
pub fn first(predicate: impl Fn(&Path) -> bool) -> Option<u32> {
    let first = all().find(|(_, folder)| predicate(folder));
    first.map(|(process, _)| process.as_raw_nonzero().get().cast_unsigned())
}

pub fn is_in_container(process: &Path, container: &str) -> bool {
    fs::read_to_string(process.join("cgroup")).is_ok_and(|groups| groups.contains(container))
}

/// Returns whether a process is PID 1 of its namespace.
pub fn is_namespace_init(process: &Path) -> bool {
    fs::read_to_string(process.join("status")).is_ok_and(|status| {
        status
            .lines()
            .find_map(|line| line.strip_prefix("NSpid:"))
            .is_some_and(|numbers| numbers.split_whitespace().next_back() == Some("1"))
    })
}

/// Returns the PID of a container's init process if it is running.
pub fn container_init(container: &str) -> Option<u32> {
    first(|folder| is_in_container(folder, container) && is_namespace_init(folder))
}

/// Signals every process whose `/proc` folder matches the predicate, and returns their count.
pub fn signal(signal: Signal, predicate: impl Fn(&Path) -> bool) -> usize {
    let mut signalled = 0;
    for (process, folder) in all() {
        // Open the pidfd before checking, so that a reused PID is never signalled.
        let Ok(handle) = pidfd_open(process, PidfdFlags::empty()) else {
            continue;
        };
        if predicate(&folder) && pidfd_send_signal(&handle, signal).is_ok() {
            signalled += 1;
        }
    }
    signalled
}

/// Lists a process's children, oldest first. May be incomplete unless it is stopped: proc_pid_task_children(5).
pub fn children(parent: Pid) -> Vec<Pid> {
    // Scan all processes instead if the kernel was built without the `children` file.
    if !Path::new("/proc/thread-self/children").exists() {
        let number = u64::from(parent.as_raw_nonzero().get().cast_unsigned());
        let is_match = |(_, folder): &(Pid, PathBuf)| {
            let stat = fs::read_to_string(folder.join("stat")).unwrap_or_default();
            field(&stat, 4) == Some(number)
        };
        return all().filter(is_match).map(|(process, _)| process).collect();
    }
    let threads = fs::read_dir(format!("/proc/{parent}/task"));
    let threads = threads.into_iter().flatten().flatten();
    let lists =
        threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok());
    lists
        .flat_map(|list| {
            let numbers = list.split_whitespace().map(str::parse);
            numbers
                .flatten()
                .filter_map(Pid::from_raw)
                .collect::<Vec<_>>()
        })
        .collect()
}

/// Returns whether matching processes exist and all of them are killed but stuck in the kernel.
pub fn are_hung(predicate: impl Fn(&Path) -> bool) -> bool {
    let mut matching = all().filter(|(_, folder)| predicate(folder)).peekable();
    matching.peek().is_some() && matching.all(|(_, folder)| is_killed(&folder))
}

/// Returns whether a process is exiting or has a pending SIGKILL.
fn is_killed(process: &Path) -> bool {
    let read = |file| fs::read_to_string(process.join(file)).unwrap_or_default();
    let is_exiting = field(&read("stat"), 9).is_none_or(|flags| flags & PF_EXITING != 0);
    is_exiting || has_signal(&read("status"), "SigPnd:", Signal::KILL)
}

/// Returns whether a process ignores Ctrl-Z, as interactive shells and tmux do.
pub fn controls_jobs(process: &Path) -> bool {
    fs::read_to_string(process.join("status"))
        .is_ok_and(|status| has_signal(&status, "SigIgn:", Signal::TSTP))
}

/// Returns whether a signal is set in the named mask of `/proc/PID/status`.
pub(crate) fn has_signal(status: &str, set: &str, signal: Signal) -> bool {
    let mask = status
        .lines()
        .find_map(|line| line.strip_prefix(set))
        .and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (signal.as_raw() - 1)) != 0)
}

/// Returns whether a live process is in the process group. A zombie with remaining threads counts as live.
pub fn is_in_process_group(process: &Path, group: u32) -> bool {
    let stat = fs::read_to_string(process.join("stat")).unwrap_or_default();
    let is_dead = matches!(parse_state(&stat), 'Z' | 'X') && field(&stat, THREADS_FIELD) <= Some(1);
    field(&stat, 5) == Some(group.into()) && !is_dead
}

/// Resets a child's inherited negative OOM score. Otherwise the kernel would kill runs rather than that child.
pub fn reset_oom_score(process: Option<u32>) {
    let Some(process) = process else { return };
    let score = format!("/proc/{process}/oom_score_adj");
    if fs::read_to_string(&score).is_ok_and(|score| score.starts_with('-')) {
        // A failure is harmless: the process has exited or belongs to another user.
        let _ = fs::write(&score, "0");
    }
}

/// Returns the state letter from proc_pid_stat(5), or `X` if the process is gone.
pub(crate) fn state(process: Pid) -> char {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
    parse_state(&stat)
}

/// Returns whether a signal such as SIGSTOP has stopped a process.
pub fn is_stopped(process: &Path) -> bool {
    fs::read_to_string(process.join("stat")).is_ok_and(|stat| parse_state(&stat) == 'T')
}

fn parse_state(stat: &str) -> char {
    let state = stat
        .rsplit_once(") ")
        .and_then(|(_, rest)| rest.chars().next());
    state.unwrap_or('X')
}

/// Returns when a socket's listener started (CLOCK_BOOTTIME). A socket-activated listener is found by `program`.
pub fn listener_started_us(socket: &Path, program: &str) -> Option<u64> {
    let stream = UnixStream::connect(socket).ok()?;
    let listener = socket_peercred(&stream).ok()?.pid;
    let is_named = |folder: &Path| {
        fs::read_to_string(folder.join("comm")).is_ok_and(|name| name.trim_end() == program)
    };
    let folder = Path::new("/proc").join(listener.to_string());
    let folder = if is_named(&folder) {
        folder
    } else {
        all().find(|(_, folder)| is_named(folder))?.1
    };
    started_us(&fs::read_to_string(folder.join("stat")).ok()?)
}

/// Returns a field of `/proc/PID/stat` by its number in proc_pid_stat(5).
pub fn field(stat: &str, number: usize) -> Option<u64> {
    // Skip to the last `)`, because the second field is the program name in parentheses and may contain anything.
    let rest = stat.rsplit_once(')')?.1;
    rest.split_whitespace().nth(number - 3)?.parse().ok()
}

/// Parses a process's start time since boot from `/proc/PID/stat`, which gives it in ticks of 10 ms.
fn started_us(stat: &str) -> Option<u64> {
    Some(field(stat, 22)? * 10_000)
}

/// Returns whether a user process is young enough that it may be in `exec`.
fn may_be_in_exec(process: &Path) -> bool {
    let stat = fs::read_to_string(process.join("stat")).unwrap_or_default();
    let is_kernel_thread = field(&stat, 9).is_none_or(|flags| flags & PF_KTHREAD != 0);
    // Exclude zombies, whose environment is empty although they are not in `exec`.
    let is_dead = matches!(parse_state(&stat), 'Z' | 'X');
    let now_us = clock::now().boottime_us;
    let is_young = |at: u64| now_us.saturating_sub(at) < EXEC_WINDOW_US;
    !is_kernel_thread && !is_dead && started_us(&stat).is_some_and(is_young)
}

/// Returns whether a process's environment has an address but zero length, as also happens briefly during `exec`.
fn has_empty_environment(process: &Path) -> bool {
    let stat = fs::read_to_string(process.join("stat")).unwrap_or_default();
    let [begins, ends] = ENVIRONMENT_FIELDS.map(|number| field(&stat, number).unwrap_or(0));
    ends != 0 && begins == ends
}

/// Reads a process's environment in one call if possible, because an `exec` between reads would truncate it.
fn read_environment(process: &Path) -> Option<Vec<u8>> {
    let mut file = File::open(process.join("environ")).ok()?;
    let mut environment = vec![0; READ_BYTES];
    let length = file.read(&mut environment).ok()?;
    environment.truncate(length);
    if length == READ_BYTES {
        file.read_to_end(&mut environment).ok()?;
    }
    Some(environment)
}

pub fn variable(process: &Path, name: &str) -> Option<Vec<u8>> {
    let mut environment = read_environment(process)?;
    // Retry an empty read, because a process's environment is briefly empty during `exec`.
    let mut empty_reads = 0;
    while environment.is_empty() && empty_reads < MAX_EMPTY_READS && may_be_in_exec(process) {
        empty_reads += u32::from(has_empty_environment(process));
        thread::sleep(RETRY_INTERVAL);
        environment = read_environment(process)?;
    }
    find_variable(&environment, name)
}

/// Reads variables without retrying, for callers that poll. A process in `exec` appears to have none.
pub fn variables_now<const N: usize>(
    process: &Path,
    names: [&str; N],
) -> Option<[Option<Vec<u8>>; N]> {
    let environment = read_environment(process)?;
    Some(names.map(|name| find_variable(&environment, name)))
}

fn find_variable(environment: &[u8], name: &str) -> Option<Vec<u8>> {
    let start = format!("{name}=");
    environment
        .split(|byte| *byte == 0)
        .find_map(|variable| variable.strip_prefix(start.as_bytes()))
        .map(<[u8]>::to_vec)
}

#[cfg(test)]
mod tests {
    use super::*;
    use platform_e2e::{preconditions, skip};
    use std::os::unix::net::UnixListener;

    #[test]
    fn finds_process_by_environment_variable_even_while_it_calls_exec() {
        for round in 0..200 {
            let own = format!("{}-{round}", std::process::id());
            let mut command = std::process::Command::new("sh");
            command.args(["-c", "exec setsid sh -c 'exec sleep 100'"]);
            let mut child = command
                .env("OF_THIS_TEST", &own)
                .stdout(std::process::Stdio::null())
                .spawn()
                .unwrap();
            let is_match =
                |process: &Path| variable(process, "OF_THIS_TEST") == Some(own.clone().into());
            assert_eq!(signal(Signal::KILL, is_match), 1, "round {round}");
            child.wait().unwrap();
        }
    }

    #[test]
    fn only_killed_but_stuck_process_counts_as_hung() {
        let group =
            Path::new("/sys/fs/cgroup/freezer").join(format!("test-{}", std::process::id()));
        if !preconditions::is_root() {
            return skip("needs root");
        }
        if fs::create_dir(&group).is_err() {
            return skip("no-cgroup-v1-freezer");
        }
        let mut sleeping = std::process::Command::new("sleep")
            .arg("1000")
            .spawn()
            .unwrap();
        let own = format!("/proc/{}", sleeping.id());
        let hangs = || are_hung(|process| process == Path::new(&own));
        assert!(!hangs(), "a sleeping process is not hung");
        // Simulate a process stuck in a driver by freezing it, which makes it survive SIGKILL.
        fs::write(group.join("cgroup.procs"), sleeping.id().to_string()).unwrap();
        fs::write(group.join("freezer.state"), "FROZEN").unwrap();
        assert!(!hangs(), "the process has not been killed yet");
        sleeping.kill().unwrap();
        assert!(hangs());
        fs::write(group.join("freezer.state"), "THAWED").unwrap();
        sleeping.wait().unwrap();
        assert!(!hangs(), "the process has exited");
        fs::remove_dir(&group).unwrap();
    }

    #[test]
    fn finds_start_time_of_process_listening_on_socket() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194560 1 0 0 0 0 0 0 0 20 0 1 0 4711 1 1";
        assert_eq!(started_us(stat), Some(47_110_000));
        assert_eq!(started_us("7 (cut"), None);
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("socket");
        let _listener = UnixListener::bind(&socket).unwrap();
        let name = fs::read_to_string("/proc/self/comm").unwrap();
        let started_us = listener_started_us(&socket, name.trim_end()).unwrap();
        assert!((1..=crate::clock::now().boottime_us).contains(&started_us));
        assert_eq!(listener_started_us(&socket, "nobody is called so"), None);
    }
}
