//! Node pools and their queue order.

use crate::PoolName;
use serde::{Deserialize, Serialize};

/// How a pool orders a tenant's waiting runs of one priority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PoolOrder {
    /// As they were submitted.
    #[default]
    Fifo,
    /// The shortest first, as predicted from what its user's runs took before; those of which nothing
    /// is known last.
    ShortestPredicted,
    /// By level of the GPU time that they have had so far, the least first; within a level as they were
    /// submitted.
    LeastAttained,
}

impl PoolOrder {
    /// Every order, as written in the API.
    pub const ALL: [(Self, &'static str); 3] = [
        (Self::Fifo, "fifo"),
        (Self::ShortestPredicted, "shortest-predicted"),
        (Self::LeastAttained, "least-attained"),
    ];

    /// As written in the API.
    pub fn as_str(self) -> &'static str {
        Self::ALL
            .into_iter()
            .find(|(order, _)| *order == self)
            .map_or("fifo", |(_, text)| text)
    }

    /// Reads [`Self::as_str`].
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|(_, name)| *name == text)
            .map(|(order, _)| order)
    }
}

/// A pool.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Pool {
    /// Name.
    pub name: PoolName,
    /// For people.
    pub description: String,
    /// How a tenant's waiting runs of one priority are ordered.
    #[serde(default)]
    pub order: PoolOrder,
    /// How long a run may wait, in all, before it goes before every other of its tenant and priority,
    /// whatever the order.
    #[serde(default = "Pool::default_age_bound_ms")]
    pub age_bound_ms: u64,
}

impl Pool {
    /// A pool without a description, in which runs go as they were submitted.
    pub fn new(name: PoolName) -> Self {
        Self {
            name,
            description: String::new(),
            order: PoolOrder::default(),
            age_bound_ms: Self::default_age_bound_ms(),
        }
    }

    /// A day: what was submitted yesterday at this time is not passed by any more.
    fn default_age_bound_ms() -> u64 {
        24 * 3_600 * 1000
    }
}
