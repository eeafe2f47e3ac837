//! Copies a container's output into the attempt's log, each byte once, also over restarts of the agent.
//!
//! The engine gives the same bytes in the same order every time it is asked from the start. So the log file itself
//! is the cursor: what it holds beyond the length it had when the container was created (a label of the container
//! says it), without the platform's own words, has been copied, and that many bytes are skipped. A timestamp would
//! not do: the pieces of a long line share one, and two streams may write theirs out of order. Where the engine has dropped
//! the oldest lines since, for it keeps no more than it was told to, the last piece that was copied is looked for instead.

use crate::daemon::client::{ContainerInfo, Daemon};
use crate::daemon::errors::DAEMON_REQUEST;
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
    #[error("the Docker log stream failed: {0}")]
    Daemon(#[from] Error),
    #[error("cannot append to the log: {0}")]
    File(#[from] io::Error),
}

/// When the engine's first line was written, beside the log: another one later says that it has dropped some.
const FIRST_TIMESTAMP_FILE: &str = "log.first";
/// Which piece was copied last, beside the log.
const POSITION_FILE: &str = "log.last";
const ROTATION_NOTICE: &str =
    "log lines may be missing here: Docker rotated them while the agent was down";
/// `2026-12-21T21:22:31.000000000Z`, with which the engine begins each piece.
const TIMESTAMP_BYTES: usize = 30;
/// Written at once. A piece has 16 KiB at most.
const MAX_BATCH_CHUNKS: usize = 4096;
/// How long a reader may wait for a line for the sake of those behind it.
const BATCH_DELAY: Duration = Duration::from_millis(50);

/// Copies up to what there is now, or with `follow` until the container ends.
pub(crate) async fn copy(
    daemon: &Daemon,
    container: &ContainerInfo,
    path: &Path,
    follow: bool,
) -> Result<(), CopyError> {
    let copied_bytes = logs::output_bytes(path)?.saturating_sub(container.log_base);
    let mut file = OpenOptions::new()
        .create(true)
        .append(true)
        .open(path)
        .await?;
    let mut copier = LogCopier {
        log: path,
        copied_bytes,
        resume: None,
        last: LogPosition::default(),
    };
    let position_file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(path.with_file_name(POSITION_FILE))?;
    let _crash_point = around(DAEMON_REQUEST, "tell the log");
    let options = LogsOptionsBuilder::default()
        .stdout(true)
        .stderr(true)
        .timestamps(true)
        .follow(follow)
        .build();
    let output = daemon.client().logs(&container.id, Some(options));
    let mut output = std::pin::pin!(output.fuse());
    while let Some(chunks) = next_batch(&mut output).await {
        let (chunks, stream_error) = split_at_error(chunks);
        let new_bytes = copier.new_bytes(&chunks)?;
        if !new_bytes.is_empty() {
            file.write_all(&new_bytes).await?;
            // Followers read the file: what the workload said must not wait in a buffer.
            file.flush().await?;
            // An agent that dies before this copies the block twice, and never loses one.
            position_file.write_all_at(copier.last.to_string().as_bytes(), 0)?;
        }
        if let Some(error) = stream_error {
            return Err(error.into());
        }
    }
    Ok(())
}

/// Copies what following may have missed of a container that has ended. That is seldom anything, and the engine takes long
/// to tell a long log again: it is asked for the last line first.
pub(crate) async fn copy_remaining(
    daemon: &Daemon,
    container: &ContainerInfo,
    path: &Path,
) -> Result<(), CopyError> {
    let options = LogsOptionsBuilder::default()
        .stdout(true)
        .stderr(true)
        .timestamps(true)
        .tail("1")
        .build();
    let output = daemon.client().logs(&container.id, Some(options));
    let mut output = std::pin::pin!(output);
    let mut is_copied = true;
    while let Some(chunk) = output.next().await {
        let timestamp = split_timestamp(&chunk?.into_bytes())
            .0
            .parse::<Timestamp>()
            .ok();
        is_copied = timestamp.is_some()
            && timestamp == LogPosition::read(path).map(|(timestamp, _)| timestamp);
    }
    if is_copied {
        return Ok(());
    }
    copy(daemon, container, path, false).await
}

/// The next piece, with all that come soon after it. The engine sends each line by itself.
async fn next_batch<T>(output: &mut (impl Stream<Item = T> + Unpin)) -> Option<Vec<T>> {
    let mut chunks = vec![output.next().await?];
    let until = Instant::now() + BATCH_DELAY;
    while chunks.len() < MAX_BATCH_CHUNKS
        && let Ok(Some(chunk)) = timeout_at(until, output.next()).await
    {
        chunks.push(chunk);
    }
    Some(chunks)
}

/// What came whole, and why nothing came after it.
fn split_at_error(chunks: Vec<Result<LogOutput, Error>>) -> (Vec<LogOutput>, Option<Error>) {
    let mut received = Vec::with_capacity(chunks.len());
    for chunk in chunks {
        match chunk {
            Ok(chunk) => received.push(chunk),
            Err(error) => return (received, Some(error)),
        }
    }
    (received, None)
}

/// A container's output on its way into the log of its attempt.
struct LogCopier<'a> {
    log: &'a Path,
    /// How much of it was there before.
    copied_bytes: u64,
    resume: Option<ResumePoint>,
    last: LogPosition,
}

