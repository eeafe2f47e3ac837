//! Reads a writer's journal off the disk, piece by piece: for the relay and for `platform sync`.
//!
//! The folder may be a workload's own, which can lay links and pipes there.

use crate::batch::{Lookahead, RecordBatch, SkippedLine, build_batch, lost_record};
use agent_host::beneath;
use cap_std::fs::Dir;
use platform_spec::journal::{MAX_RECORD_BYTES, sequence_of, too_long_message};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};

/// Read and sent at once, unless one line is longer: the store takes 4 MiB a call, and answers small ones sooner.
pub(crate) const READ_BYTES: u64 = 1 << 20;
/// A line that does not end within so much has no end.
const MAX_SCAN_BYTES: u64 = 256 << 20;
/// In a writer's folder: it appends nothing more.
pub(crate) const CLOSED: &str = "closed";

/// Up to where a writer's journal has been read.
#[derive(Debug, Default)]
pub struct Cursor {
    segment: u64,
    offset: u64,
    /// Lines with this sequence or a lower one are left out.
    pub watermark: u64,
}

/// Lines that follow each other, ready to be sent.
#[derive(Debug)]
pub struct JournalChunk {
    /// Name of the segment that they stand in.
    pub name: String,
    /// The lines, and what was kept back.
    pub batch: RecordBatch,
    segment: u64,
    /// Where it begins in its segment, and where the next begins.
    begin: u64,
    end: u64,
}

