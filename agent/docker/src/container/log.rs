//! Copies a container's output into the attempt's log, each byte once, also over restarts of the agent.
//!
//! The engine gives the same bytes in the same order every time it is asked from the start. So the log file itself
//! is the cursor: what it holds beyond the length it had when the container was created (a label of the container
//! says it), without the platform's own words, has been copied, and that many bytes are skipped. A timestamp would
//! not do: the pieces of a long line share one, and two streams may write theirs out of order. Where the engine has dropped
//! the oldest lines since, for it keeps no more than it was told to, the last piece that was copied is looked for instead.

use crate::daemon::client::{Engine, Found};
use crate::daemon::errors::ENGINE;
use agent_host::crash_points::around;
use agent_host::disk::replace;
use agent_runtime::attempt::logs;
use bollard::container::LogOutput;
use bollard::errors::Error;
use bollard::query_parameters::LogsOptionsBuilder;
use futures::{Stream, StreamExt};
use jiff::Timestamp;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;
use std::{fmt, io};
use tokio::fs::OpenOptions;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, timeout_at};

/// Why copying broke off. It can always be taken up again.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CopyError {
    #[error("the engine's stream broke off: {0}")]
    Engine(#[from] Error),
    #[error("cannot append to the log: {0}")]
    File(#[from] io::Error),
}

/// When the engine's first line was written, beside the log: another one later says that it has dropped some.
const FIRST: &str = "log.first";
/// Which piece was copied last, beside the log.
const LAST: &str = "log.last";
const LOST: &str = "lines may be missing here: while no agent ran, the container engine had more to keep than it does";
/// `2026-12-21T21:22:31.000000000Z`, with which the engine begins each piece.
const DATE_BYTES: usize = 30;
/// Written at once. A piece has 16 KiB at most.
const MOST_PIECES: usize = 4096;
/// How long a reader may wait for a line for the sake of those behind it.
const GATHER_FOR: Duration = Duration::from_millis(50);

/// Copies up to what there is now, or with `follow` until the container ends.
pub(crate) async fn copy(
    engine: &Engine,
    container: &Found,
    path: &Path,
    follow: bool,
) -> Result<(), CopyError> {
    let copied_bytes = logs::said_bytes(path)?.saturating_sub(container.log_base);
    let mut file = OpenOptions::new()
        .create(true)
        .append(true)
        .open(path)
        .await?;
    let mut copying = Copying {
        log: path,
        copied_bytes,
        copied: None,
        last: Last::default(),
    };
    let note = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(path.with_file_name(LAST))?;
    let _place = around(ENGINE, "tell the log");
    let options = LogsOptionsBuilder::default()
        .stdout(true)
        .stderr(true)
        .timestamps(true)
        .follow(follow)
        .build();
    let output = engine.client().logs(&container.id, Some(options));
    let mut output = std::pin::pin!(output.fuse());
    while let Some(pieces) = gathered(&mut output).await {
        let (pieces, broken) = until_broken(pieces);
        let fresh = copying.fresh(&pieces)?;
        if !fresh.is_empty() {
            file.write_all(&fresh).await?;
            // Followers read the file: what the workload said must not wait in a buffer.
            file.flush().await?;
            // An agent that dies before this copies the block twice, and never loses one.
            note.write_all_at(copying.last.to_string().as_bytes(), 0)?;
        }
        if let Some(error) = broken {
            return Err(error.into());
        }
    }
    Ok(())
}

/// Copies what following may have missed of a container that has ended. That is seldom anything, and the engine takes long
/// to tell a long log again: it is asked for the last line first.
pub(crate) async fn complete(
    engine: &Engine,
    container: &Found,
    path: &Path,
) -> Result<(), CopyError> {
    let options = LogsOptionsBuilder::default()
        .stdout(true)
        .stderr(true)
        .timestamps(true)
        .tail("1")
        .build();
    let output = engine.client().logs(&container.id, Some(options));
    let mut output = std::pin::pin!(output);
    let mut is_copied = true;
    while let Some(piece) = output.next().await {
        let date = dated(&piece?.into_bytes()).0.parse::<Timestamp>().ok();
        is_copied = date.is_some() && date == Last::read(path).map(|(date, _)| date);
    }
    if is_copied {
        return Ok(());
    }
    copy(engine, container, path, false).await
}

/// The next piece, with all that come soon after it. The engine sends each line by itself.
async fn gathered<T>(output: &mut (impl Stream<Item = T> + Unpin)) -> Option<Vec<T>> {
    let mut pieces = vec![output.next().await?];
    let until = Instant::now() + GATHER_FOR;
    while pieces.len() < MOST_PIECES
        && let Ok(Some(piece)) = timeout_at(until, output.next()).await
    {
        pieces.push(piece);
    }
    Some(pieces)
}

/// What came whole, and why nothing came after it.
fn until_broken(pieces: Vec<Result<LogOutput, Error>>) -> (Vec<LogOutput>, Option<Error>) {
    let mut whole = Vec::with_capacity(pieces.len());
    for piece in pieces {
        match piece {
            Ok(piece) => whole.push(piece),
            Err(error) => return (whole, Some(error)),
        }
    }
    (whole, None)
}

/// A container's output on its way into the log of its attempt.
struct Copying<'a> {
    log: &'a Path,
    /// How much of it was there before.
    copied_bytes: u64,
    copied: Option<Copied>,
    last: Last,
}

