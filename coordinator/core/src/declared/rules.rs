//! Reads all settings from the state, and changes many at once.
//!
//! Most changes go through the setting's own command, and so through its checks. Parents and quotas do not: their commands
//! compare with siblings that may be about to change, and scan all tenants each time.

use super::quota_checks;
use super::types::{
    PolicySettings, QuotaId, QuotaSettings, Setting, SettingChange, SettingProblem, Settings,
    TenantSettings,
};
use crate::budgets::Budget;
use crate::budgets::commands::{RemoveBudget, SetBudget, SetOwnedTags};
use crate::provisioning::commands::SetProvisioning;
use crate::quotas::commands::SetUsageLimits;
use crate::settings::commands::{SetMaxTimeLimit, SetPolicy, SetPool};
use crate::state::{ApplyResult, CommandHandler, Event, State};
use crate::tenants::commands::{CreateTenant, ParentChange, SetException, SetTenant};
use crate::volumes::commands::SetVolume;
use coordinator_admission::quotas::{MAX_TENANT_DEPTH, Tenant, UsageLimits, tenant_and_ancestors};
use coordinator_admission::{Rejection, RejectionKind, ensure};
use platform_spec::volumes::{Volume, VolumeChange};
use platform_spec::{Exception, Policy, Pool, PoolName, TenantName};
use std::collections::BTreeSet;

/// The result of [`State::with_settings`].
pub struct AppliedSettings {
    pub state: State,
    pub events: Vec<Event>,
    pub warnings: Vec<SettingProblem>,
}

type Step = fn(&mut State, &SettingChange, &str) -> ApplyResult;

impl State {
    /// Returns everything that a settings file can declare.
    pub fn settings(&self) -> Settings {
        let tenants = self
            .tenants
            .values()
            .flat_map(|tenant| self.settings_of(tenant));
        let pools = self.pools.values().cloned().map(Setting::Pool);
        let budgets = self
            .budgets()
            .filter(|account| !account.budget.scope.is_token())
            .map(|account| {
                Setting::Budget(Budget {
                    created_us: 0,
                    ..account.budget.clone()
                })
            });
        let volumes = self.volumes.values().cloned().map(Setting::Volume);
        let policy = Setting::Policy(Box::new(PolicySettings {
            policy: Policy {
                version: 0,
                ..self.policy.clone()
            },
            retention: self.deletions.retention,
        }));

        let all = tenants
            .chain(pools)
            .chain(budgets)
            .chain(volumes)
            .chain([policy]);
        all.map(|setting| (setting.id(), setting)).collect()
    }

    fn settings_of(&self, tenant: &Tenant) -> Vec<Setting> {
        // No `..`, so that a new field cannot be left out of settings files unnoticed.
        let Tenant {
            name,
            created_us: _,
            parent,
            weight,
            quotas,
            model_quotas,
            exceptions,
            usage_limits,
        } = tenant;
        let mut settings = vec![Setting::Tenant(TenantSettings {
            name: name.clone(),
            parent: parent.clone(),
            weight: *weight,
            exceptions: exceptions
                .iter()
                .map(|(exception, grant)| (*exception, grant.reason.clone()))
                .collect(),
            owned_tags: self.owned_tags(name),
        })];

        let id = |pool: &PoolName, model| QuotaId {
            tenant: name.clone(),
            pool: pool.clone(),
            model,
        };
        for pool in BTreeSet::from_iter(quotas.keys().chain(usage_limits.keys())) {
            settings.push(Setting::Quota(QuotaSettings {
                id: id(pool, None),
                gpus: quotas.get(pool).copied(),
                limits: usage_limits.get(pool).copied().unwrap_or_default(),
            }));
        }
        for (pool, models) in model_quotas {
            settings.extend(models.iter().map(|(model, quota)| {
                Setting::Quota(QuotaSettings {
                    id: id(pool, Some(model.clone())),
                    gpus: Some(*quota),
                    limits: UsageLimits::default(),
                })
            }));
        }
        settings
    }

