//! Expires the leases of nodes that are not heard, and the deadlines of drains.
//!
//! Leases live in the leader's memory: only their loss is a command. A new leader has heard nobody
//! yet, so it first waits one full lease and its margin before it believes anyone dead.

use super::context::{Leader, every};
use coordinator_core::commands::{self, Command};
use coordinator_core::nodes::NodeCondition;
use coordinator_core::state::State;
use platform_spec::{NodeName, RESULTS_LEVEL, TRUE_END_LEVEL};
use std::time::{Duration, Instant};

/// Past its lease a node is given this much more: its agent stops what it must at the lease's end
/// less a margin of its own, so that the two never overlap.
pub const MARGIN: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Most runs have sent everything that they recorded so soon after their end.
const SENT_WITHIN_US: u64 = 60 * 1_000_000;

pub(super) async fn run(leader: &Leader) {
    let mut leading_since = Instant::now();
    let mut looked = leading_since;
    // The last entry before the platform was down, where it was.
    let mut silent_since_us = leader.read(State::time_us);
    let mut looked_us = coordinator_driver::now_us();
    let mut ticks = every(LOOK_EVERY);
    loop {
        ticks.tick().await;
        let now = Instant::now();
        if was_stopped(looked, now) {
            leading_since = now;
            silent_since_us = looked_us;
        }
        let now_us = coordinator_driver::now_us();
        if was_set(now.saturating_duration_since(looked), looked_us, now_us) {
            tracing::warn!(
                "the clock was set forward: nodes are asked how long they have held their runs"
            );
            let nodes: Vec<NodeName> = leader.read(|state| state.nodes().keys().cloned().collect());
            nodes.iter().for_each(|node| leader.hub.end_session(node));
        }
        (looked, looked_us) = (now, now_us);
        let heard_at = |node: &NodeName| leader.hub.heard_at(node);
        let clock = LeaseClock {
            now,
            leading_since,
            silent_since_us,
            lease: leader.lease,
        };
        let commands = leader.read(|state| due(state, heard_at, &clock, looked_us));
        for command in commands {
            let lost = match &command {
                Command::LoseNode(commands::LoseNode { node, .. }) => Some(node.clone()),
                _ => None,
            };
            // Before the loss is proposed. A lost node takes runs again when its agent says hello, and one
            // whose session still stood, silent for a while, would never say it.
            if let Some(node) = &lost
                && !leader.hub.cut_off(node, |heard| is_expired(heard, &clock))
            {
                continue;
            }
            if let Some(node) = &lost {
                note_unsent(leader, node, silent_since_us).await;
            }
            tracing::warn!(command = command.action(), "a deadline has passed");
            leader.propose(command).await;
            if let Some(node) = &lost {
                leader.hub.loss_is_settled(node);
            }
        }
    }
}

/// Has the log say what a silent node has not sent, so that whoever leads later can tell: of ended runs what it said, or
/// where this leader has never heard it, those that ended last; and of live ones all.
async fn note_unsent(leader: &Leader, node: &NodeName, silent_since_us: u64) {
    let said = leader.hub.unsent_on(node);
    let unsent = leader.read(|state| {
        let known = state.nodes().get(node)?;
        let since_us = silent_since_us.saturating_sub(SENT_WITHIN_US);
        let mut unsent = said.unwrap_or_else(|| state.ended_on(node, since_us));
        unsent.extend(&known.members);
        (unsent != known.unsent && state.cluster().supports(RESULTS_LEVEL)).then_some(unsent)
    });
    let Some(members) = unsent else {
        return;
    };
    let command = Command::NoteUnsent(commands::NoteUnsent {
        node: node.clone(),
        members,
    });
    leader.propose(command).await;
}

/// By what a leader judges leases: never by the wall clock.
#[derive(Debug, Clone, Copy)]
pub struct LeaseClock {
    /// This moment.
    pub now: Instant,
    /// Since when this member leads, or was last at a standstill.
    pub leading_since: Instant,
    /// When the platform was last at work before, by the wall clock.
    pub silent_since_us: u64,
    /// Length of a lease.
    pub lease: Duration,
}

