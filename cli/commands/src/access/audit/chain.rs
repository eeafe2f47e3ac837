//! Verifies the hash chain of audit entries, page by page. Every hash is computed here, so the database need not be
//! trusted; the last one is compared with the hash in the replicated state. Pure.

use cli_views::audit::Misfit;
use platform_proto::http::{AuditEntry, AuditHead};
use std::cmp::Ordering;

/// As far as the chain was followed.
#[derive(Debug, Default)]
pub struct Chain {
    last: Option<AuditEntry>,
    /// How far it had been followed before the newest page.
    before_page: u64,
}

fn misfit(sequence: u64, why: impl Into<String>) -> Misfit {
    let why = why.into();
    Misfit { sequence, why }
}

impl Chain {
    /// Number of the last entry that fits; 0: none was read yet.
    pub fn reached(&self) -> u64 {
        self.last.as_ref().map_or(0, |last| last.sequence)
    }

    /// Its hash; empty before the first.
    pub fn hash(&self) -> &str {
        self.last.as_ref().map_or("", |last| &last.hash)
    }

    /// Behind which entry to read on: the last is asked for once more, or a second one with its number
    /// could hide between two pages.
    pub fn after(&self) -> u64 {
        self.reached().saturating_sub(1)
    }

    /// Follows the next page.
    pub fn follow(&mut self, page: Vec<AuditEntry>) -> Result<(), Misfit> {
        self.before_page = self.reached();
        let mut entries = page.into_iter();
        if let Some(last) = &self.last
            && entries.next().as_ref() != Some(last)
        {
            return Err(misfit(
                last.sequence,
                "it was changed while the chain was read",
            ));
        }
        for entry in entries {
            self.check(&entry)?;
            self.last = Some(entry);
        }
        Ok(())
    }

    fn check(&self, entry: &AuditEntry) -> Result<(), Misfit> {
        let (reached, next) = (self.reached(), self.reached() + 1);
        match entry.sequence.cmp(&next) {
            Ordering::Less if entry.sequence == 0 => {
                return Err(misfit(0, "no entry has this number"));
            }
            Ordering::Less => {
                return Err(misfit(entry.sequence, "there is a second one"));
            }
            Ordering::Greater if entry.sequence == next + 1 => {
                return Err(misfit(next, "it is missing"));
            }
            Ordering::Greater => {
                let missing = format!("it is missing, with all up to {}", entry.sequence - 1);
                return Err(misfit(next, missing));
            }
            Ordering::Equal => {}
        }
        if entry.expected_hash() != entry.hash {
            return Err(misfit(
                next,
                "it was changed: what it says has another hash than the one it carries",
            ));
        }
        if entry.previous != self.hash() {
            let why = if reached == 0 {
                "it names an entry before it, and there is none".to_owned()
            } else {
                format!("it follows another entry {reached} than the one that is there")
            };
            return Err(misfit(next, why));
        }
        Ok(())
    }