impl LogCopier<'_> {
    /// All that is new in these pieces, to be written at once: a program may write a million short lines, and a write for
    /// each would take longer than it did.
    fn new_bytes(&mut self, chunks: &[LogOutput]) -> io::Result<Vec<u8>> {
        let mut new_bytes = Vec::new();
        for chunk in chunks {
            let message = match chunk {
                LogOutput::StdOut { message }
                | LogOutput::StdErr { message }
                | LogOutput::Console { message } => message,
                LogOutput::StdIn { .. } => continue,
            };
            let (timestamp, content) = split_timestamp(message);
            self.last.advance(timestamp, content.len());
            let resume = match &mut self.resume {
                Some(resume) => resume,
                None => {
                    let resume =
                        ResumePoint::find(self.log, self.copied_bytes, &self.last.timestamp)?;
                    self.resume.insert(resume)
                }
            };
            new_bytes.extend_from_slice(resume.rest(&self.last.timestamp, content));
        }
        Ok(new_bytes)
    }
}

/// The last piece that the engine told.
#[derive(Debug, Default)]
struct LogPosition {
    timestamp: String,
    /// How much came with this date, for all pieces of a line have the same.
    bytes: u64,
}

impl LogPosition {
    /// What an agent wrote down that copied to this log.
    fn read(log: &Path) -> Option<(Timestamp, u64)> {
        let stored = fs::read_to_string(log.with_file_name(POSITION_FILE)).ok()?;
        let (timestamp, bytes) = stored.split_once(' ')?;
        Some((timestamp.parse().ok()?, bytes.parse().ok()?))
    }

    fn advance(&mut self, timestamp: &str, bytes: usize) {
        if !timestamp.is_empty() && timestamp != self.timestamp {
            timestamp.clone_into(&mut self.timestamp);
            self.bytes = 0;
        }
        self.bytes += bytes as u64;
    }
}

impl fmt::Display for LogPosition {
    /// Always as long, so that each takes the place of the one before.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{:TIMESTAMP_BYTES$} {:020}",
            self.timestamp, self.bytes
        )
    }
}

/// What of the engine's log is in ours.
#[derive(Debug, PartialEq)]
enum ResumePoint {
    /// So many bytes from its start.
    Bytes(u64),
    /// All up to a piece, of whose date there are still so many bytes to come: its start is gone.
    Until {
        timestamp: Timestamp,
        bytes: u64,
        is_found: bool,
    },
}

impl ResumePoint {
    /// `first` is the date of the engine's oldest line now.
    fn find(log: &Path, copied_bytes: u64, first: &str) -> io::Result<Self> {
        match fs::read_to_string(log.with_file_name(FIRST_TIMESTAMP_FILE)) {
            Ok(stored) if stored != first => {
                let (timestamp, bytes) = match LogPosition::read(log) {
                    Some(last) => last,
                    // Copied by an agent that did not write it down: what had been said by then.
                    None => {
                        let written = Timestamp::try_from(fs::metadata(log)?.modified()?);
                        (written.map_err(io::Error::other)?, 0)
                    }
                };
                if first
                    .parse()
                    .is_ok_and(|first: Timestamp| first > timestamp)
                {
                    logs::append_notice(log, ROTATION_NOTICE)?;
                }
                Ok(Self::Until {
                    timestamp,
                    bytes,
                    is_found: false,
                })
            }
            Ok(_) => Ok(Self::Bytes(copied_bytes)),
            Err(_) => {
                let folder = log.parent().unwrap_or(Path::new("."));
                replace(folder, FIRST_TIMESTAMP_FILE, first.as_bytes())?;
                Ok(Self::Bytes(copied_bytes))
            }
        }
    }

    /// What of a piece is not in ours yet.
    fn rest<'a>(&mut self, timestamp: &str, chunk: &'a [u8]) -> &'a [u8] {
        let left = match self {
            Self::Bytes(bytes) => bytes,
            Self::Until {
                timestamp: last,
                bytes,
                is_found,
            } => match timestamp.parse::<Timestamp>() {
                Ok(at) if at == *last => {
                    *is_found = true;
                    bytes
                }
                Ok(at) if at < *last && !*is_found => return &[],
                // Whatever follows that piece is new, also with an earlier date.
                _ => {
                    *self = Self::Bytes(0);
                    return chunk;
                }
            },
        };
        let skipped = usize::try_from(*left).map_or(chunk.len(), |left| left.min(chunk.len()));
        *left -= skipped as u64;
        &chunk[skipped..]
    }
}

