//! Tokens by which the programs of a run ask the platform, with no more rights than whoever submitted it.
//!
//! A token is the run's number and epoch with a keyed hash. Nothing is stored, and every coordinator of a cluster knows it
//! by the key that they share. It holds while that attempt lives and its user has access.

use blake3::Hash;
use coordinator_core::state::State;
use platform_proto::agent::Desired;
use platform_spec::{Epoch, RankPhase, Role, RunId, TenantName, UserName};

/// Secret scanners can know it, as they know `plt_` of people's tokens.
const PREFIX: &str = "plr_";
/// Another use of the same key material has another context.
const CONTEXT: &str = "engineersofai-platform 2026-12-23 tokens of runs";

/// Makes these tokens, and knows them again.
#[derive(Clone)]
pub struct RunTokens([u8; blake3::KEY_LEN]);

impl std::fmt::Debug for RunTokens {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("RunTokens")
    }
}

/// For whom such a token speaks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunPrincipal {
    /// Who submitted the run.
    pub user: UserName,
    /// Whom it is charged to.
    pub tenant: TenantName,
    /// Never more than a member's.
    pub role: Role,
}

impl RunTokens {
    /// By a key made of this material, which must be hard to guess.
    pub fn new(material: &str) -> Self {
        Self(blake3::derive_key(CONTEXT, material.as_bytes()))
    }

    fn hash(&self, run: u64, epoch: u64) -> Hash {
        blake3::keyed_hash(&self.0, format!("{run}-{epoch}").as_bytes())
    }

    /// The token of a run in this epoch.
    pub fn token(&self, run: u64, epoch: u64) -> String {
        format!("{PREFIX}{run}-{epoch}-{}", self.hash(run, epoch).to_hex())
    }

    /// Gives a token to each run that an agent is told of. Replicas serve whoever asks them, and get none.
    pub fn issue(&self, desired: &mut Desired) {
        for assignment in &mut desired.upsert {
            let run = assignment.key.as_ref().map(|key| key.run);
            let workload = assignment.workload.as_mut();
            if let (Some(run), Some(workload)) = (run, workload.filter(|one| !one.serves)) {
                workload.token = self.token(run, assignment.epoch);
            }
        }
    }

    /// The run and epoch of a token that was made with this key.
    pub fn verify(&self, token: &str) -> Option<(RunId, Epoch)> {
        let mut parts = token.strip_prefix(PREFIX)?.splitn(3, '-');
        let run = parts.next()?.parse().ok()?;
        let epoch = parts.next()?.parse().ok()?;
        // Hashes are compared in constant time.
        let is_valid = Hash::from_hex(parts.next()?).ok()? == self.hash(run, epoch);
        is_valid.then_some((RunId(run), Epoch(epoch)))
    }
}

/// For whom a run speaks while this epoch of it lives.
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
