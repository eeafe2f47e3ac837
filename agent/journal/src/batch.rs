//! Validates journal lines before sending, for both the relay and `platform sync`.
//!
//! Any line with a readable sequence number is left for the store to validate. Lines that would block the journal
//! forever are filtered out: those with no sequence number, a corrupt one, or excessive length. Missing sequence
//! numbers are sent as a `lost` record, so the store sees no gap and the run shows what is missing
//! (docs/reference/journal.md). Only the next line distinguishes a real gap from a corrupt number, so a line after a
//! jump is deferred until then.

use platform_spec::checkpoints::{CheckpointFile, Shard};
use platform_spec::is_sha256;
use platform_spec::journal::{MAX_RECORD_BYTES, sequence_of, too_long_message};
use serde::Deserialize;
use std::borrow::Cow;

/// A larger jump in sequence numbers is treated as corruption, because no process logs that many records.
const MAX_GAP: u64 = 1 << 32;

/// Ordered, gapless lines to send to the store, and the lines that were skipped.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RecordBatch {
    /// Complete lines, each ending in a newline.
    pub lines: Vec<u8>,
    /// Number of records in `lines`.
    pub records: u64,
    /// Sequence number of the batch's last record or, if the batch is empty, the number that it starts after.
    pub last_sequence: u64,
    /// Byte offset of the first line held back, if any. Its sequence number jumps, which a later line must confirm.
    pub deferred_from: Option<usize>,
    /// Lines that the store can never accept.
    pub skipped: Vec<SkippedLine>,
    origins: Vec<usize>,
}

/// The journal content that follows a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lookahead {
    /// Not written yet, or not read.
    Unknown,
    /// The writer has finished.
    End,
    /// The next readable sequence number.
    Sequence(u64),
}

/// A skipped line or a range of missing records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SkippedLine {
    /// Zero-based line index in the input.
    pub line: usize,
    /// Sequence number of the `lost` record sent in place of the line, or `None` if no sequence number is missing.
    pub sequence: Option<u64>,
    pub reason: String,
}

/// Builds a batch from the lines with sequence numbers above `after`. A line whose number skips ahead is held back,
/// with all later lines, until the next number confirms the jump.
pub fn build_batch(lines: &[u8], after: u64, lookahead: Lookahead) -> RecordBatch {
    let mut begin = 0;
    let numbered: Vec<ParsedLine<'_>> = lines
        .split(|byte| *byte == b'\n')
        .enumerate()
        .map(|(number, line)| {
            let at = begin;
            begin += line.len() + 1;
            (number, at, line)
        })
        .filter(|(_, _, line)| !line.iter().all(u8::is_ascii_whitespace))
        .map(|(number, begin, line)| ParsedLine {
            number,
            begin,
            line,
            sequence: sequence_of(line),
        })
        .collect();
    let mut batch = RecordBatch {
        last_sequence: after,
        ..RecordBatch::default()
    };
    for (at, &numbered_line) in numbered.iter().enumerate() {
        let ParsedLine {
            number,
            begin,
            line,
            sequence,
        } = numbered_line;
        let Some(sequence) = sequence else {
            batch.skip(
                number,
                None,
                format!("the line has no sequence number: {}", preview(line)),
            );
            continue;
        };
        if sequence <= after {
            // This line is already stored, so the skipped lines before it have already been reported.
            batch.skipped.clear();
            continue;
        }
        if sequence <= batch.last_sequence {
            continue;
        }
        let expected = batch.last_sequence + 1;
        if sequence > expected {
            // If the following lines do not continue from this number, the number itself is corrupt.
            let next = numbered[at + 1..].iter().find_map(|next| next.sequence);
            let next = next.map_or(lookahead, Lookahead::Sequence);
            let too_far = sequence - expected > MAX_GAP;
            if next == Lookahead::Unknown && !too_far {
                batch.deferred_from = Some(begin);
                break;
            }
            if too_far || matches!(next, Lookahead::Sequence(next) if next <= sequence) {
                batch.skip(
                    number,
                    None,
                    format!(
                        "sequence number {sequence} is out of order after {}",
                        expected - 1
                    ),
                );
                continue;
            }
            let reason = format!(
                "records {expected} to {} are not in the journal",
                sequence - 1
            );
            let record = lost_record(expected, sequence - 1, &reason);
            batch.push(sequence - 1, number, record.as_bytes());
            batch.skip(number, Some(sequence - 1), reason);
        }
        if line.len() > MAX_RECORD_BYTES {
            let reason = too_long_message(line.len() as u64);
            let record = lost_record(sequence, sequence, &reason);
            batch.push(sequence, number, record.as_bytes());
            batch.skip(number, Some(sequence), reason);
        } else {
            batch.push(sequence, number, line);
        }
    }
    batch
}

#[derive(Clone, Copy)]
struct ParsedLine<'a> {
    /// Zero-based line index.
    number: usize,
    begin: usize,
    line: &'a [u8],
    sequence: Option<u64>,
}

