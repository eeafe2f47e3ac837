//! Makes raft's group what the state says it should be, one change at a time: who has joined gets the
//! log, who has caught up votes, who was removed is let go.
//!
//! Takes no hints: whatever was half done when a leader ended is seen by the next.

use super::context::Leader;
use coordinator_replica::{GroupStatus, MembershipChange};
use std::collections::BTreeSet;
use std::time::Duration;

/// A newcomer's progress is looked at so often; it is no change of the state.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// What is to be done next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Change the group.
    Change(MembershipChange),
    /// The leader itself was removed: another leads first.
    HandOver(u64),
}

pub(super) async fn run(leader: &Leader) {
    let mut applied = leader.driver.watch();
    loop {
        applied.borrow_and_update();
        let known: BTreeSet<u64> = leader.read(|state| {
            let coordinators = &state.cluster().coordinators;
            coordinators.keys().copied().collect()
        });
        let Ok(status) = leader.driver.status().await else {
            return;
        };
        match next_step(&known, &status) {
            Some(Step::Change(change)) => match leader.driver.change_membership(change).await {
                Ok(_) => {
                    tracing::info!(?change, "the group of coordinators has changed");
                    continue;
                }
                Err(error) => tracing::warn!(%error, ?change, "no change of the group yet"),
            },
            Some(Step::HandOver(to)) => {
                tracing::info!(to, "this coordinator was removed: another leads");
                let _ = leader.driver.transfer_lead(to);
            }
            None if known.len() == status.members.len()
                && status.members.iter().all(|one| one.is_voter) =>
            {
                // All is as it should be until the state says otherwise.
                if applied.changed().await.is_err() {
                    return;
                }
                continue;
            }
            None => {}
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// The next step towards the group that the state knows; none where it knows none.
pub fn next_step(known: &BTreeSet<u64>, status: &GroupStatus) -> Option<Step> {
    if known.is_empty() {
        return None;
    }
    let members = &status.members;
    if let Some(newcomer) = known
        .iter()
        .find(|id| members.iter().all(|one| one.id != **id))
    {
        return Some(Step::Change(MembershipChange::Add(*newcomer)));
    }
    let has_caught_up = members.iter().find(|one| {
        let has_begun = one.matched_index.is_some_and(|matched| matched > 0);
        !one.is_voter && known.contains(&one.id) && has_begun && status.keeps_up(one)
    });
    if let Some(member) = has_caught_up {
        return Some(Step::Change(MembershipChange::Promote(member.id)));
    }
    let removed = members.iter().find(|one| !known.contains(&one.id))?;
    if removed.id != status.id {
        return Some(Step::Change(MembershipChange::Remove(removed.id)));
    }
    let others = members
        .iter()
        .filter(|one| one.is_voter && known.contains(&one.id));
    others
        .max_by_key(|one| (one.is_heard, one.matched_index))
        .map(|heir| Step::HandOver(heir.id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use coordinator_replica::{MemberStatus, Role};

    fn status(members: &[(u64, bool, u64)]) -> GroupStatus {
        GroupStatus {
            id: 1,
            role: Role::Leader,
            term: 3,
            commit_index: 50_000,
            applied_index: 50_000,
            last_index: 50_000,
            members: members
                .iter()
                .map(|(id, is_voter, matched)| MemberStatus {
                    id: *id,
                    is_voter: *is_voter,
                    matched_index: Some(*matched),
                    is_heard: Some(*matched > 0),
                })
                .collect(),
        }
    }

    #[test]
    fn the_group_becomes_what_the_state_says_step_by_step() {
        let change = |change| Some(Step::Change(change));
        let cases = [
            // Serves alone, without a cluster.
            (vec![], status(&[(1, true, 50_000)]), None),
            (vec![1], status(&[(1, true, 50_000)]), None),
            (
                vec![1, 2],
                status(&[(1, true, 50_000)]),
                change(MembershipChange::Add(2)),
            ),
            // Has nothing yet, is far behind, has caught up.
            (
                vec![1, 2],
                status(&[(1, true, 50_000), (2, false, 0)]),
                None,
            ),
            (
                vec![1, 2],
                status(&[(1, true, 50_000), (2, false, 40_000)]),
                None,
            ),
            (
                vec![1, 2],
                status(&[(1, true, 50_000), (2, false, 49_500)]),
                change(MembershipChange::Promote(2)),
            ),
            (
                vec![1, 3],
                status(&[(1, true, 50_000), (2, true, 50_000), (3, true, 50_000)]),
                change(MembershipChange::Remove(2)),
            ),
            // The leader itself goes: whoever is heard and furthest leads.
            (
                vec![2, 3],
                status(&[(1, true, 50_000), (2, true, 0), (3, true, 49_000)]),
                Some(Step::HandOver(3)),
            ),
        ];
        for (known, status, expected) in cases {
            let known: BTreeSet<u64> = known.into_iter().collect();
            assert_eq!(next_step(&known, &status), expected, "{known:?} {status:?}");
        }
    }
}
