//! Stores tenant secrets, validates the secrets that runs request, and resolves them for ranks.

use super::types::{MAX_SECRET_BYTES, SECRET_NAME_GRAMMAR, Secret, is_secret_name};
use crate::state::{ApplyResult, Event, State};
use coordinator_admission::{Rejection, RejectionKind};
use platform_spec::{Epoch, NodeName, RankKey, RankPhase, TenantName};

/// Maximum secrets per tenant.
const MAX_SECRETS: usize = 256;
pub const MAX_SECRETS_PER_RUN: usize = 64;
/// Maximum secret size plus the encryption overhead.
const MAX_CIPHERTEXT_BYTES: usize = MAX_SECRET_BYTES + 64;

/// Secrets to deliver to one rank.
#[derive(Debug, Clone, PartialEq)]
pub struct RankSecrets<'a> {
    /// The rank's node, which is the only one allowed to receive the secrets.
    pub node: &'a NodeName,
    pub tenant: &'a TenantName,
    /// Secrets by name. `None` if the secret was removed after the run was submitted.
    pub secrets: Vec<(&'a str, Option<&'a Secret>)>,
}

impl State {
    pub(super) fn set_secret(
        &mut self,
        tenant: &TenantName,
        name: &str,
        ciphertext: &[u8],
        actor: &str,
    ) -> ApplyResult {
        self.admission_context(tenant)?;
        if !is_secret_name(name) {
            return Err(Rejection::invalid(format!("invalid secret name {name:?}"))
                .allowed(SECRET_NAME_GRAMMAR));
        }
        if ciphertext.is_empty() || ciphertext.len() > MAX_CIPHERTEXT_BYTES {
            return Err(Rejection::invalid(format!(
                "the value of secret {name} is empty or too long"
            ))
            .allowed(format!("1 to {MAX_SECRET_BYTES} bytes")));
        }
        let secrets = self.secrets.entry(tenant.clone()).or_default();
        if secrets.len() >= MAX_SECRETS && !secrets.contains_key(name) {
            return Err(Rejection::refused(format!(
                "tenant {tenant} already has {MAX_SECRETS} secrets"
            ))
            .allowed(format!("up to {MAX_SECRETS}"))
            .hint("remove one first: platform secrets remove NAME"));
        }
        let secret = Secret {
            sealed: ciphertext.to_owned(),
            set_us: self.time_us,
            set_by: actor.to_owned(),
        };
        secrets.insert(name.to_owned(), secret);
        Ok(vec![Event::SettingsChanged])
    }

    /// Removes a secret. Queued runs that need it fail at start with an explanatory error.
    pub(super) fn remove_secret(&mut self, tenant: &TenantName, name: &str) -> ApplyResult {
        self.check_secrets(&[name.to_owned()], tenant)?;
        if let Some(secrets) = self.secrets.get_mut(tenant) {
            secrets.remove(name);
            if secrets.is_empty() {
                self.secrets.remove(tenant);
            }
        }
        Ok(vec![Event::SettingsChanged])
    }

    pub fn secrets(&self, tenant: &TenantName) -> impl Iterator<Item = (&str, &Secret)> {
        let secrets = self.secrets.get(tenant).into_iter().flatten();
        secrets.map(|(name, secret)| (name.as_str(), secret))
    }

    /// Checks that the tenant has all requested secrets, and that at most `MAX_SECRETS_PER_RUN` are requested.
    pub(crate) fn check_secrets(
        &self,
        requested: &[String],
        tenant: &TenantName,
    ) -> Result<(), Rejection> {
        if requested.len() > MAX_SECRETS_PER_RUN {
            return Err(
                Rejection::invalid(format!("{} secrets are asked for", requested.len()))
                    .allowed(format!("up to {MAX_SECRETS_PER_RUN}")),
            );
        }
        let stored = self.secrets.get(tenant);
        let is_known = |name: &&String| stored.is_some_and(|stored| stored.contains_key(*name));
        let Some(missing) = requested.iter().find(|name| !is_known(name)) else {
            return Ok(());
        };
        let names: Vec<&str> = self.secrets(tenant).map(|(name, _)| name).collect();
        let tenant_flag = if *tenant == TenantName::default_tenant() {
            String::new()
        } else {
            format!(" --tenant {tenant}")
        };
        Err(Rejection::new(
            RejectionKind::NotFound,
            format!("tenant {tenant} has no secret {missing:?}"),
        )
        .allowed(if names.is_empty() {
            "none is set".to_owned()
        } else {
            names.join(", ")
        })
        .hint(format!(
            "set it with: platform secrets set {missing}{tenant_flag}"
        )))
    }

    /// Returns the secrets of a live rank, or `None` if the rank has ended or the epoch does not match.
    pub fn rank_secrets(&self, key: RankKey, epoch: Epoch) -> Option<RankSecrets<'_>> {
        let run = self.runs.get(&key.run)?;
        let attempt = run.last_attempt()?;
        let rank = attempt.members.get(usize::try_from(key.member).ok()?)?;
        let is_live = attempt.number == key.attempt
            && attempt.epoch == epoch
            && rank.phase != RankPhase::Ended;
        let stored = self.secrets.get(&run.tenant);
        let requested = run.spec.secrets.iter();
        is_live.then(|| RankSecrets {
            node: &rank.node,
            tenant: &run.tenant,
            secrets: requested
                .map(|name| (name.as_str(), stored.and_then(|stored| stored.get(name))))
                .collect(),
        })
    }
}
