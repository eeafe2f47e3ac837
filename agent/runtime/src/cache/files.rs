//! Lays out the files of a list beneath a root and nowhere else: models, whose weights many runs share.
//!
//! The list is checked as a whole before the first byte is fetched. Files are copied out of the node's cache
//! and never linked to it: a workload runs as the agent's own user, and by a link it could change what the
//! cache holds for others. The copy is the kernel's, which shares the blocks of both where the file system
//! can (XFS, Btrfs); elsewhere a GiB costs what its disk takes to write it.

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

/// Most files of a list. A model has a handful, one in shards some hundreds.
const LIMIT_FILES: usize = 100_000;
/// Longest list that is read: 100,000 files with long names.
const LIMIT_LIST_BYTES: u64 = 32 << 20;
/// Longest path, as the registry of models has it.
const LIMIT_PATH_BYTES: usize = 1024;
/// Longest part of a path on the file systems of Linux.
const LIMIT_NAME_BYTES: usize = 255;
/// Small files wait for the store and the disk rather than for bytes; four at once hide most of that.
const AT_ONCE: usize = 4;
/// A copy whose run was given up ends after so much.
const PIECE_BYTES: u64 = 64 << 20;

#[derive(serde::Deserialize)]
struct List {
    files: Vec<Artifact>,
}

/// Why a list was refused.
#[derive(Debug, thiserror::Error)]
pub enum ListError {
    /// No list at all.
    #[error(
        "the list of files cannot be read: {0}; expected is {{\"files\":[{{\"path\":...,\"sha256\":...,\"size_bytes\":...}}]}}"
    )]
    Broken(serde_json::Error),
    /// Longer than any list is.
    #[error("the list of files has {size_bytes} bytes, allowed are {limit_bytes}")]
    TooLong {
        /// Its length.
        size_bytes: u64,
        /// Allowed.
        limit_bytes: u64,
    },
    /// Too many files.
    #[error("the list names {count} files, allowed are {limit}")]
    TooMany {
        /// Named.
        count: usize,
        /// Allowed.
        limit: usize,
    },
    /// A path that is absolute, climbs out, or that no file system takes.
    #[error(
        "the list names {0:?}; each file needs a plain relative path of at most {LIMIT_PATH_BYTES} bytes, without \"..\""
    )]
    Path(String),
    /// Bytes that nobody can have.
    #[error("the list names {sha256:?} for {path:?}, which is no lower-case SHA-256")]
    Address {
        /// The file.
        path: String,
        /// Its address.
        sha256: String,
    },
    /// One path for two files.
    #[error("the list names {0:?} twice")]
    Twice(String),
    /// A file where a folder is needed.
    #[error("the list names {path:?}, beneath {file:?}, which is a file itself")]
    Beneath {
        /// The inner one.
        path: String,
        /// The outer one.
        file: String,
    },
}

/// Reads a list and checks all of it.
///
/// # Errors
///
/// What no honest list has.
pub fn parse(list: &[u8]) -> Result<Vec<Artifact>, ListError> {
    let List { mut files } = serde_json::from_slice(list).map_err(ListError::Broken)?;
    if files.len() > LIMIT_FILES {
        return Err(ListError::TooMany {
            count: files.len(),
            limit: LIMIT_FILES,
        });
    }
    for file in &files {
        if !is_plain(&file.path) {
            return Err(ListError::Path(shown(&file.path)));
        }
        if !is_sha256(&file.sha256) {
            return Err(ListError::Address {
                path: file.path.clone(),
                sha256: shown(&file.sha256),
            });
        }
    }
    // Part by part, so that what lies beneath a path follows it at once.
    files.sort_by(|one, other| Path::new(&one.path).cmp(Path::new(&other.path)));
    for pair in files.windows(2) {
        let [file, next] = pair else { continue };
        if file.path == next.path {
            return Err(ListError::Twice(next.path.clone()));
        }
        if Path::new(&next.path).starts_with(&file.path) {
            return Err(ListError::Beneath {
                path: next.path.clone(),
                file: file.path.clone(),
            });
        }
    }
    Ok(files)
}

