//! Secrets of tenants: set, removed, asked for by runs, and given to the members that run them.

use super::types::{LONGEST_SECRET_BYTES, SECRET_NAME_GRAMMAR, Secret, is_secret_name};
use crate::state::{Event, Outcome, State};
use coordinator_admission::{Refusal, RefusalKind};
use platform_spec::{Epoch, MemberKey, MemberPhase, NodeName, TenantName};

/// Of one tenant: far more than people keep in their heads.
const MOST_SECRETS: usize = 256;
/// Of one run.
pub const MOST_SECRETS_OF_A_RUN: usize = 64;
/// What seals a value adds a few bytes.
const LONGEST_SEALED_BYTES: usize = LONGEST_SECRET_BYTES + 64;

/// What a member is given in secret.
#[derive(Debug, Clone, PartialEq)]
pub struct GivenSecrets<'a> {
    /// Where it runs, and where alone this may go.
    pub node: &'a NodeName,
    /// Whose they are.
    pub tenant: &'a TenantName,
    /// By name; one that was removed after the run had asked for it is absent.
    pub secrets: Vec<(&'a str, Option<&'a Secret>)>,
}

impl State {
    pub(super) fn set_secret(
        &mut self,
        tenant: &TenantName,
        name: &str,
        sealed: &[u8],
        by: &str,
    ) -> Outcome {
        self.surroundings(tenant)?;
        if !is_secret_name(name) {
            return Err(Refusal::invalid(format!("{name:?} cannot name a secret"))
                .allowed(SECRET_NAME_GRAMMAR));
        }
        if sealed.is_empty() || sealed.len() > LONGEST_SEALED_BYTES {
            return Err(Refusal::invalid(format!(
                "the value of secret {name} is empty or too long"
            ))
            .allowed(format!("1 to {LONGEST_SECRET_BYTES} bytes")));
        }
        let secrets = self.secrets.entry(tenant.clone()).or_default();
        if secrets.len() >= MOST_SECRETS && !secrets.contains_key(name) {
            return Err(Refusal::refused(format!(
                "tenant {tenant} has {MOST_SECRETS} secrets already"
            ))
            .allowed(format!("up to {MOST_SECRETS}"))
            .hint("remove one first: platform secrets remove NAME"));
        }
        let secret = Secret {
            sealed: sealed.to_owned(),
            set_us: self.time_us,
            set_by: by.to_owned(),
        };
        secrets.insert(name.to_owned(), secret);
        Ok(vec![Event::SettingsChanged])
    }

    /// Runs that wait for it fail when they start, and say so.
    pub(super) fn remove_secret(&mut self, tenant: &TenantName, name: &str) -> Outcome {
        self.check_secrets(&[name.to_owned()], tenant)?;
        if let Some(secrets) = self.secrets.get_mut(tenant) {
            secrets.remove(name);
            if secrets.is_empty() {
                self.secrets.remove(tenant);
            }
        }
        Ok(vec![Event::SettingsChanged])
    }

    /// A tenant's secrets by name.
    pub fn secrets(&self, tenant: &TenantName) -> impl Iterator<Item = (&str, &Secret)> {
        let secrets = self.secrets.get(tenant).into_iter().flatten();
        secrets.map(|(name, secret)| (name.as_str(), secret))
    }

    /// Whether a run that is charged to this tenant may ask for these.
    pub(crate) fn check_secrets(
        &self,
        asked: &[String],
        tenant: &TenantName,
    ) -> Result<(), Refusal> {
        if asked.len() > MOST_SECRETS_OF_A_RUN {
            return Err(
                Refusal::invalid(format!("{} secrets are asked for", asked.len()))
                    .allowed(format!("up to {MOST_SECRETS_OF_A_RUN}")),
            );
        }
        let known = self.secrets.get(tenant);
        let is_known = |name: &&String| known.is_some_and(|known| known.contains_key(*name));
        let Some(absent) = asked.iter().find(|name| !is_known(name)) else {
            return Ok(());
        };
        let names: Vec<&str> = self.secrets(tenant).map(|(name, _)| name).collect();
        let of_tenant = if *tenant == TenantName::default_tenant() {
            String::new()
        } else {
            format!(" --tenant {tenant}")
        };
        Err(Refusal::new(
            RefusalKind::NotFound,
            format!("tenant {tenant} has no secret {absent:?}"),
        )
        .allowed(if names.is_empty() {
            "none is set".to_owned()
        } else {
            names.join(", ")
        })
        .hint(format!(
            "set it with: platform secrets set {absent}{of_tenant}"
        )))
    }

    /// What a live member is given in secret; nothing for one that has ended or is of another epoch.
    pub fn secrets_of(&self, key: MemberKey, epoch: Epoch) -> Option<GivenSecrets<'_>> {
        let run = self.runs.get(&key.run)?;
        let attempt = run.last_attempt()?;
        let member = attempt.members.get(usize::try_from(key.member).ok()?)?;
        let lives = attempt.number == key.attempt
            && attempt.epoch == epoch
            && member.phase != MemberPhase::Ended;
        let known = self.secrets.get(&run.tenant);
        let asked = run.spec.secrets.iter();
        lives.then(|| GivenSecrets {
            node: &member.node,
            tenant: &run.tenant,
            secrets: asked
                .map(|name| (name.as_str(), known.and_then(|known| known.get(name))))
                .collect(),
        })
    }
}
