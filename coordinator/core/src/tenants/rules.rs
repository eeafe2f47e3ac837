//! Creates and moves tenants, and sets their container exceptions.

use super::commands::ParentChange;
use crate::state::{Event, Outcome, State};
use coordinator_admission::quotas::{
    self, Allowance, MOST_TENANT_LEVELS, Meter, Tenant, tenant_and_above,
};
use coordinator_admission::releases::check_reason;
use coordinator_admission::{Refusal, RefusalKind};
use platform_spec::{Exception, TenantName};

const MOST_WEIGHT: u32 = 1_000;

impl State {
    pub(super) fn create_tenant(
        &mut self,
        name: &TenantName,
        parent: Option<&TenantName>,
        weight: Option<u32>,
    ) -> Outcome {
        if self.tenants.contains_key(name) {
            return Err(Refusal::new(
                RefusalKind::Conflict,
                format!("tenant {name} exists already"),
            )
            .hint(format!("see it with: platform tenants show {name}")));
        }
        check_weight(weight)?;
        if let Some(parent) = parent {
            self.surroundings(parent)?;
            check_levels(
                name,
                parent,
                tenant_and_above(&self.tenants, parent).count() + 1,
            )?;
        }
        let mut tenant = Tenant::new(name.clone(), self.time_us);
        tenant.parent = parent.cloned();
        tenant.weight = weight.unwrap_or(tenant.weight);
        self.tenants.put(tenant);
        Ok(vec![Event::SettingsChanged])
    }

    pub(super) fn set_tenant(
        &mut self,
        name: &TenantName,
        parent: &ParentChange,
        weight: Option<u32>,
    ) -> Outcome {
        self.check_tenant_change(name, parent, weight)?;
        let parent = match parent {
            ParentChange::Keep => None,
            ParentChange::Top => Some(None),
            ParentChange::Under(parent) => Some(Some(parent.clone())),
        };
        if let Some(parent) = parent {
            self.move_recent(name, parent.as_ref());
            self.tenants.change(name, |tenant| tenant.parent = parent);
            // What it holds leaves those above it and counts for those it comes under.
            self.reindex();
            self.recount_tenants_budgets();
            if !self.policy.finance.discounts.is_empty() {
                self.charge_live_grants(self.time_us);
            }
        }
        if let Some(weight) = weight {
            self.tenants.change(name, |tenant| tenant.weight = weight);
        }
        Ok(vec![Event::SettingsChanged])
    }

    /// Whether a tenant may be moved or weighed so; the same check answers a dry run.
    pub fn check_tenant_change(
        &self,
        name: &TenantName,
        parent: &ParentChange,
        weight: Option<u32>,
    ) -> Result<(), Refusal> {
        self.surroundings(name)?;
        check_weight(weight)?;
        if let ParentChange::Under(parent) = parent {
            self.check_place_in_tree(name, parent)?;
        }
        let under = match parent {
            ParentChange::Keep => return Ok(()),
            ParentChange::Top => None,
            ParentChange::Under(parent) => Some(parent),
        };
        for pool in self.pools.keys() {
            let models = self.tenants.metered_models(pool);
            let models = models.map(|model| Meter::of_model(pool, model));
            for meter in std::iter::once(Meter::from(pool)).chain(models) {
                let moved = quotas::line(&self.tenants, name, meter).map_or_else(
                    || self.guaranteed_below(Some(name), meter, None),
                    |line| line.quota_milli,
                );
                if moved > 0 {
                    self.check_fits_above(name, under, meter, moved)?;
                }
            }
        }
        Ok(())
    }

    fn check_place_in_tree(&self, name: &TenantName, parent: &TenantName) -> Result<(), Refusal> {
        self.surroundings(parent)?;
        let above: Vec<&Tenant> = tenant_and_above(&self.tenants, parent).collect();
        if above.iter().any(|tenant| tenant.name == *name) {
            let circle: Vec<&str> = above
                .iter()
                .map(|tenant| tenant.name.as_str())
                .take_while(|above| above != &name.as_str())
                .collect();
            return Err(Refusal::refused(format!(
                "tenant {name} cannot be under {parent}: the tree would be a circle, {name} under {} under {name}",
                circle.join(" under ")
            ))
            .hint("see the tree with: platform tenants list"));
        }
        check_levels(name, parent, above.len() + self.levels_from(name))
    }

    /// Levels of the tree from this tenant down, itself included.
    fn levels_from(&self, name: &TenantName) -> usize {
        self.tenants
            .keys()
            .filter_map(|below| {
                tenant_and_above(&self.tenants, below).position(|above| above.name == *name)
            })
            .max()
            .unwrap_or(0)
            + 1
    }

    /// Lets the containers of a tenant do what others' may not, with a reason, or lets them no more. Those that live
    /// stay as they were started.
    pub(super) fn set_exception(
        &mut self,
        name: &TenantName,
        exception: Exception,
        reason: Option<&str>,
        by: &str,
    ) -> Outcome {
        let tenant = self.surroundings(name)?.tenant;
        let what = exception.as_str();
        let allowance = match reason {
            None if !tenant.exceptions.contains_key(&exception) => {
                return Err(Refusal::new(
                    RefusalKind::NotFound,
                    format!("tenant {name} has no exception {what}"),
                )
                .hint(format!(
                    "see those it has with: platform tenants show {name}"
                )));
            }
            None => None,
            Some(reason) => {
                let what = format!("containers of {name} with {what}");
                check_reason(Some(reason), &[what], std::iter::empty())?;
                Some(Allowance {
                    reason: reason.to_owned(),
                    by: by.to_owned(),
                    since_us: self.time_us,
                })
            }
        };
        self.tenants.change(name, |tenant| {
            match allowance {
                Some(allowance) => tenant.exceptions.insert(exception, allowance),
                None => tenant.exceptions.remove(&exception),
            };
        });
        Ok(vec![Event::SettingsChanged])
    }
}

fn check_weight(weight: Option<u32>) -> Result<(), Refusal> {
    match weight {
        Some(weight) if !(1..=MOST_WEIGHT).contains(&weight) => {
            Err(Refusal::invalid(format!("weight {weight} is out of range"))
                .allowed(format!("1 to {MOST_WEIGHT}")))
        }
        _ => Ok(()),
    }
}

fn check_levels(name: &TenantName, parent: &TenantName, levels: usize) -> Result<(), Refusal> {
    if levels <= MOST_TENANT_LEVELS {
        return Ok(());
    }
    Err(Refusal::refused(format!(
        "tenant {name} under {parent} makes a tree of {levels} levels"
    ))
    .allowed(format!("up to {MOST_TENANT_LEVELS} levels")))
}
