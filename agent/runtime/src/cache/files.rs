//! Copies the files of a manifest, such as model weights, from the blob cache into a root folder.
//!
//! The manifest is validated before anything is fetched. Files are copied rather than linked, because workloads run as
//! the agent's user and could modify the shared cache through a link. The kernel uses reflinks where supported (XFS,
//! Btrfs); elsewhere the copy runs at disk speed.

use crate::attempt::{LaunchFailure, storage_failure};
use crate::cache::blobs::{Blob, BlobCache};
use cap_std::ambient_authority;
use cap_std::fs::{Dir, OpenOptions};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use platform_spec::is_sha256;
use platform_spec::tracking::Artifact;
use std::fs;
use std::io::{self, Read as _};
use std::path::Path;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// Maximum entries in a file list. Even a sharded model has only a few hundred files.
const MAX_FILES: usize = 100_000;
/// Maximum size of a file list, enough for 100,000 files with long names.
const MAX_LIST_BYTES: u64 = 32 << 20;
/// Maximum length of a file's path, the same as in the model registry.
const MAX_PATH_BYTES: usize = 1024;
/// Linux's `NAME_MAX`.
const MAX_NAME_BYTES: usize = 255;
/// Small files are latency-bound; four concurrent fetches hide most of the latency.
const MAX_CONCURRENT_FETCHES: usize = 4;
/// Cancellation is checked between chunks of this size.
const COPY_CHUNK_BYTES: u64 = 64 << 20;

#[derive(serde::Deserialize)]
struct FileList {
    files: Vec<Artifact>,
}

#[derive(Debug, thiserror::Error)]
pub enum FileListError {
    #[error(
        "invalid file list: {0}; expected {{\"files\":[{{\"path\":...,\"sha256\":...,\"size_bytes\":...}}]}}"
    )]
    Malformed(serde_json::Error),
    #[error("file list has {size_bytes} bytes; the limit is {limit_bytes}")]
    TooLong { size_bytes: u64, limit_bytes: u64 },
    #[error("file list has {count} files; the limit is {limit}")]
    TooMany { count: usize, limit: usize },
    /// A path is absolute, escapes the root, or is otherwise invalid.
    #[error(
        "invalid path {0:?} in file list: expected a plain relative path of at most {MAX_PATH_BYTES} \
         bytes, without \"..\""
    )]
    Path(String),
    #[error("invalid hash {sha256:?} for {path:?} in file list: expected a lower-case SHA-256")]
    InvalidHash { path: String, sha256: String },
    /// Two entries have the same path.
    #[error("file list contains {0:?} twice")]
    Duplicate(String),
    /// An entry's path uses another listed file as a folder, such as `a/b` when `a` is a file.
    #[error("invalid path {path:?} in file list: its parent {file:?} is a file")]
    ParentIsFile { path: String, file: String },
}

/// Parses and validates a file list.
///
/// # Errors
///
/// The list is malformed, exceeds a limit, or has invalid or conflicting paths.
pub fn parse(list: &[u8]) -> Result<Vec<Artifact>, FileListError> {
    let FileList { mut files } = serde_json::from_slice(list).map_err(FileListError::Malformed)?;
    if files.len() > MAX_FILES {
        return Err(FileListError::TooMany {
            count: files.len(),
            limit: MAX_FILES,
        });
    }
    for file in &files {
        if !is_normalized(&file.path) {
            return Err(FileListError::Path(truncate(&file.path)));
        }
        if !is_sha256(&file.sha256) {
            return Err(FileListError::InvalidHash {
                path: file.path.clone(),
                sha256: truncate(&file.sha256),
            });
        }
    }
    // Sort by component, so that descendants directly follow their ancestor.
    files.sort_by(|one, other| Path::new(&one.path).cmp(Path::new(&other.path)));
    for pair in files.windows(2) {
        let [file, next] = pair else { continue };
        if file.path == next.path {
            return Err(FileListError::Duplicate(next.path.clone()));
        }
        if Path::new(&next.path).starts_with(&file.path) {
            return Err(FileListError::ParentIsFile {
                path: next.path.clone(),
                file: file.path.clone(),
            });
        }
    }
    Ok(files)
}

