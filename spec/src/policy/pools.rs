//! Node pools and their queue order.

use crate::PoolName;
use crate::provisioning::Provisioning;
use serde::{Deserialize, Serialize};

/// Queue order among runs with the same tenant and priority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PoolOrder {
    #[default]
    Fifo,
    /// Shortest first, predicted from the user's previous runs. Runs without a prediction go last.
    ShortestPredicted,
    /// Runs that have used the least GPU time go first. Runs in the same range of GPU time used are in FIFO order.
    LeastAttained,
}

impl PoolOrder {
    pub const ALL: [(Self, &'static str); 3] = [
        (Self::Fifo, "fifo"),
        (Self::ShortestPredicted, "shortest-predicted"),
        (Self::LeastAttained, "least-attained"),
    ];

    pub fn as_str(self) -> &'static str {
        Self::ALL
            .into_iter()
            .find(|(order, _)| *order == self)
            .map_or("fifo", |(_, text)| text)
    }

    /// Parses the output of [`Self::as_str`].
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|(_, name)| *name == text)
            .map(|(order, _)| order)
    }
}

/// A node pool.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Pool {
    pub name: PoolName,
    pub description: String,
    /// Queue order among runs with the same tenant and priority.
    #[serde(default)]
    pub order: PoolOrder,
    /// Total waiting time after which a run overtakes others of the same tenant and priority, regardless of `order`.
    #[serde(default = "Pool::default_age_bound_ms")]
    pub age_bound_ms: u64,
    /// Set if the pool's nodes are jobs on a host cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub provisioning: Option<Provisioning>,
    /// Longest time limit that a run may request, and the limit of a run that requests none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_time_limit_ms: Option<u64>,
}

impl Pool {
    /// Creates a FIFO pool without a description.
    pub fn new(name: PoolName) -> Self {
        Self {
            name,
            description: String::new(),
            order: PoolOrder::default(),
            age_bound_ms: Self::default_age_bound_ms(),
            provisioning: None,
            max_time_limit_ms: None,
        }
    }

    fn default_age_bound_ms() -> u64 {
        24 * 3_600 * 1000
    }
}
