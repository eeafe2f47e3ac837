//! `platform sync`: uploads tracking records that the SDK saved on disk (docs/reference/journal.md). The server skips
//! duplicates, so the command is safe to repeat, or to run while the SDK is uploading too.

use agent_journal::{
    Appended, Destination, Dir, JournalChunk, Record, RecordBatch, SendError, Sender, Writer,
    writers,
};
use clap::Args;
use cli_client::{Client, Global, Payload, config, escape, parse};
use cli_output::Printer;
use cli_output::failure::{Failure, Outcome, exit, on_path};
use indicatif::ProgressBar;
use platform_proto::http::{ErrorBody, JournalAnswer};
use platform_spec::journal::sequence_of;
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const EXAMPLES: &str = "\
A training run that could not reach its platform keeps its metrics, files and models under \
$PLATFORM_HOME/spool. `platform sync` sends them. Running it again creates no duplicates.";

/// Arguments of `platform sync`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Sync {
    /// Folder of offline tracking data to send [default: $PLATFORM_SPOOL, else $PLATFORM_HOME/spool]
    #[arg(long, value_name = "DIR")]
    pub spool: Option<PathBuf>,
    /// Send only this run's data
    #[arg(long, value_name = "RUN", value_parser = parse::run_id)]
    pub run: Option<String>,
    /// Show the pending data without sending it
    #[arg(long)]
    pub dry_run: bool,
}

/// Maximum retries when the server disagrees about how many of a journal's records it has already received.
const MAX_CONFLICTS: u32 = 5;

#[derive(Debug, Default, Serialize)]
struct SyncStats {
    records: u64,
    files: u64,
    refused: u64,
}

/// Returns the folder of offline tracking data: `--spool`, else `PLATFORM_SPOOL`, else `$PLATFORM_HOME/spool`.
fn spool_folder(flag: Option<PathBuf>) -> Result<PathBuf, Failure> {
    match flag.or_else(|| {
        std::env::var_os("PLATFORM_SPOOL")
            .filter(|value| !value.is_empty())
            .map(PathBuf::from)
    }) {
        Some(folder) => Ok(folder),
        None => Ok(config::home()?.join("spool")),
    }
}

/// Runs `platform sync`, which uploads the tracking data that the SDK recorded offline.
pub async fn run(global: &Global, printer: &Printer, args: Sync) -> Outcome {
    if let Some(folder) = args.spool.as_ref().filter(|folder| !folder.is_dir()) {
        printer.note(&format!(
            "warning: --spool {}: no such folder",
            folder.display()
        ));
    }
    let spool = spool_folder(args.spool)?;
    let client = match args.dry_run {
        true => None,
        false => Some(global.client()?),
    };
    send(client.as_ref(), printer, &spool, args.run.as_deref()).await
}

/// Uploads the offline tracking data of all runs, or of one. Without a client, only reports the unsent records.
async fn send(
    client: Option<&Client>,
    printer: &Printer,
    spool: &Path,
    only: Option<&str>,
) -> Outcome {
    let mut pending = writers(spool).map_err(|error| Failure::error(error.to_string()))?;
    pending.retain(|writer| only.is_none_or(|run| writer.run == run));
    let mut sent: BTreeMap<String, SyncStats> = BTreeMap::new();
    let total: u64 = pending.iter().map(Writer::unsent_bytes).sum();
    let Some(client) = client else {
        for writer in &pending {
            let unsent = writer.unsent().map_err(on_path("read", &writer.folder))?;
            sent.entry(writer.run.clone()).or_default().records += unsent;
        }
        return report(printer, &sent, spool, true);
    };
    let bar = printer.byte_bar(total, "sending");
    let mut fatal_error = None;
    for writer in &pending {
        let ended = writer.end_if_dead();
        let stats = sent.entry(writer.run.clone()).or_default();
        let mut destination = HttpDestination {
            client,
            printer,
            writer,
            sent: stats,
            bar: &bar,
        };
        match destination.deliver().await {
            Ok(()) => {}
            Err(failure) if is_permanent(&failure) => {
                // Continue with the other runs. This run's unsent records stay on disk.
                stats.refused += 1;
                printer.note(&format!("{}: {failure}", writer.run));
                continue;
            }
            Err(failure) => {
                fatal_error = Some(failure);
                break;
            }
        }
        if ended {
            writer.clear();
        }
    }
    bar.finish_and_clear();
    let refused: u64 = sent.values().map(|sent| sent.refused).sum();
    report(printer, &sent, spool, false)?;
    match fatal_error {
        Some(failure) if failure.exit == exit::UNAVAILABLE => {
            Err(failure.hint("nothing is lost: run `platform sync` again later"))
        }
        Some(failure) => Err(failure),
        None if refused > 0 => Ok(exit::ERROR),
        None => Ok(exit::DONE),
    }
}

