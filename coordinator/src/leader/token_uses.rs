//! Records in the Raft log when each access token was last used.

use super::context::Leader;
use coordinator_core::commands::{Command, NoteTokenUses};
use platform_spec::PEOPLE_LEVEL;
use std::collections::BTreeMap;
use std::time::Duration;

const FLUSH_INTERVAL: Duration = Duration::from_secs(60);

pub async fn run(leader: &Leader) {
    loop {
        tokio::time::sleep(FLUSH_INTERVAL).await;
        let used_us = leader.read(|state| match state.cluster().supports(PEOPLE_LEVEL) {
            true => leader.token_uses.take_due(
                &|token| state.last_use_us(token),
                coordinator_driver::now_us(),
            ),
            false => BTreeMap::new(),
        });
        if used_us.is_empty() {
            continue;
        }
        let command = Command::NoteTokenUses(NoteTokenUses { used_us });
        leader.propose(command).await;
    }
}
