//! Validates peer messages. Raft panics on malformed ones, and a faulty peer must not crash this process.

use raft::eraftpb::{Message, MessageType};

/// Rejects messages that would make Raft panic. `last_index` is the end of the local log.
pub(crate) fn validate(message: &Message, own_id: u64, last_index: u64) -> Result<(), String> {
    if message.to != own_id {
        return Err(format!(
            "message is addressed to member {}, but this is member {own_id}",
            message.to
        ));
    }
    if message.from == 0 || message.from == own_id {
        return Err(format!("invalid sender id {}", message.from));
    }
    match message.get_msg_type() {
        MessageType::MsgHup
        | MessageType::MsgBeat
        | MessageType::MsgUnreachable
        | MessageType::MsgSnapStatus
        | MessageType::MsgCheckQuorum => Err(format!(
            "{:?} is a local-only message type",
            message.get_msg_type()
        )),
        MessageType::MsgAppend => {
            for (expected, entry) in (message.index + 1..).zip(&message.entries) {
                if entry.index != expected {
                    return Err(format!(
                        "found entry {} but expected entry {expected}",
                        entry.index
                    ));
                }
                if entry.term < message.log_term || entry.term > message.term {
                    return Err(format!(
                        "entry {} has invalid term {} for a message of term {}",
                        entry.index, entry.term, message.term
                    ));
                }
            }
            Ok(())
        }
        MessageType::MsgHeartbeat if message.commit > last_index => Err(format!(
            "commit index {} exceeds the last log index {last_index}",
            message.commit
        )),
        MessageType::MsgSnapshot => {
            let metadata = message.get_snapshot().get_metadata();
            if metadata.index == 0 || metadata.get_conf_state().voters.is_empty() {
                return Err("snapshot has no index or no voters".to_owned());
            }
            Ok(())
        }
        MessageType::MsgPropose | MessageType::MsgReadIndex if message.entries.is_empty() => {
            Err(format!("{:?} has no entries", message.get_msg_type()))
        }
        _ => Ok(()),
    }
}
