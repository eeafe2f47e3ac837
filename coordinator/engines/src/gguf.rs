//! Reads the metadata at the start of a GGUF file, version 2 or 3.

use serde_json::{Map, Value, json};

const STRING: u64 = 8;
const ARRAY: u64 = 9;

/// Returns the integers and strings that are complete in `header`, or `None` if it is not GGUF.
/// An array becomes an object with its `length`, and other values are null.
/// Converters write the architecture before the vocabulary, so a small part of the file is enough.
pub(crate) fn metadata(header: &[u8]) -> Option<Map<String, Value>> {
    let mut reader = Reader(header.strip_prefix(b"GGUF")?);
    let (version, _tensors, entries) = (reader.integer(4)?, reader.integer(8)?, reader.integer(8)?);
    matches!(version, 2 | 3).then(|| (0..entries).map_while(|_| reader.entry()).collect())
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, length: u64) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(length.try_into().ok()?)?;
        self.0 = rest;
        Some(taken)
    }

    fn integer(&mut self, length: u64) -> Option<u64> {
        let bytes = self.take(length)?.iter().rev();
        Some(bytes.fold(0, |number, byte| (number << 8) | u64::from(*byte)))
    }

    fn string(&mut self) -> Option<String> {
        let length = self.integer(8)?;
        Some(String::from_utf8_lossy(self.take(length)?).into_owned())
    }

    fn scalar(&mut self, kind: u64) -> Option<Value> {
        match kind {
            0 | 1 | 7 => self.integer(1).map(Value::from),
            2 | 3 => self.integer(2).map(Value::from),
            4 | 5 => self.integer(4).map(Value::from),
            10 | 11 => self.integer(8).map(Value::from),
            6 => self.take(4).map(|_| Value::Null),
            12 => self.take(8).map(|_| Value::Null),
            STRING => self.string().map(Value::from),
            _ => None,
        }
    }

    fn entry(&mut self) -> Option<(String, Value)> {
        let (key, kind) = (self.string()?, self.integer(4)?);
        if kind != ARRAY {
            return Some((key, self.scalar(kind)?));
        }
        let (kind, length) = (self.integer(4)?, self.integer(8)?);
        (0..length).try_for_each(|_| self.scalar(kind).map(drop))?;
        Some((key, json!({ "length": length })))
    }
}
