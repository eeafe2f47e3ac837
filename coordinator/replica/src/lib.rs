//! A sans-I/O Raft replica that combines a `RawNode` with the [`State`](coordinator_core::state::State) machine.
//!
//! The driver feeds in ticks, proposals and peer messages. It then takes the [`Effects`], persists them, sends their
//! messages and calls [`Replica::persisted`], in that order. Only then are commands applied and acknowledged.
//!
//! Architecture invariant: this crate uses no files, sockets, clocks or threads. It is deterministic except for the
//! election timeout, which simulations fix with [`ReplicaConfig::pinned_election_ticks`].

mod batching;
mod codec;
pub mod files;
pub mod garbage;
mod log;
mod membership;
mod replica;
mod validate;

pub use codec::{
    CodecError, ENTRY_VERSION, SNAPSHOT_VERSION, decode_entry, encode_entry, encode_snapshot,
    read_snapshot, read_state, write_snapshot, write_state,
};
pub use membership::{GroupStatus, MemberStatus, MembershipChange, Role};
pub use replica::{
    AppliedEntry, Effects, FatalError, Input, InputError, Outcome, ReadToken, Replica,
    ReplicaConfig, RestoredState, Token, bootstrap_metadata, joining_metadata,
};
