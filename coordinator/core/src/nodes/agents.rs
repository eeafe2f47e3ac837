//! Which agent a node's name belongs to.
//!
//! Two agents under one name would both be told to run what the node was given, and both get its secrets. So a name
//! belongs to the agent that registered with it first. Another one gets it only after an operator has said that it takes
//! the first one's place (by giving the node up, or by a join token for it), and only once nothing is granted to the
//! node any more: the first agent may still run that until its lease ends.

use super::types::{AgentIdentity, BoundAgent};
use crate::state::{ApplyResult, Event, State};
use coordinator_admission::{Rejection, RejectionKind};
use platform_spec::NodeName;

impl State {
    /// Whether a node's name is this agent's, or may become it. Answers whether that is to be written down first.
    ///
    /// # Errors
    ///
    /// The name is another agent's. [`RejectionKind::Refused`]: until an operator says otherwise. [`RejectionKind::Conflict`]:
    /// until nothing is granted to the node any more.
    pub fn check_agent(&self, name: &NodeName, agent: &AgentIdentity) -> Result<bool, Rejection> {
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

    /// An operator has said that another agent takes the place of this node's.
    pub(crate) fn replace_agent(&mut self, name: &NodeName) {
        if let Some(bound) = self.agents.get_mut(name) {
            bound.is_replaced = true;
        }
    }
}
