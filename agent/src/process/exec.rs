//! A program that somebody starts beside a member on this node, with the member's own environment, folder, limits and
//! devices.

use crate::sandbox::Confinement;
use agent_host::processes;
use agent_runtime::exec::{Ending, MARK, Program, Size, Visit, output, pieces};
use futures::FutureExt;
use futures::stream::{self, BoxStream, Stream, StreamExt};
use platform_proto::agent::Terminal;
use platform_proto::agent::outward::Part as Out;
use rustix::termios::{Winsize, tcsetwinsize};
use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::{Child, Command};

/// By this one everything is known that belongs to a run.
const MARK_OF_RUN: &[u8] = b"PLATFORM_SPOOL=";
/// What a program wrote before it ended is read sooner than this.
const SILENCE: Duration = Duration::from_millis(200);
/// No more than this stands in two pipes.
const PIPES_BYTES: usize = 2 * 64 * 1024;
/// Goes into the member's folder and takes itself into its control groups, then becomes the program.
const JOIN: &str = r#"cd "$1" || exit; shift; while [ "$1" != -- ]; do echo $$ > "$1"; shift; done; shift; exec "$@""#;
/// What a shell says of a program that it does not find.
const NOT_FOUND: i32 = 127;

/// Starts it beside the process that is the member's first, in the control groups with these files, where it sees what that
/// process sees.
pub(crate) fn beside(
    process: u32,
    folder: &Path,
    groups: &[PathBuf],
    confinement: Confinement,
    program: &Program,
) -> Result<Visit, String> {
    let environment = fs::read(format!("/proc/{process}/environ"))
        .map_err(|error| format!("the run cannot be looked into: {error}"))?;
    let mut variables_of_run = environment.split(|byte| *byte == 0);
    if !variables_of_run.any(|variable| variable.starts_with(MARK_OF_RUN)) {
        return Err(
            "the run has written over its environment, which whoever goes in is to have".to_owned(),
        );
    }
    let mut command = Command::new("/bin/sh");
    confinement.put_on(command.as_std_mut());
    command
        .args(["-c", JOIN, "sh"])
        .arg(folder)
        .args(groups)
        .arg("--")
        .args(&program.command)
        .env_clear()
        .envs(variables(&environment))
        .env(MARK, &program.mark)
        .kill_on_drop(true);
    let end = program.ending();
    let _place = agent_host::crash_points::around("start", "a program for a visitor");
    match &program.terminal {
        Some(terminal) => in_terminal(command, terminal, end),
        None => by_pipes(command, end),
    }
}

fn by_pipes(mut command: Command, end: Ending) -> Result<Visit, String> {
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0);
    let mut child = command.spawn().map_err(cannot)?;
    let process = child.id();
    processes::spare_no_more(process);
    let pipes = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let (Some(input), Some(written), Some(errors)) = pipes else {
        return Err("it has no pipes".to_owned());
    };
    let errors = pieces(errors).map(|bytes| Out::Errors(bytes.into()));
    let written = stream::select(pieces(written).map(output), errors);
    Ok(Visit {
        input: Box::pin(input),
        output: until_end(child, written),
        resize: Box::new(|_| ()),
        process,
        _end: end,
    })
}

fn in_terminal(mut command: Command, terminal: &Terminal, end: Ending) -> Result<Visit, String> {
    let (pty, pts) = pty_process::open().map_err(cannot)?;
    let sized = pty.as_fd().try_clone_to_owned().map_err(cannot)?;
    let resize = move |size: Size| {
        let size = Winsize {
            ws_row: size.rows,
            ws_col: size.columns,
            ws_xpixel: 0,
            ws_ypixel: 0,
        };
        // One that has ended has no size.
        let _ = tcsetwinsize(&sized, size);
    };
    resize(Size::from(terminal));
    if !terminal.name.is_empty() {
        command.env("TERM", &terminal.name);
    }
    let child = pty_process::Command::from(command)
        .spawn(pts)
        .map_err(cannot)?;
    let process = child.id();
    processes::spare_no_more(process);
    let (reader, writer) = pty.into_split();
    Ok(Visit {
        input: Box::pin(writer),
        output: until_end(child, pieces(reader).map(output)),
        resize: Box::new(resize),
        process,
        _end: end,
    })
}

fn cannot(error: impl std::fmt::Display) -> String {
    format!("it cannot be started: {error}")
}

/// What it writes until it has ended, and then how it ended, as a shell says it. What it leaves in the background may
/// hold its output open, and is not waited for.
fn until_end(
    mut child: Child,
    written: impl Stream<Item = Out> + Send + 'static,
) -> BoxStream<'static, Out> {
    let ended = async move {
        let status = child.wait().await.ok();
        let code = status.and_then(|status| {
            let signalled = || status.signal().map(|signal| 128 + signal);
            status.code().or_else(signalled)
        });
        code.unwrap_or(NOT_FOUND)
    };
    let ended = ended.boxed().shared();
    let exit = stream::once(ended.clone().map(Out::ExitCode));
    let reading = (written.boxed(), ended, PIPES_BYTES);
    let written = stream::unfold(reading, |(mut written, ended, mut left_bytes)| async move {
        let silence = async {
            ended.clone().await;
            tokio::time::sleep(SILENCE).await;
        };
        let piece = tokio::select! {
            biased;
            piece = written.next() => piece?,
            () = silence => return None,
        };
        if let (Some(_), Out::Output(bytes) | Out::Errors(bytes)) = (ended.peek(), &piece) {
            left_bytes = left_bytes.checked_sub(bytes.len())?;
        }
        Some((piece, (written, ended, left_bytes)))
    });
    written.chain(exit).boxed()
}

