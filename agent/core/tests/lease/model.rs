//! Model of the fencing protocol with one run, one partitionable node, a watchdog and a leader.
//!
//! Time advances in ticks, and the leader's and node's clocks may drift by one tick per lease. Messages are delayed,
//! lost and reordered. The agent dies, hangs and recovers. Leaders change, and a deposed one keeps responding for a
//! while. The rest of the cluster never fails. Fencing deadlines come from the production code.

use crate::search::Step;
use agent_core::Lease;

const TICK_US: u64 = 1_000_000;
const LEASE_TICKS: u8 = 3;
/// Extra wait after lease expiry: one tick for clock drift, one for a leader unaware that it was deposed.
const MARGIN_TICKS: u8 = 2;
/// Ticks for which a deposed leader keeps responding.
const DEPOSED_LEADER_TICKS: u8 = 2;
const MAX_ATTEMPTS: u8 = 3;

/// A safety rule of the protocol. Tests disable each rule in turn to show that it is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// The leader waits for longer than the lease before it declares a node lost.
    Margin,
    /// A new leader waits for a full timeout before it declares a node lost.
    NewLeaderWaits,
    DeposedLeaderStops,
    LeaseCountsFromRequest,
    /// The watchdog stops attempts at lease expiry if the agent cannot.
    Watchdog,
    /// Restarting the agent does not extend the lease.
    RestartKeepsLease,
    /// The leader ignores a node while the decision to declare that node lost is being committed.
    CutOffBeforeTheLoss,
    /// No attempt starts after the lease has expired.
    StartsUnderALease,
    /// Reports from older attempts are ignored.
    EpochIsChecked,
}

pub const RULES: [Rule; 9] = [
    Rule::Margin,
    Rule::NewLeaderWaits,
    Rule::DeposedLeaderStops,
    Rule::LeaseCountsFromRequest,
    Rule::Watchdog,
    Rule::RestartKeepsLease,
    Rule::CutOffBeforeTheLoss,
    Rule::StartsUnderALease,
    Rule::EpochIsChecked,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Run {
    Queued,
    /// The latest attempt is on the node that can be cut off from the leader.
    Here,
    Elsewhere,
    Ended,
}

/// The leader's view of the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum NodeStatus {
    Connected,
    /// The node's loss is proposed but not yet committed.
    BeingLost,
    Lost,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Agent {
    Alive,
    Hung,
    Dead,
}

/// An in-flight message to the leader, with its age on the node's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum NodeMessage {
    Hello(u8),
    Heartbeat(u8),
}

/// The complete model state. Sets of attempts are stored as bit flags, starting at 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct World {
    run: Run,
    attempt: u8,
    node_status: NodeStatus,
    /// Ticks since the last heartbeat or leader election.
    silent_ticks: u8,
    deposed_leader_ticks: u8,
    request: Option<NodeMessage>,
    /// If a lease renewal is on its way to the node, the age in ticks of the request that it answers.
    renewal: Option<u8>,
    start: Option<u8>,
    report: Option<u8>,
    agent: Agent,
    /// Ticks since the newest lease was requested.
    lease_age: u8,
    /// Bit set of the attempts ever started on this node.
    started: u8,
    /// Bit set of the attempts running on this node.
    alive_here: u8,
    alive_elsewhere: u8,
    ticks_since_drift: u8,
    /// Whether a stale attempt has changed the run.
    pub is_overwritten: bool,
}

pub fn initial_state() -> World {
    World {
        run: Run::Queued,
        attempt: 0,
        node_status: NodeStatus::Connected,
        silent_ticks: 0,
        deposed_leader_ticks: 0,
        request: None,
        renewal: None,
        start: None,
        report: None,
        agent: Agent::Alive,
        lease_age: 0,
        started: 0,
        alive_here: 0,
        alive_elsewhere: 0,
        ticks_since_drift: LEASE_TICKS,
        is_overwritten: false,
    }
}

impl World {
    pub fn alive(&self) -> u32 {
        (self.alive_here | self.alive_elsewhere).count_ones()
    }

    pub fn is_ended(&self) -> bool {
        self.run == Run::Ended
    }

    fn lease() -> Lease {
        let length_us = u64::from(LEASE_TICKS) * TICK_US;
        Lease {
            length_us,
            end_us: length_us,
        }
    }

    fn fences_now(&self) -> bool {
        u64::from(self.lease_age) * TICK_US >= Self::lease().stop_at_us()
    }

