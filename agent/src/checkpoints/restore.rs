//! Restores a checkpoint. A workload never sees a partial one: it starts only after all files are verified and in
//! place, and an interrupted preparation restarts with an empty working directory.

use super::SnapshotCache;
use crate::session::transfer::{TransferClient, TransferError};
use agent_core::Exit;
use agent_host::{beneath, tree};
use agent_runtime::Progress;
use agent_runtime::attempt::{Attempt, LaunchFailure, records, state, storage_failure, uploads};
use agent_runtime::cache::blobs::{BlobSource as _, FetchError};
use cap_std::fs::Dir;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use platform_spec::checkpoints::{CheckpointFile, RestorePlan, is_external};
use platform_spec::utc_text;
use sha2::{Digest as _, Sha256};
use std::collections::BTreeSet;
use std::io::{self, Cursor, Seek, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

/// Spool file with the SDK's checkpoint settings. Working files that are no newer than it count as uploaded code.
const SETTINGS: &str = "checkpoints.json";
/// Spool folder for downloaded files, each named by its index in the restore plan. Files that belong outside the
/// working directory stay here until the SDK moves them with the run's permissions.
const STAGING: &str = "restored";
/// State file with the path of one restored file, until a failure of the attempt has been explained.
const RESTORED: &str = "restored.json";
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const PARALLEL_DOWNLOADS: usize = 4;

/// Whether the attempt may have a checkpoint to resume from.
pub(crate) fn is_resumed(attempt: &Attempt) -> bool {
    attempt.saves_work()
        && (attempt.key().attempt > 1 || attempt.assignment.workload.launch.resume_from.is_some())
}

/// Restores the attempt's checkpoint and returns its files, except those that came unchanged with the uploaded code.
/// Waits while the coordinator is unavailable, because starting over would lose the run's work.
pub(crate) async fn restore(
    attempt: &Attempt,
    transfer: &TransferClient,
    progress: &Progress,
) -> Result<Vec<CheckpointFile>, LaunchFailure> {
    let retain = attempt.assignment.workload.launch.keep_checkpoints;
    let plan = match is_resumed(attempt) {
        true => Some(fetch_plan(attempt, transfer, progress).await?),
        false => None,
    };
    let storage = |error| storage_failure(&attempt.folder, &error);
    let exists = |folder: Option<Dir>| folder.ok_or(io::ErrorKind::NotFound.into());
    let spool = beneath::root(&attempt.spool())
        .and_then(exists)
        .map_err(storage)?;
    let settings = serde_json::json!({"retain": retain, "plan": plan});
    beneath::replace(&spool, SETTINGS, settings.to_string().as_bytes()).map_err(storage)?;
    let Some(plan) = plan else {
        return Ok(Vec::new());
    };
    crate::loggers::record_resume(attempt, &plan).map_err(storage)?;
    if !plan.files.is_empty() {
        let size_bytes = plan
            .files
            .iter()
            .map(|file| file.size_bytes)
            .fold(0, u64::saturating_add);
        progress.report(format!(
            "restoring the checkpoint ({} MiB)",
            size_bytes.div_ceil(1 << 20)
        ));
        let work = attempt.open_work().and_then(exists).map_err(storage)?;
        spool.create_dir_all(STAGING).map_err(storage)?;
        let restore_file = |index: usize| {
            restore_file(
                attempt,
                transfer,
                (&spool, &work),
                index,
                &plan.files[index],
            )
        };
        let wanted = files_to_restore(attempt, &work, &plan.files);
        let restored: Vec<_> = wanted
            .iter()
            .map(|index| plan.files[*index].clone())
            .collect();
        stream::iter(wanted)
            .map(Ok)
            .try_for_each_concurrent(PARALLEL_DOWNLOADS, restore_file)
            .await?;
        // Removal fails, as intended, if the folder still holds files for the SDK to move.
        let _ = spool.remove_dir(STAGING);
        uploads::add(attempt, &restored).map_err(storage)?;
        if let Some(file) = restored.first() {
            state::save_or_warn(attempt, RESTORED, &file.path);
        }
        if let Some(path) = foreign_file(&work, &plan) {
            attempt.log_notice(&format!(
                "{path:?} was uploaded with the code and is not part of the checkpoint; to keep it out of the upload, list its folder in .gitignore"
            ));
        }
    }
    attempt.log_notice(&plan.resume.describe(utc_text));
    let written = plan.files.into_iter();
    Ok(written
        .filter(|file| file.modified_us != super::snapshots::SOURCE_FILE_MTIME_US)
        .collect())
}

/// Names the restored checkpoint as a possible cause if a later attempt fails by itself. A script that never resumes may
/// expect a fresh folder, and can report that in any words.
pub(super) fn explain_failure(attempt: &Attempt, exit: &Exit) {
    let launch = &attempt.assignment.workload.launch;
    let has_failed = matches!(exit, Exit::Exited { code } if *code != 0);
    if !has_failed || launch.resume_from.is_some() || records::stop_cause(attempt).is_some() {
        return;
    }
    let Some(path) = state::load::<String>(attempt, RESTORED) else {
        return;
    };

    let alternative = if launch.checkpoint_dir.is_some() {
        "omit --checkpoint-dir"
    } else {
        "save with log_artifact in place of log_checkpoint"
    };
    attempt.log_notice(&format!(
        "this attempt started with a restored checkpoint, including {path:?}. If it failed because a file or folder \
         already exists, let the script accept that, as with os.makedirs(..., exist_ok=True). To start every attempt \
         in a fresh folder, {alternative}"
    ));
    // A restarted agent observes the exit again.
    let _ = std::fs::remove_file(state::folder(&attempt.folder).join(RESTORED));
}

/// Returns the indices of the files to restore. A checkpoint can include code or settings that the original run never
/// changed. A run started with `--resume-from` keeps its own versions of such files.
fn files_to_restore(attempt: &Attempt, work: &Dir, files: &[CheckpointFile]) -> Vec<usize> {
    let has_other_code = attempt.assignment.workload.launch.resume_from.is_some();
    let is_wanted = |index: &usize| {
        let file = &files[*index];
        if !work.exists(&file.path) {
            return true;
        }
        let was_written = file.modified_us != super::snapshots::SOURCE_FILE_MTIME_US;
        if was_written && has_other_code {
            attempt.log_notice(&format!(
                "the uploaded file {:?} is replaced by its version from the checkpoint",
                file.path
            ));
        }
        was_written
    };
    (0..files.len()).filter(is_wanted).collect()
}

/// Finds a file in a restored folder that is not in the checkpoint. A script could mistake it for its latest save.
fn foreign_file(work: &Dir, plan: &RestorePlan) -> Option<PathBuf> {
    let restored: BTreeSet<&Path> = plan
        .files
        .iter()
        .map(|file| Path::new(&file.path))
        .collect();
    let mut found = None;
    for folder in plan
        .resume
        .checkpoint
        .as_ref()?
        .paths
        .iter()
        .filter(|path| *path != ".")
    {
        tree::walk(work, Path::new(folder), |path, metadata| {
            if metadata.is_file() && !restored.contains(path) {
                found = Some(path.to_owned());
            }
            metadata.is_dir()
        });
    }
    found
}

async fn fetch_plan(
    attempt: &Attempt,
    transfer: &TransferClient,
    progress: &Progress,
) -> Result<RestorePlan, LaunchFailure> {
    let mut reported = String::new();
    let sha256 = loop {
        match transfer
            .restore_plan(attempt.key(), attempt.assignment.epoch)
            .await
        {
            Ok(sha256) => break sha256,
            Err(TransferError::Rejected(reason)) => return Err(LaunchFailure::user(reason)),
            Err(error) if error.to_string() == reported => {}
            Err(error) => {
                reported = error.to_string();
                progress.report(format!("waiting for the checkpoint: {reported}"));
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    };
    let mut content = Cursor::new(Vec::new());
    download(transfer, &sha256, "the list of files", &mut content).await?;
    serde_json::from_slice(content.get_ref())
        .map_err(|error| LaunchFailure::node(format!("failed to parse the restore plan: {error}")))
}

async fn restore_file(
    attempt: &Attempt,
    transfer: &TransferClient,
    (spool, work): (&Dir, &Dir),
    index: usize,
    file: &CheckpointFile,
) -> Result<(), LaunchFailure> {
    let path = Path::new(&file.path);
    let storage = |error| storage_failure(path, &error);
    let staged = format!("{STAGING}/{index}");
    let cache = SnapshotCache::new(attempt.agent_folder());
    let take = |run: &String| cache.take(run, file, spool, &staged);
    let source = attempt.assignment.workload.launch.resume_from.as_ref();
    let cached = take(&attempt.tracked_run()).or_else(|| source.and_then(take));
    let target = match cached {
        Some(cached) => cached,
        None => {
            let mut target = spool.create(&staged).map_err(storage)?.into_std();
            download(transfer, &file.sha256, &file.path, &mut target).await?;
            target
        }
    };
    target
        .set_modified(UNIX_EPOCH + Duration::from_micros(file.modified_us))
        .map_err(storage)?;
    if is_external(&file.path) {
        return Ok(());
    }
    let _crash_point = agent_host::crash_points::around("persist", "a restored file");
    work.create_dir_all(path.parent().unwrap_or(path))
        .and_then(|()| spool.rename(&staged, work, path))
        .and_then(|()| match &file.link {
            Some(target) => work
                .remove_file(path)
                .and_then(|()| work.symlink_contents(target, path)),
            None => Ok(()),
        })
        .map_err(|error| {
            LaunchFailure::user(format!(
                "cannot restore checkpoint file {:?}: {error}",
                file.path
            ))
        })
}

async fn download(
    transfer: &TransferClient,
    sha256: &str,
    name: &str,
    target: &mut (impl Write + Seek + Send),
) -> Result<(), LaunchFailure> {
    let storage = |error| storage_failure(Path::new(name), &error);
    loop {
        target.rewind().map_err(storage)?;
        let mut hasher = Sha256::new();
        let mut sink = |chunk: &[u8]| {
            hasher.update(chunk);
            target.write_all(chunk)
        };
        match transfer.read(sha256, &mut sink).await {
            Ok(Ok(())) if hex::encode(hasher.finalize()) == sha256 => return Ok(()),
            Ok(Ok(())) => {
                return Err(LaunchFailure::node(format!(
                    "cannot restore the checkpoint: checksum mismatch for {name}"
                )));
            }
            Ok(Err(error)) => return Err(storage(error)),
            Err(FetchError::Missing(_)) => {
                return Err(LaunchFailure::user(format!(
                    "cannot restore the checkpoint: {name} is missing or damaged in the file store"
                )));
            }
            Err(FetchError::Unavailable(reason)) => {
                tracing::warn!(reason, "retrying the download of a checkpoint")
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
