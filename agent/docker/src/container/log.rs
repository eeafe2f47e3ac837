//! Copies a container's output to the attempt's log exactly once, even across agent restarts.
//!
//! The daemon replays the same bytes in the same order on every request, so the log file serves as the cursor. The
//! number of bytes to skip is its length, minus its length at container creation (stored in a label) and minus platform
//! notices. Timestamps would not work: the chunks of a long line share one, and stdout and stderr may be out of order.
//! If the daemon has rotated its log, copying resumes after the last copied chunk instead.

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

/// An error that interrupted copying. Copying can always be resumed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CopyError {
    #[error("the Docker log stream failed: {0}")]
    Daemon(#[from] Error),
    #[error("cannot append to the log: {0}")]
    File(#[from] io::Error),
}

/// File with the timestamp of the first line in Docker's log. If that timestamp changes, Docker has rotated the log.
const FIRST_TIMESTAMP_FILE: &str = "log.first";
/// File with the position of the last chunk copied from Docker's log to the attempt's log.
const POSITION_FILE: &str = "log.last";
const ROTATION_NOTICE: &str =
    "log lines may be missing here: Docker rotated its log files while the agent was down";
/// Length of the timestamp before each chunk, such as `2026-12-21T21:22:31.000000000Z`.
const TIMESTAMP_BYTES: usize = 30;
/// Maximum chunks per write. A chunk is at most 16 KiB.
const MAX_BATCH_CHUNKS: usize = 4096;
/// Maximum time that a line is delayed for batching.
const BATCH_DELAY: Duration = Duration::from_millis(50);

/// Copies the output so far or, with `follow`, until the container exits.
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
    let _crash_point = around(DAEMON_REQUEST, "read the log");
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
            // Flush, so that clients following the log see the new lines.
            file.flush().await?;
            // Save the position after the lines, so that a crash in between duplicates lines instead of losing them.
            position_file.write_all_at(copier.last.to_string().as_bytes(), 0)?;
        }
        if let Some(error) = stream_error {
            return Err(error.into());
        }
    }
    Ok(())
}

/// Copies any missed output of an exited container. Replaying a long log is slow, so checks the last line first.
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

/// Batches the chunks that arrive in quick succession. The daemon sends each line separately.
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

struct LogCopier<'a> {
    log: &'a Path,
    /// Bytes of the container's output that were already in the attempt's log.
    copied_bytes: u64,
    resume: Option<ResumePoint>,
    last: LogPosition,
}

impl LogCopier<'_> {
    /// Joins the bytes not yet copied into one buffer, because one write per line is too slow for verbose programs.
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

/// Position of the last chunk received from the daemon.
#[derive(Debug, Default)]
struct LogPosition {
    timestamp: String,
    /// Bytes received with this timestamp, which all chunks of a line share.
    bytes: u64,
}

impl LogPosition {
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
    /// Uses a fixed width, so that the file can be overwritten in place.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{:TIMESTAMP_BYTES$} {:020}",
            self.timestamp, self.bytes
        )
    }
}

/// The prefix of the daemon's log that has already been copied.
#[derive(Debug, PartialEq)]
enum ResumePoint {
    Bytes(u64),
    /// After rotation: everything before the timestamp, plus `bytes` bytes with that timestamp.
    Until {
        timestamp: Timestamp,
        bytes: u64,
        is_found: bool,
    },
}

impl ResumePoint {
    /// Finds the resume point. `first` is the timestamp of the daemon's oldest remaining line.
    fn find(log: &Path, copied_bytes: u64, first: &str) -> io::Result<Self> {
        match fs::read_to_string(log.with_file_name(FIRST_TIMESTAMP_FILE)) {
            Ok(stored) if stored != first => {
                let (timestamp, bytes) = match LogPosition::read(log) {
                    Some(last) => last,
                    // Older agents stored no position, so use the log's modification time.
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

    /// Returns the part of a chunk that has not been copied yet.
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
                // Everything after the last copied chunk is new, even with an earlier timestamp.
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

/// Splits the timestamp off a chunk. Later chunks of a long line may have none.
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
        // Yield before each line, so that the lines arrive one at a time.
        let later = |line: u32| async move {
            tokio::task::yield_now().await;
            line
        };
        let mut output = Box::pin(futures::stream::iter(0..3).then(later)).fuse();
        let first_batch = next_batch(&mut output).await;
        assert_eq!(first_batch, Some((0..3).collect()));
        assert_eq!(next_batch(&mut output).await, None);
        // The batch is returned even if the stream stays open without further output.
        let silent = futures::stream::iter([1]).chain(futures::stream::pending());
        assert_eq!(next_batch(&mut silent.fuse()).await, Some(vec![1]));
    }

    #[test]
    fn output_chunks_of_one_batch_are_written_to_log_together() {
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
    fn resumed_log_copy_skips_bytes_already_copied_even_within_a_chunk() {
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
        // The agent lagged behind: these lines predate the file's last write but were not copied.
        assert_eq!(resume.rest(&second, b"other stream"), b"other stream");
        assert_eq!(resume.rest(&fourth, b"new"), b"new");
        assert_eq!(fs::read_to_string(&log).unwrap(), "copied");
        // All remaining lines are newer than the last copied one.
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