/// A piece with the date that the engine gave it; the later pieces of a long line may have none.
fn split_timestamp(message: &[u8]) -> (&str, &[u8]) {
    let timestamp = message
        .get(..TIMESTAMP_BYTES)
        .and_then(|timestamp| str::from_utf8(timestamp).ok());
    let is_timestamp =
        |timestamp: &&str| timestamp.ends_with('Z') && timestamp.parse::<Timestamp>().is_ok();
    match timestamp.filter(is_timestamp) {
        Some(timestamp) if message.get(TIMESTAMP_BYTES) == Some(&b' ') => {
            (timestamp, &message[TIMESTAMP_BYTES + 1..])
        }
        _ => ("", message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EARLY: &str = "2026-12-21T21:22:31.000000001Z";

    #[tokio::test]
    async fn batches_lines_that_arrive_separately() {
        // None is there when the one before it has come.
        let later = |line: u32| async move {
            tokio::task::yield_now().await;
            line
        };
        let mut output = Box::pin(futures::stream::iter(0..3).then(later)).fuse();
        let first_batch = next_batch(&mut output).await;
        assert_eq!(first_batch, Some((0..3).collect()));
        assert_eq!(next_batch(&mut output).await, None);
        // Nobody waits for a line that may never come.
        let silent = futures::stream::iter([1]).chain(futures::stream::pending());
        assert_eq!(next_batch(&mut silent.fuse()).await, Some(vec![1]));
    }

    #[test]
    fn batched_chunks_are_written_together() {
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("log");
        let mut copier = LogCopier {
            log: &log,
            copied_bytes: 4,
            resume: None,
            last: LogPosition::default(),
        };
        let chunks = ["one\n", "two\n", "three"].map(|content| LogOutput::StdOut {
            message: format!("{EARLY} {content}").into(),
        });
        assert_eq!(copier.new_bytes(&chunks).unwrap(), b"two\nthree");
        assert_eq!(copier.last.to_string(), format!("{EARLY} {:020}", 13));
    }

    #[test]
    fn resumes_within_partially_copied_chunk() {
        let mut resume = ResumePoint::Bytes(7);
        assert_eq!(resume.rest(EARLY, b"first"), b"");
        assert_eq!(resume.rest(EARLY, b"second"), b"cond");
        assert_eq!(resume.rest(EARLY, b"third"), b"third");
    }

    #[test]
    fn resumes_after_last_copied_chunk_when_log_is_rotated() {
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("log");
        fs::write(&log, "copied").unwrap();
        assert_eq!(
            ResumePoint::find(&log, 6, EARLY).unwrap(),
            ResumePoint::Bytes(6)
        );
        assert_eq!(
            ResumePoint::find(&log, 6, EARLY).unwrap(),
            ResumePoint::Bytes(6)
        );
        let [second, third, fourth] =
            [2, 3, 4].map(|second| format!("2026-12-21T21:22:3{second}.000000000Z"));
        let mut last = LogPosition::default();
        last.advance(&second, 6);
        last.advance(&third, 3);
        last.advance("", 3);
        fs::write(log.with_file_name(POSITION_FILE), last.to_string()).unwrap();

        let mut resume = ResumePoint::find(&log, 6, &second).unwrap();
        assert_eq!(resume.rest(&second, b"earlier"), b"");
        assert_eq!(resume.rest(&third, b"cop"), b"");
        assert_eq!(resume.rest(&third, b"ied, and more"), b", and more");
        // All of it was said before our file was written, and nothing of it is there: the agent was behind.
        assert_eq!(resume.rest(&second, b"other stream"), b"other stream");
        assert_eq!(resume.rest(&fourth, b"new"), b"new");
        assert_eq!(fs::read_to_string(&log).unwrap(), "copied");
        // All that is left is newer than what was copied.
        let mut resume = ResumePoint::find(&log, 6, &fourth).unwrap();
        assert_eq!(resume.rest(&fourth, b"new"), b"new");
        assert!(
            fs::read_to_string(&log)
                .unwrap()
                .contains("may be missing here")
        );
    }

    #[test]
    fn splits_timestamp_from_workload_output() {
        let message = format!("{EARLY} {EARLY} step 1\n");
        let content = format!("{EARLY} step 1\n");
        assert_eq!(
            split_timestamp(message.as_bytes()),
            (EARLY, content.as_bytes())
        );
        for undated in [
            "",
            "step 1\n",
            "and this is the rest of quite a long line Z \n",
        ] {
            assert_eq!(
                split_timestamp(undated.as_bytes()),
                ("", undated.as_bytes())
            );
        }
    }
}
