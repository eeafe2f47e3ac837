//! Selects the discount that applies to a run.

use crate::quotas::{TenantTree, tenant_and_ancestors};
use platform_spec::{Policy, TenantName, WorkloadSpec};

/// The runs that a discount or cost centre applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Selector<'a> {
    /// `tenant:NAME`: runs of the tenant and its descendants.
    Tenant(&'a str),
    /// `priority:CLASS`: runs in the priority class.
    Priority(&'a str),
    /// `tag:KEY=VALUE`: runs with the cost tag.
    Tag(&'a str, &'a str),
}

impl<'a> Selector<'a> {
    /// Parses a selector such as `tenant:nlp`, as used in the map keys of [`FinancePolicy`].
    pub fn parse(text: &'a str) -> Option<Self> {
        match text.split_once(':')? {
            ("tenant", name) => Some(Self::Tenant(name)),
            ("priority", class) => Some(Self::Priority(class)),
            ("tag", tag) => tag
                .split_once('=')
                .map(|(key, value)| Self::Tag(key, value)),
            _ => None,
        }
    }
}

pub fn discount_percent(
    policy: &Policy,
    tenants: &TenantTree,
    tenant: &TenantName,
    spec: &WorkloadSpec,
) -> u32 {
    let mut largest = 0;
    for (selector, percent) in &policy.finance.discounts {
        let matches = match Selector::parse(selector) {
            Some(Selector::Tenant(name)) => {
                tenant_and_ancestors(tenants, tenant).any(|ancestor| ancestor.name.as_str() == name)
            }
            Some(Selector::Priority(class)) => {
                // A low priority is cheaper because the run can be preempted.
                let is_low = policy
                    .priority_classes
                    .get(class)
                    .is_some_and(|class| class.priority < 0);
                spec.priority_class.as_deref() == Some(class)
                    && !(is_low && spec.accounting.no_low_priority_discount)
            }
            Some(Selector::Tag(..)) | None => false,
        };
        if matches {
            largest = largest.max(*percent);
        }
    }
    largest
}
