//! Unpacks a packed folder (tar.zst) beneath a root and nowhere else.
//!
//! Every path is resolved by cap-std beneath the open root, never by string, so `..`, absolute paths
//! and links that leave the folder fail in the kernel or here, each with its own words. Bytes and
//! entries are bounded, because a small archive can hold a very large one.

use crate::attempt::{LaunchFailure, storage_failure};
use agent_host::beneath;
use cap_std::ambient_authority;
use cap_std::fs::{Dir, OpenOptions, OpenOptionsExt};
use std::cell::Cell;
use std::fs;
use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};
use tar::EntryType;

/// Most bytes a package may unpack to. The packer refuses far smaller folders; this only bounds harm.
pub const MAX_UNPACKED_BYTES: u64 = 20 << 30;
/// Most bytes of a name, a link or whatever else stands before an entry's content: they are read into memory, and
/// may be as long as the archive says.
const MAX_HEADER_BYTES: u64 = 1 << 20;
/// Most entries a package may hold.
pub const MAX_ENTRIES: u64 = 500_000;

/// Why a package was refused.
#[derive(Debug, thiserror::Error)]
pub enum PackageError {
    /// Not absolute is allowed, this was.
    #[error("package entry {0:?} is an absolute path; entries must be relative")]
    Absolute(PathBuf),
    /// Climbs out.
    #[error("package entry {0:?} has a \"..\"; entries must stay in the folder")]
    Escapes(PathBuf),
    /// A link whose target is elsewhere.
    #[error("package entry {path:?} links to {target:?}, which leaves the folder")]
    LinkEscapes {
        /// The link.
        path: PathBuf,
        /// Where it points.
        target: PathBuf,
    },
    /// A device, a fifo, or something newer.
    #[error(
        "package entry {path:?} is of kind {kind:?}; only files, folders and links are unpacked"
    )]
    UnsupportedType {
        /// The entry.
        path: PathBuf,
        /// What it is.
        kind: EntryType,
    },
    /// Too much in all.
    #[error("the package unpacks to more than {limit} bytes")]
    TooManyBytes {
        /// Allowed.
        limit: u64,
    },
    /// Too many entries.
    #[error("the package holds more than {limit} entries")]
    TooManyEntries {
        /// Allowed.
        limit: u64,
    },
    /// The archive itself is broken.
    #[error("the package cannot be read as tar.zst: {0}")]
    Corrupt(io::Error),
    /// The disk said no.
    #[error("{path}: {error}")]
    Storage {
        /// Where.
        path: PathBuf,
        /// What it said.
        error: io::Error,
    },
}

/// Unpacks into `root`, replacing whatever an interrupted try left there.
pub fn unpack(archive: &Path, root: &Path) -> Result<(), LaunchFailure> {
    clear(root)?;
    let _crash_point = agent_host::crash_points::around("persist", "a package");
    let outcome = fs::File::open(archive)
        .map_err(|error| PackageError::Storage {
            path: archive.to_owned(),
            error,
        })
        .and_then(|file| unpack_from(file, root, MAX_UNPACKED_BYTES, MAX_ENTRIES));
    outcome.map_err(|error| match error {
        PackageError::Storage { path, error } => storage_failure(&path, &error),
        invalid => LaunchFailure::user(invalid.to_string()),
    })
}

/// Makes `root` an empty folder, whatever an interrupted try left there.
pub(crate) fn clear(root: &Path) -> Result<(), LaunchFailure> {
    beneath::remove_folder(root)
        .and_then(|()| fs::create_dir_all(root))
        .map_err(|error| storage_failure(root, &error))
}