/// Whether the records start a run that SDK 0.1 tracked outside the platform. Its author expected it to be private.
fn opens_formerly_private_run(run: &str, lines: &[u8]) -> bool {
    let first = lines
        .split(|byte| *byte == b'\n')
        .next()
        .unwrap_or_default();
    let record: serde_json::Value = serde_json::from_slice(first).unwrap_or_default();
    !run.starts_with("run-")
        && record["context"]["sdk"] == "0.1.0"
        && record["tags"]["platform.visibility"].is_null()
}

/// Whether repeating the request would fail in the same way.
fn is_permanent(failure: &Failure) -> bool {
    matches!(
        failure.body.code.as_str(),
        "invalid" | "not-found" | "refused" | "too-large" | "conflict" | "forbidden"
    )
}

fn report(
    printer: &Printer,
    sent: &BTreeMap<String, SyncStats>,
    spool: &Path,
    is_dry_run: bool,
) -> Outcome {
    printer.result(&sent, |_| {
        let lines: Vec<String> = sent
            .iter()
            .map(|(run, sent)| {
                if is_dry_run {
                    // A dry run cannot count the files to upload, because only the server knows which it lacks.
                    return format!("{run}: {} records to send\n", sent.records);
                }
                format!(
                    "{run}: {} records and {} files sent\n",
                    sent.records, sent.files
                )
            })
            .collect();
        if lines.is_empty() {
            format!("nothing to send in {}\n", spool.display())
        } else {
            lines.concat()
        }
    })?;
    Ok(exit::DONE)
}

/// The tracking store, reached through the HTTP API.
struct HttpDestination<'a> {
    client: &'a Client,
    printer: &'a Printer,
    writer: &'a Writer,
    sent: &'a mut SyncStats,
    bar: &'a ProgressBar,
}

impl HttpDestination<'_> {
    async fn deliver(&mut self) -> Result<(), Failure> {
        let path = &self.writer.folder;
        let Some(folder) = self.writer.open().map_err(on_path("read", path))? else {
            return Ok(());
        };
        let (mut sender, mut conflicts) = (Sender::default(), 0);
        loop {
            match sender.drain(&folder, false, self).await {
                Ok(()) => return Ok(()),
                Err(SendError::Conflict { .. }) if conflicts < MAX_CONFLICTS => conflicts += 1,
                Err(SendError::Conflict { reason, .. }) => {
                    return Err(Failure::from_server(ErrorBody {
                        code: "conflict".to_owned(),
                        message: reason,
                        ..ErrorBody::default()
                    }));
                }
                // Another process has already uploaded this journal and removed its folder.
                Err(SendError::Disk(_)) if !path.exists() => return Ok(()),
                Err(SendError::Disk(error)) => return Err(on_path("send", path)(error)),
                Err(SendError::Destination(failure)) => return Err(failure),
            }
        }
    }

    /// Uploads a file, unless the server already has it or the local copy no longer exists.
    async fn upload_file(&mut self, address: &str, path: &str) -> Result<(), Failure> {
        if self.client.has_blob(address).await? {
            return Ok(());
        }
        let Ok(file) = std::fs::File::open(self.writer.files().join(address)) else {
            self.note(&format!(
                "the locally saved copy of `{path}` no longer exists"
            ));
            return Ok(());
        };
        let size_bytes = file
            .metadata()
            .map_err(|error| {
                Failure::error(format!(
                    "failed to read the locally saved copy of {path}: {error}"
                ))
            })?
            .len();
        let bar = self.printer.byte_bar(size_bytes, "uploading");
        let progress_bar = bar.clone();
        let payload = Payload::File {
            file: Arc::new(file),
            size_bytes,
            progress: Arc::new(move |sent| progress_bar.set_position(sent)),
        };
        self.client.put_blob(self.printer, address, payload).await?;
        bar.finish_and_clear();
        self.sent.files += 1;
        Ok(())
    }

    fn note(&self, text: &str) {
        self.printer.note(&format!("{}: {text}", self.writer.run));
    }
}

