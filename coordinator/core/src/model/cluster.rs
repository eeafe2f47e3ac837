//! Who belongs to the cluster: its coordinators, and by which credentials coordinators and agents are
//! known.

use super::NodeName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The newest commands and records that this program understands. The cluster's own level rises when every coordinator
/// has reached it, and never falls: a program of an older level may not join then.
///
/// It grows by one with each release that adds to the log. A command says which level it needs
/// ([`Command::feature_level`](crate::state::Command::feature_level)); a rule of how commands are applied takes effect
/// with [`AdoptRules`](crate::state::commands::AdoptRules).
pub use platform_spec::{FEATURE_LEVEL, INTEGRITY_LEVEL};

/// Models are deployed.
pub const DEPLOYMENTS_LEVEL: u32 = 2;

/// Faults of nodes and devices are recorded, drift of models, and who enters a run.
pub const HEALTH_LEVEL: u32 = 3;

/// Tenants have secrets, and exceptions for their containers.
pub const SECRETS_LEVEL: u32 = 4;

/// Gangs in containers have networks of their own.
pub const GANG_NETWORKS_LEVEL: u32 = 5;

/// A node whose launches fail gets no new runs for a while.
pub const BACK_OFF_LEVEL: u32 = 6;

/// The ledger database has what used devices without the platform.
pub const OFF_PLATFORM_LEVEL: u32 = 7;

/// A fault may say that its device needs a reset, and containers may have InfiniBand.
pub const HARDWARE_LEVEL: u32 = 8;

/// It is known which images nodes hold, and at which address other nodes reach them.
pub const LOCALITY_LEVEL: u32 = 9;

/// The policy may name an image for runs that name none.
pub const DEFAULT_IMAGE_LEVEL: u32 = 10;

/// The actor of an entry names the tenant of a user: `user:ana@nlp`.
pub const ACTORS_LEVEL: u32 = 11;

/// The policy may bind packages to an index.
pub const PACKAGE_INDEXES_LEVEL: u32 = 11;

/// A node's name belongs to one agent.
pub const AGENT_KEYS_LEVEL: u32 = 11;

/// A run is charged until it ended, also where that was learned later.
pub const TRUE_END_LEVEL: u32 = 11;

/// Replicas reserve the memory that the model used when it was validated.
pub const MEASURED_LEVEL: u32 = 11;

/// The log records what silent nodes have not sent, and gives versions of models their numbers.
pub const RESULTS_LEVEL: u32 = 11;

/// An entry of the log says by which rules those that follow are applied.
pub const RULES_LEVEL: u32 = 11;

/// Audit entries hold a record of the command, as JSON.
pub const AUDIT_RECORDS_LEVEL: u32 = 11;

/// People join by invitation, and logins are in the audit.
pub const INVITATIONS_LEVEL: u32 = 11;

/// Runs may be submitted before the first node has joined.
pub const FIRST_NODE_LEVEL: u32 = 11;

/// Pipelines, schedules, and alerts of live accuracy.
pub const PIPELINES_LEVEL: u32 = 12;

/// Notifications, sign-on, the time zone of the calendar, cost centres, and what reports of adoption count.
pub const PEOPLE_LEVEL: u32 = 13;

/// In a pool that shares time, levels decide between tenants that borrow, small runs move to make room, and overdue runs
/// take turns.
pub const TIME_SHARING_LEVEL: u32 = 14;

/// The longest that a join token may wait for its use.
pub const LONGEST_JOIN_US: u64 = 3_600 * 1_000_000;

/// Everybody who belongs to it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Cluster {
    /// What all coordinators support.
    pub feature_level: u32,
    /// The newest id given to a coordinator; none is given twice.
    pub last_coordinator: u64,
    /// Coordinators by id; none where one serves alone on its own machine.
    pub coordinators: BTreeMap<u64, Coordinator>,
    /// Unused join tokens, by the BLAKE3 of their secret.
    pub join_tokens: BTreeMap<String, JoinToken>,
    /// Who holds which credential, by its id. One that is not here is revoked.
    pub credentials: BTreeMap<String, Holder>,
}

impl Cluster {
    /// Whether every coordinator supports what came with this feature level.
    pub fn supports(&self, level: u32) -> bool {
        self.coordinators.is_empty() || self.feature_level >= level
    }
}

/// One coordinator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coordinator {
    /// Where the others, agents and clients reach it: `HOST:PORT`.
    pub address: String,
    /// What its program supports.
    pub feature_level: u32,
    /// When it joined.
    pub joined_us: u64,
}

/// Lets one party in, once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    /// Shown in lists.
    pub id: String,
    /// Whom it lets in.
    pub joiner: Joiner,
    /// When it ends.
    pub expires_us: u64,
}

/// Whom a join token lets in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Joiner {
    /// One more coordinator.
    Coordinator,
    /// The agent of this node.
    Agent {
        /// Node.
        node: NodeName,
    },
}

/// Whom a credential speaks for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Holder {
    /// A coordinator.
    Coordinator {
        /// Its id.
        id: u64,
    },
    /// An agent.
    Agent {
        /// Its node.
        node: NodeName,
    },
}

impl Cluster {
    /// Whether this credential is this party's.
    pub fn knows(&self, credential: &str, holder: &Holder) -> bool {
        self.credentials.get(credential) == Some(holder)
    }
}
