//! Usage limits: ceilings on the GPUs of a person or a token, and on a tenant's CPUs and memory.
//!
//! Unlike a quota, a usage limit guarantees nothing, so it never causes a preemption.

use crate::error::Rejection;
use crate::format::gpus;
use platform_spec::{PoolName, TenantName, UserName, WorkloadSpec};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The limits of a tenant and its descendants in one pool. `None` is unlimited.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageLimits {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub per_user_gpu_milli: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_milli: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_mib: Option<u64>,
    /// Whether the person with the fewest GPUs goes first within a priority.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub user_fair_share: bool,
}

/// Amounts that count towards [`UsageLimits`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    pub user_gpu_milli: u64,
    pub cpu_milli: u64,
    pub memory_mib: u64,
}

impl Usage {
    pub fn of(spec: &WorkloadSpec) -> Self {
        Self::of_ranks(spec, spec.nodes.into(), spec.gpu_milli())
    }

    /// Returns the usage of ranks that have `gpu_milli` together. A deployment counts for no person.
    pub fn of_ranks(spec: &WorkloadSpec, ranks: u64, gpu_milli: u64) -> Self {
        Self {
            user_gpu_milli: if spec.serving.is_some() { 0 } else { gpu_milli },
            cpu_milli: spec.cpu_milli.unwrap_or(0).saturating_mul(ranks),
            memory_mib: spec.memory_mib.unwrap_or(0).saturating_mul(ranks),
        }
    }

    pub fn plus(self, other: Self) -> Self {
        Self {
            user_gpu_milli: self.user_gpu_milli.saturating_add(other.user_gpu_milli),
            cpu_milli: self.cpu_milli.saturating_add(other.cpu_milli),
            memory_mib: self.memory_mib.saturating_add(other.memory_mib),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LimitKind {
    UserGpus,
    TokenGpus,
    Cpus,
    Memory,
}

impl LimitKind {
    /// Formats an amount with its unit.
    pub fn amount(self, amount: u64) -> String {
        let plural = if amount == 1000 { "" } else { "s" };
        match self {
            Self::UserGpus | Self::TokenGpus => format!("{} GPU{plural}", gpus(amount)),
            Self::Cpus => format!("{} CPU{plural}", gpus(amount)),
            Self::Memory if amount.is_multiple_of(1024) => {
                format!("{} GiB of memory", amount / 1024)
            }
            Self::Memory => format!("{amount} MiB of memory"),
        }
    }
}

/// A request that does not fit under a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Excess {
    pub kind: LimitKind,
    limit: u64,
    used: u64,
    requested: u64,
}

impl Excess {
    /// Compares a request with a limit. A request for nothing fits even if the limit was lowered below the use.
    pub fn of(kind: LimitKind, limit: Option<u64>, used: u64, requested: u64) -> Option<Self> {
        let limit = limit?;
        (requested > limit.saturating_sub(used)).then_some(Self {
            kind,
            limit,
            used,
            requested,
        })
    }
}

impl UsageLimits {
    /// Returns the first limit that `requested` would exceed. Those that block all users come first.
    pub fn excess(&self, used: Usage, requested: Usage) -> Option<Excess> {
        let cpus = Excess::of(
            LimitKind::Cpus,
            self.cpu_milli,
            used.cpu_milli,
            requested.cpu_milli,
        );
        let memory = Excess::of(
            LimitKind::Memory,
            self.memory_mib,
            used.memory_mib,
            requested.memory_mib,
        );
        let user_gpus = Excess::of(
            LimitKind::UserGpus,
            self.per_user_gpu_milli,
            used.user_gpu_milli,
            requested.user_gpu_milli,
        );
        cpus.or(memory).or(user_gpus)
    }
}

/// Where a limit is set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LimitOwner {
    Tenant(TenantName, PoolName),
    Token(String),
}

/// The usage limit that keeps a run from starting, as it is explained to users.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExceededLimit {
    pub excess: Excess,
    pub owner: LimitOwner,
    pub person: Option<UserName>,
}

impl ExceededLimit {
    pub fn hint(&self) -> String {
        let first = if self.excess.requested > self.excess.limit {
            "request less"
        } else {
            "wait for the runs that count towards the limit to end"
        };
        let LimitOwner::Tenant(tenant, pool) = &self.owner else {
            return format!("{first}, or use a token with a higher --max-gpus");
        };

        let flag = match self.excess.kind {
            LimitKind::Cpus => "--cpus N",
            LimitKind::Memory => "--memory SIZE",
            LimitKind::UserGpus | LimitKind::TokenGpus => "--per-user N",
        };
        format!(
            "{first}, or ask an administrator to run: platform quotas set {tenant} --pool {pool} {flag}"
        )
    }

    /// Returns the rejection of a run that exceeds the limit by itself.
    pub fn rejection(&self) -> Rejection {
        Rejection::refused(self.to_string())
            .allowed(format!(
                "up to {}",
                self.excess.kind.amount(self.excess.limit)
            ))
            .hint(self.hint())
    }
}

impl fmt::Display for ExceededLimit {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Excess {
            kind,
            limit,
            used,
            requested,
        } = self.excess;
        let limit = kind.amount(limit);
        let is_per_user = kind == LimitKind::UserGpus;

        match &self.owner {
            LimitOwner::Token(id) => write!(out, "{id} has a limit of {limit}")?,
            LimitOwner::Tenant(tenant, pool) => {
                let each = if is_per_user { " per user" } else { "" };
                write!(
                    out,
                    "tenant {tenant} has a limit of {limit}{each} in pool {pool}"
                )?;
            }
        }
        match &self.person {
            _ if used == 0 => {}
            Some(person) if is_per_user => write!(out, ", {person} uses {}", kind.amount(used))?,
            _ => write!(out, ", its runs use {}", kind.amount(used))?,
        }
        write!(out, ", and this run requests {}", kind.amount(requested))
    }
}