impl RecordBatch {
    /// Replaces each record that refers to this file, whose upload was rejected, with a record of kind `lost`.
    pub fn mark_file_rejected(&mut self, sha256: &str, reason: &str) {
        let reason = format!("the upload of {sha256} was rejected: {reason}");
        self.mark_lost(&reason, |line| {
            referenced_files(line).iter().any(|file| file == sha256)
        });
    }

    /// Replaces each selected line with a record of kind `lost`.
    pub fn mark_lost(&mut self, reason: &str, is_lost: impl Fn(&[u8]) -> bool) {
        let mut lines = Vec::with_capacity(self.lines.len());
        for (at, line) in self
            .lines
            .split_inclusive(|byte| *byte == b'\n')
            .enumerate()
        {
            match sequence_of(line) {
                Some(sequence) if is_lost(line) => {
                    lines.extend_from_slice(lost_record(sequence, sequence, reason).as_bytes());
                    lines.push(b'\n');
                    let line = self.origin(at);
                    self.skipped.push(SkippedLine {
                        line,
                        sequence: Some(sequence),
                        reason: reason.to_owned(),
                    });
                }
                _ => lines.extend_from_slice(line),
            }
        }
        self.lines = lines;
    }

    /// Maps a line's index in the batch to its index in the input.
    pub fn origin(&self, at: usize) -> usize {
        self.origins.get(at).copied().unwrap_or(0)
    }

    fn push(&mut self, sequence: u64, origin: usize, line: &[u8]) {
        self.origins.push(origin);
        self.lines.extend_from_slice(line);
        self.lines.push(b'\n');
        self.records += 1;
        self.last_sequence = sequence;
    }

    fn skip(&mut self, line: usize, sequence: Option<u64>, reason: String) {
        self.skipped.push(SkippedLine {
            line,
            sequence,
            reason,
        });
    }
}

/// Formats a `lost` record for the range `first..=through`, without a newline.
pub fn lost_record(first: u64, through: u64, reason: &str) -> String {
    serde_json::json!({"s": first, "through": through, "k": "lost", "why": reason}).to_string()
}

/// Returns the SHA-256 of each file that a line references. Lines that cannot reference files are not parsed.
pub fn referenced_files(line: &[u8]) -> Vec<String> {
    #[derive(Deserialize)]
    struct FileRefs {
        sha256: Option<String>,
        #[serde(default)]
        files: Vec<FileRefs>,
        shard: Option<Box<FileRefs>>,
    }
    if !line.windows(8).any(|part| part == b"\"sha256\"") {
        return Vec::new();
    }
    let Ok(refs) = serde_json::from_slice::<FileRefs>(line) else {
        return Vec::new();
    };
    let shard_files = refs.shard.iter().flat_map(|shard| &shard.files);
    let all = refs.files.iter().chain(shard_files).chain([&refs]);
    all.filter_map(|refs| refs.sha256.clone())
        .filter(|sha256| is_sha256(sha256))
        .collect()
}

/// Returns the files of the checkpoints in these lines.
pub fn checkpoint_files(lines: &[u8]) -> Vec<CheckpointFile> {
    #[derive(Deserialize)]
    struct Record {
        shard: Shard,
    }
    lines
        .split(|byte| *byte == b'\n')
        .filter(|line| memchr::memmem::find(line, b"\"shard\"").is_some())
        .filter_map(|line| serde_json::from_slice::<Record>(line).ok())
        .flat_map(|record| record.shard.files)
        .collect()
}

/// Returns the time of the latest checkpoint in these lines, in microseconds since the Unix epoch.
pub fn last_checkpoint_us(lines: &[u8]) -> Option<u64> {
    const KIND: &str = "checkpoint";
    #[derive(Deserialize)]
    struct CheckpointRecord<'a> {
        #[serde(borrow)]
        k: Cow<'a, str>,
        at_us: u64,
    }
    lines
        .split(|byte| *byte == b'\n')
        .filter(|line| line.windows(KIND.len()).any(|part| part == KIND.as_bytes()))
        .filter_map(|line| serde_json::from_slice::<CheckpointRecord<'_>>(line).ok())
        .filter(|record| record.k == KIND)
        .map(|record| record.at_us)
        .max()
}

