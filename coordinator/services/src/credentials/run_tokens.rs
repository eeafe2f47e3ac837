//! API tokens for code inside a run, with at most the submitter's permissions.
//!
//! A token is the run id and epoch plus a keyed hash. Tokens are not stored: any coordinator can verify one with the
//! shared key. A token is valid while its attempt is live and its user has access.

use blake3::Hash;
use coordinator_core::state::State;
use platform_proto::agent::Desired;
use platform_spec::{Epoch, RankPhase, Role, RunId, TenantName, UserName};

/// Lets secret scanners recognize run tokens, like `plt_` for user tokens.
const PREFIX: &str = "plr_";
/// BLAKE3 key derivation context, unique to run tokens.
const CONTEXT: &str = "engineersofai-platform 2026-12-23 tokens of runs";

#[derive(Clone)]
pub struct RunTokens([u8; blake3::KEY_LEN]);

impl std::fmt::Debug for RunTokens {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("RunTokens")
    }
}

/// The identity that a run token authenticates as.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunPrincipal {
    pub user: UserName,
    /// Tenant that the run is charged to.
    pub tenant: TenantName,
    /// The user's role, capped at `Member`.
    pub role: Role,
}

impl RunTokens {
    /// Derives the key from `material`, which must have high entropy.
    pub fn new(material: &str) -> Self {
        Self(blake3::derive_key(CONTEXT, material.as_bytes()))
    }

    fn hash(&self, run: u64, epoch: u64) -> Hash {
        blake3::keyed_hash(&self.0, format!("{run}-{epoch}").as_bytes())
    }

    pub fn token(&self, run: u64, epoch: u64) -> String {
        format!("{PREFIX}{run}-{epoch}-{}", self.hash(run, epoch).to_hex())
    }

    /// Adds a run token to each assignment, except for model replicas, which handle untrusted requests.
    pub fn issue(&self, desired: &mut Desired) {
        for assignment in &mut desired.upsert {
            let run = assignment.key.as_ref().map(|key| key.run);
            let workload = assignment.workload.as_mut();
            if let (Some(run), Some(workload)) = (run, workload.filter(|one| !one.serves)) {
                workload.token = self.token(run, assignment.epoch);
            }
        }
    }

    /// Returns the run and epoch of a token issued with this key.
    pub fn verify(&self, token: &str) -> Option<(RunId, Epoch)> {
        let mut parts = token.strip_prefix(PREFIX)?.splitn(3, '-');
        let run = parts.next()?.parse().ok()?;
        let epoch = parts.next()?.parse().ok()?;
        // Compare as `Hash` values, whose `==` takes constant time.
        let is_valid = Hash::from_hex(parts.next()?).ok()? == self.hash(run, epoch);
        is_valid.then_some((RunId(run), Epoch(epoch)))
    }
}

/// Returns the identity that a run's token acts as, or `None` if the attempt has ended or the user has lost access.
pub fn principal(state: &State, run: RunId, epoch: Epoch, now_us: u64) -> Option<RunPrincipal> {
    let run = state.runs().get(&run)?;
    let attempt = run.last_attempt()?;
    let mut ranks = attempt.members.iter();
    if attempt.epoch != epoch || ranks.all(|rank| rank.phase == RankPhase::Ended) {
        return None;
    }
    let role = state.role_of(&run.user, run.submitter_tenant(), now_us)?;
    Some(RunPrincipal {
        user: run.user.clone(),
        tenant: run.tenant.clone(),
        role: role.min(Role::Member),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use platform_proto::agent::{Assignment, MemberKey, Workload};

    fn assignment(run: u64, epoch: u64, serves: bool) -> Assignment {
        let key = MemberKey {
            run,
            ..MemberKey::default()
        };
        let workload = Workload {
            serves,
            ..Workload::default()
        };
        Assignment {
            key: Some(key),
            epoch,
            workload: Some(workload),
            ..Assignment::default()
        }
    }

    #[test]
    fn runs_get_unforgeable_tokens_and_replicas_get_none() {
        let (tokens, others) = (RunTokens::new("one"), RunTokens::new("other"));
        let mut desired = Desired {
            upsert: vec![assignment(17, 3, false), assignment(18, 4, true)],
            ..Desired::default()
        };
        tokens.issue(&mut desired);
        let issued = desired.upsert.into_iter().filter_map(|one| one.workload);
        let issued: Vec<String> = issued.map(|workload| workload.token).collect();
        assert_eq!(tokens.verify(&issued[0]), Some((RunId(17), Epoch(3))));
        assert_eq!(issued[1], "");
        assert_eq!(others.verify(&issued[0]), None);
        for forged in [
            issued[0].replacen("17", "18", 1),
            issued[0].replacen("-3-", "-4-", 1),
            issued[0].to_uppercase(),
            issued[0][..issued[0].len() - 1].to_owned(),
            "plr_17-3-".to_owned(),
            "plr_".to_owned(),
            String::new(),
        ] {
            assert_eq!(tokens.verify(&forged), None, "{forged}");
        }
    }
}
