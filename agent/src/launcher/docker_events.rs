//! Records how containers exit, even while the agent is down.
//!
//! A stopping Docker daemon signals its containers. A program may then checkpoint and exit with 0, which Docker records
//! as a success. Only the event stream shows the difference, and it is lost when the daemon exits. An upgrade restarts
//! the agent and the daemon, but not the launcher.

use agent_core::Key;
use agent_host::disk::replace;
use agent_runtime::attempt::container::{ContainerRecord, key_from_labels};
use agent_runtime::attempt::exit::{
    CONTAINER_END_FILE, ContainerEnd, is_stop_signal, read_container_end,
};
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, connect, socket_with};
use serde::Deserialize;
use std::collections::HashMap;
use std::fs;
use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

/// Requests buffered and future events as JSON lines. HTTP/1.0 avoids chunked encoding.
const REQUEST: &[u8] = b"GET /events?since=1&filters=\
    %7B%22type%22%3A%5B%22container%22%5D%2C%22event%22%3A%5B%22kill%22%2C%22die%22%5D%7D HTTP/1.0\r\n\
    Host: docker\r\n\r\n";
/// Size limit of one Docker event. It is large because an event carries all labels of the container's image.
const MAX_EVENT_BYTES: usize = 1 << 20;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerEvent {
    action: String,
    actor: Actor,
}

#[derive(Debug, Deserialize)]
struct Actor {
    #[serde(rename = "ID")]
    container: String,
    #[serde(rename = "Attributes", default)]
    attributes: HashMap<String, String>,
}

impl DockerEvent {
    fn outcome(&self) -> Option<ContainerEnd> {
        let signal = self.actor.attributes.get("signal").map(String::as_str);
        match self.action.as_str() {
            "die" => Some(ContainerEnd::Ended),
            "kill" if signal.is_none_or(is_stop_signal) => Some(ContainerEnd::Stopped),
            _ => None,
        }
    }

    /// Returns the folder under `attempts` of the attempt that owns this event's container.
    fn attempt(&self, attempts: &Path) -> Option<PathBuf> {
        let key = key_from_labels(&self.actor.attributes)?;
        let folder = attempts.join(key.to_string());
        let container = ContainerRecord::container_of(&folder)?;
        (container == self.actor.container).then_some(folder)
    }
}

pub(super) struct DockerEventStream {
    pub(super) stream: UnixStream,
    input: Vec<u8>,
}

impl DockerEventStream {
    /// Subscribes to container events on the Docker socket `daemon`, without blocking.
    pub(super) fn subscribe(daemon: &Path) -> io::Result<Self> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
        connect(&socket, &SocketAddrUnix::new(daemon)?)?;
        let mut stream = UnixStream::from(socket);
        stream.write_all(REQUEST)?;
        Ok(Self {
            stream,
            input: Vec::new(),
        })
    }

    /// Processes the available events. Returns false once the stream is closed.
    pub(super) fn read_events(&mut self, attempts: &Path) -> bool {
        let mut chunk = [0; 64 << 10];
        let is_open = loop {
            match self.stream.read(&mut chunk) {
                Ok(0) => break false,
                Ok(read) => self.input.extend_from_slice(&chunk[..read]),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => break error.kind() == io::ErrorKind::WouldBlock,
            }
            self.process_lines(attempts);
            if self.input.len() > MAX_EVENT_BYTES {
                break false;
            }
        };
        if !is_open {
            mark_left_running(attempts);
        }
        is_open
    }

    fn process_lines(&mut self, attempts: &Path) {
        let Some(end) = self.input.iter().rposition(|byte| *byte == b'\n') else {
            return;
        };
        let rest = self.input.split_off(end + 1);
        let lines = std::mem::replace(&mut self.input, rest);
        // Skips the HTTP response headers, which are not JSON.
        let events = lines.split(|byte| *byte == b'\n');
        let events = events.filter_map(|line| serde_json::from_slice::<DockerEvent>(line).ok());
        for event in events {
            if let (Some(outcome), Some(attempt)) = (event.outcome(), event.attempt(attempts)) {
                record_outcome(&attempt, outcome);
            }
        }
    }
}

/// Records how a container ended, unless already recorded: a `die` event after a `kill` is not a voluntary exit.
fn record_outcome(attempt: &Path, outcome: ContainerEnd) {
    if matches!(
        read_container_end(attempt),
        None | Some(ContainerEnd::LeftRunning)
    ) && let Ok(outcome) = serde_json::to_vec(&outcome)
        && let Err(error) = replace(attempt, CONTAINER_END_FILE, &outcome)
    {
        let _ = writeln!(
            io::stderr(),
            "launcher: failed to record the container exit of {}: {error}",
            attempt.display()
        );
    }
}

/// Marks the containers that were left running when the daemon disconnected without signalling them.
fn mark_left_running(attempts: &Path) {
    for attempt in container_attempts(attempts) {
        record_outcome(&attempt, ContainerEnd::LeftRunning);
    }
}

pub(super) fn container_attempts(attempts: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(attempts).into_iter().flatten().flatten();
    let is_key = |name: &str| name.parse::<Key>().is_ok();
    entries
        .filter(move |entry| entry.file_name().to_str().is_some_and(is_key))
        .map(|entry| entry.path())
        .filter(|attempt| ContainerRecord::container_of(attempt).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONTAINER: &str = "0f0f";

    fn event(action: &str, signal: &str, container: &str) -> String {
        let attributes = serde_json::json!({
            "signal": signal, "platform.run": "run-17", "platform.attempt": "1", "platform.member": "0",
        });
        let event = serde_json::json!({
            "Type": "container", "Action": action, "Actor": {"ID": container, "Attributes": attributes},
        });
        format!("{event}\n")
    }

    /// Returns the recorded outcome after the daemon sends `lines` and disconnects.
    fn outcome_after(lines: &[String]) -> Option<ContainerEnd> {
        let attempts = tempfile::tempdir().unwrap();
        let attempt = attempts.path().join("run-17-1-0");
        fs::create_dir(&attempt).unwrap();
        ContainerRecord::now(CONTAINER).write(&attempt).unwrap();
        let (stream, mut daemon) = UnixStream::pair().unwrap();
        let mut events = DockerEventStream {
            stream,
            input: Vec::new(),
        };
        daemon
            .write_all(b"HTTP/1.0 200 OK\r\nServer: Docker\r\n\r\n")
            .unwrap();
        daemon.write_all(lines.concat().as_bytes()).unwrap();
        drop(daemon);
        assert!(!events.read_events(attempts.path()));
        read_container_end(&attempt)
    }

    #[test]
    fn distinguishes_stopped_exited_and_still_running_containers() {
        let killed = |signal| event("kill", signal, CONTAINER);
        let died = || event("die", "", CONTAINER);
        let table = [
            (vec![killed("15"), died()], ContainerEnd::Stopped),
            (vec![killed("9"), died()], ContainerEnd::Stopped),
            (vec![died()], ContainerEnd::Ended),
            (vec![killed("10"), died()], ContainerEnd::Ended),
            (vec![], ContainerEnd::LeftRunning),
            (
                vec![event("kill", "15", "another")],
                ContainerEnd::LeftRunning,
            ),
        ];
        for (lines, expected) in table {
            assert_eq!(outcome_after(&lines), Some(expected), "{lines:?}");
        }
    }
}
