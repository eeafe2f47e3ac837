//! Creates and moves tenants, and grants them exceptions to the container restrictions.

use super::commands::ParentChange;
use crate::state::{ApplyResult, Event, State};
use coordinator_admission::quotas::{
    self, ExceptionGrant, MAX_TENANT_DEPTH, QuotaDimension, Tenant, tenant_and_ancestors,
};
use coordinator_admission::releases::check_reason;
use coordinator_admission::{Rejection, RejectionKind};
use platform_spec::{Exception, TenantName};

const MAX_WEIGHT: u32 = 1_000;

impl State {
    pub(super) fn create_tenant(
        &mut self,
        name: &TenantName,
        parent: Option<&TenantName>,
        weight: Option<u32>,
    ) -> ApplyResult {
        if self.tenants.contains_key(name) {
            return Err(Rejection::new(
                RejectionKind::Conflict,
                format!("tenant {name} already exists"),
            )
            .hint(format!("see it with: platform tenants show {name}")));
        }
        check_weight(weight)?;
        if let Some(parent) = parent {
            self.admission_context(parent)?;
            check_depth(
                name,
                parent,
                tenant_and_ancestors(&self.tenants, parent).count() + 1,
            )?;
        }
        let mut tenant = Tenant::new(name.clone(), self.time_us);
        tenant.parent = parent.cloned();
        tenant.weight = weight.unwrap_or(tenant.weight);
        self.tenants.put(tenant);
        self.refresh_restricted_routes();
        Ok(vec![Event::SettingsChanged])
    }

    pub(super) fn set_tenant(
        &mut self,
        name: &TenantName,
        parent: &ParentChange,
        weight: Option<u32>,
    ) -> ApplyResult {
        self.check_tenant_change(name, parent, weight)?;
        let parent = match parent {
            ParentChange::Keep => None,
            ParentChange::Top => Some(None),
            ParentChange::Under(parent) => Some(Some(parent.clone())),
        };
        if let Some(parent) = parent {
            self.reparent_recent_use(name, parent.as_ref());
            self.tenants.update(name, |tenant| tenant.parent = parent);
            // Move the tenant's usage from its old ancestors to its new ones.
            self.reindex();
            self.recount_tenant_budgets();
            self.refresh_restricted_routes();
            if !self.policy.finance.discounts.is_empty() {
                self.reprice_live_grants(self.time_us);
            }
        }
        if let Some(weight) = weight {
            self.tenants.update(name, |tenant| tenant.weight = weight);
        }
        Ok(vec![Event::SettingsChanged])
    }

    /// Validates a change to a tenant's parent or weight. Also used for dry runs.
    pub fn check_tenant_change(
        &self,
        name: &TenantName,
        parent: &ParentChange,
        weight: Option<u32>,
    ) -> Result<(), Rejection> {
        self.admission_context(name)?;
        check_weight(weight)?;
        if let ParentChange::Under(parent) = parent {
            self.check_parent(name, parent)?;
        }
        let new_parent = match parent {
            ParentChange::Keep => return Ok(()),
            ParentChange::Top => None,
            ParentChange::Under(parent) => Some(parent),
        };
        for pool in self.pools.keys() {
            let models = self.tenants.models_with_quotas(pool);
            let models = models.map(|model| QuotaDimension::for_model(pool, model));
            for dimension in std::iter::once(QuotaDimension::from(pool)).chain(models) {
                let moved = quotas::quota_of(&self.tenants, name, dimension).map_or_else(
                    || self.guaranteed_below(Some(name), dimension, None),
                    |entry| entry.quota_milli,
                );
                if moved > 0 {
                    self.check_fits_parent(name, new_parent, dimension, moved)?;
                }
            }
        }
        Ok(())
    }

    fn check_parent(&self, name: &TenantName, parent: &TenantName) -> Result<(), Rejection> {
        self.admission_context(parent)?;
        let above: Vec<&Tenant> = tenant_and_ancestors(&self.tenants, parent).collect();
        if above.iter().any(|tenant| tenant.name == *name) {
            let cycle: Vec<&str> = above
                .iter()
                .map(|tenant| tenant.name.as_str())
                .take_while(|above| above != &name.as_str())
                .collect();
            return Err(Rejection::refused(format!(
                "moving tenant {name} under {parent} would create a cycle: {name} under {} under {name}",
                cycle.join(" under ")
            ))
            .hint("see the tree with: platform tenants list"));
        }
        check_depth(name, parent, above.len() + self.subtree_height(name))
    }

    /// Returns the number of levels in a tenant's subtree, including the tenant.
    fn subtree_height(&self, name: &TenantName) -> usize {
        self.tenants
            .keys()
            .filter_map(|below| {
                tenant_and_ancestors(&self.tenants, below).position(|above| above.name == *name)
            })
            .max()
            .unwrap_or(0)
            + 1
    }

    /// Exempts a tenant from a container restriction, or undoes that if `reason` is `None`. Affects only new
    /// containers.
    pub(super) fn set_exception(
        &mut self,
        name: &TenantName,
        exception: Exception,
        reason: Option<&str>,
        by: &str,
    ) -> ApplyResult {
        let tenant = self.admission_context(name)?.tenant;
        let label = exception.as_str();
        let grant = match reason {
            None if !tenant.exceptions.contains_key(&exception) => {
                return Err(Rejection::new(
                    RejectionKind::NotFound,
                    format!("tenant {name} has no exception {label}"),
                )
                .hint(format!(
                    "list its exceptions with: platform tenants show {name}"
                )));
            }
            None => None,
            Some(reason) => {
                let label = format!("containers of {name} with {label}");
                check_reason(Some(reason), &[label], std::iter::empty())?;
                Some(ExceptionGrant {
                    reason: reason.to_owned(),
                    by: by.to_owned(),
                    since_us: self.time_us,
                })
            }
        };
        self.tenants.update(name, |tenant| {
            match grant {
                Some(grant) => tenant.exceptions.insert(exception, grant),
                None => tenant.exceptions.remove(&exception),
            };
        });
        Ok(vec![Event::SettingsChanged])
    }
}

fn check_weight(weight: Option<u32>) -> Result<(), Rejection> {
    match weight {
        Some(weight) if !(1..=MAX_WEIGHT).contains(&weight) => Err(Rejection::invalid(format!(
            "weight {weight} is out of range"
        ))
        .allowed(format!("1 to {MAX_WEIGHT}"))),
        _ => Ok(()),
    }
}

fn check_depth(name: &TenantName, parent: &TenantName, levels: usize) -> Result<(), Rejection> {
    if levels <= MAX_TENANT_DEPTH {
        return Ok(());
    }
    Err(Rejection::refused(format!(
        "tenant {name} under {parent} would make the hierarchy {levels} levels deep"
    ))
    .allowed(format!("up to {MAX_TENANT_DEPTH} levels")))
}