impl Destination for HttpDestination<'_> {
    type Error = Failure;

    async fn upload_files(&mut self, batch: &mut RecordBatch) -> Result<(), Failure> {
        let records: Vec<_> = Record::with_files(&batch.lines).collect();
        for record in records {
            for (address, path) in record.files() {
                match self.upload_file(&address, &path).await {
                    Err(failure) if is_permanent(&failure) && failure.body.code != "forbidden" => {
                        let reason = format!("the upload of {path:?} was rejected: {failure}");
                        batch.mark_lost(&reason, |line| sequence_of(line) == Some(record.sequence));
                        break;
                    }
                    other => other?,
                }
            }
        }
        Ok(())
    }

    async fn append(&mut self, batch: &mut RecordBatch) -> Result<Appended, SendError<Failure>> {
        let (run, writer) = (escape(&self.writer.run), escape(&self.writer.name));
        let path = format!("/v1/tracking/{run}/journal?writer={writer}");
        let lines = batch.lines.clone().into();
        let response = self.client.post_bytes(&path, "application/x-ndjson", lines);
        let response: JournalAnswer = match response.await {
            Err(failure) if failure.body.code == "conflict" => {
                let (reason, watermark) =
                    (failure.to_string(), failure.body.watermark.unwrap_or(0));
                return Err(SendError::Conflict { reason, watermark });
            }
            other => other.map_err(SendError::Destination)?,
        };
        if opens_formerly_private_run(&self.writer.run, &batch.lines) {
            self.printer.stderr_line(&format!(
                "warning: {0} was recorded by SDK 0.1, when runs were private, but your tenant can now read new runs; \
                 to hide it: platform runs unshare {0}",
                self.writer.run
            ));
        }
        let mut results = Vec::new();
        for result in response.results {
            if let Some(error) = &result.error {
                self.sent.refused += 1;
                self.note(&format!("record {} was rejected: {error}", result.sequence));
            }
            results.push(serde_json::to_string(&result).map_err(std::io::Error::from)?);
        }
        let watermark = response.watermark;
        Ok(Appended { watermark, results })
    }

    fn finish(&mut self, folder: &Dir, piece: &JournalChunk) -> std::io::Result<()> {
        let (batch, path) = (&piece.batch, self.writer.folder.join(&piece.name));
        // Skipped lines with a sequence number were sent as `lost`, so the server reports them. Report the others.
        for skipped in batch.skipped.iter().filter(|line| line.sequence.is_none()) {
            let (line, path) = (piece.line_number(folder, skipped)?, path.display());
            self.sent.refused += 1;
            self.note(&format!(
                "skipped line {line} of {path}: {}",
                skipped.reason
            ));
        }
        self.sent.records += batch.records;
        self.bar.inc(batch.lines.len() as u64);
        self.writer.remove_files(batch);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_local_runs_of_the_first_sdk_were_private() {
        for (run, sdk, expected) in [
            ("local-a", "0.1.0", true),
            ("local-a", "0.2.0", false),
            ("run-1", "0.1.0", false),
        ] {
            let open = serde_json::json!({"s": 1, "k": "open", "context": {"sdk": sdk}});
            assert_eq!(
                opens_formerly_private_run(run, format!("{open}\n{{}}\n").as_bytes()),
                expected
            );
        }
    }
}
