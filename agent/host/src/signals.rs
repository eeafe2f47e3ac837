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
const TRIES: u32 = 100;
const AGAIN: Duration = Duration::from_micros(100);

/// A signal as the kernel has it.
pub fn kernels(signal: agent_core::Signal) -> Signal {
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
    let mut found = vec![program];
    let mut halted = Vec::new();
    let mut next = 0;
    while let Some(process) = found.get(next).copied() {
        next += 1;
        if process != program {
            await_program(process);
        }
        if is_shell(process) {
            // It neither goes on with its next command before all are found, nor starts what it has for its end: that is
            // not to be ended. Should we die here, it is halted until it is killed, as all are some time after this.
            halted.extend(halt(process));
            found.extend(children(process));
        }
    }
    spare_readers(&mut found);
    let mut lived = false;
    for process in found {
        let is_told = send(process, Signal::TERM);
        lived |= is_told && process == program;
    }
    for shell in halted {
        let _ = pidfd_send_signal(&shell, Signal::CONT);
    }
    lived
}

/// Tells of a run those who listen for this signal, wherever they are below its program: `torchrun` does not, and what it
/// starts may. Where nobody does, the program itself hears it, and ends by it as any does. Whether it was heard.
pub fn warn(program: Pid, signal: Signal) -> bool {
    let mut found = vec![program];
    let mut next = 0;
    let mut is_heard = false;
    while let Some(process) = found.get(next).copied() {
        next += 1;
        let is_listening = listens(process, signal);
        is_heard |= is_listening && send(process, signal);
        // Who listens speaks for all that it has started, unless it is a shell.
        if !is_listening || is_shell(process) {
            found.extend(children(process));
        }
    }
    is_heard || send(program, signal)
}

fn send(process: Pid, signal: Signal) -> bool {
    pidfd_open(process, PidfdFlags::empty())
        .is_ok_and(|handle| pidfd_send_signal(&handle, signal).is_ok())
}

/// What a shell has just started is a shell itself for a moment, and has its ears: a stop that came then would be lost on the
/// program that it becomes. One that listens by a trap of its own is waited for in vain, and not for long.
fn await_program(started: Pid) {
    until(|| !is_shell(started) || !listens(started, Signal::TERM));
}

/// Keeps a shell where it is; by what it is let go on.
fn halt(shell: Pid) -> Option<OwnedFd> {
    let handle = pidfd_open(shell, PidfdFlags::empty()).ok()?;
    // Not amid a pipeline: it would start the rest of that before it hears of anything.
    until(|| state(shell) != 'R');
    pidfd_send_signal(&handle, Signal::STOP).ok()?;
    until(|| matches!(state(shell), 'T' | 't' | 'Z' | 'X'));
    Some(handle)
}

