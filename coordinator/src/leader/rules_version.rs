//! Upgrades the state machine's rules to the highest feature level that all coordinators support.

use super::context::Leader;
use coordinator_core::commands::{AdoptRules, Command};
use coordinator_core::state::State;
use platform_spec::{FEATURE_LEVEL, RULES_LEVEL};
use std::time::Duration;

const RETRY_AFTER: Duration = Duration::from_secs(1);

pub async fn run(leader: &Leader) {
    let mut applied = leader.driver.watch();
    loop {
        applied.borrow_and_update();
        let (rules, due) = leader.read(|state| (state.rules(), pending_level(state)));
        if rules >= FEATURE_LEVEL {
            return;
        }
        if let Some(level) = due {
            let command = Command::AdoptRules(AdoptRules { level });
            match leader.propose(command).await {
                Some(_) => tracing::info!(level, "upgraded state machine rules"),
                None => tokio::time::sleep(RETRY_AFTER).await,
            }
        } else if applied.changed().await.is_err() {
            return;
        }
    }
}

/// Returns the highest feature level that all coordinators support, if it is above the level in use.
fn pending_level(state: &State) -> Option<u32> {
    let cluster = state.cluster();
    let supported = match cluster.coordinators.is_empty() {
        true => FEATURE_LEVEL,
        false => cluster.feature_level.min(FEATURE_LEVEL),
    };
    Some(supported).filter(|level| *level >= RULES_LEVEL && *level > state.rules())
}

#[cfg(test)]
mod tests {
    use super::*;
    use coordinator_core::commands::{Entry, FoundCluster, SetCoordinator};
    use platform_spec::LEADER;

    #[test]
    fn feature_level_is_limited_by_oldest_coordinator_version() {
        let mut state = State::default();
        let mut index = 0;
        let mut apply = |state: &mut State, command| {
            index += 1;
            let entry = Entry {
                stamp_us: 1,
                actor: LEADER.to_owned(),
                idempotency_key: None,
                command,
            };
            state.apply(index, &entry);
        };
        assert_eq!(
            pending_level(&state),
            Some(FEATURE_LEVEL),
            "a standalone coordinator should upgrade immediately"
        );
        let address = "10.0.0.1:7300".to_owned();
        let older = Command::FoundCluster(FoundCluster {
            address: address.clone(),
            feature_level: 10,
            credential: "c1".to_owned(),
        });
        apply(&mut state, older);
        assert_eq!(
            pending_level(&state),
            None,
            "level 10 cannot decode AdoptRules"
        );
        let upgraded = Command::SetCoordinator(SetCoordinator {
            id: 1,
            address,
            feature_level: FEATURE_LEVEL,
        });
        apply(&mut state, upgraded);
        assert_eq!(pending_level(&state), Some(FEATURE_LEVEL));
    }
}
