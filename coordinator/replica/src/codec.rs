//! Versioned encoding of log entries and snapshots. An unknown version is an error: records must never be skipped.

use coordinator_core::commands::Entry;
use coordinator_core::state::State;
use protobuf::Message as _;
use raft::eraftpb::SnapshotMetadata;
use std::io::{Read, Write};

/// First byte of every log entry written by this version.
pub const ENTRY_VERSION: u8 = 1;

/// First byte of every snapshot written by this version.
pub const SNAPSHOT_VERSION: u8 = 1;

/// Maximum size of a snapshot's Raft metadata. Enough for a group with thousands of members.
const MAX_METADATA_BYTES: u32 = 64 * 1024;

/// An error encoding or decoding a log entry or snapshot.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    #[error("record is empty: expected a version byte")]
    Empty,
    #[error(
        "unknown {what} version {found}, this binary reads version {known}; use the release that wrote the data"
    )]
    UnknownVersion {
        /// `log entry` or `snapshot`.
        what: &'static str,
        found: u8,
        known: u8,
    },
    /// The body could not be decoded.
    #[error("failed to decode {what}: {source}")]
    Decode {
        /// `log entry` or `snapshot`.
        what: &'static str,
        source: rmp_serde::decode::Error,
    },
    /// The body could not be encoded.
    #[error("failed to encode {what}: {source}")]
    Encode {
        /// `log entry` or `snapshot`.
        what: &'static str,
        source: rmp_serde::encode::Error,
    },
    #[error("malformed snapshot metadata: {0}")]
    Metadata(String),
    /// The underlying reader or writer failed.
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

/// Encodes a log entry as a version byte and MessagePack. Fields are named, so new ones can have defaults.
pub fn encode_entry(entry: &Entry) -> Result<Vec<u8>, CodecError> {
    let mut bytes = Vec::with_capacity(256);
    bytes.push(ENTRY_VERSION);
    rmp_serde::encode::write_named(&mut bytes, entry).map_err(|source| CodecError::Encode {
        what: "log entry",
        source,
    })?;
    Ok(bytes)
}

/// Decodes an entry written by [`encode_entry`].
pub fn decode_entry(bytes: &[u8]) -> Result<Entry, CodecError> {
    let (&version, body) = bytes.split_first().ok_or(CodecError::Empty)?;
    if version != ENTRY_VERSION {
        return Err(CodecError::UnknownVersion {
            what: "log entry",
            found: version,
            known: ENTRY_VERSION,
        });
    }
    rmp_serde::from_slice(body).map_err(|source| CodecError::Decode {
        what: "log entry",
        source,
    })
}

/// Streams a snapshot: a version byte, the length-prefixed Raft metadata (index, term, membership), and the state as
/// MessagePack with named fields.
pub fn write_snapshot(
    mut writer: impl Write,
    metadata: &SnapshotMetadata,
    state: &State,
) -> Result<(), CodecError> {
    let metadata = metadata
        .write_to_bytes()
        .map_err(|error| CodecError::Metadata(error.to_string()))?;
    let length = u32::try_from(metadata.len()).unwrap_or(u32::MAX);
    if length > MAX_METADATA_BYTES {
        return Err(CodecError::Metadata(format!(
            "size of {length} bytes exceeds the limit of {MAX_METADATA_BYTES}"
        )));
    }
    writer.write_all(&[SNAPSHOT_VERSION])?;
    writer.write_all(&length.to_le_bytes())?;
    writer.write_all(&metadata)?;
    write_state(&mut writer, state)
}

/// Reads a snapshot written by [`write_snapshot`].
pub fn read_snapshot(mut reader: impl Read) -> Result<(SnapshotMetadata, State), CodecError> {
    let mut version = [0; 1];
    reader.read_exact(&mut version)?;
    if version[0] != SNAPSHOT_VERSION {
        return Err(CodecError::UnknownVersion {
            what: "snapshot",
            found: version[0],
            known: SNAPSHOT_VERSION,
        });
    }
    let mut length = [0; 4];
    reader.read_exact(&mut length)?;
    let length = u32::from_le_bytes(length);
    if length > MAX_METADATA_BYTES {
        return Err(CodecError::Metadata(format!(
            "declared size of {length} bytes exceeds the limit of {MAX_METADATA_BYTES}"
        )));
    }
    let mut metadata = vec![0; length as usize];
    reader.read_exact(&mut metadata)?;
    let metadata = SnapshotMetadata::parse_from_bytes(&metadata)
        .map_err(|error| CodecError::Metadata(error.to_string()))?;
    Ok((metadata, read_state(&mut reader)?))
}

/// Writes the body of a snapshot.
///
/// The derived serde code is large. The trait object makes it compile once, and in this crate, which the `dev` profile
/// does not optimise.
#[inline(never)]
pub fn write_state(writer: &mut dyn Write, state: &State) -> Result<(), CodecError> {
    rmp_serde::encode::write_named(writer, state).map_err(|source| CodecError::Encode {
        what: "snapshot",
        source,
    })
}

/// Reads a state written by [`write_state`].
#[inline(never)]
pub fn read_state(reader: &mut dyn Read) -> Result<State, CodecError> {
    rmp_serde::from_read(reader).map_err(|source| CodecError::Decode {
        what: "snapshot",
        source,
    })
}

pub fn encode_snapshot(metadata: &SnapshotMetadata, state: &State) -> Result<Vec<u8>, CodecError> {
    let mut bytes = Vec::new();
    write_snapshot(&mut bytes, metadata, state)?;
    Ok(bytes)
}
