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

/// Interval of watchdog notifications; the units allow a minute without one.
pub const ALIVE_EVERY: Duration = Duration::from_secs(5);

/// Notifies that the process is ready, the first time, and afterwards that it is alive.
pub fn alive() {
    static IS_READY: AtomicBool = AtomicBool::new(false);
    let state = match IS_READY.swap(true, Ordering::Relaxed) {
        false => NotifyState::Ready,
        true => NotifyState::Watchdog,
    };
    // Fails where there is no service manager, which is fine.
    let _ = sd_notify::notify(&[state]);
}

/// Notifies for as long as `lives` returns: if it hangs, the service manager restarts the process.
pub async fn stay_alive(lives: impl Fn()) {
    let mut every = tokio::time::interval(ALIVE_EVERY);
    loop {
        every.tick().await;
        lives();
        alive();
    }
}

/// Restarts this process as SIGHUP does.
pub fn start_anew() {
    // A process may always signal itself.
    let _ = kill_process(getpid(), Signal::HUP);
}

/// Drops the arguments that work only once: join tokens are used up, and standard input has been read.
fn without_what_is_done(arguments: impl Iterator<Item = OsString>) -> Vec<OsString> {
    let mut kept = Vec::new();
    let mut arguments = arguments.peekable();
    while let Some(argument) = arguments.next() {
        let typed = OsStr::new("-");
        if argument == "--join" || argument == "--join-file" {
            // Its value goes with it.
            arguments.next();
        } else if argument == "--token-file" && arguments.peek().is_some_and(|next| next == typed) {
            arguments.next();
        } else if argument != "--token-file=-"
            && ![&b"--join="[..], b"--join-file="]
                .iter()
                .any(|flag| argument.as_encoded_bytes().starts_with(flag))
        {
            kept.push(argument);
        }
    }
    kept
}

/// Restarts the process in place on SIGHUP, if it could start with its settings as they are now.
#[derive(Debug, Clone)]
pub struct Reload {
    arguments: Vec<OsString>,
    asked: CancellationToken,
}

impl Reload {
    /// From now on; `stops` is cancelled when it is asked for.
    pub fn on_hangup(stops: CancellationToken) -> Result<Self, Failure> {
        let mut hangup = signal(SignalKind::hangup())
            .map_err(|error| Failure::error(format!("cannot listen for signals: {error}")))?;
        let reload = Self {
            arguments: without_what_is_done(std::env::args_os()),
            asked: CancellationToken::new(),
        };
        let (arguments, asked) = (reload.arguments.clone(), reload.asked.clone());
        tokio::spawn(async move {
            while hangup.recv().await.is_some() {
                match settings::check(arguments.clone()) {
                    Ok(()) => {
                        asked.cancel();
                        stops.cancel();
                        return;
                    }
                    Err(why) => {
                        eprintln!("error: not started anew, for the settings are wrong: {why}")
                    }
                }
            }
        });
        Ok(reload)
    }

    /// Becomes a new process with the same number, if that was asked for. Settings that a service manager has handed over
    /// come from there alone: then it ends, and is started anew with those of now.
    pub fn begin(&self) -> Result<(), Failure> {
        if !self.asked.is_cancelled() || std::env::var_os("CREDENTIALS_DIRECTORY").is_some() {
            return Ok(());
        }
        let program = settings::program(&self.arguments[0]);
        let token = TYPED_TOKEN.get().map(|token| ("PLATFORM_TOKEN", token));
        let mut anew = Command::new(&program);
        let error = anew.args(&self.arguments[1..]).envs(token).exec();
        Err(Failure::error(format!(
            "cannot start {} anew: {error}",
            program.display()
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_starts_anew_without_a_token_that_is_used_up_or_was_typed() {
        let kept = |flags: &str| {
            let given = format!("platform agent --url https://one:7477 {flags} --node node-7");
            let kept = without_what_is_done(given.split(' ').map(OsString::from));
            kept.join(OsStr::new(" ")).into_string().unwrap()
        };
        for done in [
            "--join plj_1.2",
            "--join=plj_1.2",
            "--join-file -",
            "--join-file=node.token",
            "--token-file -",
            "--token-file=-",
        ] {
            let expected = "platform agent --url https://one:7477 --node node-7";
            assert_eq!(kept(done), expected, "{done}");
        }
        for lasting in ["--token-file agent.token", "--token-file=agent.token"] {
            assert!(kept(lasting).contains(lasting));
        }
    }
}
