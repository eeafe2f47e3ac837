//! Finds processes by what the kernel says of them, and signals those that were looked at and no others.
//!
//! Process numbers are given out anew, so a number on disk proves nothing; what a process was started
//! with, and the control group that it is in, does.

use crate::clock;
use rustix::net::sockopt::socket_peercred;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

/// More than most environments have.
const READ_BYTES: usize = 128 << 10;
const EXEC_WINDOW_US: u64 = 1_000_000;
/// Whoever starts such as have no environment must not keep others from looking at all processes: so often one is looked at.
const MAX_EMPTY_READS: u32 = 4;
const RETRY_INTERVAL: Duration = Duration::from_micros(200);
/// `PF_KTHREAD` of the kernel's sched.h.
const PF_KTHREAD: u64 = 0x0020_0000;
/// `PF_EXITING` of the same.
const PF_EXITING: u64 = 0x4;
/// The field of `/proc/PID/stat` with the number of a process' threads.
const THREADS_FIELD: usize = 20;
/// The fields of the same that say where its environment begins and ends.
const ENVIRONMENT_FIELDS: [usize; 2] = [50, 51];

/// Numbers of all processes, and their folders in `/proc`.
pub fn all() -> impl Iterator<Item = (Pid, PathBuf)> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| {
        let number = entry.file_name().to_str()?.parse().ok()?;
        Some((Pid::from_raw(number)?, entry.path()))
    })
}

/// Whether a process lives of which `belongs` says so by its folder in `/proc`.
pub fn any(predicate: impl Fn(&Path) -> bool) -> bool {
    first(predicate).is_some()
}

/// One of them.
pub fn first(predicate: impl Fn(&Path) -> bool) -> Option<u32> {
    let first = all().find(|(_, folder)| predicate(folder));
    first.map(|(process, _)| process.as_raw_nonzero().get().cast_unsigned())
}

/// Whether a process is in the container with this id.
pub fn is_in_container(process: &Path, container: &str) -> bool {
    fs::read_to_string(process.join("cgroup")).is_ok_and(|groups| groups.contains(container))
}

/// Whether it is the one that ends its container with it.
pub fn is_namespace_init(process: &Path) -> bool {
    fs::read_to_string(process.join("status")).is_ok_and(|status| {
        status
            .lines()
            .find_map(|line| line.strip_prefix("NSpid:"))
            .is_some_and(|numbers| numbers.split_whitespace().next_back() == Some("1"))
    })
}

/// The first process of the container with this id, while it lives.
pub fn container_init(container: &str) -> Option<u32> {
    first(|folder| is_in_container(folder, container) && is_namespace_init(folder))
}

/// Signals every process that `belongs` says of its folder in `/proc`; how many there were.
pub fn signal(signal: Signal, predicate: impl Fn(&Path) -> bool) -> usize {
    let mut signalled = 0;
    for (process, folder) in all() {
        // The handle first, then the look: what is signalled is what was looked at.
        let Ok(handle) = pidfd_open(process, PidfdFlags::empty()) else {
            continue;
        };
        if predicate(&folder) && pidfd_send_signal(&handle, signal).is_ok() {
            signalled += 1;
        }
    }
    signalled
}

/// What a process has started, or what was left to it, the oldest first. Of one that is not halted some may be missing,
/// as proc_pid_task_children(5) says.
pub fn children(parent: Pid) -> Vec<Pid> {
    // Kernels are built without it, too.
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

/// Whether there are such processes, and all of them have been killed and only hang in the kernel: none of them will ever
/// do more than that.
pub fn are_hung(predicate: impl Fn(&Path) -> bool) -> bool {
    let mut matching = all().filter(|(_, folder)| predicate(folder)).peekable();
    matching.peek().is_some() && matching.all(|(_, folder)| is_killed(&folder))
}

/// Whether it is on its way out, or will be before it does anything of its own.
fn is_killed(process: &Path) -> bool {
    let read = |file| fs::read_to_string(process.join(file)).unwrap_or_default();
    let is_exiting = field(&read("stat"), 9).is_none_or(|flags| flags & PF_EXITING != 0);
    is_exiting || has_signal(&read("status"), "SigPnd:", Signal::KILL)
}

/// Whether a signal is in a set of them that `/proc/PID/status` has.
pub(crate) fn has_signal(status: &str, set: &str, signal: Signal) -> bool {
    let mask = status
        .lines()
        .find_map(|line| line.strip_prefix(set))
        .and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (signal.as_raw() - 1)) != 0)
}

