//! Delivers stop and warning signals to a run's main programs, through wrapper shells but not to their workers.

use crate::processes::{children, has_signal, state};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, thread};

const SHELLS: [&str; 7] = ["ash", "bash", "busybox", "dash", "ksh", "sh", "zsh"];
/// Limits the wait for a shell to change state, which is quick unless it is blocked on disk or busy computing.
const MAX_POLLS: u32 = 100;
const POLL_INTERVAL: Duration = Duration::from_micros(100);

pub fn to_os_signal(signal: agent_core::Signal) -> Signal {
    use agent_core::{Signal as Ours, WarningSignal};
    match signal {
        Ours::Terminate => Signal::TERM,
        Ours::Kill => Signal::KILL,
        Ours::Warn(WarningSignal::User1) => Signal::USR1,
        Ours::Warn(WarningSignal::User2) => Signal::USR2,
        Ours::Warn(WarningSignal::Hangup) => Signal::HUP,
        Ours::Warn(WarningSignal::Interrupt) => Signal::INT,
    }
}

/// Sends SIGTERM to a program and, recursively, to the children of shells. Returns whether the program was alive. Other
/// children are spared: PyTorch fails without saving if a data loader is terminated.
pub fn terminate(program: Pid) -> bool {
    let mut targets = vec![program];
    let mut suspended = Vec::new();
    let mut next = 0;
    while let Some(process) = targets.get(next).copied() {
        next += 1;
        if process != program {
            wait_for_exec(process);
        }
        if is_shell(process) {
            // Suspend the shell, so that it starts neither its next command nor a trap, which must not be signalled.
            // If the agent dies here, the later SIGKILL still ends the shell.
            suspended.extend(suspend(process));
            targets.extend(children(process));
        }
    }
    spare_readers(&mut targets);
    let mut was_alive = false;
    for process in targets {
        let is_sent = send(process, Signal::TERM);
        was_alive |= is_sent && process == program;
    }
    for shell in suspended {
        let _ = pidfd_send_signal(&shell, Signal::CONT);
    }
    was_alive
}

/// Signals the descendants that have a handler for the signal, such as the workers of `torchrun`. If there are none,
/// signals the program itself, which then terminates. Returns whether a signal was sent.
pub fn warn(program: Pid, signal: Signal) -> bool {
    let mut targets = vec![program];
    let mut next = 0;
    let mut is_delivered = false;
    while let Some(process) = targets.get(next).copied() {
        next += 1;
        let is_handled = has_handler(process, signal);
        is_delivered |= is_handled && send(process, signal);
        // Visit the children too, unless this process handles the signal itself and is not a shell.
        if !is_handled || is_shell(process) {
            targets.extend(children(process));
        }
    }
    is_delivered || send(program, signal)
}

fn send(process: Pid, signal: Signal) -> bool {
    pidfd_open(process, PidfdFlags::empty())
        .is_ok_and(|handle| pidfd_send_signal(&handle, signal).is_ok())
}

/// Waits briefly for a shell's child to `exec`. Until then it has the shell's handlers and would swallow SIGTERM.
fn wait_for_exec(started: Pid) {
    wait_briefly(|| !is_shell(started) || !has_handler(started, Signal::TERM));
}

/// Stops a shell with SIGSTOP and returns the pidfd for resuming it.
fn suspend(shell: Pid) -> Option<OwnedFd> {
    let handle = pidfd_open(shell, PidfdFlags::empty()).ok()?;
    // Wait until the shell sleeps. If stopped while spawning a pipeline, its later commands would miss the signal.
    wait_briefly(|| state(shell) != 'R');
    pidfd_send_signal(&handle, Signal::STOP).ok()?;
    wait_briefly(|| matches!(state(shell), 'T' | 't' | 'Z' | 'X'));
    Some(handle)
}

fn wait_briefly(condition: impl Fn() -> bool) {
    for _ in 0..MAX_POLLS {
        if condition() {
            break;
        }
        thread::sleep(POLL_INTERVAL);
    }
}

fn is_shell(process: Pid) -> bool {
    let program = fs::read_link(format!("/proc/{process}/exe")).unwrap_or_default();
    let name = program.file_name().and_then(|name| name.to_str());
    // After a package upgrade, a running shell appears as `bash (deleted)` or `bash.dpkg-tmp (deleted)`.
    let name = name.and_then(|name| name.split([' ', '.']).next());
    name.is_some_and(|name| SHELLS.contains(&name))
}

fn has_handler(process: Pid, signal: Signal) -> bool {
    let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
    has_signal(&status, "SigCgt:", signal)
}

