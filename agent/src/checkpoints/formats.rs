//! Detects truncated checkpoint files from their format.

use serde::Deserialize;
use serde::de::IgnoredAny;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

/// Read limit for a JSON file or a safetensors header.
const MAX_JSON_BYTES: u64 = 16 << 20;
/// Maximum size of ZIP's end-of-central-directory record.
const ZIP_END_BYTES: u64 = 22 + 65_535;

/// Returns whether the file is complete, or `None` if its format is unknown or does not reveal truncation.
pub(super) fn is_complete(path: &str, file: &File) -> io::Result<Option<bool>> {
    let size = file.metadata()?.len();
    let read = |offset: u64, length: u64| {
        let mut bytes = vec![0; length.min(size.saturating_sub(offset)) as usize];
        file.read_exact_at(&mut bytes, offset).map(|()| bytes)
    };
    let head = read(0, 8)?;
    // A ZIP archive, as used by `torch.save`, `.npz` and `.keras`.
    if head.starts_with(b"PK\x03\x04") {
        let tail = read(size.saturating_sub(ZIP_END_BYTES), ZIP_END_BYTES)?;
        let end = memchr::memmem::rfind(&tail, b"PK\x05\x06");
        return Ok(Some(end.is_some_and(|at| at + 22 <= tail.len())));
    }
    if path.ends_with(".safetensors") {
        #[derive(Deserialize)]
        struct Tensor {
            #[serde(default)]
            data_offsets: (u64, u64),
        }
        let length = head.try_into().map_or(0, u64::from_le_bytes);
        if length > MAX_JSON_BYTES {
            return Ok(None);
        }
        let header = serde_json::from_slice::<BTreeMap<String, Tensor>>(&read(8, length)?);
        let data_bytes = header.map(|tensors| {
            tensors
                .values()
                .map(|tensor| tensor.data_offsets.1)
                .max()
                .unwrap_or(0)
        });
        return Ok(Some(
            data_bytes.is_ok_and(|bytes| bytes.saturating_add(8 + length) <= size),
        ));
    }
    if path.ends_with(".json") && size <= MAX_JSON_BYTES {
        return Ok(
            match serde_json::from_slice::<IgnoredAny>(&read(0, size)?) {
                Ok(_) => Some(true),
                Err(error) if error.is_eof() && size > 0 => Some(false),
                // Report "unknown" for other JSON errors: a complete file may contain NaN or several documents.
                Err(_) => None,
            },
        );
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_files_are_incomplete() {
        let header = br#"{"__metadata__":{"format":"pt"},"w":{"dtype":"F32","shape":[2],"data_offsets":[0,8]}}"#;
        for (path, content) in [
            (
                "a.pt",
                [&b"PK\x03\x04"[..], &[7; 40], b"PK\x05\x06", &[0; 18]].concat(),
            ),
            (
                "a.safetensors",
                [&(header.len() as u64).to_le_bytes()[..], header, &[0; 8]].concat(),
            ),
            ("a.json", br#"{"step": 12}"#.to_vec()),
        ] {
            let file = tempfile::tempfile().unwrap();
            for length in 4..=content.len() {
                file.write_all_at(&content[..length], 0).unwrap();
                assert_eq!(
                    is_complete(path, &file).unwrap(),
                    Some(length == content.len()),
                    "{path} at {length}"
                );
            }
        }
    }
}