/// Whether it is in this process group, and not only its remains are. Its first thread may be over while another hangs.
pub fn is_in_process_group(process: &Path, group: u32) -> bool {
    let stat = fs::read_to_string(process.join("stat")).unwrap_or_default();
    let is_dead = matches!(parse_state(&stat), 'Z' | 'X') && field(&stat, THREADS_FIELD) <= Some(1);
    field(&stat, 5) == Some(group.into()) && !is_dead
}

/// The kernel spares the agent's service when memory runs out, and would spare what it starts before the runs of the node.
pub fn reset_oom_score(process: Option<u32>) {
    let Some(process) = process else { return };
    let score = format!("/proc/{process}/oom_score_adj");
    if fs::read_to_string(&score).is_ok_and(|score| score.starts_with('-')) {
        // It has ended, or is somebody else's: both are as well.
        let _ = fs::write(&score, "0");
    }
}

/// What it does, in the letter that proc_pid_stat(5) has for it: `X` where it is gone.
pub(crate) fn state(process: Pid) -> char {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
    parse_state(&stat)
}

fn parse_state(stat: &str) -> char {
    let state = stat
        .rsplit_once(") ")
        .and_then(|(_, rest)| rest.chars().next());
    state.unwrap_or('X')
}

/// When the process that listens at a socket was started, by CLOCK_BOOTTIME; `named` is its program, for where a
/// service manager has opened the socket for it.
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

/// A field of `/proc/PID/stat`, by its number in proc_pid_stat(5).
pub fn field(stat: &str, number: usize) -> Option<u64> {
    // The second field is the program's name in brackets, and may hold anything.
    let rest = stat.rsplit_once(')')?.1;
    rest.split_whitespace().nth(number - 3)?.parse().ok()
}

/// When it was started, in hundredths of a second on every Linux.
fn started_us(stat: &str) -> Option<u64> {
    Some(field(stat, 22)? * 10_000)
}

/// Whether it is so young that it may still become another program, which the kernel's own never do.
fn may_be_in_exec(process: &Path) -> bool {
    let stat = fs::read_to_string(process.join("stat")).unwrap_or_default();
    let is_kernel_thread = field(&stat, 9).is_none_or(|flags| flags & PF_KTHREAD != 0);
    // Zombies have none either.
    let is_dead = matches!(parse_state(&stat), 'Z' | 'X');
    let now_us = clock::now().boottime_us;
    let is_young = |at: u64| now_us.saturating_sub(at) < EXEC_WINDOW_US;
    !is_kernel_thread && !is_dead && started_us(&stat).is_some_and(is_young)
}

/// Whether it seems to have been started without an environment. Between programs it has no place for one in its memory; and
/// for a moment, while that is filled, an empty one.
fn has_empty_environment(process: &Path) -> bool {
    let stat = fs::read_to_string(process.join("stat")).unwrap_or_default();
    let [begins, ends] = ENVIRONMENT_FIELDS.map(|number| field(&stat, number).unwrap_or(0));
    ends != 0 && begins == ends
}

/// In one piece: where another program takes over between two, the rest of the old one's is gone.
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

/// What a variable was when the process was started.
pub fn variable(process: &Path, name: &str) -> Option<Vec<u8>> {
    let mut environment = read_environment(process)?;
    // For a moment, while one program takes the place of another, a process has none.
    let mut empty_reads = 0;
    while environment.is_empty() && empty_reads < MAX_EMPTY_READS && may_be_in_exec(process) {
        empty_reads += u32::from(has_empty_environment(process));
        thread::sleep(RETRY_INTERVAL);
        environment = read_environment(process)?;
    }
    find_variable(&environment, name)
}

/// The same of a process that may be asked again soon: one that is just becoming another program has none.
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
    fn finds_process_during_exec() {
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
            return skip("no cgroup v1 freezer");
        }
        let mut sleeping = std::process::Command::new("sleep")
            .arg("1000")
            .spawn()
            .unwrap();
        let own = format!("/proc/{}", sleeping.id());
        let hangs = || are_hung(|process| process == Path::new(&own));
        assert!(!hangs(), "a sleeping process is not hung");
        // What is frozen there dies of nothing, as in a driver that never answers.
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
    fn finds_start_time_of_socket_listener() {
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