/// A path with one spelling, that a file system takes.
fn is_plain(path: &str) -> bool {
    path.len() <= LIMIT_PATH_BYTES
        && !path.contains('\0')
        && path
            .split('/')
            .all(|part| !matches!(part, "" | "." | "..") && part.len() <= LIMIT_NAME_BYTES)
}

fn shown(text: &str) -> String {
    text.chars().take(80).collect()
}

/// Reads the list that a blob holds.
pub(crate) async fn read(list: Arc<Blob>) -> Result<Vec<Artifact>, LaunchFailure> {
    let reading = move || {
        let storage = |error: io::Error| {
            LaunchFailure::node(format!("cannot read {}: {error}", list.path().display()))
        };
        let mut file = fs::File::open(list.path()).map_err(storage)?;
        let size_bytes = file.metadata().map_err(storage)?.len();
        let listed = if size_bytes > LIMIT_LIST_BYTES {
            Err(ListError::TooLong {
                size_bytes,
                limit_bytes: LIMIT_LIST_BYTES,
            })
        } else {
            let mut bytes = Vec::new();
            file.read_to_end(&mut bytes).map_err(storage)?;
            parse(&bytes)
        };
        listed.map_err(|refused| LaunchFailure::user(refused.to_string()))
    };
    on_a_thread(reading).await
}

/// Fetches each file and lays it out beneath `root`, where nothing may be in its place. Dropping the future
/// gives up.
pub(crate) async fn lay_out(
    files: Vec<Artifact>,
    root: &Path,
    blobs: &BlobCache,
) -> Result<(), LaunchFailure> {
    let folder = Dir::open_ambient_dir(root, ambient_authority())
        .map_err(|error| storage_failure(root, &error))?;
    let folder = Arc::new(folder);
    let given_up = CancellationToken::new();
    let _gives_up = given_up.clone().drop_guard();
    stream::iter(files)
        .map(Ok)
        .try_for_each_concurrent(AT_ONCE, |file| {
            let (folder, given_up) = (Arc::clone(&folder), given_up.clone());
            async move {
                let about = format!("file {:?}", file.path);
                let placed = async {
                    let blob = blobs.fetch(&file.sha256).await?;
                    on_a_thread(move || place(&blob, &folder, &file, &given_up)).await
                };
                placed.await.map_err(|failure| failure.about(&about))
            }
        })
        .await
}

async fn on_a_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, LaunchFailure> + Send + 'static,
) -> Result<T, LaunchFailure> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|error| LaunchFailure::node(format!("laying out files stopped: {error}")))?
}

fn place(
    blob: &Blob,
    folder: &Dir,
    file: &Artifact,
    given_up: &CancellationToken,
) -> Result<(), LaunchFailure> {
    let storage = |error: io::Error| storage_failure(Path::new(&file.path), &error);
    let mut source = fs::File::open(blob.path()).map_err(storage)?;
    let size_bytes = source.metadata().map_err(storage)?.len();
    if size_bytes != file.size_bytes {
        return Err(LaunchFailure::user(format!(
            "the list says that it has {} bytes, and it has {size_bytes}",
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
        .map_err(|error| match is_in_the_way(&error) {
            true => LaunchFailure::user(format!(
                "the package has something else in its place ({error})"
            )),
            false => storage(error),
        })?
        .into_std();
    while !given_up.is_cancelled() {
        if io::copy(&mut (&mut source).take(PIECE_BYTES), &mut target).map_err(storage)? == 0 {
            return Ok(());
        }
    }
    Err(LaunchFailure::node("it was given up"))
}

/// Whether a place cannot be had for what stands there, such as a link that leaves the folder; the rest is
/// the disk's own trouble.
fn is_in_the_way(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::AlreadyExists
            | io::ErrorKind::NotADirectory
            | io::ErrorKind::IsADirectory
            | io::ErrorKind::NotFound
            | io::ErrorKind::PermissionDenied
    )
}