    /// Returns the state after the changes. Also used for dry runs.
    pub fn with_settings(
        mut self,
        changes: &[SettingChange],
        actor: &str,
    ) -> Result<AppliedSettings, Box<SettingProblem>> {
        let current = self.settings();
        if let Some(stale) = changes
            .iter()
            .find(|change| current.get(&change.id) != change.before.as_ref())
        {
            let message = format!("someone else changed {} in the meantime", stale.id);
            return Err(stale.id.problem(
                Rejection::new(RejectionKind::Conflict, message).hint("apply the file again"),
            ));
        }
        let guarantees_before = quota_checks::Guarantees::of(&self);

        let mut events = vec![Event::SettingsChanged];
        let mut run = |state: &mut Self, steps: &[Step]| -> Result<(), Box<SettingProblem>> {
            for step in steps {
                for change in changes {
                    let caused = step(state, change, actor)
                        .map_err(|rejection| change.id.problem(rejection))?;
                    events.extend(
                        caused
                            .into_iter()
                            .filter(|event| *event != Event::SettingsChanged),
                    );
                }
            }
            Ok(())
        };

        run(
            &mut self,
            &[release, set_pool, set_tenant, detach, attach, set_quota],
        )?;
        self.reindex();
        let warnings = quota_checks::check(&self, &guarantees_before, changes)?;

        // Budgets come before the recount, so that an amount that is being replaced raises no alert.
        run(&mut self, &[set_owned_tags, set_budget, set_volume])?;
        if changes.iter().any(|change| moved(change).is_some()) {
            self.recount_tenant_budgets();
            self.refresh_restricted_routes();
            self.reprice_live_grants(self.time_us);
        }
        run(&mut self, &[set_policy])?;

        Ok(AppliedSettings {
            state: self,
            events,
            warnings,
        })
    }
}

/// Frees what another entry may take over: a tag, a volume's path, or a place within the limit on budgets.
fn release(state: &mut State, change: &SettingChange, actor: &str) -> ApplyResult {
    match (&change.before, &change.after) {
        (Some(Setting::Tenant(_) | Setting::Pool(_) | Setting::Policy(_)), None) => Err(
            Rejection::invalid(format!("{} cannot be removed", change.id)),
        ),
        (Some(Setting::Tenant(tenant)), _) if !tenant.owned_tags.is_empty() => SetOwnedTags {
            tenant: tenant.name.clone(),
            tags: BTreeSet::new(),
        }
        .apply(state, actor),
        (Some(Setting::Budget(budget)), None) => RemoveBudget {
            name: budget.name.clone(),
        }
        .apply(state, actor),
        (Some(Setting::Volume(volume)), _) => {
            state.volumes.remove(&volume.name);
            Ok(Vec::new())
        }
        _ => Ok(Vec::new()),
    }
}

fn set_pool(state: &mut State, change: &SettingChange, actor: &str) -> ApplyResult {
    let Some(Setting::Pool(pool)) = &change.after else {
        return Ok(Vec::new());
    };
    let Pool {
        name,
        description,
        order,
        age_bound_ms,
        provisioning,
        max_time_limit_ms,
    } = pool.clone();

    let pool = SetPool {
        pool: name.clone(),
        description: Some(description),
        order: Some(order),
        age_bound_ms: Some(age_bound_ms),
        must_exist: None,
    };
    let events = match provisioning {
        Some(provisioning) => SetProvisioning { pool, provisioning }.apply(state, actor)?,
        None => pool.apply(state, actor)?,
    };
    SetMaxTimeLimit {
        pool: name,
        max_time_limit_ms,
    }
    .apply(state, actor)?;
    Ok(events)
}

fn set_tenant(state: &mut State, change: &SettingChange, actor: &str) -> ApplyResult {
    let Some(Setting::Tenant(tenant)) = &change.after else {
        return Ok(Vec::new());
    };
    let name = &tenant.name;
    let weight = Some(tenant.weight);
    if change.before.is_some() {
        SetTenant {
            tenant: name.clone(),
            parent: ParentChange::Keep,
            weight,
        }
        .apply(state, actor)?;
    } else {
        CreateTenant {
            tenant: name.clone(),
            parent: None,
            weight,
        }
        .apply(state, actor)?;
    }

    // An unchanged exception keeps its author and date.
    for exception in Exception::ALL {
        let reason = tenant.exceptions.get(&exception);
        let grant = state
            .admission_context(name)?
            .tenant
            .exceptions
            .get(&exception);
        if grant.map(|grant| &grant.reason) != reason {
            SetException {
                tenant: name.clone(),
                exception,
                reason: reason.cloned(),
            }
            .apply(state, actor)?;
        }
    }
    Ok(Vec::new())
}

/// Returns the tenant of a change, if it gets another parent.
fn moved(change: &SettingChange) -> Option<&TenantSettings> {
    let old_parent = match &change.before {
        Some(Setting::Tenant(tenant)) => tenant.parent.as_ref(),
        _ => None,
    };
    match &change.after {
        Some(Setting::Tenant(tenant)) if tenant.parent.as_ref() != old_parent => Some(tenant),
        _ => None,
    }
}

