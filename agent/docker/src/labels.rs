//! Names and labels by which an agent finds its containers, networks and images.

use agent_core::{Assignment, Key};
use agent_runtime::cache::blobs::agent_id;
use std::collections::HashMap;
use std::path::Path;

/// Docker label that identifies the agent that owns a container, network or image.
pub(crate) const LABEL_AGENT: &str = "platform.agent";
/// Container label with the offset in the attempt's log at which the container's output begins.
pub(crate) const LABEL_LOG_BASE: &str = "platform.log_base";
/// Image label with the path of the software bill of materials inside the image.
pub(crate) const LABEL_SBOM: &str = "platform.bill_of_materials";

/// The agent and node that own a container.
#[derive(Debug, Clone)]
pub(crate) struct Owner {
    /// Derived from the agent's folder, so that several agents can share a daemon.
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

    pub(crate) fn container_name(&self, key: Key) -> String {
        format!("platform-{key}-{}", self.agent)
    }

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