/// Returns the start of a line, escaped for the terminal.
fn preview(line: &[u8]) -> String {
    format!("{:?}", String::from_utf8_lossy(&line[..line.len().min(60)]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tags(sequence: u64) -> String {
        format!("{{\"s\":{sequence},\"k\":\"tags\",\"tags\":{{}}}}\n")
    }

    fn sequences(batch: &RecordBatch) -> Vec<u64> {
        batch
            .lines
            .split(|byte| *byte == b'\n')
            .filter_map(sequence_of)
            .collect()
    }

    #[test]
    fn skips_lines_without_sequence_number_and_sends_the_rest() {
        let lines = format!(
            "{}garbage\n\0\0\0\n{{\"k\":\"tags\"}}\n{{\"s\":0}}\n{}",
            tags(1),
            tags(2)
        );
        let batch = build_batch(lines.as_bytes(), 0, Lookahead::Unknown);
        assert_eq!(sequences(&batch), [1, 2]);
        let skipped: Vec<usize> = batch.skipped.iter().map(|skipped| skipped.line).collect();
        assert_eq!(skipped, [1, 2, 3, 4]);
        assert_eq!((batch.records, batch.last_sequence), (2, 2));
    }

    #[test]
    fn last_checkpoint_ignores_other_and_invalid_records() {
        let lines = br#"{"s":1,"k":"checkpoint","at_us":50,"step":1}
{"s":2,"k":"tags","tags":{"checkpoint":"x"},"at_us":90}
{"step":null,"at_us":70,"k":"checkpoint","s":3}
{"s":4,"k":"checkpoint","at_us":"soon"}
{"s":5,"k":"checkpoint","at_us":-1}
{"s":6,"k":"checkpoint","at
"#;
        assert_eq!(last_checkpoint_us(lines), Some(70));
        assert_eq!(last_checkpoint_us(b"{\"s\":1,\"k\":\"tags\"}\n"), None);
    }

    #[test]
    fn corrupt_line_is_replaced_by_record_that_reports_the_loss() {
        let lines = format!("{}\u{fffd}damaged\n{}", tags(1), tags(3));
        let batch = build_batch(lines.as_bytes(), 0, Lookahead::End);
        assert_eq!(sequences(&batch), [1, 2, 3]);
        let text = String::from_utf8(batch.lines).unwrap();
        assert!(
            text.contains(r#""k":"lost""#) && text.contains("records 2 to 2"),
            "{text}"
        );
    }

    #[test]
    fn malformed_record_with_valid_sequence_number_is_sent() {
        let lines = "{\"s\":1,\"k\":\"points\",\"keys\n{\"k\":\"x\",\"s\":2,\"y\":}\n";
        let batch = build_batch(lines.as_bytes(), 0, Lookahead::Unknown);
        assert_eq!(batch.lines, lines.as_bytes());
        assert!(batch.skipped.is_empty());
    }

    #[test]
    fn lines_after_corrupt_sequence_number_are_still_sent() {
        for damaged in [9, u64::MAX] {
            let lines = [tags(1), tags(damaged), tags(3), tags(4)].concat();
            let batch = build_batch(lines.as_bytes(), 0, Lookahead::Unknown);
            assert_eq!(sequences(&batch), [1, 2, 3, 4], "{damaged}");
            assert_eq!(batch.last_sequence, 4);
        }
    }

    #[test]
    fn record_after_gap_in_sequence_numbers_waits_for_next_line_to_confirm_it() {
        let before = [tags(1), "garbage\n".to_owned()].concat();
        let lines = [before.clone(), tags(400_000), "more\n".to_owned()].concat();
        let deferred = build_batch(lines.as_bytes(), 0, Lookahead::Unknown);
        assert_eq!((sequences(&deferred), deferred.skipped.len()), (vec![1], 1));
        assert_eq!(deferred.deferred_from, Some(before.len()));
        let rest = &lines.as_bytes()[before.len()..];
        let sent_with = |lookahead| {
            let batch = build_batch(rest, 1, lookahead);
            assert_eq!(batch.deferred_from, None);
            sequences(&batch)
        };
        assert_eq!(sent_with(Lookahead::Sequence(3)), [0; 0], "damaged");
        assert_eq!(sent_with(Lookahead::Sequence(400_001)), [2, 400_000]);
        assert_eq!(
            sent_with(Lookahead::End),
            [2, 400_000],
            "a final jump is accepted"
        );
        // A line whose sequence number jumps this far is skipped as corrupt, without waiting for later lines.
        let absurd = build_batch(tags(u64::MAX).as_bytes(), 1, Lookahead::Unknown);
        assert_eq!((absurd.deferred_from, absurd.skipped.len()), (None, 1));
    }

    #[test]
    fn replaces_only_records_that_reference_rejected_file() {
        let hash = "a".repeat(64);
        let lines = format!(
            "garbage\n{{\"s\":1,\"k\":\"params\",\"params\":{{\"x\":\"{hash}\"}}}}\n{{\"s\":2,\"k\":\"artifact\",\"sha256\":\"{hash}\"}}\n"
        );
        let mut batch = build_batch(lines.as_bytes(), 0, Lookahead::Unknown);
        batch.mark_file_rejected(&hash, "damaged");
        assert_eq!(sequences(&batch), [1, 2]);
        let text = String::from_utf8(batch.lines).unwrap();
        assert_eq!(text.matches("\"k\":\"lost\"").count(), 1, "{text}");
        assert!(text.contains("params"));
        assert_eq!(batch.skipped[1].line, 2);
    }

    #[test]
    fn omits_lines_already_delivered_and_reports_oversized_line() {
        let long = format!(
            "{{\"s\":4,\"k\":\"tags\",\"x\":\"{}\"}}\n",
            "x".repeat(MAX_RECORD_BYTES)
        );
        let lines = [tags(2), tags(3), long, tags(5)].concat();
        let batch = build_batch(lines.as_bytes(), 2, Lookahead::Unknown);
        assert_eq!(sequences(&batch), [3, 4, 5]);
        assert!(batch.lines.len() < 1000);
        assert_eq!(batch.skipped.len(), 1);
    }
}
