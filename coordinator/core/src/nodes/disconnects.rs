//! Handles runs that keep running on, or wait for, a disconnected node.

use crate::placement::{Placement, RankPlacement};
use crate::runs::{EndKind, RankEnd, Run};
use crate::state::{ApplyResult, Event, State};
use coordinator_admission::{Rejection, RejectionKind};
use platform_spec::{NodeName, OnDisconnect, RankKey, RunId};

impl State {
    /// Whether the rank keeps its allocation when its node is lost.
    pub(super) fn survives_node_loss(&self, key: RankKey) -> bool {
        self.runs
            .get(&key.run)
            .is_some_and(|run| run.spec.on_disconnect == OnDisconnect::Keep)
    }

    /// Returns the lost nodes on which the run is presumed to be still running.
    pub fn lost_nodes_of<'a>(&'a self, run: &'a Run) -> impl Iterator<Item = &'a NodeName> {
        let members = run.last_attempt().into_iter().flat_map(|a| &a.members);
        members
            .filter(|member| member.released_us.is_none())
            .map(|member| &member.node)
            .filter(|name| self.nodes.get(*name).is_some_and(|node| node.is_lost()))
    }

    /// Whether the run is kept out of the queue while it waits for its nodes to reconnect.
    pub fn awaits_reconnect(&self, run: &Run) -> bool {
        run.hold.is_none() && self.is_held(run) && !run.awaited_nodes().is_empty()
    }

    /// Restarts the runs that were waiting for `node` to reconnect, each on the devices that it had before.
    pub(crate) fn restart_runs_awaiting(&mut self, node: &NodeName) -> Vec<Event> {
        self.runs_awaiting(node)
            .into_iter()
            .flat_map(|run| self.restart_in_place(run))
            .collect()
    }

    /// Restarts a run on its previous devices once its nodes have reconnected, or queues it if the devices or quota are
    /// taken. This happens in the same log entry as the reconnection, so the scheduler cannot place another run first.
    pub(crate) fn restart_in_place(&mut self, id: RunId) -> Vec<Event> {
        let Some(run) = self.runs.get(&id).filter(|run| self.awaits_reconnect(run)) else {
            return Vec::new();
        };
        let Some(attempt) = run.last_attempt() else {
            return Vec::new();
        };
        let is_ready = |name: &NodeName| self.nodes.get(name).is_some_and(|node| node.is_ready());
        if !attempt.members.iter().all(|member| is_ready(&member.node)) {
            return Vec::new();
        }
        let placement = Placement {
            run: id,
            attempt: run.next_attempt(),
            members: attempt
                .members
                .iter()
                .map(|member| RankPlacement {
                    node: member.node.clone(),
                    devices: member.devices.iter().map(|d| d.device.clone()).collect(),
                })
                .collect(),
        };
        let mut events = self.clear_hold(id);
        if self.place(&placement).is_ok() {
            events = vec![Event::RunPlaced { run: id }];
        }
        events
    }

    /// Queues the runs that are waiting for `node`, which will not take them back.
    pub(crate) fn stop_waiting_for(&mut self, node: &NodeName) -> Vec<Event> {
        let waiting = self.runs_awaiting(node).into_iter();
        waiting.flat_map(|run| self.clear_hold(run)).collect()
    }

    fn runs_awaiting(&self, node: &NodeName) -> Vec<RunId> {
        let waiting = self
            .held_runs()
            .filter(|run| run.awaited_nodes().contains(node));
        waiting.map(|run| run.id).collect()
    }

    fn clear_hold(&mut self, id: RunId) -> Vec<Event> {
        self.set_hold(id, None);
        vec![Event::RunQueued {
            run: id,
            again: true,
            warnings: Vec::new(),
        }]
    }

    /// Requeues the runs that occupy or wait for a lost node, after an operator confirms that nothing is running there.
    pub(super) fn give_up_node(
        &mut self,
        name: &NodeName,
        reason: &str,
        silent_since_us: Option<u64>,
    ) -> ApplyResult {
        let node = self.joined_node(name)?;
        if !node.is_lost() {
            return Err(Rejection::new(
                RejectionKind::Conflict,
                format!("node {name} is not lost: its agent has not timed out"),
            )
            .hint(format!(
                "if the agent has stopped, retry in a minute, after its lease expires; to move runs off a \
                 working node: platform nodes drain {name}"
            )));
        }
        let members: Vec<RankKey> = node.members.iter().copied().collect();
        let waiting = self.runs_awaiting(name);
        self.replace_agent(name);
        let rules = self.rules();
        if let Some(node) = self.nodes.get_mut(name) {
            node.is_given_up = rules >= platform_spec::OPERATIONS_LEVEL;
            node.unsent.clear();
        }
        let mut events = vec![Event::NodeChanged { node: name.clone() }];
        for key in members {
            let end = RankEnd {
                kind: EndKind::Lost,
                message: format!("node {name} was given up: {reason}"),
            };
            let ended_us = silent_since_us.unwrap_or(self.time_us);
            events.extend(self.release(key, end, ended_us));
        }
        for run in waiting {
            events.extend(self.clear_hold(run));
        }
        Ok(events)
    }
}
