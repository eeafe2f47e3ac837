//! Reads logs for those who ask: from an offset, and on as they grow.
//!
//! Chunks are at most 64 KiB and wait for the session to take them, so a slow reader costs no memory. A
//! log is bytes: half a line, terminal escapes and broken UTF-8 travel as they are.

use futures::StreamExt;
use inotify::{Inotify, WatchMask};
use platform_proto::agent as wire;
use rustix::fs::{FallocateFlags, FlockOperation, fallocate, flock};
use std::collections::HashMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

const CHUNK_BYTES: usize = 64 << 10;
/// Only where inotify has run out of watches is a log looked at this often.
const POLL: Duration = Duration::from_millis(500);
const CUTS: &str = "log.cuts";
/// How many bytes of a log are the platform's own words.
const NOTED: &str = "log.noted";
/// How often logs are held against their limits.
pub const LOOK_EVERY: Duration = Duration::from_secs(5);
/// What may be written in that time: 25 MiB a second are no words for anybody.
const BURST_BYTES: u64 = 128 << 20;
/// Length of a log when it was last looked at, where this agent has not: nobody knows how fast it grew.
const NEVER: u64 = u64::MAX;

/// How much of a log a node keeps.
#[derive(Debug, Clone, Copy)]
struct Limits {
    /// Of the whole.
    log_bytes: u64,
    /// Of what is written between two looks.
    burst_bytes: u64,
}

/// Holds the logs of a node to their limits.
#[derive(Debug, Clone)]
pub struct Keeper {
    limits: Limits,
    /// How long each was when it was last looked at.
    lengths: Arc<Mutex<HashMap<PathBuf, u64>>>,
}

impl Keeper {
    /// One that leaves so much of each.
    pub fn new(log_bytes: u64) -> Self {
        Self {
            limits: Limits {
                log_bytes,
                burst_bytes: BURST_BYTES,
            },
            lengths: Arc::default(),
        }
    }

    /// To be called each [`LOOK_EVERY`] with the folders of all attempts that live. Blocks for the disk.
    pub fn look(&self, folders: Vec<PathBuf>) {
        let mut lengths = self.lengths.lock().unwrap_or_else(PoisonError::into_inner);
        let before = std::mem::take(&mut *lengths);
        for folder in folders {
            let looked_at = before.get(&folder).copied().unwrap_or(NEVER);
            match enforce(&folder, looked_at, self.limits) {
                Ok(length) => {
                    lengths.insert(folder, length);
                }
                Err(error) => {
                    tracing::warn!(folder = %folder.display(), %error, "cannot cut a log");
                }
            }
        }
    }
}

/// A part of a log that was dropped to keep within the limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Cut {
    /// First byte dropped.
    from: u64,
    /// First byte kept again.
    to: u64,
    /// It was written too fast, however short the log is.
    is_burst: bool,
}

impl Cut {
    fn length(self) -> u64 {
        self.to - self.from
    }

    /// The line a reader sees in place of what was dropped.
    fn marker(self) -> String {
        let why = match self.is_burst {
            true => "it was written faster than the node keeps up with",
            false => "it passed the node's cap",
        };
        let dropped = self.length();
        format!("\n[platform: {dropped} bytes of this log were dropped here, {why}]\n")
    }
}

/// The cuts of an attempt's log, in their order; most logs have none.
pub fn cuts(folder: &Path) -> Vec<Cut> {
    let kept = fs::read(folder.join(CUTS)).ok();
    let cuts = kept.and_then(|kept| serde_json::from_slice(&kept).ok());
    cuts.unwrap_or_default()
}

/// What is to be dropped of a log that was `looked_at` when it was last looked at and is `length` now: of either the
/// first and the last half of what may stay do. A quarter of slack, so that a steady writer is not cut at every look.
fn due(cuts: &[Cut], looked_at: u64, length: u64, limits: Limits) -> Option<Cut> {
    let is_past = |bytes: u64, limit: u64| bytes > limit + limit / 4;
    if is_past(length.saturating_sub(looked_at), limits.burst_bytes) {
        let half = limits.burst_bytes / 2;
        return Some(Cut {
            from: looked_at + half,
            to: length - half,
            is_burst: true,
        });
    }
    // A workload may cut its log short itself.
    let kept = length.saturating_sub(cuts.iter().map(|cut| cut.length()).sum());
    let half = limits.log_bytes / 2;
    is_past(kept, limits.log_bytes).then(|| Cut {
        from: offset_after(cuts, half),
        to: offset_after(cuts, kept - half),
        is_burst: false,
    })
}

/// Where a log stands after so many bytes that are still there.
fn offset_after(cuts: &[Cut], kept: u64) -> u64 {
    cuts.iter().fold(kept, |offset, cut| {
        if offset <= cut.from {
            offset
        } else {
            offset + cut.length()
        }
    })
}

