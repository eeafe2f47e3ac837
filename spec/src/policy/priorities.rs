//! Priorities by name, and who may use each.

use crate::dual::dual_struct;
use crate::{Role, TenantName};
use std::collections::{BTreeMap, BTreeSet};

/// Priorities reach from its negative to it.
pub const PRIORITY_BOUND: i32 = 100;

dual_struct! {
    /// A priority class. It applies to its own priority and the lower ones down to the next class.
    #[derive(Eq)]
    pub struct PriorityClassView = from(stored);

    /// A priority with a name. It is for its own number and for every lower one down to the next class, so
    /// that nobody passes it by with a number.
    #[derive(Eq)]
    pub struct PriorityClass = from_wire(wire);

    shared {
        /// Priority from -100 to 100. Higher ones start first.
        pub priority: i32,
    }
    wire {
        /// Lowest role that may use it. Absent: everyone who may submit runs.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub role: Option<String> = stored.role.map(|role| role.as_str().to_owned()),
        /// Tenants that may use it, with all tenants below them. Empty: all tenants.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pub tenants: Vec<String> = stored.tenants.iter().map(ToString::to_string).collect(),
        /// Whether its runs may stop runs of lower priority of the same tenant.
        #[serde(default = "yes")]
        pub preempts: bool = !stored.never_preempts,
    }
    stored {
        /// The least role that may use it; absent: whoever may submit.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub role: Option<Role> =
            wire.role.map(|role| Role::from_wire(&role, "member, tenant-admin, platform-admin")).transpose()?,
        /// Tenants whose runs may use it, with all below them; none: every tenant's.
        #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
        pub tenants: BTreeSet<TenantName> = wire.tenants.iter().map(|name| name.parse()).collect::<Result<_, _>>()?,
        /// Whether its runs only go first, and stop nobody of their tenant.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub never_preempts: bool = !wire.preempts,
    }
}

fn yes() -> bool {
    true
}

impl PriorityClass {
    /// A class that is open to all, and whose runs may stop lower ones of their tenant.
    pub fn unrestricted(priority: i32) -> Self {
        Self {
            priority,
            role: None,
            tenants: BTreeSet::new(),
            never_preempts: false,
        }
    }

    /// The classes of a new platform. Colleagues may go before one another, and whoever answers for the
    /// tenant goes before all of them. Together they are for every number that there is.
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