    fn fail_attempt(&mut self) {
        self.run = if self.attempt == 1 << (MAX_ATTEMPTS - 1) {
            Run::Ended
        } else {
            Run::Queued
        };
    }

    fn next_attempt(&mut self) -> u8 {
        self.attempt = (self.attempt << 1).max(1);
        self.attempt
    }
}

/// Returns all enabled transitions, optionally with one rule disabled.
pub fn next(world: &World, without: Option<Rule>) -> Vec<Step<World>> {
    let mut steps = Vec::new();
    let mut add = |name: &'static str, is_fault: bool, change: &dyn Fn(&mut World)| {
        let mut after = *world;
        change(&mut after);
        if after != *world {
            steps.push((name, is_fault, after));
        }
    };
    add_clock_steps(world, without, &mut add);
    add_leader_steps(world, without, &mut add);
    add_node_steps(world, without, &mut add);
    add_fault_steps(world, without, &mut add);
    steps
}

type AddStep<'a> = &'a mut dyn FnMut(&'static str, bool, &dyn Fn(&mut World));

fn add_clock_steps(world: &World, without: Option<Rule>, add: AddStep) {
    let node_ticks = |world: &mut World| {
        let older = |age: u8| (age + 1).min(LEASE_TICKS);
        world.lease_age = older(world.lease_age);
        world.request = world.request.map(|request| match request {
            NodeMessage::Hello(age) => NodeMessage::Hello(older(age)),
            NodeMessage::Heartbeat(age) => NodeMessage::Heartbeat(older(age)),
        });
        world.renewal = world.renewal.map(older);
    };
    let leader_ticks = |world: &mut World| {
        world.silent_ticks = (world.silent_ticks + 1).min(LEASE_TICKS + MARGIN_TICKS);
        if without != Some(Rule::DeposedLeaderStops) {
            world.deposed_leader_ticks = world.deposed_leader_ticks.saturating_sub(1);
        }
    };
    let is_guarded = world.agent == Agent::Alive || without != Some(Rule::Watchdog);
    let next_tick_us = u64::from(world.lease_age + 1) * TICK_US;
    let must_fence_first = next_tick_us > World::lease().kill_at_us() && is_guarded;
    if world.alive_here == 0 || !must_fence_first {
        add("a tick", false, &|world| {
            node_ticks(world);
            leader_ticks(world);
            world.ticks_since_drift = (world.ticks_since_drift + 1).min(LEASE_TICKS);
        });
    }
    if world.ticks_since_drift == LEASE_TICKS {
        add("a tick that the node's clock misses", true, &|world| {
            leader_ticks(world);
            world.ticks_since_drift = 0;
        });
    }
}

fn add_leader_steps(world: &World, without: Option<Rule>, add: AddStep) {
    if world.run == Run::Queued {
        if world.node_status == NodeStatus::Connected {
            add("the run is placed on the node", false, &|world| {
                world.start = Some(world.next_attempt());
                world.run = Run::Here;
            });
        }
        add("the run starts elsewhere", false, &|world| {
            world.alive_elsewhere |= world.next_attempt();
            world.run = Run::Elsewhere;
        });
    }
    if world.run == Run::Elsewhere {
        add("the run ends elsewhere", false, &|world| {
            world.alive_elsewhere &= !world.attempt;
            world.run = Run::Ended;
        });
    }
    let timeout = match without {
        Some(Rule::Margin) => LEASE_TICKS,
        _ => LEASE_TICKS + MARGIN_TICKS,
    };
    if world.node_status == NodeStatus::Connected && world.silent_ticks >= timeout {
        add("the leader proposes the node's loss", false, &|world| {
            world.node_status = NodeStatus::BeingLost;
        });
    }
    if world.node_status == NodeStatus::BeingLost {
        add("the node is lost", false, &|world| {
            world.node_status = NodeStatus::Lost;
            if world.run == Run::Here {
                world.fail_attempt();
            }
        });
    }
    if let Some(request) = world.request {
        let is_accepted = match (request, world.node_status) {
            (_, NodeStatus::Connected) | (NodeMessage::Hello(_), NodeStatus::Lost) => true,
            (_, NodeStatus::BeingLost) => without == Some(Rule::CutOffBeforeTheLoss),
            (NodeMessage::Heartbeat(_), NodeStatus::Lost) => false,
        };
        let (NodeMessage::Hello(age) | NodeMessage::Heartbeat(age)) = request;
        add(
            "the leader receives a message from the node",
            false,
            &|world| {
                world.request = None;
                if is_accepted {
                    world.silent_ticks = 0;
                    world.renewal = Some(age);
                    if world.node_status == NodeStatus::Lost {
                        world.node_status = NodeStatus::Connected;
                    }
                    if matches!(request, NodeMessage::Hello(_)) {
                        world.start = (world.run == Run::Here).then_some(world.attempt);
                    }
                }
            },
        );
        if world.deposed_leader_ticks > 0 && matches!(request, NodeMessage::Heartbeat(_)) {
            add("a deposed leader answers the node", true, &|world| {
                world.request = None;
                world.renewal = Some(age);
            });
        }
    }
    if let Some(reported) = world.report {
        let is_current = world.run == Run::Here && reported == world.attempt;
        let is_applied = is_current
            || (without == Some(Rule::EpochIsChecked)
                && matches!(world.run, Run::Here | Run::Elsewhere));
        add("the leader receives an end report", false, &|world| {
            world.report = None;
            if is_applied {
                world.fail_attempt();
                world.is_overwritten |= !is_current;
            }
        });
    }
}

fn add_node_steps(world: &World, without: Option<Rule>, add: AddStep) {
    if world.agent == Agent::Alive {
        if world.request.is_none() {
            add("the agent sends a heartbeat", false, &|world| {
                world.request = Some(NodeMessage::Heartbeat(0));
            });
        }
        add("the agent opens a session", false, &|world| {
            world.request = Some(NodeMessage::Hello(0));
            // In-flight messages of the previous session are lost.
            world.renewal = None;
            world.start = None;
        });
        if let Some(age) = world.renewal {
            add("the lease is renewed", false, &|world| {
                world.renewal = None;
                world.lease_age = match without {
                    Some(Rule::LeaseCountsFromRequest) => 0,
                    _ => world.lease_age.min(age),
                };
            });
        }
        if let Some(attempt) = world.start {
            add("the agent receives an assignment", false, &|world| {
                world.start = None;
                let may_start = !world.fences_now() || without == Some(Rule::StartsUnderALease);
                if world.started & attempt == 0 && may_start {
                    world.alive_here |= attempt;
                }
                world.started |= attempt;
            });
        }
        let ended = world.started & !world.alive_here;
        if ended != 0 && world.report.is_none() {
            let newest = 1 << (7 - ended.leading_zeros());
            add("the agent reports an end", false, &|world| {
                world.report = Some(newest);
            });
        }
    }
    if world.alive_here != 0 {
        add("the attempt on the node ends by itself", false, &|world| {
            world.alive_here = 0;
        });
        let is_guarded = world.agent == Agent::Alive || without != Some(Rule::Watchdog);
        if world.fences_now() && is_guarded {
            add("the attempt on the node is fenced", false, &|world| {
                world.alive_here = 0;
            });
        }
    }
    if world.agent != Agent::Alive {
        let was_dead = world.agent == Agent::Dead;
        add("the agent is back", false, &|world| {
            world.agent = Agent::Alive;
            if was_dead {
                // In-flight messages to the dead agent are lost.
                world.renewal = None;
                world.start = None;
                if without == Some(Rule::RestartKeepsLease) {
                    world.lease_age = 0;
                }
            }
        });
    }
}

fn add_fault_steps(world: &World, without: Option<Rule>, add: AddStep) {
    add("a message to the leader is lost", true, &|world| {
        world.request = None
    });
    add("a renewal is lost", true, &|world| world.renewal = None);
    add("a start is lost", true, &|world| world.start = None);
    add("a report is lost", true, &|world| world.report = None);
    if world.agent == Agent::Alive {
        add("the agent hangs", true, &|world| world.agent = Agent::Hung);
    }
    add("the agent dies", true, &|world| world.agent = Agent::Dead);
    add("another leader is elected", true, &|world| {
        world.silent_ticks = match without {
            Some(Rule::NewLeaderWaits) => LEASE_TICKS + MARGIN_TICKS,
            _ => 0,
        };
        // The old leader keeps responding to the node, unless it has already closed the node's session.
        world.deposed_leader_ticks = match world.node_status {
            NodeStatus::Connected => DEPOSED_LEADER_TICKS,
            NodeStatus::BeingLost | NodeStatus::Lost => 0,
        };
        // The old leader's uncommitted proposal is lost.
        if world.node_status == NodeStatus::BeingLost {
            world.node_status = NodeStatus::Connected;
        }
    });
}