    /// Compares the end with what the cluster says that the books must have, as it was just before the
    /// newest page was read. True: all of it was followed, and is what the cluster made. False: read on.
    pub fn is_whole(&self, head: &AuditHead, page_was_full: bool) -> Result<bool, Misfit> {
        let reached = self.reached();
        // Entries of earlier pages were there before the cluster was asked: it must know of them.
        if head.sequence < self.before_page {
            return Err(misfit(head.sequence + 1, "the cluster never made it"));
        }
        match head.sequence.cmp(&reached) {
            // Some were made since it was asked.
            Ordering::Less => Ok(false),
            Ordering::Equal => {
                if self.hash() == head.hash {
                    // Behind a full page there may be one that nobody made.
                    return Ok(!page_was_full);
                }
                Err(misfit(
                    reached,
                    "the cluster made another one: this entry, and perhaps others before it, was \
                     written anew with all hashes behind it",
                ))
            }
            Ordering::Greater if page_was_full => Ok(false),
            Ordering::Greater => {
                let missing = format!("it is missing, with all up to {}", head.sequence);
                Err(misfit(reached + 1, missing))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Entries 1 to `length`, as a cluster makes them.
    fn made(length: u64) -> Vec<AuditEntry> {
        let mut chain: Vec<AuditEntry> = Vec::new();
        for sequence in 1..=length {
            let previous = chain.last().map(|last| last.hash.clone());
            chain.push(sealed(AuditEntry {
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

    fn sealed(mut entry: AuditEntry) -> AuditEntry {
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

    /// Reads books in pages, as the server gives them.
    fn read(books: &[AuditEntry], head: &AuditHead, page: usize) -> Result<u64, Misfit> {
        let mut chain = Chain::default();
        loop {
            let behind = books
                .iter()
                .filter(|entry| chain.after() == 0 || entry.sequence > chain.after());
            let entries: Vec<AuditEntry> = behind.take(page).cloned().collect();
            let is_full = entries.len() == page;
            chain.follow(entries)?;
            if chain.is_whole(head, is_full)? {
                return Ok(chain.reached());
            }
        }
    }

    #[test]
    fn a_chain_as_it_was_made_is_whole_in_pages_of_any_size() {
        for length in [0, 1, 2, 9, 10] {
            let chain = made(length);
            for page in 2..12 {
                assert_eq!(
                    read(&chain, &head(&chain), page),
                    Ok(length),
                    "{length} by {page}"
                );
            }
        }
    }

    #[test]
    fn the_first_entry_that_does_not_fit_is_named_wherever_pages_end() {
        type Tampering = fn(&mut Vec<AuditEntry>);
        let tamperings: &[(u64, &str, Tampering)] = &[
            (5, "changed", |books| books[4].actor = "user:eve".to_owned()),
            (5, "changed", |books| books[4].at_us += 1),
            (5, "changed", |books| books[4].detail.clear()),
            (5, "missing", |books| drop(books.remove(4))),
            (5, "with all up to 7", |books| drop(books.drain(4..7))),
            (1, "missing", |books| drop(books.remove(0))),
            (8, "with all up to 10", |books| books.truncate(7)),
            (5, "a second one", |books| {
                let slipped_in = AuditEntry {
                    actor: "user:eve".to_owned(),
                    ..books[4].clone()
                };
                books.insert(5, sealed(slipped_in));
            }),
            (6, "another entry 5", |books| {
                books[4].actor = "user:eve".to_owned();
                books[4] = sealed(books[4].clone());
            }),
            (1, "names an entry before it", |books| {
                books[0].previous = "ab".to_owned();
                books[0] = sealed(books[0].clone());
            }),
            (0, "no entry", |books| {
                let slipped_in = AuditEntry {
                    sequence: 0,
                    ..books[0].clone()
                };
                books.insert(0, sealed(slipped_in));
            }),
            (11, "never made it", |books| {
                let slipped_in = AuditEntry {
                    sequence: 11,
                    previous: books[9].hash.clone(),
                    ..books[9].clone()
                };
                books.push(sealed(slipped_in));
            }),
            (10, "written anew", |books| {
                books[4].actor = "user:eve".to_owned();
                for at in 4..10 {
                    books[at].previous = books[at - 1].hash.clone();
                    books[at] = sealed(books[at].clone());
                }
            }),
        ];
        let chain = made(10);
        for (number, (sequence, why, tamper)) in tamperings.iter().enumerate() {
            let mut books = chain.clone();
            tamper(&mut books);
            for page in 2..14 {
                let found = read(&books, &head(&chain), page).expect_err("it was seen");
                assert_eq!(
                    found.sequence, *sequence,
                    "tampering {number} by {page}: {found:?}"
                );
                assert!(
                    found.why.contains(why),
                    "tampering {number} by {page}: {found:?}"
                );
            }
        }
    }

    #[test]
    fn what_is_made_while_the_chain_is_read_breaks_nothing() {
        let books = made(6);
        let mut chain = Chain::default();
        chain.follow(books.clone()).expect("it fits");
        // The cluster was asked when it had made four.
        assert_eq!(chain.is_whole(&head(&books[..4]), false), Ok(false));
        chain.follow(books[5..].to_vec()).expect("it fits");
        assert_eq!(chain.is_whole(&head(&books), false), Ok(true));
    }
}