/// Unpacks a stream with the bounds given.
pub fn unpack_from(
    archive: impl Read,
    root: &Path,
    limit_bytes: u64,
    limit_entries: u64,
) -> Result<(), PackageError> {
    let storage = |path: &Path| {
        let path = root.join(path);
        move |error| PackageError::Storage { path, error }
    };
    let dir = Dir::open_ambient_dir(root, ambient_authority()).map_err(storage(Path::new("")))?;
    let decoder = zstd::stream::read::Decoder::new(archive).map_err(PackageError::Corrupt)?;
    let remaining = Cell::new(MAX_HEADER_BYTES);
    let mut tar = tar::Archive::new(LimitedReader {
        from: decoder,
        remaining: &remaining,
    });
    let mut bytes = 0_u64;
    let mut count = 0_u64;
    let mut entries = tar.entries().map_err(PackageError::Corrupt)?;
    while let Some(entry) = {
        remaining.set(MAX_HEADER_BYTES);
        entries.next()
    } {
        let mut entry = entry.map_err(PackageError::Corrupt)?;
        count += 1;
        if count > limit_entries {
            return Err(PackageError::TooManyEntries {
                limit: limit_entries,
            });
        }
        let path = entry.path().map_err(PackageError::Corrupt)?.into_owned();
        let path = relative(&path)?;
        if path.as_os_str().is_empty() {
            continue;
        }
        match entry.header().entry_type() {
            EntryType::Directory => dir.create_dir_all(&path).map_err(storage(&path))?,
            EntryType::Regular | EntryType::Continuous => {
                bytes = bytes.saturating_add(entry.size());
                if bytes > limit_bytes {
                    return Err(PackageError::TooManyBytes { limit: limit_bytes });
                }
                remaining.set(entry.size());
                create_parent(&dir, &path).map_err(storage(&path))?;
                let executable = entry.header().mode().unwrap_or(0o644) & 0o100 != 0;
                let mut options = OpenOptions::new();
                options
                    .write(true)
                    .create_new(true)
                    .mode(if executable { 0o755 } else { 0o644 });
                let mut file = dir.open_with(&path, &options).map_err(storage(&path))?;
                copy(&mut entry, &mut file).map_err(|error| match error {
                    CopyError::Read(error) => PackageError::Corrupt(error),
                    CopyError::Write(error) => storage(&path)(error),
                })?;
            }
            EntryType::Symlink => {
                let target = entry
                    .link_name()
                    .map_err(PackageError::Corrupt)?
                    .unwrap_or_default()
                    .into_owned();
                if !link_stays_in_root(&path, &target) {
                    return Err(PackageError::LinkEscapes { path, target });
                }
                create_parent(&dir, &path).map_err(storage(&path))?;
                dir.symlink(&target, &path).map_err(storage(&path))?;
            }
            kind => return Err(PackageError::UnsupportedType { path, kind }),
        }
    }
    Ok(())
}

/// Ends a stream with an error where more is read of it than is left.
struct LimitedReader<'a, R> {
    from: R,
    remaining: &'a Cell<u64>,
}

impl<R: Read> Read for LimitedReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let remaining = self.remaining.get();
        if remaining == 0 && !buffer.is_empty() {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("the header of an entry has more than {MAX_HEADER_BYTES} bytes"),
            ));
        }
        let max_len = usize::try_from(remaining).unwrap_or(usize::MAX);
        let max_len = buffer.len().min(max_len);
        let read = self.from.read(&mut buffer[..max_len])?;
        self.remaining.set(remaining - read as u64);
        Ok(read)
    }
}

fn create_parent(dir: &Dir, path: &Path) -> io::Result<()> {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => dir.create_dir_all(parent),
        _ => Ok(()),
    }
}

fn relative(path: &Path) -> Result<PathBuf, PackageError> {
    let mut clean = PathBuf::new();
    for component in path.components() {
        match component {
            Component::Normal(part) => clean.push(part),
            Component::CurDir => {}
            Component::ParentDir => return Err(PackageError::Escapes(path.to_owned())),
            Component::RootDir | Component::Prefix(_) => {
                return Err(PackageError::Absolute(path.to_owned()));
            }
        }
    }
    Ok(clean)
}

/// Whether a link's target, read from where the link stands, stays beneath the root.
fn link_stays_in_root(link: &Path, target: &Path) -> bool {
    let mut depth = link.components().count().saturating_sub(1);
    for component in target.components() {
        match component {
            Component::Normal(_) => depth += 1,
            Component::CurDir => {}
            Component::ParentDir if depth > 0 => depth -= 1,
            _ => return false,
        }
    }
    true
}

enum CopyError {
    Read(io::Error),
    Write(io::Error),
}

/// Copies and says which side failed: a broken archive is the user's, a full disk the node's.
fn copy(from: &mut impl Read, to: &mut impl io::Write) -> Result<(), CopyError> {
    let mut buffer = vec![0; 64 << 10];
    loop {
        let read = match from.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(read) => read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(CopyError::Read(error)),
        };
        to.write_all(&buffer[..read]).map_err(CopyError::Write)?;
    }
}
