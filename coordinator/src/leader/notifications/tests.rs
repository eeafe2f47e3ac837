//! Tests delivery pacing together with the replicated queues, in simulated time.

use super::*;
use coordinator_core::commands::{AllowNetwork, Entry, Notify, SetChannel};
use coordinator_core::notifications::{
    Audience, ChannelKey, ChannelMessage, ChannelOwner, ChannelTarget, Topic,
};
use coordinator_core::state::Event;
use platform_spec::LEADER;
use std::ops::Range;

#[derive(Clone, Copy, PartialEq)]
enum Endpoint {
    Accepts,
    Fails,
    Hangs,
    Throttles(Duration),
    Rejects(GiveUp),
}

#[derive(Default)]
struct Simulation {
    state: State,
    pacing: Pacing,
    now_s: u64,
    text: String,
    /// Each delivery request, as (channel id, time in seconds, message).
    requests: Vec<(u64, u64, ChannelMessage)>,
}

impl Simulation {
    fn apply(&mut self, command: Command) {
        let entry = Entry {
            stamp_us: self.now_s * SECOND_US,
            actor: LEADER.to_owned(),
            idempotency_key: None,
            command,
        };
        let events = self.state.apply(self.state.index() + 1, &entry);
        assert!(
            !matches!(events[..], [Event::Rejected { .. }]),
            "{events:?}"
        );
    }

    fn add_channel(&mut self, name: &str) -> u64 {
        self.apply(Command::SetChannel(SetChannel {
            key: ChannelKey {
                owner: ChannelOwner::PlatformTeam,
                name: name.to_owned(),
            },
            target: ChannelTarget {
                kind: "slack".to_owned(),
                shown: "chat.example".to_owned(),
                sealed: name.into(),
            },
            topics: vec![Topic::Help],
            replace: false,
        }));
        self.state.index()
    }

    fn notify(&mut self, number: u64) {
        self.apply(Command::Notify(Notify {
            key: number.to_string(),
            topic: Topic::Help,
            to: Audience::PlatformTeam,
            title: format!("request {number}"),
            text: self.text.clone(),
        }));
    }

    fn channel(&self, id: u64) -> &Channel {
        self.state.notifications().channel(id).unwrap()
    }

    fn record(&self, id: u64, error: Option<String>, give_up: Option<GiveUp>) -> Option<Command> {
        let key = self.channel(id).queue.sending.as_ref().unwrap().key.clone();
        record(self.channel(id), key, error, give_up)
    }

    /// Simulates one second of the delivery loop.
    fn tick(&mut self, endpoint: impl Fn(u64) -> Endpoint) {
        self.now_s += 1;
        let now_us = self.now_s * SECOND_US;
        for id in self.pacing.begin(&self.state, now_us) {
            self.apply(Command::ComposeMessage(ComposeMessage { channel: id }));
            let message = self.channel(id).queue.sending.clone().unwrap();
            self.requests.push((id, self.now_s, message));
            let (attempt, give_up) = match endpoint(id) {
                Endpoint::Hangs => continue,
                Endpoint::Fails => (Attempt::Failed(Duration::ZERO), None),
                Endpoint::Throttles(delay) => (Attempt::Failed(delay), None),
                Endpoint::Rejects(give_up) => (Attempt::Settled, Some(give_up)),
                Endpoint::Accepts => (Attempt::Settled, None),
            };
            let error = (endpoint(id) != Endpoint::Accepts).then(|| "not accepted".to_owned());
            self.pacing.end(id, attempt, now_us);
            if let Some(command) = self.record(id, error, give_up) {
                self.apply(command);
            }
        }
    }

    fn advance(&mut self, seconds: u64, endpoint: Endpoint) {
        (0..seconds).for_each(|_| self.tick(|_| endpoint));
    }

    /// Simulates a failover, which preserves only the replicated state.
    fn change_leader(&mut self) {
        self.state = serde_json::from_str(&serde_json::to_string(&self.state).unwrap()).unwrap();
        self.pacing = Pacing::default();
    }

    /// Returns a channel's messages without consecutive duplicates.
    fn messages(&self, id: u64) -> Vec<&ChannelMessage> {
        let requests = self.requests.iter().filter(|request| request.0 == id);
        let mut messages: Vec<_> = requests.map(|request| &request.2).collect();
        messages.dedup();
        messages
    }

    #[track_caller]
    fn assert_received(&self, id: u64, expected: Range<u64>) {
        let messages = self.messages(id);
        let notices = messages.iter().flat_map(|message| &message.notices);
        let numbers: Vec<u64> = notices.map(|one| one.subject.parse().unwrap()).collect();
        assert_eq!(numbers, expected.collect::<Vec<_>>());
        let keys: std::collections::BTreeSet<_> = messages.iter().map(|one| &one.key).collect();
        assert_eq!(keys.len(), messages.len(), "each message has its own key");
        assert_eq!(self.channel(id).queue.undelivered(), 0);
    }
}

