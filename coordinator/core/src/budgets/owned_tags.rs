//! Reserves cost tags for a tenant, so that a copied `team = "nlp"` cannot spend another team's budget.

use super::validation;
use crate::state::{ApplyResult, Event, State};
use coordinator_admission::{Rejection, RejectionKind, ensure};
use platform_spec::{PIPELINE_TAG, QUOTAS_LEVEL, STEP_TAG, TenantName, WorkloadSpec};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum tags that one tenant owns.
const MAX_OWNED_TAGS: usize = 1_000;

impl State {
    /// Returns the keys and values of the cost tags that only this tenant and its descendants may use.
    pub fn owned_tags(&self, tenant: &TenantName) -> BTreeSet<(String, String)> {
        let mut tags = BTreeSet::new();
        for (key, owners) in &self.budgets.tag_owners {
            let owned = owners.iter().filter(|(_, owner)| *owner == tenant);
            tags.extend(owned.map(|(value, _)| (key.clone(), value.clone())));
        }
        tags
    }

    fn tag_owner(&self, key: &str, value: &str) -> Option<&TenantName> {
        self.budgets.tag_owners.get(key)?.get(value)
    }

    /// Checks that the tags are valid, and that no other tenant owns one.
    pub fn check_owned_tags(
        &self,
        tenant: &TenantName,
        tags: &BTreeSet<(String, String)>,
    ) -> Result<(), Rejection> {
        self.admission_context(tenant)?;
        ensure(tags.len() <= MAX_OWNED_TAGS, || {
            Rejection::invalid(format!(
                "tenant {tenant} cannot own {} cost tags",
                tags.len()
            ))
            .allowed(format!("up to {MAX_OWNED_TAGS}"))
        })?;

        for (key, value) in tags {
            validation::check_tag(key, value)?;
            if let Some(owner) = self.tag_owner(key, value).filter(|owner| *owner != tenant) {
                return Err(Rejection::new(
                    RejectionKind::Conflict,
                    format!("tenant {owner} already owns the cost tag {key}={value}"),
                )
                .allowed("one owner for each tag; to share a tag, give it to a common parent")
                .hint(format!(
                    "release it first: platform tenants set {owner} --no-owns {key}={value}"
                )));
            }
        }
        Ok(())
    }

    pub(super) fn set_owned_tags(
        &mut self,
        tenant: &TenantName,
        tags: &BTreeSet<(String, String)>,
    ) -> ApplyResult {
        self.check_owned_tags(tenant, tags)?;

        self.budgets.tag_owners.retain(|_, owners| {
            owners.retain(|_, owner| owner != tenant);
            !owners.is_empty()
        });
        for (key, value) in tags {
            let owners = self.budgets.tag_owners.entry(key.clone()).or_default();
            owners.insert(value.clone(), tenant.clone());
        }
        Ok(vec![Event::SettingsChanged])
    }

    /// Rejects a run with another tenant's tag. Returns warnings about unowned tags that name another tenant.
    pub(crate) fn check_tag_owners(
        &self,
        tenant: &TenantName,
        spec: &WorkloadSpec,
    ) -> Result<Vec<String>, Rejection> {
        let mut warnings = Vec::new();
        for (key, value) in &spec.tags {
            match self.tag_owner(key, value) {
                Some(owner) if !self.is_in_subtree(tenant, owner) => {
                    return Err(self.foreign_tag_rejection(tenant, owner, key, value));
                }
                None if self.rules >= QUOTAS_LEVEL
                    && self.names_unrelated_tenant(tenant, key, value) =>
                {
                    warnings.push(format!(
                        "cost tag {key}={value} names another tenant, and this run belongs to {tenant}; check --tag and [tags] in platform.toml"
                    ));
                }
                _ => {}
            }
        }
        Ok(warnings)
    }

    fn foreign_tag_rejection(
        &self,
        tenant: &TenantName,
        owner: &TenantName,
        key: &str,
        value: &str,
    ) -> Rejection {
        let own_value = self
            .budgets
            .tag_owners
            .get(key)
            .into_iter()
            .flatten()
            .find(|(_, owner)| self.is_in_subtree(tenant, owner))
            .map_or("VALUE", |(value, _)| value.as_str());

        Rejection::refused(format!(
            "tenant {tenant} cannot use the cost tag {key}={value}, which belongs to tenant {owner}"
        ))
        .allowed(format!("a value of {key} that no other tenant owns"))
        .hint(format!(
            "use --tag {key}={own_value}, or change [tags] in platform.toml"
        ))
    }

    fn names_unrelated_tenant(&self, tenant: &TenantName, key: &str, value: &str) -> bool {
        // The names of pipelines and steps, and tags such as `config=default`, match a tenant only by chance.
        key != PIPELINE_TAG
            && key != STEP_TAG
            && TenantName::new(value).is_ok_and(|named| {
                self.tenants.contains_key(&named)
                    && named != TenantName::default_tenant()
                    && !self.is_in_subtree(tenant, &named)
                    && !self.is_in_subtree(&named, tenant)
            })
    }

    /// Names the deployments, schedules and live runs outside `owner`'s subtree that have one of the `owned` tags.
    pub fn foreign_tag_uses(
        &self,
        owner: &TenantName,
        owned: &BTreeSet<(String, String)>,
    ) -> Vec<String> {
        if owned.is_empty() {
            return Vec::new();
        }
        let is_foreign = |tenant: &TenantName, tags: &BTreeMap<String, String>| {
            owned
                .iter()
                .any(|(key, value)| tags.get(key) == Some(value))
                && !self.is_in_subtree(tenant, owner)
        };

        let deployments = self
            .deployments
            .values()
            .filter(|deployment| {
                deployment.releases.values().any(|release| {
                    !release.phase.is_ended()
                        && is_foreign(&deployment.tenant, &release.spec.request.tags)
                })
            })
            .map(|deployment| format!("deployment {}", deployment.model));
        let schedules = self
            .schedules()
            .filter(|(key, schedule)| is_foreign(&key.tenant, &schedule.spec.tags))
            .map(|(key, _)| format!("schedule {key}"));
        let runs = self
            .live
            .iter()
            .filter_map(|id| self.runs.get(id))
            .filter(|run| run.spec.serving.is_none() && is_foreign(&run.tenant, &run.spec.tags))
            .map(|run| {
                run.element
                    .as_ref()
                    .map_or_else(|| run.id.to_string(), |element| element.array.to_string())
            });

        let mut uses: Vec<String> = deployments.chain(schedules).chain(runs).collect();
        uses.dedup();
        uses
    }
}