impl Copying<'_> {
    /// All that is new in these pieces, to be written at once: a program may write a million short lines, and a write for
    /// each would take longer than it did.
    fn fresh(&mut self, pieces: &[LogOutput]) -> io::Result<Vec<u8>> {
        let mut fresh = Vec::new();
        for piece in pieces {
            let message = match piece {
                LogOutput::StdOut { message }
                | LogOutput::StdErr { message }
                | LogOutput::Console { message } => message,
                LogOutput::StdIn { .. } => continue,
            };
            let (date, said) = dated(message);
            self.last.see(date, said.len());
            let copied = match &mut self.copied {
                Some(copied) => copied,
                None => {
                    let copied = Copied::of(self.log, self.copied_bytes, &self.last.date)?;
                    self.copied.insert(copied)
                }
            };
            fresh.extend_from_slice(copied.rest(&self.last.date, said));
        }
        Ok(fresh)
    }
}

/// The last piece that the engine told.
#[derive(Debug, Default)]
struct Last {
    date: String,
    /// How much came with this date, for all pieces of a line have the same.
    bytes: u64,
}

impl Last {
    /// What an agent wrote down that copied to this log.
    fn read(log: &Path) -> Option<(Timestamp, u64)> {
        let known = fs::read_to_string(log.with_file_name(LAST)).ok()?;
        let (date, bytes) = known.split_once(' ')?;
        Some((date.parse().ok()?, bytes.parse().ok()?))
    }

    fn see(&mut self, date: &str, bytes: usize) {
        if !date.is_empty() && date != self.date {
            date.clone_into(&mut self.date);
            self.bytes = 0;
        }
        self.bytes += bytes as u64;
    }
}

impl fmt::Display for Last {
    /// Always as long, so that each takes the place of the one before.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:DATE_BYTES$} {:020}", self.date, self.bytes)
    }
}

/// What of the engine's log is in ours.
#[derive(Debug, PartialEq)]
enum Copied {
    /// So many bytes from its start.
    Bytes(u64),
    /// All up to a piece, of whose date there are still so many bytes to come: its start is gone.
    Until {
        date: Timestamp,
        bytes: u64,
        is_found: bool,
    },
}

impl Copied {
    /// `first` is the date of the engine's oldest line now.
    fn of(log: &Path, copied_bytes: u64, first: &str) -> io::Result<Self> {
        match fs::read_to_string(log.with_file_name(FIRST)) {
            Ok(known) if known != first => {
                let (date, bytes) = match Last::read(log) {
                    Some(last) => last,
                    // Copied by an agent that did not write it down: what had been said by then.
                    None => {
                        let written = Timestamp::try_from(fs::metadata(log)?.modified()?);
                        (written.map_err(io::Error::other)?, 0)
                    }
                };
                if first.parse().is_ok_and(|first: Timestamp| first > date) {
                    logs::note(log, LOST)?;
                }
                Ok(Self::Until {
                    date,
                    bytes,
                    is_found: false,
                })
            }
            Ok(_) => Ok(Self::Bytes(copied_bytes)),
            Err(_) => {
                let folder = log.parent().unwrap_or(Path::new("."));
                replace(folder, FIRST, first.as_bytes())?;
                Ok(Self::Bytes(copied_bytes))
            }
        }
    }

    /// What of a piece is not in ours yet.
    fn rest<'a>(&mut self, date: &str, piece: &'a [u8]) -> &'a [u8] {
        let left = match self {
            Self::Bytes(bytes) => bytes,
            Self::Until {
                date: last,
                bytes,
                is_found,
            } => match date.parse::<Timestamp>() {
                Ok(at) if at == *last => {
                    *is_found = true;
                    bytes
                }
                Ok(at) if at < *last && !*is_found => return &[],
                // Whatever follows that piece is new, also with an earlier date.
                _ => {
                    *self = Self::Bytes(0);
                    return piece;
                }
            },
        };
        let skipped = usize::try_from(*left).map_or(piece.len(), |left| left.min(piece.len()));
        *left -= skipped as u64;
        &piece[skipped..]
    }
}

