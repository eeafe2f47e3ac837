//! Delivers notifications, sequentially within a channel and concurrently across channels.
//!
//! Delivery is at least once. A message is committed to the log before the first attempt and removed after the receiver
//! accepts or permanently rejects it. If the leader fails in between, the next leader resends the same message.

use super::context::{Leader, every};
use coordinator_core::commands::{Command, ComposeMessage, NoteDelivery};
use coordinator_core::notifications::{Channel, GiveUp, truncate_with_ellipsis};
use coordinator_core::state::State;
use coordinator_services::channels::{self, Receiver, Retry};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use platform_spec::OPERATIONS_LEVEL;
use platform_transport::Backoff;
use std::collections::BTreeMap;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const SECOND_US: u64 = 1_000_000;
/// A channel's pending notifications are sent together once no new one has arrived for this long.
const DEBOUNCE_US: u64 = 3 * SECOND_US;
const MAX_BATCH_DELAY_US: u64 = 60 * SECOND_US;
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(300));
/// Length limit for delivery errors, which are stored in the Raft log and may quote a mail server's response.
const MAX_ERROR_BYTES: usize = 500;

/// Decides when to send on each notification channel. A new leader knows no past failures, so it retries at once.
#[derive(Debug, Default)]
struct Pacing(BTreeMap<u64, ChannelPacing>);

#[derive(Debug, Default)]
struct ChannelPacing {
    /// The channel's revision at the last delivery attempt. A new revision resets the retry backoff.
    revision: u64,
    in_flight: bool,
    failures: u32,
    ended_us: u64,
    /// Time from the end of the last attempt to the next one.
    delay: Duration,
}

/// The result of a delivery attempt.
#[derive(Debug, Clone, Copy)]
enum Attempt {
    /// The message needs no further attempt.
    Settled,
    /// The message must be sent again, after the backoff and no sooner than this.
    Failed(Duration),
}

impl Pacing {
    /// Returns the channels that are due, and marks them as in flight until [`Self::end`].
    fn begin(&mut self, state: &State, now_us: u64) -> Vec<u64> {
        let mut previous = std::mem::take(&mut self.0);
        let mut due = Vec::new();
        for channel in &state.notifications().channels {
            let known = previous.remove(&channel.id);
            let known = known.filter(|pace| pace.in_flight || pace.revision == channel.revision);
            let mut pace = known.unwrap_or_default();
            // Use the absolute difference, so that a backward clock step cannot stall a channel.
            let elapsed = Duration::from_micros(now_us.abs_diff(pace.ended_us));
            if !pace.in_flight
                && elapsed >= pace.delay
                && !channel.is_disabled()
                && has_message(channel, now_us)
            {
                (pace.in_flight, pace.revision) = (true, channel.revision);
                due.push(channel.id);
            }
            self.0.insert(channel.id, pace);
        }
        due
    }

    fn end(&mut self, channel: u64, attempt: Attempt, now_us: u64) {
        if let Some(pace) = self.0.get_mut(&channel) {
            (pace.in_flight, pace.ended_us) = (false, now_us);
            (pace.failures, pace.delay) = match attempt {
                Attempt::Settled => (0, Duration::ZERO),
                Attempt::Failed(requested) => (
                    pace.failures + 1,
                    BACKOFF.delay(pace.failures).max(requested),
                ),
            };
        }
    }
}

/// Returns whether the channel has a message to retry, or notifications that have waited long enough to be sent.
fn has_message(channel: &Channel, now_us: u64) -> bool {
    let waiting = channel.queue.waiting();
    let ends = waiting.front().zip(waiting.back());
    channel.queue.sending.is_some()
        || ends.is_some_and(|(oldest, newest)| {
            now_us.abs_diff(newest.at_us) >= DEBOUNCE_US
                || now_us.abs_diff(oldest.at_us) >= MAX_BATCH_DELAY_US
        })
}

/// Returns the command that records a delivery's result, or `None` for a repeated error, to keep the log small.
fn record(
    channel: &Channel,
    key: String,
    error: Option<String>,
    give_up: Option<GiveUp>,
) -> Option<Command> {
    let known = channel.queue.failure.as_ref().map(|failure| &failure.error);
    let has_changed = error.is_none() || give_up.is_some() || error.as_ref() != known;
    has_changed.then_some(Command::NoteDelivery(NoteDelivery {
        channel: channel.id,
        key,
        error,
        give_up,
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
            Some((id, attempt)) = attempts.next() => {
                pacing.end(id, attempt.unwrap_or(Attempt::Failed(Duration::ZERO)), coordinator_driver::now_us());
            }
        }
    }
}

/// Attempts one delivery. Returns `None` if the channel is gone or the log cannot be written.
async fn deliver(leader: &Leader, id: u64) -> Option<Attempt> {
    let is_composed =
        |state: &State| Some(state.notifications().channel(id)?.queue.sending.is_some());
    if leader.read(is_composed)? {
        // Confirm leadership first, so that a former leader cannot resend an old message after newer ones.
        leader.driver.linearize().await.ok()?;
    } else {
        leader
            .propose(Command::ComposeMessage(ComposeMessage { channel: id }))
            .await?;
    }
    let (message, revision, receiver) = leader.read(|state| {
        let channel = state.notifications().channel(id)?;
        let message = channels::message(channel.queue.sending.as_ref()?);
        Some((
            message,
            channel.revision,
            Receiver::new(state, &leader.cipher, channel),
        ))
    })?;
    let sent = receiver.send(&message).await;
    let outcome = if sent.is_ok() { "delivered" } else { "failed" };
    metrics::counter!("coordinator_notification_tries_total", "outcome" => outcome).increment(1);
    let error = sent.as_ref().err().map(|error| match &error.hint {
        Some(hint) => format!("{error}; {hint}"),
        None => error.to_string(),
    });
    let error = error.map(|error| truncate_with_ellipsis(&error, MAX_ERROR_BYTES));
    let (attempt, command) = leader.read(|state| {
        let channel = state.notifications().channel(id)?;
        // A permanent error does not apply to a destination or mail server that was replaced during the attempt.
        let may_give_up = channel.revision == revision && state.rules() >= OPERATIONS_LEVEL;
        let (attempt, give_up) = match sent.as_ref().map_err(|error| error.retry) {
            Ok(()) => (Attempt::Settled, None),
            Err(Retry::After(delay)) => (Attempt::Failed(delay), None),
            Err(_) if !may_give_up => (Attempt::Failed(Duration::ZERO), None),
            Err(Retry::NotThisMessage) => (Attempt::Settled, Some(GiveUp::Message)),
            Err(Retry::Never) => (Attempt::Settled, Some(GiveUp::Channel(revision))),
        };
        Some((attempt, record(channel, message.key, error, give_up)))
    })?;
    if let Some(command) = command {
        leader.propose(command).await?;
    }
    Some(attempt)
}

#[cfg(test)]
mod tests;
