//! Verifies the audit log's hash chain page by page. All hashes are recomputed locally, so the database need not be
//! trusted, and the last one is compared with the hash in the replicated state.

use cli_views::audit::ChainBreak;
use platform_proto::http::{AuditEntry, AuditHead};
use std::cmp::Ordering;
use std::collections::BTreeSet;

/// Verifies, page by page, that each audit entry's hash covers its content and the previous entry.
#[derive(Debug, Default)]
pub struct ChainVerifier {
    last: Option<AuditEntry>,
    /// Last verified sequence number before the current page.
    before_page: u64,
    /// Entries whose detail the server has withheld and verified. Only their place in the chain is checked here.
    pub redacted: BTreeSet<u64>,
}

fn mismatch(sequence: u64, reason: impl Into<String>) -> ChainBreak {
    let reason = reason.into();
    ChainBreak {
        sequence,
        why: reason,
    }
}

impl ChainVerifier {
    /// Returns the sequence number of the last verified entry, or 0 if there is none.
    pub fn last_sequence(&self) -> u64 {
        self.last.as_ref().map_or(0, |last| last.sequence)
    }

    /// Returns the hash of the last verified entry, or an empty string if there is none.
    pub fn hash(&self) -> &str {
        self.last.as_ref().map_or("", |last| &last.hash)
    }

    /// Returns the cursor for the next page. Pages overlap by one entry, so that a duplicate sequence number cannot
    /// hide at a page boundary.
    pub fn cursor(&self) -> u64 {
        self.last_sequence().saturating_sub(1)
    }

    pub fn verify_page(&mut self, page: Vec<AuditEntry>) -> Result<(), ChainBreak> {
        self.before_page = self.last_sequence();
        let mut entries = page.into_iter();
        if let Some(last) = &self.last
            && entries.next().as_ref() != Some(last)
        {
            return Err(mismatch(
                last.sequence,
                "the entry changed during verification",
            ));
        }
        for entry in entries {
            self.check(&entry)?;
            self.last = Some(entry);
        }
        Ok(())
    }

    fn check(&self, entry: &AuditEntry) -> Result<(), ChainBreak> {
        let (last_sequence, next) = (self.last_sequence(), self.last_sequence() + 1);
        match entry.sequence.cmp(&next) {
            Ordering::Less if entry.sequence == 0 => {
                return Err(mismatch(0, "0 is not a valid sequence number"));
            }
            Ordering::Less => {
                return Err(mismatch(entry.sequence, "duplicate sequence number"));
            }
            Ordering::Greater if entry.sequence == next + 1 => {
                return Err(mismatch(next, "the entry is missing"));
            }
            Ordering::Greater => {
                let missing = format!(
                    "entries from here through {} are missing",
                    entry.sequence - 1
                );
                return Err(mismatch(next, missing));
            }
            Ordering::Equal => {}
        }
        if entry.expected_hash() != entry.hash && !self.redacted.contains(&next) {
            return Err(mismatch(
                next,
                "the entry was changed: its content does not match its hash",
            ));
        }
        if entry.previous != self.hash() {
            let reason = if last_sequence == 0 {
                "the first entry references a previous entry".to_owned()
            } else {
                format!("the entry's previous-hash field does not match entry {last_sequence}")
            };
            return Err(mismatch(next, reason));
        }
        Ok(())
    }

