//! Raft group membership and replication progress.

use raft::eraftpb::{ConfChange, ConfChangeType};

/// A single-member change to the Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MembershipChange {
    /// Add a learner, which replicates the log but does not vote.
    Add(u64),
    Promote(u64),
    Remove(u64),
}

impl MembershipChange {
    pub(crate) fn to_raft(self) -> ConfChange {
        let (kind, id) = match self {
            Self::Add(id) => (ConfChangeType::AddLearnerNode, id),
            Self::Promote(id) => (ConfChangeType::AddNode, id),
            Self::Remove(id) => (ConfChangeType::RemoveNode, id),
        };
        let mut change = ConfChange::default();
        change.set_change_type(kind);
        change.node_id = id;
        change
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Leader,
    Follower {
        /// The current leader, if known.
        leader: Option<u64>,
    },
}

/// One member's view of the Raft group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupStatus {
    pub id: u64,
    pub role: Role,
    pub term: u64,
    pub commit_index: u64,
    pub applied_index: u64,
    pub last_index: u64,
    /// All members, sorted by id.
    pub members: Vec<MemberStatus>,
}

/// Maximum replication lag at which a member counts as caught up.
const MAX_LAG_ENTRIES: u64 = 1_000;

impl GroupStatus {
    /// Returns whether a member has sent a message recently and has replicated nearly all of the log.
    pub fn is_caught_up(&self, member: &MemberStatus) -> bool {
        member.is_active == Some(true)
            && member.matched_index.unwrap_or(0) + MAX_LAG_ENTRIES >= self.last_index
    }

    /// Picks the target of a leadership transfer: the next caught-up voter by id, so that transfers go round-robin.
    pub fn successor(&self) -> Option<u64> {
        let is_eligible = |member: &&MemberStatus| {
            member.id != self.id && member.is_voter && self.is_caught_up(member)
        };
        let mut ids = self
            .members
            .iter()
            .filter(is_eligible)
            .map(|member| member.id);
        let first = ids.next()?;
        let next = std::iter::once(first).chain(ids).find(|id| *id > self.id);
        Some(next.unwrap_or(first))
    }
}

/// The status of one Raft member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberStatus {
    pub id: u64,
    pub is_voter: bool,
    /// Highest log index known to be stored on the member. A follower reports `None` for other members.
    pub matched_index: Option<u64>,
    /// Whether the member sent a message recently. A follower that has a leader reports `None` for its peers.
    pub is_active: Option<bool>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_picks_next_active_and_up_to_date_voter_as_its_successor() {
        let member = |id, is_voter, is_active| MemberStatus {
            id,
            is_voter,
            matched_index: Some(1_990),
            is_active: Some(is_active),
        };
        let successor_of = |id, members: &[MemberStatus]| {
            let status = GroupStatus {
                id,
                role: Role::Leader,
                term: 1,
                commit_index: 7,
                applied_index: 7,
                last_index: 2_000,
                members: members.to_vec(),
            };
            status.successor()
        };
        let all = [1, 2, 3].map(|id| member(id, true, true));
        assert_eq!(
            [1, 2, 3].map(|id| successor_of(id, &all)),
            [2, 3, 1].map(Some)
        );
        let one_inactive = [
            member(1, true, true),
            member(2, true, false),
            member(3, true, true),
        ];
        assert_eq!(successor_of(1, &one_inactive), Some(3));
        let mut one_lags = all.clone();
        one_lags[1].matched_index = None;
        assert_eq!(successor_of(1, &one_lags), Some(3));
        let with_learner = [member(1, true, true), member(2, false, true)];
        assert_eq!(successor_of(1, &with_learner), None);
    }
}
