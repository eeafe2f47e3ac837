//! Names and labels by which an agent finds its containers, networks and images.

use agent_core::{Assignment, Key};
use agent_runtime::cache::blobs::agent_id;
use std::collections::HashMap;
use std::path::Path;

/// Tells this agent's containers from another's.
pub(crate) const LABEL_AGENT: &str = "platform.agent";
/// Length of the log at creation: where the container's output begins.
pub(crate) const LABEL_LOG_BASE: &str = "platform.log_base";
/// In an environment image: where its packages are listed.
pub(crate) const LABEL_SBOM: &str = "platform.bill_of_materials";

/// Where containers belong: to which agent on which node.
#[derive(Debug, Clone)]
pub(crate) struct Owner {
    /// From the agent's folder, so that two agents at one engine have containers of their own.
    pub(crate) agent: String,
    node: String,
}

impl Owner {
    pub(crate) fn new(agent_folder: &Path, node: &str) -> Self {
        Self {
            agent: agent_id(agent_folder),
            node: node.to_owned(),
        }
    }

    /// The name of a member's container.
    pub(crate) fn container_name(&self, key: Key) -> String {
        format!("platform-{key}-{}", self.agent)
    }

    /// By which an agent finds all that is its own.
    pub(crate) fn label(&self) -> (String, String) {
        (LABEL_AGENT.to_owned(), self.agent.clone())
    }

    pub(crate) fn labels(&self, assignment: &Assignment, log_base: u64) -> HashMap<String, String> {
        let key = assignment.key;
        [
            (LABEL_AGENT, self.agent.clone()),
            (LABEL_LOG_BASE, log_base.to_string()),
            ("platform.run", format!("run-{}", key.run)),
            ("platform.attempt", key.attempt.to_string()),
            ("platform.member", key.member.to_string()),
            ("platform.node", self.node.clone()),
            ("platform.epoch", assignment.epoch.to_string()),
        ]
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value))
        .collect()
    }
}