/// Keeps a log within its limits by giving back the disk of what is dropped, and answers its length, for the next look.
/// Offsets stay true, because the file keeps its length.
fn enforce(folder: &Path, looked_at: u64, limits: Limits) -> io::Result<u64> {
    let log = folder.join("log");
    let about = match fs::metadata(&log) {
        Ok(about) => about,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        Err(error) => return Err(error),
    };
    let length = about.len();
    let mut cuts = cuts(folder);
    let new = due(&cuts, looked_at, length, limits);
    if let Some(cut) = new {
        cuts.retain(|earlier| earlier.to <= cut.from || earlier.from >= cut.to);
        cuts.push(cut);
        cuts.sort_unstable_by_key(|cut| cut.from);
        // The record first: a reader must not take the hole for zeros that the workload wrote.
        agent_host::disk::replace(folder, CUTS, &serde_json::to_vec(&cuts)?)?;
    }
    // An agent before this one may have died with the record written and the disk not given back.
    let dropped = match looked_at {
        NEVER => cuts.as_slice(),
        _ => new.as_slice(),
    };
    if !dropped.is_empty() {
        let file = OpenOptions::new().write(true).open(log)?;
        let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        for cut in dropped {
            fallocate(&file, hole, cut.from, cut.length())?;
        }
        // Its time stays that of the workload's last words.
        file.set_modified(about.modified()?)?;
    }
    Ok(length)
}

/// How much of a log others wrote than [`note`]; 0 where there is none.
pub fn said_bytes(log: &Path) -> io::Result<u64> {
    let file = match File::open(log) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        opened => opened?,
    };
    flock(&file, FlockOperation::LockShared)?;
    Ok(file.metadata()?.len().saturating_sub(noted_bytes(log)))
}

fn noted_bytes(log: &Path) -> u64 {
    let noted = fs::read_to_string(log.with_file_name(NOTED)).ok();
    noted.and_then(|noted| noted.parse().ok()).unwrap_or(0)
}

/// The last of a log, at most so many bytes.
pub fn tail(log: &Path, most_bytes: u16) -> io::Result<Vec<u8>> {
    let file = File::open(log)?;
    let start = file.metadata()?.len().saturating_sub(most_bytes.into());
    let mut content = vec![0; most_bytes.into()];
    let read = file.read_at(&mut content, start)?;
    content.truncate(read);
    Ok(content)
}

/// Adds a line of the platform's own to a log, on a line of its own.
pub fn note(log: &Path, text: &str) -> io::Result<()> {
    use std::io::Write;
    let mut file = OpenOptions::new()
        .create(true)
        .append(true)
        .read(true)
        .open(log)?;
    flock(&file, FlockOperation::LockExclusive)?;
    let about = file.metadata()?;
    let length = about.len();
    let mut last = [b'\n'];
    if length > 0 {
        file.read_exact_at(&mut last, length - 1)?;
    }
    let before = if last == *b"\n" { "" } else { "\n" };
    let line = format!("{before}[platform: {text}]\n");
    // Counted first: whoever goes on copying a container's output leaves out as much as was copied, and would
    // rather copy a line twice than lose one.
    let noted = noted_bytes(log) + line.len() as u64;
    let folder = log.parent().unwrap_or(Path::new("."));
    agent_host::disk::replace(folder, NOTED, noted.to_string().as_bytes())?;
    // One write, so that it stays whole beside what the workload writes.
    file.write_all(line.as_bytes())?;
    // Its time stays that of the workload's last words.
    file.set_modified(about.modified()?)
}

/// Where a log goes on for who has seen so many bytes of it, and how many of a marker's are among those.
fn after_seen(cuts: &[Cut], seen: u64) -> (u64, usize) {
    // As if nothing had been dropped, until a cut says otherwise.
    let mut offset = seen;
    for cut in cuts {
        let Some(behind) = offset.checked_sub(cut.from) else {
            break;
        };
        let marker = cut.marker().len();
        match usize::try_from(behind) {
            Ok(behind) if behind < marker => return (cut.from, behind),
            _ => offset = cut.to + behind - marker as u64,
        }
    }
    (offset, 0)
}

/// One piece of a log as a reader sees it, and the offset after it.
pub fn read_at(folder: &Path, file: &File, offset: u64) -> io::Result<(Vec<u8>, u64)> {
    let mut most = CHUNK_BYTES;
    // The first one that does not lie before.
    if let Some(cut) = cuts(folder).into_iter().find(|cut| offset < cut.to) {
        if cut.from <= offset {
            return Ok((cut.marker().into_bytes(), cut.to));
        }
        most = usize::try_from(cut.from - offset).unwrap_or(most).min(most);
    }
    let mut content = vec![0; most];
    let read = file.read_at(&mut content, offset)?;
    content.truncate(read);
    Ok((content, offset + read as u64))
}

