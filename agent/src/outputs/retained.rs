//! Keeps outputs that were not uploaded for three days, in `outputs/run-17-1-0/work/` with a manifest next to it.

use super::file::{self, Output};
use super::upload::Uploader;
use crate::session::transfer::{TransferClient, TransferError};
use agent_core::Key;
use agent_host::disk::replace;
use agent_host::tree::{self, blocking};
use agent_host::{beneath, clock};
use agent_runtime::attempt::Attempt;
use platform_spec::outputs::{OutputReport, OutputStatus};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use std::{fs, io};
use tokio_util::task::AbortOnDropHandle;

const FOLDER: &str = "outputs";
const FILES: &str = "work";
const MANIFEST: &str = "manifest.json";
const RETENTION: Duration = Duration::from_secs(3 * 24 * 3600);
const SWEEP_INTERVAL: Duration = Duration::from_secs(600);

#[derive(Serialize, Deserialize)]
struct Manifest {
    files: Vec<Output>,
    report: OutputReport,
}

pub(super) fn expiry_us() -> u64 {
    clock::now().wall_us + RETENTION.as_micros() as u64
}

/// Moves the working directory out of the attempt folder, keeping only outputs that stay on the node. Idempotent.
pub(super) fn retain(
    attempt: &Attempt,
    files: Vec<Output>,
    report: OutputReport,
) -> io::Result<()> {
    let Some(work) = attempt.open_work()? else {
        return Ok(());
    };
    // Delete the other files first, in case the run has filled the disk.
    let retained: BTreeSet<&Path> = files
        .iter()
        .filter(|file| file.is_retained())
        .map(|file| Path::new(&file.path))
        .collect();
    tree::walk(&work, Path::new(""), |path, metadata| {
        if !metadata.is_dir() && !retained.contains(path) {
            let _ = work.remove_file(path);
        }
        metadata.is_dir() && !retained.contains(path)
    });
    let folder = attempt
        .agent_folder()
        .join(FOLDER)
        .join(attempt.key().to_string());
    // Remove any existing folder first, because a cluster restored from a backup can reuse run numbers.
    beneath::remove_folder(&folder)?;
    fs::create_dir_all(&folder)?;
    replace(
        &folder,
        MANIFEST,
        &serde_json::to_vec(&Manifest { files, report })?,
    )?;
    fs::rename(attempt.work(), folder.join(FILES))
}

/// Manages the output files left on the node: uploads them on request, and deletes them after three days.
#[derive(Debug)]
pub(crate) struct RetainedOutputs {
    folder: PathBuf,
    transfer: TransferClient,
    uploads: BTreeMap<Key, AbortOnDropHandle<()>>,
    _sweeper: AbortOnDropHandle<()>,
}

impl RetainedOutputs {
    pub(crate) fn start(agent: &Path, transfer: TransferClient) -> Self {
        let folder = agent.join(FOLDER);
        let swept = folder.clone();
        let sweeper = tokio::spawn(async move {
            loop {
                let folder = swept.clone();
                let _ =
                    tokio::task::spawn_blocking(move || sweep(&folder, SystemTime::now())).await;
                tokio::time::sleep(SWEEP_INTERVAL).await;
            }
        });
        Self {
            folder,
            transfer,
            uploads: BTreeMap::new(),
            _sweeper: AbortOnDropHandle::new(sweeper),
        }
    }

    /// Deletes the outputs of a purged run before they expire.
    pub(crate) fn discard(&mut self, key: Key) {
        self.uploads.remove(&key);
        let folder = self.folder.join(key.to_string());
        tokio::task::spawn_blocking(move || {
            if let Err(error) = beneath::remove_folder(&folder) {
                tracing::warn!(run = %key, %error, "failed to delete the outputs of a purged run");
            }
        });
    }

    /// Starts the upload unless it is in progress. A failed upload is retried when the client repeats its request.
    pub(crate) fn upload(&mut self, key: Key, epoch: u64) {
        self.uploads.retain(|_, upload| !upload.is_finished());
        let (folder, transfer) = (self.folder.join(key.to_string()), self.transfer.clone());
        self.uploads.entry(key).or_insert_with(|| {
            AbortOnDropHandle::new(tokio::spawn(async move {
                if let Err(error) = upload(
                    folder,
                    &Uploader {
                        transfer: &transfer,
                        key,
                        epoch,
                    },
                )
                .await
                {
                    tracing::warn!(run = %key, %error, "failed to upload retained outputs");
                }
            }))
        });
    }
}

async fn upload(folder: PathBuf, uploader: &Uploader<'_>) -> Result<(), TransferError> {
    let manifest = tokio::fs::read(folder.join(MANIFEST)).await.ok();
    let manifest = manifest.and_then(|bytes| serde_json::from_slice::<Manifest>(&bytes).ok());
    let Some((Manifest { files, mut report }, work)) =
        manifest.zip(beneath::root(&folder.join(FILES))?)
    else {
        let Key {
            attempt, member, ..
        } = uploader.key;
        let error = Some("the node no longer has the outputs".to_owned());
        return uploader
            .report(&OutputReport {
                attempt,
                member,
                error,
                ..OutputReport::default()
            })
            .await;
    };
    let (mut requested, mut files): (Vec<_>, Vec<_>) = files
        .into_iter()
        .partition(|file| file.status == OutputStatus::OverLimit);
    for file in &mut requested {
        file.status = OutputStatus::Stored;
    }
    uploader.upload(&Arc::new(work), &mut requested).await?;
    files.extend(requested);
    report.groups = file::groups(&files);
    report
        .held_until_us
        .take_if(|_| !files.iter().any(Output::is_retained));
    uploader.report(&report).await?;
    if report.held_until_us.is_none() {
        blocking(move || beneath::remove_folder(&folder)).await?;
    }
    Ok(())
}

fn sweep(folder: &Path, now: SystemTime) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let retained_at = entry.metadata().and_then(|metadata| metadata.modified());
        if retained_at.is_ok_and(|at| at + RETENTION < now)
            && let Err(error) = beneath::remove_folder(&entry.path())
        {
            tracing::warn!(folder = %entry.path().display(), %error, "failed to delete expired outputs");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retained_outputs_expire_after_three_days() {
        let folder = tempfile::tempdir().unwrap();
        let retained = folder.path().join("run-1-1-0/work");
        fs::create_dir_all(&retained).unwrap();
        for (hours, exists) in [(71, true), (73, false)] {
            sweep(
                folder.path(),
                SystemTime::now() + Duration::from_secs(hours * 3600),
            );
            assert_eq!(retained.exists(), exists);
        }
    }
}
