//! One attempt's journals on disk: what of them is still to be sent, and sending it.
//!
//! The format is `docs/reference/journal.md`. Nothing here trusts the workload: names outside the grammar
//! are left alone, a torn last line is not a record yet, and links lead nowhere.

use crate::checkpoints::SnapshotCache;
use crate::session::transfer::{Transfer, TransferError};
use agent_core::Key;
use agent_host::beneath;
use agent_journal::{
    Appended, Destination, Piece, SendError, Sender, Sifted, Skipped, checkpoint_files, files_of,
    is_writer, last_checkpoint_us, lost,
};
use agent_runtime::attempt::{Attempt, logs, uploads};
use cap_std::fs::Dir;
use futures::StreamExt as _;
use platform_spec::checkpoints::CheckpointFile;
use platform_spec::journal::sequence_of;
use rustix::io::Errno;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

/// Each is on the coordinator's disk before it is answered: a run may keep thousands of small ones.
const FILES_AT_ONCE: usize = 8;

/// Where sending one attempt's journals stands. Lost with the agent, rebuilt from the disk: the store
/// skips what it has.
#[derive(Debug, Default)]
pub(super) struct Progress {
    writers: BTreeMap<(String, String), Sender>,
    /// Loaded on first use.
    uploaded: Option<BTreeSet<String>>,
    /// Run and name of writers that the store never takes.
    refused: BTreeSet<(String, String)>,
    /// When all work was last saved, by what was read since it was last asked.
    checkpointed_us: Option<u64>,
}

impl Progress {
    /// When the workload last said that all its work is saved, once for each time that it did.
    pub(super) fn take_checkpoint(&mut self) -> Option<u64> {
        self.checkpointed_us.take()
    }