/// Whether the path is relative, normalized and within file system limits.
fn is_normalized(path: &str) -> bool {
    path.len() <= MAX_PATH_BYTES
        && !path.contains('\0')
        && path
            .split('/')
            .all(|part| !matches!(part, "" | "." | "..") && part.len() <= MAX_NAME_BYTES)
}

fn truncate(text: &str) -> String {
    text.chars().take(80).collect()
}

pub(crate) async fn read(list: Arc<Blob>) -> Result<Vec<Artifact>, LaunchFailure> {
    let reading = move || {
        let storage = |error: io::Error| {
            LaunchFailure::node(format!("failed to read {}: {error}", list.path().display()))
        };
        let mut file = fs::File::open(list.path()).map_err(storage)?;
        let size_bytes = file.metadata().map_err(storage)?.len();
        let entries = if size_bytes > MAX_LIST_BYTES {
            Err(FileListError::TooLong {
                size_bytes,
                limit_bytes: MAX_LIST_BYTES,
            })
        } else {
            let mut bytes = Vec::new();
            file.read_to_end(&mut bytes).map_err(storage)?;
            parse(&bytes)
        };
        entries.map_err(|invalid| LaunchFailure::user(invalid.to_string()))
    };
    run_blocking(reading).await
}

/// Fetches the files and copies them under `root` without overwriting. Dropping the future cancels the copy.
pub(crate) async fn materialize(
    files: Vec<Artifact>,
    root: &Path,
    blobs: &BlobCache,
) -> Result<(), LaunchFailure> {
    let folder = Dir::open_ambient_dir(root, ambient_authority())
        .map_err(|error| storage_failure(root, &error))?;
    let folder = Arc::new(folder);
    let cancel = CancellationToken::new();
    let _cancel_on_drop = cancel.clone().drop_guard();
    stream::iter(files)
        .map(Ok)
        .try_for_each_concurrent(MAX_CONCURRENT_FETCHES, |file| {
            let (folder, cancel) = (Arc::clone(&folder), cancel.clone());
            async move {
                let context = format!("file {:?}", file.path);
                let copy = async {
                    let blob = blobs.fetch(&file.sha256).await?;
                    run_blocking(move || copy_blob(&blob, &folder, &file, &cancel)).await
                };
                copy.await.map_err(|failure| failure.with_prefix(&context))
            }
        })
        .await
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, LaunchFailure> + Send + 'static,
) -> Result<T, LaunchFailure> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|error| LaunchFailure::node(format!("file copy task failed: {error}")))?
}

fn copy_blob(
    blob: &Blob,
    folder: &Dir,
    file: &Artifact,
    cancel: &CancellationToken,
) -> Result<(), LaunchFailure> {
    let storage = |error: io::Error| storage_failure(Path::new(&file.path), &error);
    let mut source = fs::File::open(blob.path()).map_err(storage)?;
    let size_bytes = source.metadata().map_err(storage)?.len();
    if size_bytes != file.size_bytes {
        return Err(LaunchFailure::user(format!(
            "size mismatch: expected {} bytes, got {size_bytes}",
            file.size_bytes
        )));
    }
    let path = Path::new(&file.path);
    let parent = path
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty());
    let mut target = parent
        .map_or(Ok(()), |parent| folder.create_dir_all(parent))
        .and_then(|()| folder.open_with(path, OpenOptions::new().write(true).create_new(true)))
        .map_err(|error| match is_path_conflict(&error) {
            true => LaunchFailure::user(format!(
                "path conflicts with an entry in the uploaded folder ({error})"
            )),
            false => storage(error),
        })?
        .into_std();
    while !cancel.is_cancelled() {
        if io::copy(&mut (&mut source).take(COPY_CHUNK_BYTES), &mut target).map_err(storage)? == 0 {
            return Ok(());
        }
    }
    Err(LaunchFailure::node("file copy was cancelled"))
}

/// Whether the error is caused by an existing entry, such as an escaping symlink, rather than by the disk.
fn is_path_conflict(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::AlreadyExists
            | io::ErrorKind::NotADirectory
            | io::ErrorKind::IsADirectory
            | io::ErrorKind::NotFound
            | io::ErrorKind::PermissionDenied
    )
}
