//! Delivers notifications: the messages of a channel one after the other, and all channels at the same time.
//!
//! A message is composed in the log before its first try, and removed by the log after the receiver has accepted it. A
//! leader that dies in between leaves it to the next, which sends the same message again.

use super::context::{Leader, every};
use coordinator_core::commands::{Command, ComposeMessage, NoteDelivery};
use coordinator_core::notifications::{Channel, truncate_with_ellipsis};
use coordinator_core::state::State;
use coordinator_services::channels::{self, Receiver};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use platform_transport::Backoff;
use std::collections::BTreeMap;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const SECOND_US: u64 = 1_000_000;
/// A burst is over when nothing new has come for this long.
const DEBOUNCE_US: u64 = 3 * SECOND_US;
/// Longest time that a notice waits for the end of its burst.
const MAX_BATCH_DELAY_US: u64 = 60 * SECOND_US;
/// The pause after a failed try of a channel.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(300));
/// An error may quote a mail server, and is stored in the log.
const MAX_ERROR_BYTES: usize = 500;

/// Decides which channels are due. A new leader starts with none paused, so it tries each at once.
#[derive(Debug, Default)]
struct Pacing(BTreeMap<u64, ChannelPacing>);

#[derive(Debug, Default)]
struct ChannelPacing {
    /// The revision of the channel that was tried last.
    revision: u64,
    in_flight: bool,
    /// Consecutive failed tries.
    failures: u32,
    ended_us: u64,
}

impl Pacing {
    /// The channels to try now. They count as busy until [`Self::end`].
    fn begin(&mut self, state: &State, now_us: u64) -> Vec<u64> {
        let mut previous = std::mem::take(&mut self.0);
        let mut due = Vec::new();
        for channel in &state.notifications().channels {
            let known = previous.remove(&channel.id);
            let known = known.filter(|pace| pace.in_flight || pace.revision == channel.revision);
            let mut pace = known.unwrap_or_default();
            // Distances and not deadlines, so that a clock that is set back stops no channel.
            let elapsed = Duration::from_micros(now_us.abs_diff(pace.ended_us));
            let in_backoff = pace.failures > 0 && elapsed < BACKOFF.delay(pace.failures - 1);
            if !pace.in_flight && !in_backoff && has_message(channel, now_us) {
                (pace.in_flight, pace.revision) = (true, channel.revision);
                due.push(channel.id);
            }
            self.0.insert(channel.id, pace);
        }
        due
    }

    fn end(&mut self, channel: u64, is_delivered: bool, now_us: u64) {
        if let Some(pace) = self.0.get_mut(&channel) {
            (pace.in_flight, pace.ended_us) = (false, now_us);
            pace.failures = if is_delivered { 0 } else { pace.failures + 1 };
        }
    }
}

/// Whether a message is under way, or a burst is complete.
fn has_message(channel: &Channel, now_us: u64) -> bool {
    let waiting = channel.queue.waiting();
    let ends = waiting.front().zip(waiting.back());
    channel.queue.sending.is_some()
        || ends.is_some_and(|(oldest, newest)| {
            now_us.abs_diff(newest.at_us) >= DEBOUNCE_US
                || now_us.abs_diff(oldest.at_us) >= MAX_BATCH_DELAY_US
        })
}

/// The command that records the end of a try. `None` for an error that the log has already, so that an outage does not
/// fill the log and the audit.
fn record(channel: &Channel, key: String, error: Option<String>) -> Option<Command> {
    let known = channel.queue.failure.as_ref().map(|failure| &failure.error);
    let has_changed = error.is_none() || error.as_ref() != known;
    has_changed.then_some(Command::NoteDelivery(NoteDelivery {
        channel: channel.id,
        key,
        error,
    }))
}

pub async fn run(leader: &Leader) {
    let mut ticks = every(POLL_INTERVAL);
    let mut pacing = Pacing::default();
    let mut attempts = FuturesUnordered::new();
    loop {
        tokio::select! {
            _ = ticks.tick() => {
                let due = leader.read(|state| pacing.begin(state, coordinator_driver::now_us()));
                attempts.extend(due.into_iter().map(|id| async move { (id, deliver(leader, id).await) }));
            }
            Some((id, delivered)) = attempts.next() => pacing.end(id, delivered.is_some(), coordinator_driver::now_us()),
        }
    }
}

/// One try. `Some` if the receiver has accepted the message and the log has recorded that.
async fn deliver(leader: &Leader, id: u64) -> Option<()> {
    let is_composed =
        |state: &State| Some(state.notifications().channel(id)?.queue.sending.is_some());
    if leader.read(is_composed)? {
        // A leader that was replaced without knowing it must not repeat an old message after newer ones.
        leader.driver.linearize().await.ok()?;
    } else {
        leader
            .propose(Command::ComposeMessage(ComposeMessage { channel: id }))
            .await?;
    }
    let (message, receiver) = leader.read(|state| {
        let channel = state.notifications().channel(id)?;
        let message = channels::message(channel.queue.sending.as_ref()?);
        Some((message, Receiver::new(state, &leader.cipher, channel)))
    })?;
    let sent = receiver.send(&message).await;
    let outcome = if sent.is_ok() { "delivered" } else { "failed" };
    metrics::counter!("coordinator_notification_tries_total", "outcome" => outcome).increment(1);
    let error = sent.as_ref().err().map(|error| match &error.hint {
        Some(hint) => format!("{error}; {hint}"),
        None => error.to_string(),
    });
    let error = error.map(|error| truncate_with_ellipsis(&error, MAX_ERROR_BYTES));
    let command =
        leader.read(|state| record(state.notifications().channel(id)?, message.key, error));
    if let Some(command) = command {
        leader.propose(command).await?;
    }
    sent.ok()
}

#[cfg(test)]
mod tests;
