//! Priority classes and their access rules.

use crate::dual::dual_struct;
use crate::{Role, TenantName};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum absolute value of a priority.
pub const PRIORITY_BOUND: i32 = 100;

dual_struct! {
    /// A named priority. Its restrictions also apply to lower numeric priorities, down to the next class.
    #[derive(Eq)]
    pub struct PriorityClassView = from(stored);

    /// A named priority. It also covers lower values down to the next class, so that a numeric priority cannot bypass
    /// its restrictions.
    #[derive(Eq)]
    pub struct PriorityClass = from_wire(wire);

    shared {
        /// Priority from -100 to 100. Higher ones start first.
        pub priority: i32,
    }
    wire {
        /// Lowest role that may use this class. Absent: everyone who may submit runs.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub role: Option<String> = stored.role.map(|role| role.as_str().to_owned()),
        /// Tenants that may use this class, including their descendants. Empty: all tenants.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pub tenants: Vec<String> = stored.tenants.iter().map(ToString::to_string).collect(),
        /// Whether runs of this class may preempt lower-priority runs of the same tenant.
        #[serde(default = "yes")]
        pub preempts: bool = !stored.never_preempts,
    }
    stored {
        /// Minimum role required. `None` allows anyone who can submit runs.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub role: Option<Role> =
            wire.role.map(|role| Role::from_wire(&role, "member, tenant-admin, platform-admin")).transpose()?,
        /// Tenants allowed to use the class, including their descendants. Empty allows all.
        #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
        pub tenants: BTreeSet<TenantName> = wire.tenants.iter().map(|name| name.parse()).collect::<Result<_, _>>()?,
        /// If true, runs of this class go ahead in the queue but never preempt other runs of their tenant.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub never_preempts: bool = !wire.preempts,
    }
}

fn yes() -> bool {
    true
}

impl PriorityClass {
    /// Creates an unrestricted class whose runs may preempt lower-priority runs of their tenant.
    pub fn unrestricted(priority: i32) -> Self {
        Self {
            priority,
            role: None,
            tenants: BTreeSet::new(),
            never_preempts: false,
        }
    }

    /// Returns the default classes, which cover the full priority range. Only `urgent` requires a tenant admin.
    pub fn standard() -> BTreeMap<String, Self> {
        let urgent = Self {
            role: Some(Role::TenantAdmin),
            ..Self::unrestricted(PRIORITY_BOUND)
        };
        [
            ("low", Self::unrestricted(-50)),
            ("normal", Self::unrestricted(0)),
            ("high", Self::unrestricted(50)),
            ("urgent", urgent),
        ]
        .map(|(name, class)| (name.to_owned(), class))
        .into()
    }
}
