//! Decides which person and which token a run's spending counts towards.

use crate::access::Token;
use crate::runs::Run;
use crate::state::State;
use platform_spec::{LedgerRow, QUOTAS_LEVEL, RunId, Spender, TenantName, UserName, WorkloadSpec};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The specs behind some ledger rows, which do not record the spender.
pub(crate) type SpecsByRun<'a> = BTreeMap<RunId, &'a WorkloadSpec>;

/// What decides whether a budget covers a charge.
pub(super) struct ChargeTarget<'a> {
    pub tenant: &'a TenantName,
    pub tags: &'a BTreeMap<String, String>,
    spender: Option<&'a Spender>,
    /// The person of a run that has no spender.
    submitter: Option<&'a UserName>,
}

impl<'a> ChargeTarget<'a> {
    pub fn of_spec(tenant: &'a TenantName, spec: &'a WorkloadSpec) -> Self {
        Self {
            tenant,
            tags: &spec.tags,
            spender: spec.spender.as_ref(),
            submitter: None,
        }
    }

    pub fn of_run(run: &'a Run) -> Self {
        Self {
            submitter: Some(&run.user),
            ..Self::of_spec(&run.tenant, &run.spec)
        }
    }

    pub fn of_row(row: &'a LedgerRow, specs: &SpecsByRun<'a>) -> Self {
        Self {
            tenant: &row.tenant,
            tags: &row.tags,
            spender: specs.get(&row.run).and_then(|spec| spec.spender.as_ref()),
            submitter: Some(&row.user),
        }
    }

    pub fn person(&self) -> Option<&'a UserName> {
        self.spender
            .map(|spender| &spender.person)
            .or(self.submitter)
    }

    pub fn limited_tokens(&self) -> &'a [String] {
        self.spender.map_or(&[], |spender| &spender.limited_tokens)
    }
}

impl State {
    /// Returns the spender of what `user` submits with a token, or `None` until all coordinators are upgraded.
    pub fn spender_of(&self, user: &UserName, token_id: &str) -> Option<Spender> {
        if !self.cluster.supports(QUOTAS_LEVEL) {
            return None;
        }

        let inherited = self
            .run_of_token(token_id)
            .and_then(|run| run.spec.spender.clone());
        inherited.or_else(|| {
            let person = self
                .token(token_id)
                .map_or(user, |token| self.person_of(token));
            Some(Spender {
                person: person.clone(),
                limited_tokens: self.limits_of_token(token_id).to_vec(),
            })
        })
    }

    /// A member's token for a service counts towards that member. What an administrator issues is the recipient's.
    pub fn person_of<'a>(&'a self, token: &'a Token) -> &'a UserName {
        self.token_chain(token)
            .filter_map(Token::service_owner)
            .last()
            .unwrap_or(&token.user)
    }

    /// Gives a new run a spender if a user budget needs one. Schedules and releases of earlier versions have none.
    pub(crate) fn with_spender(
        &self,
        mut spec: Arc<WorkloadSpec>,
        tenant: &TenantName,
        user: &UserName,
    ) -> Arc<WorkloadSpec> {
        if self
            .budgets
            .of_users
            .get(tenant)
            .is_some_and(|users| users.contains_key(user))
        {
            fill_missing_spender(&mut spec, user);
        }
        spec
    }

    /// Gives a spender to what the user submitted before the upgrade, so that a new budget sees its charges end.
    pub(super) fn fill_missing_spenders(&mut self, tenant: &TenantName, user: &UserName) {
        for run in self.runs.values_mut() {
            if run.tenant == *tenant && run.user == *user {
                fill_missing_spender(&mut run.spec, user);
            }
        }

        for meter in self.meters.values_mut() {
            let payer = &mut meter.payer;
            if payer.template.tenant == *tenant && payer.template.user == *user {
                fill_missing_spender(&mut payer.spec, user);
            }
        }

        for deployment in self
            .deployments
            .values_mut()
            .filter(|deployment| deployment.tenant == *tenant)
        {
            let releases = deployment
                .releases
                .values_mut()
                .filter(|release| release.by == *user);
            for spec in releases.filter_map(|release| release.admitted_replica.as_mut()) {
                fill_missing_spender(spec, user);
            }
        }
    }
}

fn fill_missing_spender(spec: &mut Arc<WorkloadSpec>, user: &UserName) {
    if spec.spender.is_none() {
        Arc::make_mut(spec).spender = Some(Spender {
            person: user.clone(),
            limited_tokens: Vec::new(),
        });
    }
}
