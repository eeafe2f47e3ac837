//! Workloads that serve: whether they are ready, asked again and again as long as they live.
//!
//! Each has a loop of its own beside the supervisor's: one that hangs is waited for here alone. What was found
//! last stands in the attempt's folder, so that a restart of the agent sends nobody's callers away.

pub(crate) mod listener;

use agent_core::Key;
use agent_runtime::attempt::Attempt;
use http_body_util::Full;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};
use tokio::sync::mpsc;
use tokio::time::Instant;

/// Where the Open Inference Protocol has it answer 200 while it may be asked.
const READY_PATH: &str = "/v2/health/ready";
/// Between two asks of one that is ready.
const PAUSE: Duration = Duration::from_secs(1);
/// At first one that is not ready is asked this often: a deployment waits for it.
const QUICK_PAUSE: Duration = Duration::from_millis(50);
/// Past this without an answer, an ask has failed.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// So many asks in a row must fail before one that was ready is not: each may meet a moment at which it is
/// busy, and to take away the only replica is worse than to keep a slow one for some seconds.
const MOST_FAILURES: u32 = 3;
/// In an attempt's folder: it was ready when it was last asked.
const READY: &str = "ready";

/// Where a workload that serves answers from now on; nowhere when empty.
#[derive(Debug)]
pub(crate) struct Answers {
    pub(crate) key: Key,
    pub(crate) endpoint: String,
}

/// A live workload that serves.
#[derive(Debug)]
pub(crate) struct Replica {
    key: Key,
    folder: PathBuf,
    socket: PathBuf,
    /// How it is told where it answers.
    endpoint: String,
    standing: Standing,
}

impl Replica {
    /// The one of this attempt as it was last found, also by an agent before us; none when it does not serve. Others
    /// reach it by this node's door, if there is one.
    pub(crate) fn of(attempt: &Attempt, node: &str, door: Option<SocketAddr>) -> Option<Self> {
        let (key, socket) = (attempt.key(), attempt.socket()?);
        Some(Self {
            key,
            folder: attempt.folder.clone(),
            endpoint: match door {
                Some(address) => format!("tls:{address}/{node}/{key}"),
                None => format!("unix:{}", socket.display()),
            },
            socket,
            standing: Standing {
                is_ready: attempt.folder.join(READY).exists(),
                failures: 0,
            },
        })
    }

    /// Where it is to be asked; empty while it is not ready.
    pub(crate) fn endpoint(&self) -> String {
        if self.standing.is_ready {
            self.endpoint.clone()
        } else {
            String::new()
        }
    }

    /// Asks until it is dropped, and tells of every change.
    pub(crate) async fn watch<E: From<Answers>>(mut self, events: mpsc::UnboundedSender<E>) {
        let mut since = Instant::now();
        loop {
            let answer = tokio::time::timeout(ANSWER_WITHIN, ask(&self.socket)).await;
            let answer = answer.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
            let before = self.standing;
            self.standing = before.after(answer.is_ok());
            if self.standing.is_ready != before.is_ready {
                since = Instant::now();
                self.tell(answer.err(), &events);
            }
            tokio::time::sleep(self.standing.pause(since.elapsed())).await;
        }
    }

    fn tell<E: From<Answers>>(&self, error: Option<io::Error>, events: &mpsc::UnboundedSender<E>) {
        match error {
            None => tracing::info!(run = %self.key, "ready to serve"),
            Some(error) => tracing::warn!(run = %self.key, %error, "no longer ready to serve"),
        }
        let ready = self.folder.join(READY);
        let _place = agent_host::crash_points::around("persist", READY);
        let kept = if self.standing.is_ready {
            fs::write(ready, b"")
        } else {
            fs::remove_file(ready)
        };
        if let Err(error) = kept {
            // The next agent is wrong for as long as it takes to ask.
            tracing::warn!(run = %self.key, %error, "cannot keep on disk whether it is ready");
        }
        let answers = Answers {
            key: self.key,
            endpoint: self.endpoint(),
        };
        // The supervisor is gone only when the agent ends; nobody is left to tell.
        let _ = events.send(answers.into());
    }
}

/// What its last answers say of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Standing {
    is_ready: bool,
    /// In a row, while it counts as ready.
    failures: u32,
}

impl Standing {
    /// After one more ask, which it answered well or not.
    fn after(self, is_well: bool) -> Self {
        let failures = if is_well { 0 } else { self.failures + 1 };
        let is_ready = is_well || (self.is_ready && failures < MOST_FAILURES);
        Self {
            is_ready,
            failures: if is_ready { failures } else { 0 },
        }
    }

    /// Until the next ask, when it has been ready, or not, for so long. What loads for minutes is asked less
    /// often, and found ready late by a twentieth of them at most.
    fn pause(self, lasts: Duration) -> Duration {
        if self.is_ready {
            PAUSE
        } else {
            (lasts / 20).clamp(QUICK_PAUSE, PAUSE)
        }
    }
}

/// Whether it answers that it is ready.
async fn ask(socket: &Path) -> io::Result<()> {
    let stream = platform_transport::connect_locally(socket).await?;
    let request = http::Request::get(READY_PATH)
        .header(http::header::HOST, "localhost")
        .body(Full::default())
        .map_err(io::Error::other)?;
    let response = platform_transport::request_once(stream, request).await;
    match response.map_err(io::Error::other)?.status {
        http::StatusCode::OK => Ok(()),
        status => Err(io::Error::other(format!("it answered {status}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_good_answer_makes_it_ready_and_only_three_bad_ones_in_a_row_undo_it() {
        let mut standing = Standing {
            is_ready: false,
            failures: 0,
        };
        let story = [
            (false, false),
            (true, true),
            (false, true),
            (false, true),
            (true, true),
            (false, true),
            (false, true),
            (false, false),
            (false, false),
            (true, true),
            (false, true),
        ];
        for (number, (answers_well, is_ready)) in story.into_iter().enumerate() {
            standing = standing.after(answers_well);
            assert_eq!(standing.is_ready, is_ready, "after {number}");
        }
    }

    #[test]
    fn it_is_asked_quickly_at_first_and_never_less_than_every_second() {
        let pause = |is_ready, lasts_ms| {
            let standing = Standing {
                is_ready,
                failures: 0,
            };
            standing.pause(Duration::from_millis(lasts_ms)).as_millis()
        };
        assert_eq!(pause(false, 0), 50);
        assert_eq!(pause(false, 4_000), 200);
        assert_eq!(pause(false, 600_000), 1_000);
        assert_eq!(pause(true, 0), 1_000);
    }
}