/// Waits for something that happens at once, or may never.
fn until(is_so: impl Fn() -> bool) {
    for _ in 0..TRIES {
        if is_so() {
            break;
        }
        thread::sleep(AGAIN);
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
fn listens(process: Pid, signal: Signal) -> bool {
    let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
    has_signal(&status, "SigCgt:", signal)
}

/// Takes out what stands behind a program that has something left to do and to say, as `tee` does: without it, that could
/// not say a word more. It ends with the other.
fn spare_readers(found: &mut Vec<Pid>) {
    let end = |process: Pid, number| {
        let end = fs::read_link(format!("/proc/{process}/fd/{number}"));
        end.ok()
            .filter(|end| end.to_string_lossy().starts_with("pipe:"))
    };
    let says = |process: Pid| {
        [1, 2]
            .into_iter()
            .filter_map(move |number| end(process, number))
    };
    let (mut speakers, mut others): (Vec<Pid>, Vec<Pid>) = found
        .iter()
        .partition(|process| listens(**process, Signal::TERM));
    // Who reads a speaker speaks itself to whoever comes next.
    loop {
        let heard: Vec<PathBuf> = speakers.iter().copied().flat_map(says).collect();
        let is_needed =
            |process: &mut Pid| end(*process, 0).is_some_and(|own| heard.contains(&own));
        let needed: Vec<Pid> = others.extract_if(.., is_needed).collect();
        if needed.is_empty() {
            break;
        }
        found.retain(|process| !needed.contains(process));
        speakers.extend(needed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead as _, BufReader, Read as _};
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};

    /// A program that has said that it is ready.
    struct Ready {
        child: Child,
        output: BufReader<ChildStdout>,
        folder: tempfile::TempDir,
    }

    impl Ready {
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
            let (status, said) = ready.end();
            (status.code(), said)
        }

        /// What it says until its end.
        fn end(mut self) -> (ExitStatus, String) {
            let mut rest = String::new();
            self.output.read_to_string(&mut rest).unwrap();
            (self.child.wait().unwrap(), rest)
        }
    }

    #[test]
    fn what_a_script_starts_to_save_is_not_ended_with_it() {
        let script =
            "mkfifo gate; trap 'echo saving; cat gate; exit 3' TERM; echo ready; sleep 1000 & wait";
        for _ in 0..10 {
            let ready = Ready::start(&["sh", "-c", script]);
            assert!(terminate(ready.process()));
            fs::write(ready.folder.path().join("gate"), "saved\n").unwrap();
            let (status, said) = ready.end();
            assert_eq!((status.code(), &*said), (Some(3), "saving\nsaved\n"));
        }
    }

    #[test]
    fn whoever_reads_the_last_words_outlives_them() {
        let saves = "(trap 'echo saved; exit' TERM; echo ready; sleep 1000 & wait)";
        for reads in ["cat", "while read -r line; do echo \"$line\"; done | cat"] {
            let script = format!("trap 'wait; exit 143' TERM; {saves} | {reads}");
            let ended = Ready::stop(&["sh", "-c", &script]);
            assert_eq!(ended, (Some(143), "saved\n".to_owned()), "{reads}");
        }
    }

    #[test]
    fn whoever_writes_a_log_outlives_who_began_after_it() {
        let saves = "(trap 'echo saved; exit 3' TERM; echo ready; sleep 1000 & wait)";
        let waits = "trap 'for job in $(jobs -p); do wait $job; done; exit 143' TERM";
        let script = format!("{waits}; exec > >(exec cat) 2>&1; {saves}");
        let (code, said) = Ready::stop(&["bash", "-c", &script]);
        assert_eq!(code, Some(143));
        assert!(said.starts_with("saved\n"), "{said}");
    }

    #[test]
    fn who_reads_what_another_says_and_works_with_it_is_told() {
        let script = "trap 'wait; exit 143' TERM; echo ready; echo 1 | sleep 1000";
        let ready = Ready::start(&["sh", "-c", script]);
        // Not before it has begun.
        while children(ready.process()).is_empty() {
            thread::yield_now();
        }
        assert!(terminate(ready.process()));
        assert_eq!(ready.end().0.code(), Some(143));
    }

    #[test]
    fn a_warning_is_for_those_who_listen_and_ends_nobody_else() {
        let script = "trap 'echo warned; exit 3' USR1; echo ready; while :; do sleep 0.01; done";
        let ready = Ready::start(&["timeout", "1000", "sh", "-c", script]);
        assert!(warn(ready.process(), Signal::USR1));
        let (status, said) = ready.end();
        assert_eq!((status.code(), &*said), (Some(3), "warned\n"));
        let ready = Ready::start(&["sh", "-c", "echo ready; exec sleep 1000"]);
        assert!(warn(ready.process(), Signal::USR1));
        assert_eq!(ready.end().0.signal(), Some(Signal::USR1.as_raw()));
    }

    #[test]
    fn a_shell_that_was_updated_while_it_ran_is_one_still() {
        let folder = tempfile::tempdir().unwrap();
        let shell = folder.path().join("bash");
        // By a program: a file that this process has open for writing may be so in a child that another test starts.
        let copied = Command::new("cp").arg("/bin/sh").arg(&shell).status();
        assert!(copied.unwrap().success());
        let script = "echo ready; while :; do sleep 0.01; done";
        let ready = Ready::start(&[shell.to_str().unwrap(), "-c", script]);
        fs::remove_file(&shell).unwrap();
        assert!(is_shell(ready.process()));
        assert!(terminate(ready.process()));
        assert_eq!(ready.end().0.signal(), Some(Signal::TERM.as_raw()));
    }
}