/// Answers one log request until its end, from `offset` of what readers see, markers and all. `ended` says that the
/// workload writes no more.
pub async fn serve(
    request: u64,
    folder: PathBuf,
    mut offset: u64,
    follow: bool,
    ended: CancellationToken,
    out: mpsc::Sender<wire::AgentMessage>,
) {
    let chunk = |offset, content, end, error: String| {
        let message = wire::AgentMessage {
            message: Some(wire::agent_message::Message::LogChunk(wire::LogChunk {
                request,
                offset,
                content,
                end,
                error,
                absent: false,
            })),
        };
        let out = out.clone();
        async move { out.send(message).await.is_ok() }
    };
    let (mut place, mut seen) = after_seen(&cuts(&folder), offset);
    // The folder is watched, because the log may not be there yet.
    let mut changes = if follow { watch(&folder) } else { None };
    loop {
        // Read after this look: what was written before the end is seen before we stop.
        let last = !follow || ended.is_cancelled();
        match File::open(folder.join("log")) {
            Ok(file) => loop {
                match read_at(&folder, &file, place) {
                    Ok((content, _)) if content.is_empty() => break,
                    Ok((mut content, next)) => {
                        content.drain(..std::mem::take(&mut seen).min(content.len()));
                        let length = content.len() as u64;
                        if !chunk(offset, content, false, String::new()).await {
                            return;
                        }
                        offset += length;
                        place = next;
                    }
                    Err(error) => {
                        let _ = chunk(offset, Vec::new(), true, error.to_string()).await;
                        return;
                    }
                }
            },
            // A run that wrote nothing yet has an empty log.
            Err(error) if error.kind() == io::ErrorKind::NotFound && folder.exists() => {}
            Err(error) => {
                let text = format!("the log is gone from this node: {error}");
                let _ = chunk(offset, Vec::new(), true, text).await;
                return;
            }
        }
        if last {
            let _ = chunk(offset, Vec::new(), true, String::new()).await;
            return;
        }
        let change = async {
            match &mut changes {
                Some(changes) => {
                    let _ = changes.next().await;
                }
                None => tokio::time::sleep(POLL).await,
            }
        };
        tokio::select! {
            () = change => {}
            () = ended.cancelled() => {}
            () = out.closed() => return,
        }
    }
}

