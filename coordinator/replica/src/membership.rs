//! Who belongs to the group, and how far each member is.

use raft::eraftpb::{ConfChange, ConfChangeType};

/// A change of the group, one at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MembershipChange {
    /// It gets the log and does not vote.
    Add(u64),
    /// It votes from now on.
    Promote(u64),
    /// It belongs to the group no more.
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

/// Who leads, as far as this member knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// This member.
    Leader,
    /// Another, or none known.
    Follower {
        /// Who.
        leader: Option<u64>,
    },
}

/// The group as one member sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupStatus {
    /// This member.
    pub id: u64,
    /// Who leads.
    pub role: Role,
    /// Term.
    pub term: u64,
    /// Everything up to here is agreed on.
    pub commit_index: u64,
    /// Everything up to here is in the state.
    pub applied_index: u64,
    /// The log ends here.
    pub last_index: u64,
    /// Everybody, by id.
    pub members: Vec<MemberStatus>,
}

/// A member this near to the end of the log keeps up with it.
const MAX_LAG_ENTRIES: u64 = 1_000;

impl GroupStatus {
    /// Whether the leader hears a member that has nearly all of the log.
    pub fn is_caught_up(&self, member: &MemberStatus) -> bool {
        member.is_active == Some(true)
            && member.matched_index.unwrap_or(0) + MAX_LAG_ENTRIES >= self.last_index
    }

    /// Who is to lead when this leader should not: the next voter that it hears and that keeps up, in a
    /// circle, so that each has its turn if several hand over.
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

/// One member of the group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberStatus {
    /// Which.
    pub id: u64,
    /// Whether it votes.
    pub is_voter: bool,
    /// What it surely holds of the log. The leader knows it of everybody, others of themselves.
    pub matched_index: Option<u64>,
    /// Whether it was heard lately: known to the leader, and to everybody while there is none.
    pub is_active: Option<bool>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn successor_rotates_among_caught_up_voters() {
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