#[test]
fn outage_and_failover_lose_nothing_and_delay_no_other_channel() {
    let mut simulation = Simulation::default();
    let [down, silent, healthy] =
        ["down", "silent", "healthy"].map(|name| simulation.add_channel(name));
    let endpoint = |id| match id {
        _ if id == down => Endpoint::Fails,
        _ if id == silent => Endpoint::Hangs,
        _ => Endpoint::Accepts,
    };
    for number in 0..720 {
        simulation.notify(number);
        (0..5).for_each(|_| simulation.tick(endpoint));
        assert_eq!(simulation.channel(healthy).queue.undelivered(), 0);
        if number == 400 {
            simulation.change_leader();
        }
    }
    let attempts = simulation
        .requests
        .iter()
        .filter(|request| request.0 == down);
    let seconds: Vec<u64> = attempts.map(|request| request.1).collect();
    let pauses: Vec<u64> = seconds.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert_eq!(pauses[..11], [1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300]);
    assert_eq!(simulation.messages(down).len(), 1, "retries should match");
    let failure = simulation.channel(down).queue.failure.clone().unwrap();
    assert_eq!(failure.since_us, seconds[0] * SECOND_US);
    assert!(simulation.record(down, Some(failure.error), None).is_none());

    simulation.pacing.end(
        silent,
        Attempt::Failed(Duration::ZERO),
        simulation.now_s * SECOND_US,
    );
    simulation.advance(310, Endpoint::Accepts);
    for id in [down, silent, healthy] {
        simulation.assert_received(id, 0..720);
    }
    assert_eq!(simulation.channel(down).queue.failure, None);
}

#[test]
fn notifications_in_quick_succession_are_batched_for_at_most_one_minute() {
    let mut simulation = Simulation::default();
    let id = simulation.add_channel("chat");
    for number in 0..90 {
        simulation.notify(number);
        simulation.advance(1, Endpoint::Accepts);
    }
    simulation.advance(3, Endpoint::Accepts);
    let sizes: Vec<_> = simulation
        .messages(id)
        .iter()
        .map(|one| one.notices.len())
        .collect();
    assert_eq!(sizes, [60, 30]);
    simulation.assert_received(id, 0..90);
}

#[test]
fn full_queue_drops_oldest_notices_and_reports_count() {
    let mut simulation = Simulation::default();
    let id = simulation.add_channel("chat");
    simulation.text = "x".repeat(10_000);
    (0..250).for_each(|number| simulation.notify(number));
    let dropped = simulation.channel(id).queue.dropped();
    assert!((40..50).contains(&dropped), "{dropped}");
    simulation.advance(80, Endpoint::Accepts);
    simulation.assert_received(id, dropped..250);
    assert_eq!(simulation.messages(id)[0].dropped, dropped);
    assert_eq!(simulation.channel(id).queue.dropped(), 0);
}

#[test]
fn settings_change_resets_backoff_and_stale_ack_is_ignored() {
    let mut simulation = Simulation::default();
    let id = simulation.add_channel("chat");
    simulation.notify(0);
    simulation.advance(600, Endpoint::Fails);
    let late = simulation.record(id, None, None).unwrap();
    simulation.apply(Command::AllowNetwork(AllowNetwork {
        network: "10.0.0.0/8".to_owned(),
        is_allowed: true,
    }));
    simulation.advance(1, Endpoint::Accepts);
    simulation.assert_received(id, 0..1);
    simulation.notify(1);
    simulation.advance(3, Endpoint::Fails);
    simulation.apply(late);
    assert!(simulation.channel(id).queue.sending.is_some());
}

#[test]
fn waits_as_long_as_the_receiver_requests() {
    let mut simulation = Simulation::default();
    simulation.add_channel("chat");
    simulation.notify(0);
    simulation.advance(1_000, Endpoint::Throttles(Duration::from_secs(400)));
    let seconds = Vec::from_iter(simulation.requests.iter().map(|request| request.1));
    assert_eq!(seconds, [3, 403, 803]);
}

#[test]
fn rejected_messages_are_sent_once_and_counted_in_the_next() {
    let mut simulation = Simulation::default();
    let id = simulation.add_channel("mail");
    for number in 0..2 {
        simulation.notify(number);
        simulation.advance(60, Endpoint::Rejects(GiveUp::Message));
    }
    simulation.notify(2);
    simulation.advance(60, Endpoint::Accepts);
    let dropped = Vec::from_iter(simulation.requests.iter().map(|request| request.2.dropped));
    assert_eq!(dropped, [0, 1, 2]);
    assert_eq!(simulation.channel(id).queue.failure, None);
}

#[test]
fn disabled_channel_keeps_its_notices_across_failover_until_it_is_replaced() {
    let mut simulation = Simulation::default();
    let id = simulation.add_channel("chat");
    let Channel {
        key,
        target,
        topics,
        revision,
        ..
    } = simulation.channel(id).clone();
    simulation.notify(0);
    simulation.advance(60, Endpoint::Rejects(GiveUp::Channel(revision)));
    simulation.change_leader();
    simulation.notify(1);
    simulation.advance(600, Endpoint::Accepts);
    assert_eq!(simulation.requests.len(), 1);
    simulation.apply(Command::SetChannel(SetChannel {
        key,
        target,
        topics,
        replace: true,
    }));
    simulation.advance(5, Endpoint::Accepts);
    simulation.assert_received(id, 0..2);
}
