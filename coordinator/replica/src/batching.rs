//! Merges consecutive appends to a peer into one message. Raft emits an append per proposed entry and per commit index
//! update, and each costs a round trip and a log lookup. Raft's own `batch_append` is not used because it could exceed
//! the peer's message size limit.

use raft::eraftpb::{Message, MessageType};
use std::collections::BTreeMap;

/// Merges each append into the previous one to the same peer, if they are contiguous and fit in `max_bytes`.
pub(crate) fn merge_appends(messages: Vec<Message>, max_bytes: u64) -> Vec<Message> {
    let mut merged: Vec<Message> = Vec::new();
    // For each peer, the position of its last message and the entry bytes in that message.
    let mut newest: BTreeMap<u64, (usize, u64)> = BTreeMap::new();
    for mut message in messages {
        let bytes = entry_bytes(&message);
        if let Some((position, size)) = newest.get_mut(&message.to)
            && is_contiguous(&merged[*position], &message)
            && *size + bytes <= max_bytes
        {
            let earlier = &mut merged[*position];
            earlier.mut_entries().extend(message.take_entries());
            earlier.commit = earlier.commit.max(message.commit);
            *size += bytes;
            continue;
        }
        newest.insert(message.to, (merged.len(), bytes));
        merged.push(message);
    }
    merged
}

fn entry_bytes(message: &Message) -> u64 {
    let entries = message.get_entries().iter();
    entries.map(|entry| entry.data.len() as u64).sum()
}

fn is_contiguous(earlier: &Message, later: &Message) -> bool {
    let is_append = |message: &Message| message.get_msg_type() == MessageType::MsgAppend;
    let end = earlier
        .get_entries()
        .last()
        .map_or((earlier.index, earlier.log_term), |entry| {
            (entry.index, entry.term)
        });
    is_append(earlier)
        && is_append(later)
        && earlier.term == later.term
        && end == (later.index, later.log_term)
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::eraftpb::Entry;

    const BYTES: usize = 10;

    /// Builds an append with the entries `index + 1..=last` in term 2.
    fn append(to: u64, index: u64, last: u64, commit: u64) -> Message {
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgAppend);
        (message.to, message.term, message.commit) = (to, 2, commit);
        (message.index, message.log_term) = (index, 2);
        let entries = (index + 1..=last).map(|index| {
            let mut entry = Entry::default();
            (entry.index, entry.term) = (index, 2);
            entry.data = vec![7; BYTES].into();
            entry
        });
        message.set_entries(entries.collect());
        message
    }

    fn heartbeat(to: u64) -> Message {
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgHeartbeat);
        message.to = to;
        message
    }

    #[test]
    fn merges_raft_messages_that_append_consecutive_entries_to_same_peer() {
        let messages = vec![
            append(2, 5, 6, 3),
            append(3, 5, 6, 3),
            append(2, 6, 7, 3),
            append(3, 6, 7, 3),
            append(2, 7, 7, 5),
        ];
        assert_eq!(
            merge_appends(messages, 1 << 20),
            [append(2, 5, 7, 5), append(3, 5, 7, 3)]
        );
    }

    #[test]
    fn does_not_merge_noncontiguous_oversized_or_interleaved_appends() {
        let other_term = || {
            let mut message = append(2, 6, 7, 3);
            message.log_term = 1;
            message
        };
        for messages in [
            vec![append(2, 5, 6, 3), append(2, 7, 8, 3)],
            vec![append(2, 5, 6, 3), append(2, 5, 6, 3)],
            vec![append(2, 5, 6, 3), other_term()],
            vec![append(2, 5, 8, 3), append(2, 8, 9, 3)],
            vec![append(2, 5, 6, 3), heartbeat(2), append(2, 6, 7, 3)],
        ] {
            assert_eq!(merge_appends(messages.clone(), 3 * BYTES as u64), messages);
        }
    }
}