/// Of `/proc/N/environ`.
fn variables(environment: &[u8]) -> impl Iterator<Item = (OsString, OsString)> {
    let own = |part: &[u8]| OsStr::from_bytes(part).to_owned();
    environment.split(|byte| *byte == 0).filter_map(move |one| {
        let equals = one.iter().position(|byte| *byte == b'=')?;
        Some((own(&one[..equals]), own(&one[equals + 1..])))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use agent_runtime::exec::new_mark;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    /// All that comes of a program, its output as text and its exit code.
    async fn outcome(visit: Visit) -> (String, String, Option<i32>) {
        let Visit { mut output, .. } = visit;
        let (mut written, mut errors, mut code) = (Vec::new(), Vec::new(), None);
        while let Some(piece) = output.next().await {
            match piece {
                Out::Output(bytes) => written.extend(bytes),
                Out::Errors(bytes) => errors.extend(bytes),
                Out::ExitCode(exit) => code = Some(exit),
                Out::Refusal(refusal) => panic!("{refusal}"),
            }
        }
        let text = |bytes| String::from_utf8(bytes).unwrap();
        (text(written), text(errors), code)
    }

    fn program(script: &str, terminal: Option<Terminal>) -> Program {
        Program {
            command: ["sh", "-c", script].map(str::to_owned).to_vec(),
            terminal,
            mark: new_mark(Path::new("/run-1")),
        }
    }

    fn go_in(member: &Child, folder: &Path, program: &Program) -> Result<Visit, String> {
        let process = member.id().unwrap();
        let confinement = Confinement::beside(process, None).unwrap();
        beside(process, folder, &[], confinement, program)
    }

    /// One that answers lives, and has its environment.
    async fn member() -> Child {
        let mut member = Command::new("cat")
            .env("OF_THE_RUN", "yes")
            .env("PLATFORM_SPOOL", "/run-1")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let input = member.stdin.as_mut().unwrap();
        input.write_all(b"x").await.unwrap();
        let answer = member.stdout.as_mut().unwrap().read_u8().await;
        assert_eq!(answer.unwrap(), b'x');
        member
    }

    #[tokio::test]
    async fn a_program_has_the_members_environment_and_folder_and_its_own_exit_code() {
        let member = member().await;
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path().canonicalize().unwrap();
        let script = "echo $OF_THE_RUN; pwd; echo wrong >&2; exit 3";
        let visit = go_in(&member, &folder, &program(script, None));
        let expected = format!("yes\n{}\n", folder.display());
        let outcome = outcome(visit.unwrap()).await;
        assert_eq!(outcome, (expected, "wrong\n".to_owned(), Some(3)));
    }

    #[tokio::test]
    async fn a_terminal_has_a_name_and_a_size() {
        let member = member().await;
        let terminal = Terminal {
            name: "vt100".to_owned(),
            rows: 33,
            columns: 77,
        };
        let program = program("test -t 0 && echo $TERM; stty size", Some(terminal));
        let visit = go_in(&member, Path::new("/"), &program);
        let outcome = outcome(visit.unwrap()).await;
        assert_eq!(outcome.0, "vt100\r\n33 77\r\n");
    }

    #[tokio::test]
    async fn a_program_has_ended_though_what_it_left_in_the_background_holds_its_output() {
        let member = member().await;
        let run = |script, terminal| {
            let program = program(script, terminal);
            go_in(&member, Path::new("/"), &program).unwrap()
        };
        let silent = "trap '' HUP; sleep 100 & echo done; exit 4";
        for terminal in [None, Some(Terminal::default())] {
            let (written, _, code) = outcome(run(silent, terminal)).await;
            assert_eq!((written.trim(), code), ("done", Some(4)));
        }
        let (_, _, code) = outcome(run("yes & exit 5", None)).await;
        assert_eq!(code, Some(5));
        let much = "seq 1 20000; exit 6";
        let (written, _, code) = outcome(run(much, None)).await;
        assert_eq!((written.lines().count(), code), (20_000, Some(6)));
    }

    #[tokio::test]
    async fn nobody_goes_into_a_run_that_shows_no_environment() {
        let member = Command::new("sleep")
            .arg("100")
            .env_clear()
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let visit = go_in(&member, Path::new("/"), &program("id", None));
        assert!(visit.is_err_and(|refusal| refusal.contains("written over its environment")));
    }

    #[tokio::test]
    async fn what_a_visitor_starts_in_the_background_does_not_stay() {
        let member = member().await;
        let script = "setsid sleep 100 >/dev/null 2>&1 & echo $!";
        let visit = go_in(&member, Path::new("/"), &program(script, None));
        let Visit {
            mut output, _end, ..
        } = visit.unwrap();
        let Some(Out::Output(number)) = output.next().await else {
            panic!("it says nothing");
        };
        let number: u32 = String::from_utf8(number).unwrap().trim().parse().unwrap();
        assert!(Path::new(&format!("/proc/{number}")).exists());
        drop(_end);
        // Nobody here is its parent: it is gone once whoever reaps the machine's orphans has looked.
        let is_dead = || {
            let state = fs::read_to_string(format!("/proc/{number}/stat"));
            state.map_or(true, |stat| stat.contains(") Z "))
        };
        while !is_dead() {
            tokio::task::yield_now().await;
        }
    }
}
