//! `platform artifacts`: lists and downloads the artifacts of a run. To prevent path traversal, downloads are written
//! through a directory handle that confines them to the destination folder.

use super::attach;
use crate::deletion::{self, ArtifactTarget, Delete, DeletedArtifacts, MAX_LISTED, Restore};
use cap_std::ambient_authority;
use cap_std::fs::{Dir, OpenOptions};
use clap::Subcommand;
use cli_client::{Client, blobs, parse};
use cli_output::failure::{Failure, Outcome, exit, on_path};
use cli_output::{Printer, amounts};
use cli_project::pack;
use platform_proto::http::{Artifact, HeldOutputs, RunView, TrackedRun};
use sha2::{Digest, Sha256};
use std::fs::TryLockError;
use std::path::{Path, PathBuf};

/// `platform artifacts`.
#[derive(Debug, Subcommand)]
pub enum Artifacts {
    /// List the artifacts of a run
    List {
        /// Run: run-17, or 17
        #[arg(value_name = "RUN", value_parser = parse::run_id)]
        run: String,
        /// List the deleted artifacts that you can restore
        #[arg(long)]
        deleted: bool,
    },
    /// Download one or all artifacts of a run
    #[command(after_help = "\
Examples:
  # all of them, into ./run-17
  platform artifacts download run-17

  # one, into ./run-17/plots/loss.png
  platform artifacts download run-17 plots/loss.png

  # a folder of them, into ./figures/plots
  platform artifacts download run-17 plots --to figures")]
    Download {
        /// Run: run-17, or 17
        #[arg(value_name = "RUN", value_parser = parse::run_id)]
        run: String,
        /// File or folder [default: all]
        #[arg(value_name = "PATH")]
        path: Option<String>,
        /// Destination folder [default: a folder named after the run]
        #[arg(long, value_name = "DIR")]
        to: Option<PathBuf>,
        /// First fetch the outputs that stayed on the nodes because of the size limit or .platformignore
        #[arg(long)]
        from_node: bool,
    },
    /// Delete artifacts or logs; they can be restored for a week
    Delete(Delete<ArtifactTarget>),
    /// Restore deleted artifacts
    Restore(Restore<DeletedArtifacts>),
}

/// Runs a `platform artifacts` subcommand.
pub async fn run(client: &Client, printer: &Printer, command: Artifacts) -> Outcome {
    match command {
        Artifacts::Delete(args) => deletion::delete(client, printer, args).await,
        Artifacts::Restore(args) => deletion::restore(client, printer, args).await,
        Artifacts::List { run, deleted: true } => {
            deletion::list(client, printer, "artifact", Some(run), MAX_LISTED).await
        }
        Artifacts::List { run, .. } => list(client, printer, &run).await,
        Artifacts::Download {
            run,
            path,
            to,
            from_node,
        } => {
            let unavailable = match from_node {
                true => upload_held(client, printer, &run).await?,
                false => None,
            };
            let downloaded = download(client, printer, &run, path.as_deref(), to).await;
            unavailable.map_or(downloaded, Err)
        }
    }
}

/// Has the nodes upload the outputs that they kept as too large, and waits. Returns `Some` if one is unavailable.
async fn upload_held(
    client: &Client,
    printer: &Printer,
    run: &str,
) -> Result<Option<Failure>, Failure> {
    wait_for_uploads(client, printer, find_platform_run(client, run).await?).await?;
    let mut announced = None;
    loop {
        let held: HeldOutputs = client.post(&format!("/v1/runs/{run}/outputs"), &()).await?;
        let Some(report) = held.uploading.first() else {
            return Ok(held.unavailable.first().map(|report| {
                let reason = report.error.as_deref().unwrap_or_default();
                Failure::unavailable(format!(
                    "cannot fetch the outputs of attempt {} from {}: {reason}",
                    report.attempt, report.node
                ))
            }));
        };
        if announced.replace(report.node.clone()).as_ref() != Some(&report.node) {
            printer.note(&format!(
                "waiting for {} to upload the outputs",
                report.node
            ));
        }
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
    }
}

async fn list(client: &Client, printer: &Printer, run: &str) -> Outcome {
    let mut view = find_platform_run(client, run).await?;
    if printer.json {
        // The JSON output cannot indicate pending uploads, so wait for them.
        view = wait_for_uploads(client, printer, view).await?;
    }
    let artifacts = fetch_artifacts(client, printer, run, view.is_some()).await?;
    printer.result(&artifacts, |paint| match artifacts.is_empty() {
        true => no_artifacts_message(run, view.as_ref()),
        false => cli_views::artifacts(&artifacts, paint),
    })?;
    match view {
        Some(view) if printer.json => check_complete(&view),
        Some(view) if !view.unsent.is_empty() => {
            printer.note(&cli_views::unsent(&view));
            Ok(exit::DONE)
        }
        _ => Ok(exit::DONE),
    }
}