    /// Compares the verified entries with `head`, the newest entry that the cluster reported just before the latest
    /// page was read. Returns `true` if the entire log is verified, and `false` if another page is needed.
    pub fn is_complete(&self, head: &AuditHead, page_was_full: bool) -> Result<bool, ChainBreak> {
        let last_sequence = self.last_sequence();
        // Reject entries newer than `head` on earlier pages, because those pages were read before `head`.
        if head.sequence < self.before_page {
            return Err(mismatch(
                head.sequence + 1,
                "the cluster never wrote this entry",
            ));
        }
        match head.sequence.cmp(&last_sequence) {
            // Keep reading, because entries were appended after `head` was read.
            Ordering::Less => Ok(false),
            Ordering::Equal => {
                if self.hash() == head.hash {
                    // If the page was full, read another: the database could hold forged entries after `head`.
                    return Ok(!page_was_full);
                }
                Err(mismatch(
                    last_sequence,
                    "the entry's hash differs from the cluster's: this entry or an earlier one was rewritten \
                     along with all later hashes",
                ))
            }
            Ordering::Greater if page_was_full => Ok(false),
            Ordering::Greater => {
                let missing = format!("entries from here through {} are missing", head.sequence);
                Err(mismatch(last_sequence + 1, missing))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn valid_chain(length: u64) -> Vec<AuditEntry> {
        let mut chain: Vec<AuditEntry> = Vec::new();
        for sequence in 1..=length {
            let previous = chain.last().map(|last| last.hash.clone());
            chain.push(with_hash(AuditEntry {
                sequence,
                at_us: 1_000 * sequence,
                actor: "user:ana".to_owned(),
                action: "run.submit".to_owned(),
                subject: format!("run-{sequence}"),
                detail: "tenant=nlp".to_owned(),
                previous: previous.unwrap_or_default(),
                hash: String::new(),
            }));
        }
        chain
    }

    fn with_hash(mut entry: AuditEntry) -> AuditEntry {
        entry.hash = entry.expected_hash();
        entry
    }

    fn head(chain: &[AuditEntry]) -> AuditHead {
        AuditHead {
            sequence: chain.last().map_or(0, |last| last.sequence),
            hash: chain.last().map_or(String::new(), |last| last.hash.clone()),
            in_parts: false,
        }
    }

    /// Verifies `stored` in pages, as the server would return them.
    fn verify_paged(
        stored: &[AuditEntry],
        head: &AuditHead,
        page: usize,
    ) -> Result<u64, ChainBreak> {
        let mut chain = ChainVerifier::default();
        loop {
            let remaining = stored
                .iter()
                .filter(|entry| chain.cursor() == 0 || entry.sequence > chain.cursor());
            let entries: Vec<AuditEntry> = remaining.take(page).cloned().collect();
            let is_full = entries.len() == page;
            chain.verify_page(entries)?;
            if chain.is_complete(head, is_full)? {
                return Ok(chain.last_sequence());
            }
        }
    }

    #[test]
    fn untampered_audit_log_verifies_with_any_page_size() {
        for length in [0, 1, 2, 9, 10] {
            let chain = valid_chain(length);
            for page in 2..12 {
                assert_eq!(
                    verify_paged(&chain, &head(&chain), page),
                    Ok(length),
                    "{length} by {page}"
                );
            }
        }
    }

    #[test]
    fn reports_first_tampered_entry_with_any_page_size() {
        type Tampering = fn(&mut Vec<AuditEntry>);
        let tamperings: &[(u64, &str, Tampering)] = &[
            (5, "changed", |stored| {
                stored[4].actor = "user:eve".to_owned()
            }),
            (5, "changed", |stored| stored[4].at_us += 1),
            (5, "changed", |stored| stored[4].detail.clear()),
            (5, "missing", |stored| drop(stored.remove(4))),
            (5, "through 7 are missing", |stored| {
                drop(stored.drain(4..7))
            }),
            (1, "missing", |stored| drop(stored.remove(0))),
            (8, "through 10 are missing", |stored| stored.truncate(7)),
            (5, "duplicate sequence", |stored| {
                let forged = AuditEntry {
                    actor: "user:eve".to_owned(),
                    ..stored[4].clone()
                };
                stored.insert(5, with_hash(forged));
            }),
            (6, "does not match entry 5", |stored| {
                stored[4].actor = "user:eve".to_owned();
                stored[4] = with_hash(stored[4].clone());
            }),
            (1, "references a previous entry", |stored| {
                stored[0].previous = "ab".to_owned();
                stored[0] = with_hash(stored[0].clone());
            }),
            (0, "not a valid sequence", |stored| {
                let forged = AuditEntry {
                    sequence: 0,
                    ..stored[0].clone()
                };
                stored.insert(0, with_hash(forged));
            }),
            (11, "never wrote", |stored| {
                let forged = AuditEntry {
                    sequence: 11,
                    previous: stored[9].hash.clone(),
                    ..stored[9].clone()
                };
                stored.push(with_hash(forged));
            }),
            (10, "rewritten", |stored| {
                stored[4].actor = "user:eve".to_owned();
                for at in 4..10 {
                    stored[at].previous = stored[at - 1].hash.clone();
                    stored[at] = with_hash(stored[at].clone());
                }
            }),
        ];
        let chain = valid_chain(10);
        for (number, (sequence, reason, tamper)) in tamperings.iter().enumerate() {
            let mut stored = chain.clone();
            tamper(&mut stored);
            for page in 2..14 {
                let found = verify_paged(&stored, &head(&chain), page)
                    .expect_err("tampering should be detected");
                assert_eq!(
                    found.sequence, *sequence,
                    "tampering {number} by {page}: {found:?}"
                );
                assert!(
                    found.why.contains(reason),
                    "tampering {number} by {page}: {found:?}"
                );
            }
        }
    }

    #[test]
    fn tolerates_entries_appended_during_verification() {
        let stored = valid_chain(6);
        let mut chain = ChainVerifier::default();
        chain
            .verify_page(stored.clone())
            .expect("page should verify");
        // The head was read when the log had only four entries.
        assert_eq!(chain.is_complete(&head(&stored[..4]), false), Ok(false));
        chain
            .verify_page(stored[5..].to_vec())
            .expect("page should verify");
        assert_eq!(chain.is_complete(&head(&stored), false), Ok(true));
    }
}