fn set_parent(state: &mut State, name: &TenantName, parent: Option<&TenantName>) {
    if state
        .recent
        .values()
        .any(|by_tenant| by_tenant.contains_key(name))
    {
        state.reparent_recent_use(name, parent);
    }
    state
        .tenants
        .update(name, |tenant| tenant.parent = parent.cloned());
}

/// Moves a tenant to the top first, so that [`attach`] only meets cycles that the final tree has too.
fn detach(state: &mut State, change: &SettingChange, _actor: &str) -> ApplyResult {
    if let Some(tenant) = moved(change) {
        set_parent(state, &tenant.name, None);
    }
    Ok(Vec::new())
}

fn attach(state: &mut State, change: &SettingChange, _actor: &str) -> ApplyResult {
    let Some(TenantSettings {
        name,
        parent: Some(parent),
        ..
    }) = moved(change)
    else {
        return Ok(Vec::new());
    };
    state.admission_context(parent)?;

    let ancestors = || tenant_and_ancestors(&state.tenants, parent);
    ensure(ancestors().all(|ancestor| ancestor.name != *name), || {
        Rejection::refused(format!("the parent {parent} would create a cycle"))
            .allowed(format!("any tenant but {name} and those below it"))
    })?;
    let levels = ancestors().count() + height(state, name);
    ensure(levels <= MAX_TENANT_DEPTH, || {
        Rejection::refused(format!(
            "the parent {parent} would make the hierarchy {levels} levels deep"
        ))
        .allowed(format!("up to {MAX_TENANT_DEPTH} levels"))
    })?;

    set_parent(state, name, Some(parent));
    Ok(Vec::new())
}

fn height(state: &State, name: &TenantName) -> usize {
    let children = state.tenants.children(Some(name));
    1 + children
        .map(|child| height(state, &child.name))
        .max()
        .unwrap_or(0)
}

fn set_quota(state: &mut State, change: &SettingChange, actor: &str) -> ApplyResult {
    let (id, gpus, limits) = match (&change.before, &change.after) {
        (_, Some(Setting::Quota(quota))) => (&quota.id, quota.gpus, quota.limits),
        (Some(Setting::Quota(quota)), None) => (&quota.id, None, UsageLimits::default()),
        _ => return Ok(Vec::new()),
    };
    let tenant = state.admission_context(&id.tenant)?.tenant;
    let old_limits = tenant
        .usage_limits
        .get(&id.pool)
        .copied()
        .unwrap_or_default();

    if id.model.is_none() && limits != old_limits {
        SetUsageLimits {
            tenant: id.tenant.clone(),
            pool: id.pool.clone(),
            limits,
        }
        .apply(state, actor)?;
    }
    state
        .tenants
        .update(&id.tenant, |tenant| tenant.set_quota(id.dimension(), gpus));
    Ok(Vec::new())
}

fn set_owned_tags(state: &mut State, change: &SettingChange, actor: &str) -> ApplyResult {
    match &change.after {
        Some(Setting::Tenant(tenant)) if !tenant.owned_tags.is_empty() => SetOwnedTags {
            tenant: tenant.name.clone(),
            tags: tenant.owned_tags.clone(),
        }
        .apply(state, actor),
        _ => Ok(Vec::new()),
    }
}

fn set_budget(state: &mut State, change: &SettingChange, actor: &str) -> ApplyResult {
    let Some(Setting::Budget(budget)) = &change.after else {
        return Ok(Vec::new());
    };
    ensure(
        change.before.is_some() || !state.budgets.accounts.contains_key(&budget.name),
        || Rejection::invalid("a token's budget has this name").hint("choose another name"),
    )?;
    SetBudget {
        budget: Box::new(budget.clone()),
    }
    .apply(state, actor)
}

fn set_volume(state: &mut State, change: &SettingChange, actor: &str) -> ApplyResult {
    let Some(Setting::Volume(volume)) = &change.after else {
        return Ok(Vec::new());
    };
    let Volume {
        name,
        paths,
        claims,
        readers,
        writers,
    } = volume.clone();
    let change = VolumeChange {
        paths,
        claims,
        readers,
        writers,
        ..VolumeChange::default()
    };
    SetVolume { name, change }.apply(state, actor)
}

fn set_policy(state: &mut State, change: &SettingChange, actor: &str) -> ApplyResult {
    let Some(Setting::Policy(settings)) = &change.after else {
        return Ok(Vec::new());
    };
    state.deletions.retention = settings.retention;
    let policy = Policy {
        version: state.policy.version,
        ..settings.policy.clone()
    };
    SetPolicy {
        policy: Box::new(policy),
    }
    .apply(state, actor)
}
