//! Notifies the service manager, if one started this process (`sd_notify(3)`), and restarts the process on SIGHUP.

use rustix::process::{Signal, getpid, kill_process};
use sd_notify::NotifyState;
use std::ffi::{OsStr, OsString};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use crate::settings;
use cli_client::TYPED_TOKEN;
use cli_output::failure::Failure;

/// Interval between keep-alive notifications to systemd's watchdog, which times out after a minute.
pub const WATCHDOG_INTERVAL: Duration = Duration::from_secs(5);

/// Tells systemd that this process is alive: `READY=1` on the first call and `WATCHDOG=1` on later calls.
pub fn notify_alive() {
    static IS_READY: AtomicBool = AtomicBool::new(false);
    let state = match IS_READY.swap(true, Ordering::Relaxed) {
        false => NotifyState::Ready,
        true => NotifyState::Watchdog,
    };
    // Ignore errors: there may be no service manager.
    let _ = sd_notify::notify(&[state]);
}

/// Runs `health_check` periodically, then notifies systemd. If the check hangs, systemd restarts the process.
pub async fn run_watchdog(health_check: impl Fn()) {
    let mut interval = tokio::time::interval(WATCHDOG_INTERVAL);
    loop {
        interval.tick().await;
        health_check();
        notify_alive();
    }
}

/// Restarts this process by sending it SIGHUP.
pub fn request_restart() {
    // Ignore the result: a process is always allowed to signal itself.
    let _ = kill_process(getpid(), Signal::HUP);
}

/// Drops arguments that cannot be reused on restart: join tokens, and tokens read from standard input.
fn strip_single_use_args(arguments: impl Iterator<Item = OsString>) -> Vec<OsString> {
    let mut retained = Vec::new();
    let mut arguments = arguments.peekable();
    while let Some(argument) = arguments.next() {
        let stdin_marker = OsStr::new("-");
        if argument == "--join" || argument == "--join-file" {
            // Skip the flag's value too.
            arguments.next();
        } else if argument == "--token-file"
            && arguments.peek().is_some_and(|next| next == stdin_marker)
        {
            arguments.next();
        } else if argument != "--token-file=-"
            && ![&b"--join="[..], b"--join-file="]
                .iter()
                .any(|flag| argument.as_encoded_bytes().starts_with(flag))
        {
            retained.push(argument);
        }
    }
    retained
}

/// Restarts the process in place on SIGHUP, provided that its current settings are valid.
#[derive(Debug, Clone)]
pub struct Reload {
    arguments: Vec<OsString>,
    requested: CancellationToken,
}

impl Reload {
    /// Installs the SIGHUP handler, which cancels `shutdown` to begin a restart.
    pub fn on_hangup(shutdown: CancellationToken) -> Result<Self, Failure> {
        let mut hangup = signal(SignalKind::hangup()).map_err(|error| {
            Failure::error(format!("failed to install signal handler: {error}"))
        })?;
        let reload = Self {
            arguments: strip_single_use_args(std::env::args_os()),
            requested: CancellationToken::new(),
        };
        let (arguments, requested) = (reload.arguments.clone(), reload.requested.clone());
        tokio::spawn(async move {
            while hangup.recv().await.is_some() {
                match settings::check(arguments.clone()) {
                    Ok(()) => {
                        requested.cancel();
                        shutdown.cancel();
                        return;
                    }
                    Err(reason) => {
                        eprintln!(
                            "error: not restarting because the settings are invalid: {reason}"
                        )
                    }
                }
            }
        });
        Ok(reload)
    }

    /// Re-executes the process under the same PID if SIGHUP requested a reload. Does not do so if the settings file is
    /// a systemd credential, because systemd refreshes credentials only when it restarts the service itself.
    pub fn exec_if_requested(&self) -> Result<(), Failure> {
        if !self.requested.is_cancelled() || std::env::var_os("CREDENTIALS_DIRECTORY").is_some() {
            return Ok(());
        }
        let program = settings::executable_path(&self.arguments[0]);
        let token = TYPED_TOKEN.get().map(|token| ("PLATFORM_TOKEN", token));
        let mut command = Command::new(&program);
        let error = command.args(&self.arguments[1..]).envs(token).exec();
        Err(Failure::error(format!(
            "failed to restart {}: {error}",
            program.display()
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restart_drops_join_and_stdin_token_arguments() {
        let retained = |flags: &str| {
            let given = format!("platform agent --url https://one:7477 {flags} --node node-7");
            let retained = strip_single_use_args(given.split(' ').map(OsString::from));
            retained.join(OsStr::new(" ")).into_string().unwrap()
        };
        for single_use in [
            "--join plj_1.2",
            "--join=plj_1.2",
            "--join-file -",
            "--join-file=node.token",
            "--token-file -",
            "--token-file=-",
        ] {
            let expected = "platform agent --url https://one:7477 --node node-7";
            assert_eq!(retained(single_use), expected, "{single_use}");
        }
        for reusable in ["--token-file agent.token", "--token-file=agent.token"] {
            assert!(retained(reusable).contains(reusable));
        }
    }
}
