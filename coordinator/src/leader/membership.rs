//! Reconciles the Raft configuration with the replicated member list, one change at a time: adds learners, promotes
//! those that have caught up, and removes members. It is stateless, so a new leader resumes the work.

use super::context::Leader;
use coordinator_replica::{GroupStatus, MembershipChange};
use std::collections::BTreeSet;
use std::time::Duration;

/// How often to check whether Raft learners have caught up. Their progress causes no state change to wait for.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MembershipStep {
    Change(MembershipChange),
    /// Transfer leadership to this member, because the leader itself is being removed.
    TransferLeadership(u64),
}

pub(super) async fn run(leader: &Leader) {
    let mut applied = leader.driver.watch();
    loop {
        applied.borrow_and_update();
        let desired: BTreeSet<u64> = leader.read(|state| {
            let coordinators = &state.cluster().coordinators;
            coordinators.keys().copied().collect()
        });
        let Ok(status) = leader.driver.status().await else {
            return;
        };
        match next_step(&desired, &status) {
            Some(MembershipStep::Change(change)) => {
                match leader.driver.change_membership(change).await {
                    Ok(_) => {
                        tracing::info!(?change, "Raft membership changed");
                        continue;
                    }
                    Err(error) => tracing::warn!(%error, ?change, "Raft membership change failed"),
                }
            }
            Some(MembershipStep::TransferLeadership(to)) => {
                tracing::info!(to, "coordinator was removed; transferring leadership");
                let _ = leader.driver.transfer_leader(to);
            }
            None if desired.len() == status.members.len()
                && status.members.iter().all(|peer| peer.is_voter) =>
            {
                // Membership has converged. Wait for the next state change.
                if applied.changed().await.is_err() {
                    return;
                }
                continue;
            }
            None => {}
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the next step towards the `desired` members, if any. `desired` is empty in standalone mode.
pub fn next_step(desired: &BTreeSet<u64>, status: &GroupStatus) -> Option<MembershipStep> {
    if desired.is_empty() {
        return None;
    }
    let members = &status.members;
    if let Some(new_member) = desired
        .iter()
        .find(|id| members.iter().all(|peer| peer.id != **id))
    {
        return Some(MembershipStep::Change(MembershipChange::Add(*new_member)));
    }
    let has_caught_up = members.iter().find(|peer| {
        let has_entries = peer.matched_index.is_some_and(|matched| matched > 0);
        !peer.is_voter && desired.contains(&peer.id) && has_entries && status.is_caught_up(peer)
    });
    if let Some(member) = has_caught_up {
        return Some(MembershipStep::Change(MembershipChange::Promote(member.id)));
    }
    let removed = members.iter().find(|peer| !desired.contains(&peer.id))?;
    if removed.id != status.id {
        return Some(MembershipStep::Change(MembershipChange::Remove(removed.id)));
    }
    let others = members
        .iter()
        .filter(|peer| peer.is_voter && desired.contains(&peer.id));
    others
        .max_by_key(|peer| (peer.is_active, peer.matched_index))
        .map(|successor| MembershipStep::TransferLeadership(successor.id))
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
                    is_active: Some(*matched > 0),
                })
                .collect(),
        }
    }

    #[test]
    fn raft_membership_converges_one_step_at_a_time() {
        let change = |change| Some(MembershipStep::Change(change));
        let cases = [
            // Standalone coordinator.
            (vec![], status(&[(1, true, 50_000)]), None),
            (vec![1], status(&[(1, true, 50_000)]), None),
            (
                vec![1, 2],
                status(&[(1, true, 50_000)]),
                change(MembershipChange::Add(2)),
            ),
            // The learner is empty, then lagging, then caught up.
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
            // The leader is removed: the most up-to-date reachable voter takes over.
            (
                vec![2, 3],
                status(&[(1, true, 50_000), (2, true, 0), (3, true, 49_000)]),
                Some(MembershipStep::TransferLeadership(3)),
            ),
        ];
        for (desired, status, expected) in cases {
            let desired: BTreeSet<u64> = desired.into_iter().collect();
            assert_eq!(
                next_step(&desired, &status),
                expected,
                "{desired:?} {status:?}"
            );
        }
    }
}