    /// Sends all that is there; the number of records sent. One writer's trouble does not hold up the
    /// others: it is told at the end. `ended` says that the attempt writes no more.
    pub(super) async fn drain(
        &mut self,
        attempt: &Attempt,
        ended: bool,
        transfer: &Transfer,
    ) -> Result<u64, TransferError> {
        let own = attempt.tracked_run();
        let mut sent = 0;
        let mut trouble = None;
        let Some(spool) = beneath::root(&attempt.spool())? else {
            return Ok(0);
        };
        for run in folders(&spool)? {
            if run != own && !is_nested(&run, &own) {
                continue;
            }
            let Some(run_folder) = beneath::folder(&spool, &run)? else {
                continue;
            };
            for writer in folders(&run_folder)? {
                if !is_writer(&writer) {
                    continue;
                }
                let call = Call {
                    attempt,
                    transfer,
                    run_folder: &run_folder,
                    run: &run,
                    writer: &writer,
                };
                match self.drain_writer(&call, ended).await {
                    Ok(records) => sent += records,
                    Err(TransferError::Disk(error))
                        if matches!(
                            error.kind(),
                            io::ErrorKind::FileTooLarge | io::ErrorKind::InvalidData
                        ) =>
                    {
                        self.refuse(&call, &error.to_string());
                    }
                    Err(TransferError::Refused(why)) => self.refuse(&call, &why),
                    Err(error @ (TransferError::Conflict { .. } | TransferError::Disk(_))) => {
                        trouble.get_or_insert(error);
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        trouble.map_or(Ok(sent), Err)
    }

    /// Nothing more of this writer is sent.
    fn refuse(&mut self, call: &Call<'_>, why: &str) {
        let (run, writer) = (call.run, call.writer);
        self.refused.insert((run.to_owned(), writer.to_owned()));
        let text = format!("nothing more of {run}/{writer} can be recorded: {why}");
        tell(call.attempt, 1, &text);
    }

    async fn drain_writer(&mut self, call: &Call<'_>, ended: bool) -> Result<u64, TransferError> {
        let name = (call.run.to_owned(), call.writer.to_owned());
        if self.refused.contains(&name) {
            return Ok(0);
        }
        let Some(folder) = beneath::folder(call.run_folder, call.writer)? else {
            return Ok(0);
        };
        let mut destination = GrpcDestination {
            call,
            uploaded: &mut self.uploaded,
            checkpointed_us: &mut self.checkpointed_us,
            records: 0,
        };
        let sender = self.writers.entry(name).or_default();
        match sender.drain(&folder, ended, &mut destination).await {
            Ok(()) => Ok(destination.records),
            Err(SendError::Conflict { why, watermark }) => {
                Err(TransferError::Conflict { why, watermark })
            }
            Err(SendError::Disk(error)) => Err(error.into()),
            Err(SendError::Destination(error)) => Err(error),
        }
    }
}

/// The tracking store, reached through the agent's connection to the coordinator.
struct GrpcDestination<'a> {
    call: &'a Call<'a>,
    uploaded: &'a mut Option<BTreeSet<String>>,
    checkpointed_us: &'a mut Option<u64>,
    records: u64,
}

impl Destination for GrpcDestination<'_> {
    type Error = TransferError;

    async fn upload_files(&mut self, batch: &mut Sifted) -> Result<(), TransferError> {
        // Preemption needs the time of the last checkpoint even while the store is down.
        *self.checkpointed_us = last_checkpoint_us(&batch.lines).max(*self.checkpointed_us);
        let attempt = self.call.attempt;
        let uploaded = self
            .uploaded
            .get_or_insert_with(|| uploads::list(attempt).map(|file| file.sha256).collect());
        self.call.send_files(batch, uploaded).await
    }

    async fn append(&mut self, batch: &mut Sifted) -> Result<Appended, SendError<TransferError>> {
        self.call.append(batch).await.map_err(|error| match error {
            TransferError::Conflict { why, watermark } => SendError::Conflict { why, watermark },
            error => SendError::Destination(error),
        })
    }

    fn finish(&mut self, folder: &Dir, piece: &Piece) -> io::Result<()> {
        self.records += piece.sifted.records;
        if let Some(first) = piece.sifted.skipped.first() {
            let Call { run, writer, .. } = self.call;
            let count = piece.sifted.skipped.len();
            let line = piece.line_number(folder, first)?;
            let mut text = format!(
                "line {line} of {run}/{writer}/{} was not recorded: {}",
                piece.name, first.why
            );
            if count > 1 {
                text.push_str(&format!(" (and {} more)", count - 1));
            }
            tell(self.call.attempt, count, &text);
        }
        Ok(())
    }
}

/// Whose lines are sent, and by which way.
struct Call<'a> {
    attempt: &'a Attempt,
    transfer: &'a Transfer,
    run_folder: &'a Dir,
    run: &'a str,
    writer: &'a str,
}

impl Call<'_> {
    async fn send(&self, lines: Vec<u8>) -> Result<Appended, TransferError> {
        self.transfer
            .append(
                self.attempt.key(),
                self.attempt.assignment.epoch,
                self.run.to_owned(),
                self.writer.to_owned(),
                lines,
            )
            .await
    }

    /// Sends the files to which these lines refer and that were not `uploaded` yet. A record of kind `lost` takes the place
    /// of each whose file the store never takes.
    async fn send_files(
        &self,
        sifted: &mut Sifted,
        uploaded: &mut BTreeSet<String>,
    ) -> Result<(), TransferError> {
        let lines = sifted.lines.split(|byte| *byte == b'\n');
        let files: BTreeSet<String> = lines.flat_map(files_of).collect();
        let fresh = files.difference(uploaded);
        let sends = fresh.map(|sha256| self.send_file(sha256.clone()));
        let sends: Vec<_> = sends.collect();
        let mut sends = futures::stream::iter(sends).buffer_unordered(FILES_AT_ONCE);
        let mut stored = Vec::new();
        while let Some((sha256, sent)) = sends.next().await {
            match sent {
                // Nobody writes into these again: bytes that do not have their hash never will.
                Err(TransferError::Refused(why) | TransferError::Changed(why)) => {
                    sifted.without(&sha256, &why);
                }
                sent => {
                    stored.push(CheckpointFile {
                        sha256: sha256.clone(),
                        size_bytes: sent?,
                        ..CheckpointFile::default()
                    });
                    uploaded.insert(sha256);
                }
            }
        }
        // Snapshots would fill the disk of a long run. They may go once a restarted agent would know that they are stored.
        let mut snapshots = checkpoint_files(&sifted.lines);
        snapshots.retain(|file| uploaded.contains(&file.sha256));
        stored.extend_from_slice(&snapshots);
        if uploads::add(self.attempt, &stored).is_ok()
            && let Ok(folder) = self.run_folder.open_dir("files")
        {
            SnapshotCache::new(self.attempt.agent_folder()).add(self.run, &folder, &snapshots);
            for file in snapshots {
                let _ = folder.remove_file(file.sha256);
            }
        }
        Ok(())
    }