/// Fetches the run, or its parent if it is nested. Returns `None` if the run executed outside the platform.
async fn find_platform_run(client: &Client, run: &str) -> Result<Option<RunView>, Failure> {
    let id = run.split('.').next().filter(|id| id.starts_with("run-"));
    let Some(id) = id else {
        return Ok(None);
    };
    match client.get(&format!("/v1/runs/{id}")).await {
        Ok(view) => Ok(Some(view)),
        Err(failure) if failure.exit == exit::NOT_FOUND => Ok(None),
        Err(failure) => Err(failure),
    }
}

/// Fetches a run's artifacts. A run without tracking data has none if it `is_known` to exist, and else is an error.
async fn fetch_artifacts(
    client: &Client,
    printer: &Printer,
    run: &str,
    is_known: bool,
) -> Result<Vec<Artifact>, Failure> {
    match client
        .get::<TrackedRun>(&format!("/v1/tracking/{run}"))
        .await
    {
        Ok(tracked) if tracked.status == "deleted" => {
            Err(Failure::not_found(tracked.error.unwrap_or_default()))
        }
        Ok(tracked) => {
            cli_views::held_outputs(&tracked, amounts::now_us())
                .iter()
                .for_each(|text| printer.note(text));
            Ok(tracked.artifacts)
        }
        Err(failure) if is_known && failure.exit == exit::NOT_FOUND => Ok(Vec::new()),
        Err(failure) => Err(failure),
    }
}

fn no_artifacts_message(run: &str, view: Option<&RunView>) -> String {
    match view {
        Some(view) if view.ended_us.is_none() => format!("{run} has no artifacts yet\n"),
        _ => format!("{run} has no artifacts\n"),
    }
}

/// Waits until each node of an ended run has finished uploading or is lost.
pub async fn wait_for_uploads(
    client: &Client,
    printer: &Printer,
    run: Option<RunView>,
) -> Result<Option<RunView>, Failure> {
    match run {
        Some(run) if run.unsent.iter().any(|one| !one.is_lost) => {
            printer.note(&format!(
                "{}: waiting for the upload",
                cli_views::unsent(&run)
            ));
            let retrying_client = client.with_retry_timeout(attach::RECONNECT_TIMEOUT);
            let sent = attach::watch(&retrying_client, &run.id, true, |_| {}).await?;
            Ok(Some(sent))
        }
        run => Ok(run),
    }
}

/// Fails if the run's nodes are still uploading, so that scripts do not take a partial artifact list as complete.
fn check_complete(run: &RunView) -> Outcome {
    if run.unsent.is_empty() {
        return Ok(exit::DONE);
    }
    Err(Failure::unavailable(cli_views::unsent(run))
        .hint("the files received so far are intact; retry later for the rest"))
}

async fn download(
    client: &Client,
    printer: &Printer,
    run: &str,
    path: Option<&str>,
    to: Option<PathBuf>,
) -> Outcome {
    let view = find_platform_run(client, run).await?;
    let view = wait_for_uploads(client, printer, view).await?;
    let artifacts = fetch_artifacts(client, printer, run, view.is_some()).await?;
    let selected = select_artifacts(&artifacts, run, path)?;
    if selected.is_empty() {
        printer.result(&selected, |_| no_artifacts_message(run, view.as_ref()))?;
        return view.as_ref().map_or(Ok(exit::DONE), check_complete);
    }
    if cfg!(any(windows, target_os = "macos")) {
        reject_names_differing_in_case(&selected)?;
    }
    let is_default_folder = to.is_none();
    let folder = to.unwrap_or_else(|| PathBuf::from(run));
    std::fs::create_dir_all(&folder).map_err(on_path("create", &folder))?;
    let root =
        Dir::open_ambient_dir(&folder, ambient_authority()).map_err(on_path("open", &folder))?;
    if is_default_folder {
        exclude_from_upload(&root).map_err(on_path("write into", &folder))?;
    }
    let bar = printer.byte_bar(
        selected.iter().map(|file| file.size_bytes).sum(),
        "fetching",
    );
    for file in &selected {
        let before = bar.position();
        fetch(client, printer, &root, file, |bytes| {
            bar.set_position(before + bytes)
        })
        .await?;
    }
    bar.finish_and_clear();
    printer.result(&selected, |_| {
        selected
            .iter()
            .map(|file| folder.join(file.path.replace('/', std::path::MAIN_SEPARATOR_STR)))
            .map(|path| format!("{}\n", path.display()))
            .collect()
    })?;
    let size: u64 = selected.iter().map(|file| file.size_bytes).sum();
    let files = amounts::count(selected.len() as u64, "file", "files");
    printer.note(&format!("{files}, {}", amounts::bytes(size)));
    if let Some(view) = view {
        if view.ended_us.is_none() {
            printer.note(&format!(
                "{} is still running: it may produce more artifacts",
                view.id
            ));
        }
        return check_complete(&view);
    }
    Ok(exit::DONE)
}