/// Whether a folder of this name is a writer's.
pub fn is_writer(name: &str) -> bool {
    name.strip_prefix("w-")
        .is_some_and(|rest| rest.len() == 16 && rest.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Number and name of each segment in a writer's folder, in their order.
pub fn segments(folder: &Dir) -> io::Result<Vec<(u64, String)>> {
    let mut found: Vec<(u64, String)> = folder
        .entries()?
        .flatten()
        .filter_map(|entry| {
            let name = entry.file_name().into_string().ok()?;
            let number = name.strip_suffix(".ndjson")?.parse().ok()?;
            let is_file = entry.file_type().is_ok_and(|kind| kind.is_file());
            is_file.then_some((number, name))
        })
        .collect();
    found.sort();
    Ok(found)
}

impl Cursor {
    /// At the first line on the disk; what the store has, up to this sequence, is left out.
    pub fn after(watermark: u64) -> Self {
        Self {
            watermark,
            ..Self::default()
        }
    }

    /// The next lines that can be judged, if any. `ended` says that nothing more is written.
    pub fn next(&self, folder: &Dir, ended: bool) -> io::Result<Option<JournalChunk>> {
        // Asked first: what is found after this is then all there will be.
        let ended = ended || folder.exists(CLOSED);
        let Some(read) = read_lines(folder, self.segment, self.offset)? else {
            return Ok(None);
        };
        let mut batch = read.to_batch(self.watermark, Lookahead::Unknown);
        if batch.deferred_from.is_some() {
            let lookahead = match next_sequence(folder, read.segment, read.end)? {
                Some(sequence) => Lookahead::Sequence(sequence),
                None if ended => Lookahead::End,
                None => Lookahead::Unknown,
            };
            batch = read.to_batch(self.watermark, lookahead);
        }
        let end = match batch.deferred_from {
            Some(0) => return Ok(None),
            Some(length) => read.begin + length as u64,
            None => read.end,
        };
        Ok(Some(JournalChunk {
            name: read.name,
            batch,
            segment: read.segment,
            begin: read.begin,
            end,
        }))
    }

    /// Goes on behind a piece.
    pub fn advance(&mut self, chunk: &JournalChunk) {
        self.segment = chunk.segment;
        self.offset = chunk.end;
    }

    /// Removes the segments that lie behind it; the newest stays, the writer may still append to it.
    pub fn remove_consumed(&self, folder: &Dir) -> io::Result<()> {
        for (number, name) in segments(folder)? {
            if number < self.segment {
                folder.remove_file(name)?;
            }
        }
        Ok(())
    }
}

impl JournalChunk {
    /// Number in its segment of a line that was kept back, from 1.
    pub fn line_number(&self, folder: &Dir, skipped: &SkippedLine) -> io::Result<u64> {
        let mut before = beneath::open(folder, &self.name)?.take(self.begin);
        let mut buffer = vec![0; 64 << 10];
        let mut line = 1 + skipped.line as u64;
        loop {
            match before.read(&mut buffer)? {
                0 => return Ok(line),
                read => line += buffer[..read].iter().filter(|byte| **byte == b'\n').count() as u64,
            }
        }
    }
}

/// Whole lines of a journal as they lie on the disk.
struct RawLines {
    /// Of the segment.
    name: String,
    segment: u64,
    begin: u64,
    end: u64,
    content: Vec<u8>,
    /// It is the beginning of one line that is longer than any call.
    too_long: bool,
}

impl RawLines {
    fn to_batch(&self, after: u64, lookahead: Lookahead) -> RecordBatch {
        if self.too_long {
            oversized_batch(&self.content, self.end - self.begin, after, lookahead)
        } else {
            build_batch(&self.content, after, lookahead)
        }
    }

    /// The first sequence in it.
    fn first_sequence(&self) -> Option<u64> {
        if self.too_long {
            return sequence_of(&self.content);
        }
        let mut lines = self.content.split(|byte| *byte == b'\n');
        lines.find_map(sequence_of)
    }
}

/// The first sequence from this place on.
fn next_sequence(folder: &Dir, segment: u64, offset: u64) -> io::Result<Option<u64>> {
    let (mut segment, mut offset) = (segment, offset);
    while let Some(read) = read_lines(folder, segment, offset)? {
        if let Some(sequence) = read.first_sequence() {
            return Ok(Some(sequence));
        }
        (segment, offset) = (read.segment, read.end);
    }
    Ok(None)
}

/// The next whole lines from this place on, if any.
fn read_lines(folder: &Dir, segment: u64, offset: u64) -> io::Result<Option<RawLines>> {
    let segments = segments(folder)?;
    let newest = segments.last().map(|(number, _)| *number);
    for (number, name) in segments {
        if number < segment {
            continue;
        }
        let mut file = match beneath::open(folder, &name) {
            // Another sender has delivered and removed it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            opened => opened?,
        };
        // A disk that has cut the file may have cut it before this place: what is written since would never be read.
        let can_resume = number == segment && offset <= file.metadata()?.len();
        let begin = if can_resume { offset } else { 0 };
        file.seek(SeekFrom::Start(begin))?;
        let mut lines = Vec::new();
        (&file).take(READ_BYTES).read_to_end(&mut lines)?;
        // A line longer than one read: go on to its end, as far as a call may carry.
        while !lines.contains(&b'\n') && lines.len() < MAX_RECORD_BYTES {
            if (&file).take(READ_BYTES).read_to_end(&mut lines)? == 0 {
                break;
            }
        }
        let last_newline = lines.iter().rposition(|byte| *byte == b'\n');
        let too_long = last_newline.is_none() && lines.len() >= MAX_RECORD_BYTES;
        let bytes = match last_newline {
            Some(end) => {
                lines.truncate(end + 1);
                lines.len() as u64
            }
            None if too_long => match to_line_end(&mut file)? {
                Some(rest_bytes) => lines.len() as u64 + rest_bytes,
                // Nobody writes into an earlier one again.
                None if Some(number) != newest => return Err(unterminated_line()),
                None => continue,
            },
            None => continue,
        };
        return Ok(Some(RawLines {
            segment: number,
            begin,
            end: begin + bytes,
            content: lines,
            too_long,
            name,
        }));
    }
    Ok(None)
}

/// Bytes up to and with the next newline; none when the line is not whole yet.
fn to_line_end(file: &mut File) -> io::Result<Option<u64>> {
    let mut buffer = vec![0; 64 << 10];
    let mut scanned = 0;
    loop {
        let read = file.read(&mut buffer)?;
        if read == 0 {
            return Ok(None);
        }
        if let Some(end) = buffer[..read].iter().position(|byte| *byte == b'\n') {
            return Ok(Some(scanned + end as u64 + 1));
        }
        scanned += read as u64;
        if scanned > MAX_SCAN_BYTES {
            return Err(unterminated_line());
        }
    }
}

fn unterminated_line() -> io::Error {
    io::Error::new(
        io::ErrorKind::FileTooLarge,
        "the journal has an unterminated line",
    )
}

/// What stands for a line of which only the beginning was read.
fn oversized_batch(beginning: &[u8], bytes: u64, after: u64, lookahead: Lookahead) -> RecordBatch {
    let reason = too_long_message(bytes - 1);
    let sequence = sequence_of(beginning);
    let line = sequence.map(|sequence| lost_record(sequence, sequence, &reason) + "\n");
    let mut batch = build_batch(line.unwrap_or_default().as_bytes(), after, lookahead);
    if batch.deferred_from.is_none() {
        batch.skipped.push(SkippedLine {
            line: 0,
            sequence,
            reason,
        });
    }
    batch
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use tempfile::TempDir;

    fn open_dir(folder: &TempDir) -> Dir {
        beneath::root(folder.path()).unwrap().unwrap()
    }

    #[test]
    fn partial_last_line_is_deferred() {
        let folder = tempfile::tempdir().unwrap();
        let text = tags(1..=2) + "{\"s\":3";
        fs::write(folder.path().join("00000001.ndjson"), &text).unwrap();
        let chunk = Cursor::default()
            .next(&open_dir(&folder), false)
            .unwrap()
            .unwrap();
        assert_eq!(chunk.batch.last_sequence, 2);
        let mut cursor = Cursor::after(2);
        cursor.advance(&chunk);
        assert!(cursor.next(&open_dir(&folder), false).unwrap().is_none());
    }

    /// The sequences that are sent, and how many lines are skipped, until nothing is left to judge.
    fn sent(folder: &TempDir, cursor: &mut Cursor, ended: bool) -> (Vec<u64>, usize) {
        let (mut sequences, mut skipped) = (Vec::new(), 0);
        while let Some(chunk) = cursor.next(&open_dir(folder), ended).unwrap() {
            let mut lines = chunk.batch.lines.split(|byte| *byte == b'\n');
            sequences.extend(lines.by_ref().filter_map(sequence_of));
            skipped += chunk.batch.skipped.len();
            cursor.advance(&chunk);
            cursor.watermark = chunk.batch.last_sequence;
        }
        (sequences, skipped)
    }

    fn tags(sequences: impl IntoIterator<Item = u64>) -> String {
        let line = |sequence| format!("{{\"s\":{sequence},\"k\":\"tags\",\"tags\":{{}}}}\n");
        sequences.into_iter().map(line).collect()
    }

    #[test]
    fn corrupt_last_sequence_does_not_hide_later_records() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("00000001.ndjson");
        let damaged = tags([400_000]);
        let mut cursor = Cursor::default();
        fs::write(&path, tags(1..=3) + &damaged).unwrap();
        assert_eq!(sent(&folder, &mut cursor, false), (vec![1, 2, 3], 0));
        assert_eq!(cursor.offset, tags(1..=3).len() as u64);
        // A line without a number proves nothing.
        fs::write(&path, tags(1..=3) + &damaged + "garbage\n").unwrap();
        assert_eq!(sent(&folder, &mut cursor, false), (vec![], 0));
        // Also where the writer goes on in its next segment.
        fs::write(folder.path().join("00000002.ndjson"), tags(5..=6)).unwrap();
        // The damaged line, the garbage, and what stood in its place, told as lost.
        assert_eq!(sent(&folder, &mut cursor, false), (vec![4, 5, 6], 3));
    }

    #[test]
    fn trailing_gap_is_reported_once_writer_finishes() {
        for closed in [false, true] {
            let folder = tempfile::tempdir().unwrap();
            let mut cursor = Cursor::default();
            fs::write(folder.path().join("00000001.ndjson"), tags([1, 5])).unwrap();
            assert_eq!(sent(&folder, &mut cursor, false), (vec![1], 0));
            if closed {
                fs::write(folder.path().join(CLOSED), b"").unwrap();
            }
            // Those from 2 to 4 as one.
            let rest = sent(&folder, &mut cursor, !closed);
            assert_eq!(rest, (vec![2, 5], 1), "closed: {closed}");
        }
    }

    #[test]
    fn oversized_line_is_skipped_and_reported() {
        let folder = tempfile::tempdir().unwrap();
        let long = "x".repeat(MAX_RECORD_BYTES + (1 << 20));
        let text = format!(
            "{{\"s\":1,\"k\":\"tags\",\"x\":\"{long}\"}}\n{long}\n{{\"s\":2,\"k\":\"tags\",\"tags\":{{}}}}\n{long}"
        );
        let path = folder.path().join("00000001.ndjson");
        fs::write(&path, &text).unwrap();
        let mut cursor = Cursor::default();
        let mut sequences = Vec::new();
        let mut lines = Vec::new();
        while let Some(chunk) = cursor.next(&open_dir(&folder), false).unwrap() {
            sequences.extend(
                chunk
                    .batch
                    .lines
                    .split(|byte| *byte == b'\n')
                    .filter_map(sequence_of),
            );
            let skipped = chunk.batch.skipped.first();
            lines.extend(skipped.map(|line| chunk.line_number(&open_dir(&folder), line).unwrap()));
            cursor.advance(&chunk);
            cursor.watermark = chunk.batch.last_sequence;
        }
        assert_eq!(sequences, [1, 2]);
        assert_eq!(lines, [1, 2]);
        assert_eq!(
            cursor.offset,
            (text.len() - long.len()) as u64,
            "a partial line is deferred"
        );
    }

    #[test]
    fn recognizes_only_writer_folder_names() {
        assert!(is_writer("w-0123456789abcdef"));
        assert!(!is_writer("files") && !is_writer("w-1") && !is_writer("agent-1-0"));
    }
}
