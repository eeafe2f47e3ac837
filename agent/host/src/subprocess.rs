//! Runs short-lived system commands with a timeout.

use std::io;
use std::process::{Output, Stdio};
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

/// Time limit for a command, so that a hang (in a driver, for example) cannot block the agent.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Runs a command with the given standard input and waits for it to exit.
///
/// # Errors
///
/// Fails if the command cannot be started, or times out ([`io::ErrorKind::TimedOut`]) and is killed.
pub async fn run(command: &mut Command, stdin_text: &str) -> io::Result<Output> {
    run_with_timeout(TIMEOUT, command, stdin_text).await
}

async fn run_with_timeout(
    limit: Duration,
    command: &mut Command,
    stdin_text: &str,
) -> io::Result<Output> {
    let ended = async {
        let mut child = command.stdin(Stdio::piped()).kill_on_drop(true).spawn()?;
        if let Some(mut input) = child.stdin.take() {
            // Ignore write errors: if the child has already exited, its exit status explains why.
            let _ = input.write_all(stdin_text.as_bytes()).await;
        }
        child.wait_with_output().await
    };
    let timed_out = || io::Error::new(io::ErrorKind::TimedOut, "timed out");
    tokio::time::timeout(limit, ended)
        .await
        .unwrap_or_else(|_| Err(timed_out()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn passes_stdin_and_returns_output_and_status() {
        let mut command = Command::new("sh");
        command.args(["-c", "read said; echo \"$said\"; exit 3"]);
        let output = run(command.stdout(Stdio::piped()), "hello\n").await;
        let output = output.expect("the command should run");
        assert_eq!(output.stdout, b"hello\n");
        assert_eq!(output.status.code(), Some(3));
    }

    #[tokio::test]
    async fn hung_command_times_out() {
        let mut command = Command::new("sleep");
        let result = run_with_timeout(Duration::from_millis(1), command.arg("1000"), "").await;
        let kind = result.map_err(|error| error.kind());
        assert_eq!(kind.expect_err("should time out"), io::ErrorKind::TimedOut);
    }
}