/// On a file system that ignores case, one such file would replace the other.
fn reject_names_differing_in_case(files: &[&Artifact]) -> Result<(), Failure> {
    let mut seen = std::collections::HashMap::new();
    for Artifact { path, .. } in files {
        if let Some(other) = seen.insert(path.to_lowercase(), path) {
            return Err(Failure::error(format!(
                "{other} and {path} would be the same file on this system"
            ))
            .hint("download them one at a time, each with another --to DIR"));
        }
    }
    Ok(())
}

/// Adds an ignore file, so that the next `platform run` does not upload the downloaded files.
fn exclude_from_upload(fetched: &Dir) -> std::io::Result<()> {
    match fetched.exists(pack::OWN_RULES) {
        true => Ok(()),
        false => fetched.write(pack::OWN_RULES, "*\n"),
    }
}

fn select_artifacts<'a>(
    files: &'a [Artifact],
    run: &str,
    path: Option<&str>,
) -> Result<Vec<&'a Artifact>, Failure> {
    let Some(path) = path else {
        return Ok(files.iter().collect());
    };
    let requested = path.trim_end_matches('/');
    let prefix = format!("{requested}/");
    let found: Vec<&Artifact> = files
        .iter()
        .filter(|file| file.path == requested || file.path.starts_with(&prefix))
        .collect();
    if found.is_empty() {
        let available: Vec<&str> = files
            .iter()
            .take(10)
            .map(|file| file.path.as_str())
            .collect();
        return Err(
            Failure::not_found(format!("{run} has no artifact `{path}`"))
                .allowed(if available.is_empty() {
                    "the run has no artifacts".to_owned()
                } else {
                    available.join(", ")
                })
                .hint(format!("platform artifacts list {run}")),
        );
    }
    Ok(found)
}

/// Downloads an artifact into `root` and verifies its checksum. Resumes the download of an earlier command.
pub async fn fetch(
    client: &Client,
    printer: &Printer,
    root: &Dir,
    file: &Artifact,
    progress: impl Fn(u64) + Send + Sync,
) -> Result<(), Failure> {
    let path = Path::new(&file.path);
    let write_error =
        |error: std::io::Error| Failure::error(format!("cannot write {}: {error}", file.path));
    platform_portable::os::check_file_name(path).map_err(write_error)?;
    if let Some(parent) = path
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty())
    {
        root.create_dir_all(parent).map_err(write_error)?;
    }
    let name = path
        .file_name()
        .ok_or_else(|| Failure::error(format!("invalid file name `{}`", file.path)))?;
    if root
        .symlink_metadata(path)
        .is_ok_and(|found| found.is_file() && found.len() == file.size_bytes)
        && let Ok(existing) = root.open(path)
        && blobs::has_content(&existing.into_std(), file, &progress)
    {
        return Ok(());
    }
    // Name the temporary file by a hash, because the real name plus a suffix could exceed the file name limit.
    let partial = path.with_file_name(format!(
        ".{}.partial",
        hex::encode(Sha256::digest(name.as_encoded_bytes()))
    ));
    let output = root.open_with(
        &partial,
        OpenOptions::new().read(true).write(true).create(true),
    );
    let output = output.map_err(write_error)?.into_std();
    // Other errors mean that the file system has no locks.
    if let Err(TryLockError::WouldBlock) = output.try_lock() {
        return Err(Failure::error(format!(
            "another command is downloading {} to the same folder",
            file.path
        ))
        .hint("wait for it, or choose another folder with --to DIR"));
    }
    if let Err(failure) = client
        .download_blob(printer, file, &output, &progress)
        .await
    {
        if failure.body.code != "unavailable" {
            let _ = root.remove_file(&partial);
        }
        return Err(failure);
    }
    root.rename(&partial, root, path).map_err(write_error)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(path: &str) -> Artifact {
        Artifact {
            path: path.to_owned(),
            sha256: String::new(),
            size_bytes: 1,
        }
    }

    #[test]
    fn downloaded_artifacts_are_excluded_from_next_upload() {
        let project = tempfile::tempdir().unwrap();
        let fetched = project.path().join("run-1");
        std::fs::create_dir(&fetched).unwrap();
        std::fs::write(fetched.join("model.bin"), "weights").unwrap();
        exclude_from_upload(&Dir::open_ambient_dir(&fetched, ambient_authority()).unwrap())
            .unwrap();
        let sent = pack::list(project.path(), 1 << 20).unwrap();
        assert_eq!(sent.files(), 0, "{sent:?}");
    }

    #[test]
    fn selects_file_or_folder_by_path() {
        let files = [
            file("plots/loss.png"),
            file("plots/a/b.png"),
            file("plotsy.txt"),
        ];
        let names = |path| {
            select_artifacts(&files, "run-1", path)
                .map(|found| found.iter().map(|f| f.path.clone()).collect::<Vec<_>>())
        };
        assert_eq!(
            names(Some("plots/")).unwrap(),
            ["plots/loss.png", "plots/a/b.png"]
        );
        assert_eq!(names(Some("plotsy.txt")).unwrap(), ["plotsy.txt"]);
        assert_eq!(names(None).unwrap().len(), 3);
        insta::assert_snapshot!(names(Some("plot")).unwrap_err());
    }
}
