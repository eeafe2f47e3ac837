//! Which discount applies to a run.

use crate::policy::Policy;
use crate::quotas::{TenantTree, tenant_and_above};
use crate::workload::WorkloadSpec;
use platform_spec::TenantName;

/// Whom a discount or a cost centre is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Selector<'a> {
    /// `tenant:NAME`: its runs, and those of the tenants below it.
    Tenant(&'a str),
    /// `priority:CLASS`.
    Priority(&'a str),
    /// `tag:KEY=VALUE`.
    Tag(&'a str, &'a str),
}

impl<'a> Selector<'a> {
    /// Reads a key of [`FinancePolicy`].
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

/// A price less a discount of at most 100 %, rounded down to a millionth.
pub fn discounted_micro(price_micro: u64, percent: u32) -> u64 {
    let kept = u64::from(100_u32.saturating_sub(percent));
    price_micro / 100 * kept + price_micro % 100 * kept / 100
}

impl Policy {
    /// The discount of a run in percent: the largest that matches.
    pub fn discount_percent(
        &self,
        tenants: &TenantTree,
        tenant: &TenantName,
        spec: &WorkloadSpec,
    ) -> u32 {
        let mut largest = 0;
        for (selector, percent) in &self.finance.discounts {
            let matches = match Selector::parse(selector) {
                Some(Selector::Tenant(name)) => {
                    tenant_and_above(tenants, tenant).any(|above| above.name.as_str() == name)
                }
                Some(Selector::Priority(class)) => spec.priority_class.as_deref() == Some(class),
                Some(Selector::Tag(..)) | None => false,
            };
            if matches {
                largest = largest.max(*percent);
            }
        }
        largest
    }

    /// What a run with this discount pays for each GPU-hour of a device model.
    pub fn charged_price_micro(&self, device_model: &str, discount_percent: u32) -> u64 {
        discounted_micro(
            self.price_per_gpu_hour_micro(device_model),
            discount_percent,
        )
    }
}
