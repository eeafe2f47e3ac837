//! Binds node names to agents.
//!
//! Two agents with one name would both receive the node's runs and secrets, so the first to register owns the name. An
//! operator can let another agent take the name, by giving up the node or issuing a join token. The takeover waits
//! until the node has no allocations, because the old agent may keep its runs going until its lease expires.

use super::types::{AgentIdentity, BoundAgent};
use crate::state::{ApplyResult, Event, State};
use coordinator_admission::{Rejection, RejectionKind};
use platform_spec::NodeName;

impl State {
    /// Checks that the agent may use this node name. Returns whether the binding must be recorded first.
    ///
    /// # Errors
    ///
    /// Another agent owns the name: [`RejectionKind::Refused`] until an operator allows the replacement, then
    /// [`RejectionKind::Conflict`] until the node has no grants.
    pub fn check_agent(&self, name: &NodeName, agent: &AgentIdentity) -> Result<bool, Rejection> {
        self.check_job_node(name)?;
        let Some(bound) = self.agents.get(name) else {
            return Ok(true);
        };
        if bound.identity.is_same(agent) {
            let is_known = agent.key_hash.is_none() || bound.identity == *agent;
            return Ok(bound.is_replaced || !is_known);
        }
        if !bound.is_replaced {
            return Err(Rejection::refused(format!(
                "the name {name} belongs to another agent, which joined with it first"
            ))
            .hint(format!(
                "give this agent another name with --node NAME; to replace an agent whose data folder is \
                 lost: platform nodes give-up {name}"
            )));
        }
        let node = self.nodes.get(name);
        if node.is_some_and(|node| !node.members.is_empty()) {
            return Err(Rejection::new(
                RejectionKind::Conflict,
                format!("the previous agent of node {name} may still have runs"),
            )
            .hint(format!(
                "wait for the previous agent's lease to expire; to requeue runs pinned to {name}: platform \
                 nodes give-up {name}"
            )));
        }
        Ok(true)
    }

    pub(super) fn bind_agent(&mut self, name: &NodeName, agent: &AgentIdentity) -> ApplyResult {
        if !self.check_agent(name, agent)? {
            return Ok(Vec::new());
        }
        let bound = BoundAgent {
            identity: agent.clone(),
            is_replaced: false,
        };
        self.agents.insert(name.clone(), bound);
        Ok(vec![Event::ClusterChanged])
    }

    /// Allows another agent to register under this node's name.
    pub(crate) fn replace_agent(&mut self, name: &NodeName) {
        if let Some(bound) = self.agents.get_mut(name) {
            bound.is_replaced = true;
        }
    }
}
