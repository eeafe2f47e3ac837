//! Lists the entries of a zip file, which identify the framework that saved a model.
//!
//! Nothing is decompressed, and reads are bounded regardless of the sizes in the headers.

use std::io::{self, Read, Seek, SeekFrom};

/// Local file header signature, which starts every non-empty zip.
pub const MAGIC: &[u8] = b"PK\x03\x04";

/// Maximum size of the end-of-central-directory record, including its comment.
const MAX_EOCD_BYTES: u64 = 22 + 0xffff;
const MAX_DIRECTORY_BYTES: u64 = 1 << 20;
const EOCD_MAGIC: &[u8] = b"PK\x05\x06";
const ZIP64_LOCATOR_MAGIC: &[u8] = b"PK\x06\x07";
const ZIP64_EOCD_MAGIC: &[u8] = b"PK\x06\x06";
const DIRECTORY_ENTRY_MAGIC: &[u8] = b"PK\x01\x02";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ZipEntry {
    pub name: String,
    /// Header offset and data size, if the entry is uncompressed.
    stored_range: Option<(u64, u64)>,
}

/// Lists the entries in the first [`MAX_DIRECTORY_BYTES`] of a zip's central directory. Empty if that is invalid.
pub fn entries(file: &mut (impl Read + Seek)) -> io::Result<Vec<ZipEntry>> {
    let size = file.seek(SeekFrom::End(0))?;
    let tail = read_at(file, size.saturating_sub(MAX_EOCD_BYTES), MAX_EOCD_BYTES)?;
    let Some(end) = tail
        .windows(EOCD_MAGIC.len())
        .rposition(|bytes| bytes == EOCD_MAGIC)
    else {
        return Ok(Vec::new());
    };
    let mut length = read_le(&tail, end + 12, 4);
    let mut offset = read_le(&tail, end + 16, 4);
    // In archives over 4 GiB this offset is a placeholder, and the ZIP64 end record has the real value.
    if offset == Some(0xffff_ffff)
        && let Some(locator) = end.checked_sub(20)
        && tail[locator..].starts_with(ZIP64_LOCATOR_MAGIC)
    {
        let at = read_le(&tail, locator + 8, 8).unwrap_or(u64::MAX);
        let zip64_end = read_at(file, at, 56)?;
        if !zip64_end.starts_with(ZIP64_EOCD_MAGIC) {
            return Ok(Vec::new());
        }
        (length, offset) = (read_le(&zip64_end, 40, 8), read_le(&zip64_end, 48, 8));
    }
    let (Some(length), Some(offset)) = (length, offset) else {
        return Ok(Vec::new());
    };
    let directory = read_at(file, offset, length.min(MAX_DIRECTORY_BYTES))?;
    let mut found = Vec::new();
    let mut at = 0;
    while directory
        .get(at..)
        .is_some_and(|rest| rest.starts_with(DIRECTORY_ENTRY_MAGIC))
    {
        let field = |offset, bytes| read_le(&directory, at + offset, bytes);
        let (Some(method), Some(size), Some(name), Some(extra), Some(comment), Some(offset)) = (
            field(10, 2),
            field(24, 4),
            field(28, 2),
            field(30, 2),
            field(32, 2),
            field(42, 4),
        ) else {
            break;
        };
        let Some(text) = directory.get(at + 46..at + 46 + name as usize) else {
            break;
        };
        let is_uncompressed = method == 0 && size < 0xffff_ffff && offset < 0xffff_ffff;
        found.push(ZipEntry {
            name: String::from_utf8_lossy(text).into_owned(),
            stored_range: is_uncompressed.then_some((offset, size)),
        });
        at += 46 + (name + extra + comment) as usize;
    }
    Ok(found)
}

/// Returns a reader for an uncompressed entry, or `None` for a compressed one.
pub fn open<'a, F: Read + Seek>(
    file: &'a mut F,
    entry: &ZipEntry,
) -> io::Result<Option<io::Take<&'a mut F>>> {
    let Some((offset, size)) = entry.stored_range else {
        return Ok(None);
    };
    let header = read_at(file, offset, 30)?;
    let (true, Some(name), Some(extra)) = (
        header.starts_with(MAGIC),
        read_le(&header, 26, 2),
        read_le(&header, 28, 2),
    ) else {
        return Ok(None);
    };
    file.seek(SeekFrom::Start(offset + 30 + name + extra))?;
    Ok(Some(file.take(size)))
}

/// Reads up to `length` bytes at offset `at`.
fn read_at(file: &mut (impl Read + Seek), at: u64, length: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    // Seeking beyond `i64::MAX` fails, so treat such an offset as end of file.
    if i64::try_from(at).is_ok() {
        file.seek(SeekFrom::Start(at))?;
        file.take(length).read_to_end(&mut bytes)?;
    }
    Ok(bytes)
}

/// Reads a little-endian integer of up to eight bytes.
fn read_le(bytes: &[u8], at: usize, length: usize) -> Option<u64> {
    let mut number = [0; 8];
    number[..length].copy_from_slice(bytes.get(at..at.checked_add(length)?)?);
    Some(u64::from_le_bytes(number))
}