    /// Returns its size.
    async fn send_file(&self, sha256: String) -> (String, Result<u64, TransferError>) {
        let sent = match beneath::open(self.run_folder, &format!("files/{sha256}")) {
            Ok(file) => {
                let size_bytes = file.metadata().map_or(0, |about| about.len());
                self.transfer
                    .put(sha256.clone(), file)
                    .await
                    .map(|()| size_bytes)
            }
            Err(error) if is_passing(&error) => Err(error.into()),
            // The store may have that blob from somebody else: to name it is no right to read it.
            Err(_) => Err(TransferError::Refused(
                "the run has no such file".to_owned(),
            )),
        };
        (sha256, sent)
    }

    /// Sends lines. Where the store, of another version perhaps, refuses what we think it answers, it
    /// is asked line by line, and a record stands for each that it never takes.
    async fn append(&self, sifted: &mut Sifted) -> Result<Appended, TransferError> {
        match self.send(sifted.lines.clone()).await {
            Err(TransferError::Refused(_)) if sifted.records > 0 => {}
            other => return other,
        }
        let mut all = Appended::default();
        let mut skipped = Vec::new();
        for (at, line) in sifted
            .lines
            .split_inclusive(|byte| *byte == b'\n')
            .enumerate()
        {
            let mut answer = self.send(line.to_vec()).await;
            if let Err(TransferError::Refused(why)) = &answer
                && let Some(sequence) = sequence_of(line)
            {
                let record = format!("{}\n", lost(sequence, sequence, why));
                skipped.push(Skipped {
                    line: sifted.origin(at),
                    sequence: Some(sequence),
                    why: why.clone(),
                });
                answer = self.send(record.into_bytes()).await;
            }
            let answer = answer?;
            all.watermark = all.watermark.max(answer.watermark);
            all.results.extend(answer.results);
        }
        sifted.skipped.extend(skipped);
        Ok(all)
    }
}

/// Says what cannot be recorded where the run's owner and the node's operator look: in the run's log and
/// in the agent's.
pub(super) fn tell(attempt: &Attempt, count: usize, text: &str) {
    tracing::warn!(run = %attempt.key(), "{text}");
    metrics::counter!("agent_relay_skipped_total").increment(count as u64);
    if let Err(error) = logs::note(&attempt.log(), text) {
        tracing::warn!(run = %attempt.key(), %error, "cannot say so in the run's log");
    }
}

/// Whether the machine lacks something for now, and the file may well be there.
fn is_passing(error: &io::Error) -> bool {
    let errno = error.raw_os_error().map(Errno::from_raw_os_error);
    matches!(
        errno,
        Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM | Errno::IO)
    )
}

/// Whether nothing was ever recorded.
pub(super) fn is_empty(attempt: &Attempt) -> bool {
    let runs = beneath::root(&attempt.spool()).and_then(|spool| match spool {
        Some(spool) => folders(&spool),
        None => Ok(Vec::new()),
    });
    runs.is_ok_and(|runs| runs.is_empty())
}

fn folders(of: &Dir) -> io::Result<Vec<String>> {
    let mut names: Vec<String> = of
        .entries()?
        .flatten()
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect();
    names.sort();
    Ok(names)
}

fn is_nested(run: &str, own: &str) -> bool {
    run.strip_prefix(own)
        .and_then(|rest| rest.strip_prefix('.'))
        .is_some_and(|rest| rest.len() == 8 && rest.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// The agent's own writer for a member.
pub(super) fn agent_writer(key: Key) -> String {
    format!("agent-{}-{}", key.attempt, key.member)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_the_grammar_are_sent() {
        assert!(is_nested("run-17.0a1b2c3d", "run-17"));
        assert!(!is_nested("run-171.0a1b2c3d", "run-17"));
        assert!(!is_nested("run-17.x", "run-17"));
    }
}
