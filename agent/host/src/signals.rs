//! Who of a run hears of a stop or a warning: the programs that do its work, whatever shells stand before them, and not
//! what those programs have started themselves.

use crate::processes::{children, has_signal, state};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, thread};

/// Programs that start others and wait for them.
const SHELLS: [&str; 7] = ["ash", "bash", "busybox", "dash", "ksh", "sh", "zsh"];
/// A shell is never long in the midst of something, unless a disk keeps it, or it reckons.
const MAX_POLLS: u32 = 100;
const POLL_INTERVAL: Duration = Duration::from_micros(100);

/// A signal as the kernel has it.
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

/// Has a program end and, where that is a shell, what it has started, down to the programs that do the work; whether it
/// lived. What those have started is theirs to tell: PyTorch takes it for a failure when a process that loads its data is
/// ended, and would not save.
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
            // It neither goes on with its next command before all are found, nor starts what it has for its end: that is
            // not to be ended. Should we die here, it is halted until it is killed, as all are some time after this.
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

/// Tells of a run those who listen for this signal, wherever they are below its program: `torchrun` does not, and what it
/// starts may. Where nobody does, the program itself hears it, and ends by it as any does. Whether it was heard.
pub fn warn(program: Pid, signal: Signal) -> bool {
    let mut targets = vec![program];
    let mut next = 0;
    let mut is_delivered = false;
    while let Some(process) = targets.get(next).copied() {
        next += 1;
        let is_handled = has_handler(process, signal);
        is_delivered |= is_handled && send(process, signal);
        // Who listens speaks for all that it has started, unless it is a shell.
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

/// What a shell has just started is a shell itself for a moment, and has its ears: a stop that came then would be lost on the
/// program that it becomes. One that listens by a trap of its own is waited for in vain, and not for long.
fn wait_for_exec(started: Pid) {
    wait_briefly(|| !is_shell(started) || !has_handler(started, Signal::TERM));
}

/// Keeps a shell where it is; by what it is let go on.
fn suspend(shell: Pid) -> Option<OwnedFd> {
    let handle = pidfd_open(shell, PidfdFlags::empty()).ok()?;
    // Not amid a pipeline: it would start the rest of that before it hears of anything.
    wait_briefly(|| state(shell) != 'R');
    pidfd_send_signal(&handle, Signal::STOP).ok()?;
    wait_briefly(|| matches!(state(shell), 'T' | 't' | 'Z' | 'X'));
    Some(handle)
}

/// Waits for something that happens at once, or may never.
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
    // An update leaves one that runs as `bash (deleted)`, or as `bash.dpkg-tmp (deleted)`.
    let name = name.and_then(|name| name.split([' ', '.']).next());
    name.is_some_and(|name| SHELLS.contains(&name))
}

/// Whether it has something of its own to do at this signal.
fn has_handler(process: Pid, signal: Signal) -> bool {
    let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
    has_signal(&status, "SigCgt:", signal)
}

/// Takes out what stands behind a program that has something left to do and to say, as `tee` does: without it, that could
/// not say a word more. It ends with the other.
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
    // Who reads a speaker speaks itself to whoever comes next.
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

    /// A program that has said that it is ready.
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

        /// Starts it and tells it to end; how it does, and what it says until then.
        fn stop(command: &[&str]) -> (Option<i32>, String) {
            let ready = Self::start(command);
            assert!(terminate(ready.process()));
            let (status, output) = ready.end();
            (status.code(), output)
        }

        /// What it says until its end.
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
    fn process_substitution_logger_survives_stop() {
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
        // Not before it has begun.
        while children(ready.process()).is_empty() {
            thread::yield_now();
        }
        assert!(terminate(ready.process()));
        assert_eq!(ready.end().0.code(), Some(143));
    }

    #[test]
    fn warning_targets_handlers_and_falls_back_to_program() {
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
        // By a program: a file that this process has open for writing may be so in a child that another test starts.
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