/// A piece with the date that the engine gave it; the later pieces of a long line may have none.
fn dated(message: &[u8]) -> (&str, &[u8]) {
    let date = message
        .get(..DATE_BYTES)
        .and_then(|date| str::from_utf8(date).ok());
    let is_date = |date: &&str| date.ends_with('Z') && date.parse::<Timestamp>().is_ok();
    match date.filter(is_date) {
        Some(date) if message.get(DATE_BYTES) == Some(&b' ') => (date, &message[DATE_BYTES + 1..]),
        _ => ("", message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EARLY: &str = "2026-12-21T21:22:31.000000001Z";

    #[tokio::test]
    async fn lines_that_come_one_by_one_are_gathered() {
        // None is there when the one before it has come.
        let later = |line: u32| async move {
            tokio::task::yield_now().await;
            line
        };
        let mut output = Box::pin(futures::stream::iter(0..3).then(later)).fuse();
        let gathered_first = gathered(&mut output).await;
        assert_eq!(gathered_first, Some((0..3).collect()));
        assert_eq!(gathered(&mut output).await, None);
        // Nobody waits for a line that may never come.
        let silent = futures::stream::iter([1]).chain(futures::stream::pending());
        assert_eq!(gathered(&mut silent.fuse()).await, Some(vec![1]));
    }

    #[test]
    fn pieces_that_are_there_together_are_written_together() {
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("log");
        let mut copying = Copying {
            log: &log,
            copied_bytes: 4,
            copied: None,
            last: Last::default(),
        };
        let pieces = ["one\n", "two\n", "three"].map(|said| LogOutput::StdOut {
            message: format!("{EARLY} {said}").into(),
        });
        assert_eq!(copying.fresh(&pieces).unwrap(), b"two\nthree");
        assert_eq!(copying.last.to_string(), format!("{EARLY} {:020}", 13));
    }

    #[test]
    fn copying_goes_on_within_a_piece_that_was_torn() {
        let mut copied = Copied::Bytes(7);
        assert_eq!(copied.rest(EARLY, b"first"), b"");
        assert_eq!(copied.rest(EARLY, b"second"), b"cond");
        assert_eq!(copied.rest(EARLY, b"third"), b"third");
    }

    #[test]
    fn where_the_engine_has_dropped_its_first_lines_copying_goes_on_behind_the_last_copied() {
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("log");
        fs::write(&log, "copied").unwrap();
        assert_eq!(Copied::of(&log, 6, EARLY).unwrap(), Copied::Bytes(6));
        assert_eq!(Copied::of(&log, 6, EARLY).unwrap(), Copied::Bytes(6));
        let [second, third, fourth] =
            [2, 3, 4].map(|second| format!("2026-12-21T21:22:3{second}.000000000Z"));
        let mut last = Last::default();
        last.see(&second, 6);
        last.see(&third, 3);
        last.see("", 3);
        fs::write(log.with_file_name(LAST), last.to_string()).unwrap();

        let mut copied = Copied::of(&log, 6, &second).unwrap();
        assert_eq!(copied.rest(&second, b"earlier"), b"");
        assert_eq!(copied.rest(&third, b"cop"), b"");
        assert_eq!(copied.rest(&third, b"ied, and more"), b", and more");
        // All of it was said before our file was written, and nothing of it is there: the agent was behind.
        assert_eq!(copied.rest(&second, b"other stream"), b"other stream");
        assert_eq!(copied.rest(&fourth, b"new"), b"new");
        assert_eq!(fs::read_to_string(&log).unwrap(), "copied");
        // All that is left is newer than what was copied.
        let mut copied = Copied::of(&log, 6, &fourth).unwrap();
        assert_eq!(copied.rest(&fourth, b"new"), b"new");
        assert!(
            fs::read_to_string(&log)
                .unwrap()
                .contains("may be missing here")
        );
    }

    #[test]
    fn a_date_is_told_from_what_the_workload_says() {
        let message = format!("{EARLY} {EARLY} step 1\n");
        let said = format!("{EARLY} step 1\n");
        assert_eq!(dated(message.as_bytes()), (EARLY, said.as_bytes()));
        for undated in [
            "",
            "step 1\n",
            "and this is the rest of quite a long line Z \n",
        ] {
            assert_eq!(dated(undated.as_bytes()), ("", undated.as_bytes()));
        }
    }
}