/// Removes pipe readers such as `tee` from `targets` if their writer handles SIGTERM and may still write output.
fn spare_readers(targets: &mut Vec<Pid>) {
    let target = |process: Pid, number| {
        let target = fs::read_link(format!("/proc/{process}/fd/{number}"));
        target
            .ok()
            .filter(|target| target.to_string_lossy().starts_with("pipe:"))
    };
    let output_pipes = |process: Pid| {
        [1, 2]
            .into_iter()
            .filter_map(move |number| target(process, number))
    };
    let (mut writers, mut others): (Vec<Pid>, Vec<Pid>) = targets
        .iter()
        .partition(|process| has_handler(**process, Signal::TERM));
    // Also spare the readers further down the pipeline.
    loop {
        let pipes: Vec<PathBuf> = writers.iter().copied().flat_map(output_pipes).collect();
        let is_needed =
            |process: &mut Pid| target(*process, 0).is_some_and(|stdin| pipes.contains(&stdin));
        let needed: Vec<Pid> = others.extract_if(.., is_needed).collect();
        if needed.is_empty() {
            break;
        }
        targets.retain(|process| !needed.contains(process));
        writers.extend(needed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead as _, BufReader, Read as _};
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};

    /// A child process that has printed "ready".
    struct ReadyProcess {
        child: Child,
        output: BufReader<ChildStdout>,
        folder: tempfile::TempDir,
    }

    impl ReadyProcess {
        fn start(command: &[&str]) -> Self {
            let folder = tempfile::tempdir().unwrap();
            let mut child = Command::new(command[0])
                .args(&command[1..])
                .current_dir(folder.path())
                .stdin(Stdio::null())
                .stdout(Stdio::piped())
                .spawn()
                .unwrap();
            let mut output = BufReader::new(child.stdout.take().unwrap());
            let mut line = String::new();
            output.read_line(&mut line).unwrap();
            assert_eq!(line, "ready\n");
            Self {
                child,
                output,
                folder,
            }
        }

        fn process(&self) -> Pid {
            Pid::from_child(&self.child)
        }

        /// Starts and terminates a command, and returns its exit code and output.
        fn stop(command: &[&str]) -> (Option<i32>, String) {
            let ready = Self::start(command);
            assert!(terminate(ready.process()));
            let (status, output) = ready.end();
            (status.code(), output)
        }

        fn end(mut self) -> (ExitStatus, String) {
            let mut rest = String::new();
            self.output.read_to_string(&mut rest).unwrap();
            (self.child.wait().unwrap(), rest)
        }
    }

    #[test]
    fn command_started_by_trap_is_not_terminated() {
        let script =
            "mkfifo gate; trap 'echo saving; cat gate; exit 3' TERM; echo ready; sleep 1000 & wait";
        for _ in 0..10 {
            let ready = ReadyProcess::start(&["sh", "-c", script]);
            assert!(terminate(ready.process()));
            fs::write(ready.folder.path().join("gate"), "saved\n").unwrap();
            let (status, output) = ready.end();
            assert_eq!((status.code(), &*output), (Some(3), "saving\nsaved\n"));
        }
    }

    #[test]
    fn pipe_reader_survives_to_forward_final_output() {
        let saves = "(trap 'echo saved; exit' TERM; echo ready; sleep 1000 & wait)";
        for reads in ["cat", "while read -r line; do echo \"$line\"; done | cat"] {
            let script = format!("trap 'wait; exit 143' TERM; {saves} | {reads}");
            let ended = ReadyProcess::stop(&["sh", "-c", &script]);
            assert_eq!(ended, (Some(143), "saved\n".to_owned()), "{reads}");
        }
    }

    #[test]
    fn logger_started_by_bash_process_substitution_is_not_terminated() {
        let saves = "(trap 'echo saved; exit 3' TERM; echo ready; sleep 1000 & wait)";
        let waits = "trap 'for job in $(jobs -p); do wait $job; done; exit 143' TERM";
        let script = format!("{waits}; exec > >(exec cat) 2>&1; {saves}");
        let (code, output) = ReadyProcess::stop(&["bash", "-c", &script]);
        assert_eq!(code, Some(143));
        assert!(output.starts_with("saved\n"), "{output}");
    }

    #[test]
    fn pipe_reader_is_terminated_if_writer_has_no_handler() {
        let script = "trap 'wait; exit 143' TERM; echo ready; echo 1 | sleep 1000";
        let ready = ReadyProcess::start(&["sh", "-c", script]);
        // Wait until the pipeline has started.
        while children(ready.process()).is_empty() {
            thread::yield_now();
        }
        assert!(terminate(ready.process()));
        assert_eq!(ready.end().0.code(), Some(143));
    }

    #[test]
    fn warning_signal_goes_to_processes_that_handle_it_or_else_to_main_program() {
        let script = "trap 'echo warned; exit 3' USR1; echo ready; while :; do sleep 0.01; done";
        let ready = ReadyProcess::start(&["timeout", "1000", "sh", "-c", script]);
        assert!(warn(ready.process(), Signal::USR1));
        let (status, output) = ready.end();
        assert_eq!((status.code(), &*output), (Some(3), "warned\n"));
        let ready = ReadyProcess::start(&["sh", "-c", "echo ready; exec sleep 1000"]);
        assert!(warn(ready.process(), Signal::USR1));
        assert_eq!(ready.end().0.signal(), Some(Signal::USR1.as_raw()));
    }

    #[test]
    fn detects_shell_whose_binary_was_deleted() {
        let folder = tempfile::tempdir().unwrap();
        let shell = folder.path().join("bash");
        // Use `cp`: another test's child could inherit a write descriptor from this process, causing ETXTBSY.
        let copied = Command::new("cp").arg("/bin/sh").arg(&shell).status();
        assert!(copied.unwrap().success());
        let script = "echo ready; while :; do sleep 0.01; done";
        let ready = ReadyProcess::start(&[shell.to_str().unwrap(), "-c", script]);
        fs::remove_file(&shell).unwrap();
        assert!(is_shell(ready.process()));
        assert!(terminate(ready.process()));
        assert_eq!(ready.end().0.signal(), Some(Signal::TERM.as_raw()));
    }
}
