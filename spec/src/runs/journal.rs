//! Size limit and parsing of the records in a run's journal of tracking data (docs/reference/journal.md).

use serde::Deserialize;
use serde::de::{Deserializer, IgnoredAny, MapAccess, Visitor};
use std::borrow::Cow;
use std::fmt;

/// Maximum size of a journal record, including the newline. Both senders and the tracking store enforce it.
pub const MAX_RECORD_BYTES: usize = 4 << 20;

pub fn too_long_message(bytes: u64) -> String {
    format!("the record has {bytes} bytes, at most {MAX_RECORD_BYTES}; log it in parts")
}

/// Extracts a record's sequence number, even if the rest of the record is malformed.
pub fn sequence_of(line: &[u8]) -> Option<u64> {
    struct SequenceVisitor<'a>(&'a mut Option<u64>);
    #[derive(Deserialize)]
    #[serde(transparent)]
    struct Text<'a>(#[serde(borrow)] Cow<'a, str>);
    impl<'de> Visitor<'de> for SequenceVisitor<'_> {
        type Value = ();
        fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
            formatter.write_str("a record")
        }
        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
            while let Some(key) = map.next_key::<Text<'de>>()? {
                if key.0 == "s" {
                    *self.0 = Some(map.next_value()?);
                    return Ok(());
                }
                map.next_value::<IgnoredAny>()?;
            }
            Ok(())
        }
    }
    let mut sequence = None;
    // Ignore parse errors after the sequence number.
    let _ =
        serde_json::Deserializer::from_slice(line).deserialize_map(SequenceVisitor(&mut sequence));
    sequence.filter(|&sequence| sequence > 0)
}
