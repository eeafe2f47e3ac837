//! A quota's dimension is its scope: a whole pool, or one GPU model in a pool. A GPU in use counts against both quotas.

use platform_spec::{PoolName, matches_gpu_model};
use std::fmt;

/// The scope of a quota: all devices in a pool, or only the pool's devices of one GPU model.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct QuotaDimension<'a> {
    pub pool: &'a PoolName,
    /// Device model as reported by nodes, or `None` for all models.
    pub model: Option<&'a str>,
}

impl<'a> QuotaDimension<'a> {
    pub fn for_model(pool: &'a PoolName, model: &'a str) -> Self {
        Self {
            pool,
            model: Some(model),
        }
    }

    /// Formats the dimension as CLI flags: `--pool default --model A100-80G`.
    pub fn flags(self) -> String {
        match self.model {
            Some(model) if model.contains([' ', '(', ')']) => {
                format!("--pool {} --model '{model}'", self.pool)
            }
            Some(model) => format!("--pool {} --model {model}", self.pool),
            None => format!("--pool {}", self.pool),
        }
    }

    /// Returns whether a run that asks for the `requested` GPU model (`None` for any) can use this quota's GPUs.
    pub fn matches_model(self, requested: Option<&str>) -> bool {
        match (self.model, requested) {
            (Some(model), Some(requested)) => matches_gpu_model(model, requested),
            _ => true,
        }
    }
}

/// Formats as `in pool default` or `of A100-80G in pool default`.
impl fmt::Display for QuotaDimension<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(model) = self.model {
            write!(formatter, "of {model} ")?;
        }
        write!(formatter, "in pool {}", self.pool)
    }
}

impl<'a> From<&'a PoolName> for QuotaDimension<'a> {
    fn from(pool: &'a PoolName) -> Self {
        Self { pool, model: None }
    }
}