fn watch(folder: &Path) -> Option<inotify::EventStream<[u8; 4096]>> {
    let inotify = Inotify::init().ok()?;
    inotify
        .watches()
        .add(
            folder,
            WatchMask::MODIFY | WatchMask::CREATE | WatchMask::DELETE_SELF,
        )
        .ok()?;
    inotify.into_event_stream([0; 4096]).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use std::os::unix::fs::MetadataExt;

    async fn collect(messages: &mut mpsc::Receiver<wire::AgentMessage>) -> (Vec<u8>, String) {
        let (mut all, mut begin) = (Vec::new(), None);
        while let Some(message) = messages.recv().await {
            let Some(wire::agent_message::Message::LogChunk(chunk)) = message.message else {
                continue;
            };
            assert!(chunk.content.len() <= CHUNK_BYTES);
            let before = *begin.get_or_insert(chunk.offset) + all.len() as u64;
            assert_eq!(chunk.offset, before, "the coordinator breaks off otherwise");
            all.extend_from_slice(&chunk.content);
            if chunk.end {
                return (all, chunk.error);
            }
        }
        panic!("the log ended without saying so");
    }

    #[tokio::test]
    async fn a_followed_log_without_a_newline_and_with_escapes_arrives_byte_for_byte() {
        let folder = tempfile::tempdir().unwrap();
        let (out, mut messages) = mpsc::channel(4);
        let ended = CancellationToken::new();
        let serving = tokio::spawn(serve(
            1,
            folder.path().to_owned(),
            0,
            true,
            ended.clone(),
            out,
        ));
        let piece = b"\x1b[2K\r\xff\xfe 50%".repeat(20_000);
        let mut file = File::create(folder.path().join("log")).unwrap();
        for _ in 0..3 {
            file.write_all(&piece).unwrap();
            tokio::task::yield_now().await;
        }
        let ender = tokio::spawn(async move { ended.cancel() });
        let (all, error) = collect(&mut messages).await;
        ender.await.unwrap();
        serving.await.unwrap();
        assert_eq!(error, "");
        assert_eq!(all, piece.repeat(3));
    }

    /// All that is left of a log, as whoever reads it from its beginning sees it.
    fn whole(folder: &Path) -> String {
        let log = File::open(folder.join("log")).unwrap();
        let (mut all, mut offset) = (Vec::new(), 0);
        loop {
            let (content, next) = read_at(folder, &log, offset).unwrap();
            if content.is_empty() {
                return String::from_utf8(all).unwrap();
            }
            all.extend(content);
            offset = next;
        }
    }

    #[test]
    fn a_log_past_its_limits_shows_where_it_was_cut() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        let limits = Limits {
            log_bytes: 400_000,
            burst_bytes: 100_000,
        };
        let mut log = File::create(folder.join("log")).unwrap();
        let mut write = |letter: u8, bytes: usize| log.write_all(&vec![letter; bytes]).unwrap();
        let markers = |text: &str| text.matches("[platform: ").count();
        let letters = |text: &str, letter| text.matches(letter).count();

        // Slack is no burst.
        write(b'a', 120_000);
        let looked_at = enforce(folder, 0, limits).unwrap();
        assert_eq!(whole(folder), "a".repeat(120_000));
        // A burst loses its middle, though the log is short.
        write(b'b', 900_000);
        let looked_at = enforce(folder, looked_at, limits).unwrap();
        let text = whole(folder);
        assert_eq!((looked_at, markers(&text)), (1_020_000, 1));
        assert!(text.contains("800000 bytes of this log were dropped here, it was written faster"));
        assert_eq!(letters(&text[..170_000], 'a'), 120_000);
        assert!(text.ends_with(&"b".repeat(50_000)) && !text.contains('\0'));
        // What a steady writer leaves is held to the cap, and the burst's hole is counted as what it is.
        let mut looked_at = looked_at;
        for _ in 0..10 {
            write(b'c', 100_000);
            looked_at = enforce(folder, looked_at, limits).unwrap();
        }
        let text = whole(folder);
        assert_eq!(
            markers(&text),
            2,
            "the burst lies before the cut, which grew"
        );
        assert!(text.contains("dropped here, it passed the node's cap"));
        assert!(text.starts_with(&"a".repeat(120_000)) && text.ends_with(&"c".repeat(200_000)));
        assert!(!text.contains('\0'));
        let on_disk = fs::metadata(folder.join("log")).unwrap().blocks() * 512;
        assert!(on_disk < looked_at / 2, "{on_disk} of {looked_at}");
        // The workload holds the file open, and may do with it what it likes.
        log.set_len(10).unwrap();
        assert_eq!(enforce(folder, looked_at, limits).unwrap(), 10);
    }

    #[test]
    fn a_cut_that_the_last_agent_only_wrote_down_gives_back_its_disk() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        let limits = Limits {
            log_bytes: 400_000,
            burst_bytes: 1 << 40,
        };
        let blocks = || fs::metadata(folder.join("log")).unwrap().blocks();
        fs::write(folder.join("log"), vec![b'a'; 1_000_000]).unwrap();
        enforce(folder, NEVER, limits).unwrap();
        let (text, held) = (whole(folder), blocks());
        fs::write(folder.join("log"), vec![b'a'; 1_000_000]).unwrap();
        assert!(blocks() > 2 * held);
        let written = || {
            fs::metadata(folder.join("log"))
                .unwrap()
                .modified()
                .unwrap()
        };
        let last = written();
        enforce(folder, NEVER, limits).unwrap();
        assert_eq!((whole(folder), blocks(), written()), (text, held, last));
    }

    #[tokio::test]
    async fn a_reader_who_comes_again_goes_on_where_they_were_also_behind_and_within_a_marker() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path();
        let letters: Vec<u8> = (b'a'..=b'z').cycle().take(1_000_000).collect();
        fs::write(path.join("log"), &letters).unwrap();
        let limits = Limits {
            log_bytes: 1 << 40,
            burst_bytes: 100_000,
        };
        enforce(path, 0, limits).unwrap();
        fs::write(path.join("log"), [letters.clone(), letters].concat()).unwrap();
        enforce(path, 1_000_000, limits).unwrap();
        let whole = whole(path).into_bytes();
        for seen in [0, 10, 50_000, 50_040, 50_200, 150_050, 150_200, whole.len()] {
            let (out, mut messages) = mpsc::channel(4);
            let (folder, ended) = (path.to_owned(), CancellationToken::new());
            tokio::spawn(serve(1, folder, seen as u64, false, ended, out));
            let (rest, error) = collect(&mut messages).await;
            assert!(error.is_empty() && rest == whole[seen..], "after {seen}");
        }
    }

    #[tokio::test]
    async fn a_log_that_is_gone_says_so() {
        let folder = tempfile::tempdir().unwrap();
        let (out, mut messages) = mpsc::channel(4);
        let gone = folder.path().join("gone");
        tokio::spawn(serve(1, gone, 0, true, CancellationToken::new(), out));
        let (_, error) = collect(&mut messages).await;
        assert!(error.contains("gone from this node"), "{error}");
    }
}