/// What is due: nodes whose lease is over are lost, and drained ones past their deadline are evicted.
pub fn due(
    state: &State,
    heard_at: impl Fn(&NodeName) -> Option<Instant>,
    clock: &LeaseClock,
    now_us: u64,
) -> Vec<Command> {
    let nodes = state.nodes().values();
    nodes
        .filter_map(|node| {
            let name = &node.description.name;
            let holds = !node.members.is_empty();
            if !node.is_lost() && is_expired(heard_at(name), clock) {
                let is_heard = heard_at(name).is_some_and(|heard| heard >= clock.leading_since);
                let knows = state.cluster().supports(TRUE_END_LEVEL);
                return Some(Command::LoseNode(commands::LoseNode {
                    node: name.clone(),
                    silent_since_us: (knows && !is_heard).then_some(clock.silent_since_us),
                }));
            }
            match node.condition {
                NodeCondition::Draining { deadline_us, .. } if deadline_us <= now_us && holds => {
                    let stopping = node.members.iter().all(|key| {
                        state
                            .runs()
                            .get(&key.run)
                            .and_then(|run| run.last_attempt())
                            .is_none_or(|attempt| attempt.stopping.is_some())
                    });
                    (!stopping).then(|| Command::Evict(commands::Evict { node: name.clone() }))
                }
                _ => None,
            }
        })
        .collect()
}

/// Whether this process itself stood still between two looks: what agents said meanwhile waits
/// unread, so nobody is believed silent before one more full lease.
fn was_stopped(looked: Instant, now: Instant) -> bool {
    now.saturating_duration_since(looked) > MARGIN
}

/// Whether the wall clock was set forward between two looks, and did not only drift.
fn was_set(passed: Duration, looked_us: u64, now_us: u64) -> bool {
    Duration::from_micros(now_us.saturating_sub(looked_us)) > passed + Duration::from_secs(60)
}

/// Whether a node's lease is over: unheard for a lease and the margin, counted from when it was last
/// heard or from when this leader began, whichever is later.
fn is_expired(heard: Option<Instant>, clock: &LeaseClock) -> bool {
    let leading_since = clock.leading_since;
    let since = heard.map_or(leading_since, |heard| heard.max(leading_since));
    clock.now.saturating_duration_since(since) > clock.lease + MARGIN
}

#[cfg(test)]
mod tests {
    use super::*;
    use coordinator_services::agents::sessions::Hub;
    use coordinator_services::credentials::run_tokens::RunTokens;

    const LEASE: Duration = Duration::from_secs(30);

    fn after(leading_since: Instant, elapsed: Duration) -> LeaseClock {
        LeaseClock {
            now: leading_since + elapsed,
            leading_since,
            silent_since_us: 0,
            lease: LEASE,
        }
    }

    #[test]
    fn a_new_leader_waits_one_full_lease_before_it_believes_anyone_dead() {
        let leading_since = Instant::now();
        let heard_before = leading_since.checked_sub(Duration::from_secs(3_600));
        for heard in [None, heard_before] {
            assert!(!is_expired(heard, &after(leading_since, LEASE)));
            assert!(is_expired(heard, &after(leading_since, LEASE + MARGIN * 2)));
        }
    }

    #[test]
    fn a_leader_that_stood_still_counts_the_silence_as_its_own() {
        let looked = Instant::now();
        assert!(!was_stopped(looked, looked + LOOK_EVERY * 2));
        assert!(was_stopped(looked, looked + LEASE * 2));
    }

    #[test]
    fn a_clock_that_is_set_forward_is_told_from_one_that_drifts() {
        const HOUR_US: u64 = 3_600_000_000;
        assert!(!was_set(LOOK_EVERY, HOUR_US, HOUR_US + 700_000));
        assert!(!was_set(LOOK_EVERY, HOUR_US, 0), "nor back");
        assert!(was_set(LOOK_EVERY, HOUR_US, 2 * HOUR_US));
        assert!(!was_set(Duration::from_secs(3_600), HOUR_US, 2 * HOUR_US));
    }

    #[test]
    fn a_node_is_not_greeted_while_its_loss_is_proposed_and_not_lost_when_heard_at_last() {
        let hub = Hub::new(RunTokens::new("a key"));
        let node = NodeName::new("node-1").expect("a good name");
        let since = Instant::now();
        assert!(hub.greets(&node));
        assert!(!hub.cut_off(&node, |heard| heard.is_none_or(|heard| heard < since)));
        assert!(hub.greets(&node));
        assert!(hub.cut_off(&node, |_| true));
        assert!(!hub.greets(&node));
        hub.loss_is_settled(&node);
        assert!(hub.greets(&node));
    }

    #[test]
    fn a_heartbeat_renews_the_lease_in_full() {
        let leading_since = Instant::now();
        let heard_after = Duration::from_secs(100);
        let heard = Some(leading_since + heard_after);
        let clock = |silence| after(leading_since, heard_after + silence);
        assert!(!is_expired(heard, &clock(LEASE + MARGIN)));
        assert!(is_expired(heard, &clock(LEASE + MARGIN * 2)));
    }
}
