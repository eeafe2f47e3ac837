//! Packs the working folder into a reproducible tar.zst, so that an unchanged folder is stored and unpacked once.
//! Honours git's ignore rules (except for tracked files) and .platformignore.
//!
//! Always excludes `.git`, `__pycache__`, `.ipynb_checkpoints` and virtual environments, which are not portable, and the
//! platform's own folders, which hold credentials.

mod rules;
#[cfg(test)]
mod windows_tests;

use crate::git::{self, IndexMode};
use crate::windows::Program;
use cli_output::amounts::bytes;
use cli_output::failure::{Failure, on_path};
use platform_portable::os;
use platform_spec::runs::interpreter::MAX_SHEBANG_BYTES;
pub use rules::PLATFORMIGNORE as OWN_RULES;
use rules::PackWalker;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Write};
use std::path::{Component, Path, PathBuf};

/// Default for `--max-upload`, sized for code rather than data.
pub const DEFAULT_LIMIT_BYTES: u64 = 500 << 20;

/// Maximum files and folders per upload. Larger uploads are slow to unpack and likely hold a data set or environment.
const MAX_ENTRIES: usize = 100_000;

/// Where hints advise to exclude a file. Unlike `.platformignore`, git's rules do not apply to the run's outputs.
const UPLOAD_RULES: &str = ".gitignore (.platformignore for files that git tracks)";

/// This level compresses source code with no noticeable delay. Slightly higher levels save only a few percent.
const ZSTD_LEVEL: i32 = 3;

/// The contents of the working folder that will be uploaded with a run, keyed by relative path.
#[derive(Debug, Default)]
pub struct Listing {
    root: PathBuf,
    entries: BTreeMap<PathBuf, Entry>,
    /// Total uncompressed size of the files.
    pub folder_bytes: u64,
    /// Warnings about files or packages that the run may lack.
    pub warnings: Vec<String>,
}

#[derive(Debug)]
enum Entry {
    Folder,
    File {
        size_bytes: u64,
        executable: bool,
    },
    Link {
        target: PathBuf,
    },
    /// A generated file that does not exist on disk.
    Generated(String),
    /// An executable script with converted line endings.
    Converted(Vec<u8>),
}

/// A packed folder. Its temporary file is already unlinked, so nothing is left behind even if the command is killed.
#[derive(Debug)]
pub struct Package {
    /// The tar.zst archive.
    pub file: File,
    /// SHA-256 of the archive, in hex.
    pub sha256: String,
    pub packed_bytes: u64,
}

impl Listing {
    /// Returns the number of entries, excluding folders.
    pub fn files(&self) -> usize {
        self.entries
            .values()
            .filter(|entry| !matches!(entry, Entry::Folder))
            .count()
    }

    /// Adds a generated text file.
    pub fn add(&mut self, path: &str, text: String) {
        self.entries
            .insert(PathBuf::from(path), Entry::Generated(text));
    }

    pub fn contains(&self, path: &Path) -> bool {
        self.entries.contains_key(path)
    }

    /// Returns whether a packed `.platformignore` excludes anything. The node applies its rules to the run's outputs.
    pub fn excludes_outputs(&self) -> bool {
        let has_exclusion = |path: &PathBuf| {
            rules::read(&self.root, &self.root.join(path))
                .is_ok_and(|rules| rules.num_ignores() > 0)
        };
        self.entries
            .keys()
            .filter(|path| path.ends_with(OWN_RULES))
            .any(has_exclusion)
    }

    /// For an existing `path` that is not packed, returns its outermost excluded parent folder, or else `path` itself.
    pub fn excluded_ancestor(&self, path: &Path) -> Option<PathBuf> {
        let is_named = |part: &Component<'_>| *part != Component::CurDir;
        let path: PathBuf = path.components().filter(is_named).collect();
        let mut parts = path.components();
        let is_within = parts.all(|part| matches!(part, Component::Normal(_)));
        if !is_within || !self.root.join(&path).exists() {
            return None;
        }
        let ancestors: Vec<&Path> = path.ancestors().collect();
        let mut ancestors = ancestors.into_iter().rev().skip(1);
        ancestors
            .find(|part| !self.contains(part))
            .map(Path::to_owned)
    }

    /// Returns whether `path` exists and resolves to a location outside the folder.
    pub fn is_outside(&self, path: &Path) -> bool {
        let real = os::canonicalize(self.root.join(path));
        real.is_ok_and(|real| !real.starts_with(&self.root))
    }

    /// Returns the packed folder from which Python can import a module: `src` for `src/NAME/__init__.py`.
    pub fn folder_of_module(&self, name: &str) -> Option<&Path> {
        let file = format!("{name}.py");
        let folders = self.entries.keys().filter_map(|path| {
            let folder = path.parent()?;
            if path.ends_with(&file) {
                return Some(folder);
            }
            let is_package = path.extension()? == "py" && folder.ends_with(name);
            is_package.then(|| folder.parent()).flatten()
        });
        folders.min_by_key(|folder| folder.components().count())
    }
}

/// Lists the entries to pack. Rejects special files, external symlinks and oversized folders.
pub fn list(folder: &Path, limit_bytes: u64) -> Result<Listing, Failure> {
    list_without(folder, limit_bytes, &[])
}

/// Like [`list`], but skips the relative paths in `excluded` without reading them.
pub fn list_without(
    folder: &Path,
    limit_bytes: u64,
    excluded: &[String],
) -> Result<Listing, Failure> {
    let root = os::canonicalize(folder).map_err(on_path("open", folder))?;
    if !root.is_dir() {
        return Err(
            Failure::usage(format!("{} is not a folder", folder.display()))
                .hint("pass the project folder with -C DIR"),
        );
    }
    let mut listing = Listing {
        root: root.clone(),
        entries: BTreeMap::new(),
        folder_bytes: 0,
        warnings: Vec::new(),
    };
    let (mut external_links, mut special) = (Vec::new(), Vec::new());
    let mut walker = PackWalker::new(&root)?;
    walker
        .excluded
        .extend(excluded.iter().map(|path| root.join(path)));
    for full_path in &mut walker {
        let full_path = full_path?;
        let path = full_path
            .strip_prefix(&root)
            .unwrap_or(&full_path)
            .to_path_buf();
        if path.to_str().is_none() {
            return Err(
                Failure::error(format!("file name {} is not UTF-8", path.display()))
                    .hint(format!("rename it, or add its folder to {UPLOAD_RULES}")),
            );
        }
        let metadata =
            std::fs::symlink_metadata(&full_path).map_err(on_path("read", &full_path))?;
        let kind = metadata.file_type();
        let entry = if kind.is_symlink() {
            let target = std::fs::read_link(&full_path).map_err(on_path("read", &full_path))?;
            if link_escapes(&root, &path, &target) {
                external_links.push(format!("{} -> {}", path.display(), target.display()));
                continue;
            }
            Entry::Link { target }
        } else if kind.is_dir() {
            Entry::Folder
        } else if kind.is_file() {
            listing.folder_bytes += metadata.len();
            Entry::File {
                size_bytes: metadata.len(),
                executable: os::has_executable_bit(&metadata),
            }
        } else {
            let type_name = os::special_file_type(kind);
            special.push(format!("{} ({type_name})", path.display()));
            continue;
        };
        listing.entries.insert(path, entry);
        if listing.entries.len() > MAX_ENTRIES {
            return Err(Failure::error(format!(
                "the folder {} contains more than {MAX_ENTRIES} entries",
                root.display()
            ))
            .allowed(format!("{MAX_ENTRIES} entries"))
            .hint(format!("run the command from your project folder (-C DIR), or upload data folders with `platform data add` and list them in {UPLOAD_RULES}")));
        }
    }
    if !external_links.is_empty() {
        return Err(external_links_error(&external_links));
    }
    if !special.is_empty() {
        return Err(Failure::error(format!(
            "cannot pack special files: {}",
            truncated_list(&special)
        ))
        .hint(format!("add these files to {UPLOAD_RULES}")));
    }
    check_size(&listing, limit_bytes)?;
    listing.warnings.extend(walker.warning());
    if cfg!(windows) {
        convert_from_windows(&mut listing)?;
    }
    Ok(listing)
}

fn external_links_error(links: &[String]) -> Failure {
    Failure::error(format!(
        "cannot pack symlinks that point outside the folder: {}",
        truncated_list(links)
    ))
    .hint(format!(
        "copy their targets into the folder, or add them to {UPLOAD_RULES}"
    ))
}

/// Restores what a folder on Windows lacks: executable bits, symlinks, and Unix line endings in scripts.
fn convert_from_windows(listing: &mut Listing) -> Result<(), Failure> {
    let modes = git::index_modes(&listing.root).unwrap_or_else(|reason| {
        listing.warnings.push(format!(
            "symlinks and executable bits may be missing because git failed to list them: {reason}"
        ));
        BTreeMap::new()
    });
    for (path, entry) in &mut listing.entries {
        let Entry::File { executable, .. } = entry else {
            continue;
        };
        let mut file = File::open(listing.root.join(path)).map_err(on_path("read", path))?;
        let mut content = Vec::new();
        let mut start = (&file).take(MAX_SHEBANG_BYTES as u64);
        start
            .read_to_end(&mut content)
            .map_err(on_path("read", path))?;
        let (mode, program) = (modes.get(path).copied(), Program::detect(path, &content));
        *executable = mode == Some(IndexMode::Executable) || program.is_some();
        if mode != Some(IndexMode::Symlink) && matches!(program, None | Some(Program::Binary)) {
            continue;
        }
        file.read_to_end(&mut content)
            .map_err(on_path("read", path))?;
        // Git checks a symlink out as a file that contains the target. Users often replace that file with a copy.
        let staged = || git::staged_content(&listing.root.join(path));
        if mode == Some(IndexMode::Symlink) && staged().is_some_and(|target| target == content) {
            let target = os::path_from_bytes(&content);
            if link_escapes(&listing.root, path, &target) {
                return Err(external_links_error(&[format!(
                    "{} -> {}",
                    path.display(),
                    target.display()
                )]));
            }
            *entry = Entry::Link { target };
        } else if let Some(converted) = program.and_then(|program| program.for_linux(&content)) {
            *entry = Entry::Converted(converted);
        }
    }
    Ok(())
}

/// Returns whether a symlink points outside the folder, judging by both its target's text and its resolved path.
fn link_escapes(root: &Path, path: &Path, target: &Path) -> bool {
    if target.has_root() {
        return true;
    }
    let mut depth = path.components().count() as i64 - 1;
    for part in target.components() {
        depth += match part {
            Component::ParentDir => -1,
            Component::Normal(_) => 1,
            _ => 0,
        };
        if depth < 0 {
            return true;
        }
    }
    // A target that looks internal can still lead outside through another symlink, so resolve it.
    os::canonicalize(root.join(path)).is_ok_and(|real| !real.starts_with(root))
}

fn truncated_list(paths: &[String]) -> String {
    let mut shown = paths
        .iter()
        .take(10)
        .cloned()
        .collect::<Vec<_>>()
        .join(", ");
    if paths.len() > 10 {
        shown.push_str(&format!(" and {} more", paths.len() - 10));
    }
    shown
}

fn check_size(listing: &Listing, limit_bytes: u64) -> Result<(), Failure> {
    if listing.folder_bytes <= limit_bytes {
        return Ok(());
    }
    // Sum sizes by top-level entry to suggest what to ignore.
    let mut sizes: BTreeMap<PathBuf, u64> = BTreeMap::new();
    for (path, entry) in &listing.entries {
        if let Entry::File { size_bytes, .. } = entry {
            let mut parts = path.components();
            let top = parts
                .next()
                .map(|part| PathBuf::from(part.as_os_str()))
                .unwrap_or_default();
            let top = if parts.next().is_some() {
                top.join("")
            } else {
                top
            };
            *sizes.entry(top).or_default() += size_bytes;
        }
    }
    let mut largest: Vec<(PathBuf, u64)> = sizes.into_iter().collect();
    largest.sort_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
    let shown: Vec<String> = largest
        .iter()
        .take(5)
        .map(|(path, size)| format!("{} ({})", path.display(), bytes(*size)))
        .collect();
    let ignored = largest
        .first()
        .map(|(path, _)| os::with_slashes(&path.to_string_lossy()))
        .unwrap_or_default();

    let rule = if untracked_bytes(listing, &ignored)
        >= largest.first().map_or(0, |(_, size)| size / 2)
    {
        format!("add the line /{ignored} to .gitignore")
    } else {
        format!(
            "add the line /{ignored} to .platformignore (git tracks it), with --keep '{ignored}' if the run writes there"
        )
    };
    Err(Failure::error(format!(
        "the folder is too large to upload ({}); largest entries: {}",
        bytes(listing.folder_bytes),
        shown.join(", ")
    ))
    .allowed(format!("{} before compression", bytes(limit_bytes)))
    .hint(format!(
        "upload data once with `platform data add NAME {ignored}`, use it with --data, and exclude it here: \
         {rule}; or raise the limit with --max-upload"
    )))
}

/// Returns the size of the files below `top` that git does not track, which are those that `.gitignore` can exclude.
fn untracked_bytes(listing: &Listing, top: &str) -> u64 {
    let tracked = rules::tracked(&listing.root).unwrap_or_default();
    listing
        .entries
        .iter()
        .filter(|(path, _)| path.starts_with(top) && !tracked.contains(&listing.root.join(path)))
        .map(|(_, entry)| match entry {
            Entry::File { size_bytes, .. } => *size_bytes,
            _ => 0,
        })
        .sum()
}

/// Writes the listed entries to a temporary archive.
pub fn pack(listing: &Listing) -> Result<Package, Failure> {
    let mut archive = unlinked_temp_file()?;
    let write_error = |error: std::io::Error| {
        Failure::error(format!(
            "failed to write the archive to {}: {error}",
            std::env::temp_dir().display()
        ))
        .hint("free up space on that disk, or set TMPDIR to another folder")
    };
    let hashed = HashingWriter {
        file: archive.try_clone().map_err(write_error)?,
        digest: Sha256::new(),
        written: 0,
    };
    let compressed = zstd::Encoder::new(hashed, ZSTD_LEVEL).map_err(write_error)?;
    let mut tar = tar::Builder::new(compressed);
    for (path, entry) in &listing.entries {
        append(&mut tar, &listing.root, path, entry)?;
    }
    let hashed = tar
        .into_inner()
        .and_then(zstd::Encoder::finish)
        .map_err(write_error)?;
    archive.flush().map_err(write_error)?;
    Ok(Package {
        file: archive,
        sha256: hex::encode(hashed.digest.finalize()),
        packed_bytes: hashed.written,
    })
}

fn append(
    tar: &mut tar::Builder<impl Write>,
    root: &Path,
    path: &Path,
    entry: &Entry,
) -> Result<(), Failure> {
    let pack_error = |error: std::io::Error| {
        Failure::error(format!("failed to pack {}: {error}", path.display()))
    };
    // Normalise all metadata except the executable bit, so that the archive is reproducible.
    let mut header = tar::Header::new_gnu();
    header.set_mtime(0);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mode(0o644);
    header.set_size(0);
    match entry {
        Entry::Folder => {
            header.set_entry_type(tar::EntryType::Directory);
            header.set_mode(0o755);
            tar.append_data(&mut header, path.join(""), std::io::empty())
                .map_err(pack_error)
        }
        Entry::Link { target } => {
            header.set_entry_type(tar::EntryType::Symlink);
            tar.append_link(&mut header, path, target)
                .map_err(pack_error)
        }
        Entry::Converted(content) => {
            header.set_entry_type(tar::EntryType::Regular);
            header.set_mode(0o755);
            header.set_size(content.len() as u64);
            tar.append_data(&mut header, path, content.as_slice())
                .map_err(pack_error)
        }
        Entry::Generated(text) => {
            header.set_entry_type(tar::EntryType::Regular);
            header.set_size(text.len() as u64);
            tar.append_data(&mut header, path, text.as_bytes())
                .map_err(pack_error)
        }
        Entry::File {
            size_bytes,
            executable,
        } => {
            let file = File::open(root.join(path)).map_err(on_path("read", path))?;
            header.set_entry_type(tar::EntryType::Regular);
            header.set_size(*size_bytes);
            if *executable {
                header.set_mode(0o755);
            }
            let mut exact = ExactReader {
                file: file.take(*size_bytes),
                remaining: *size_bytes,
            };
            tar.append_data(&mut header, path, &mut exact)
                .map_err(pack_error)
        }
    }
}

/// Reads exactly as many bytes as the tar header declares. Fails if the file shrinks, to avoid a corrupt archive.
struct ExactReader {
    file: std::io::Take<File>,
    remaining: u64,
}

impl Read for ExactReader {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let read = self.file.read(buffer)?;
        self.remaining -= read as u64;
        if read == 0 && self.remaining > 0 && !buffer.is_empty() {
            return Err(std::io::Error::other(
                "the file was truncated while being read; retry when nothing is writing to it",
            ));
        }
        Ok(read)
    }
}

struct HashingWriter {
    file: File,
    digest: Sha256,
    written: u64,
}

impl Write for HashingWriter {
    fn write(&mut self, buffer: &[u8]) -> std::io::Result<usize> {
        let written = self.file.write(buffer)?;
        self.digest.update(&buffer[..written]);
        self.written += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.file.flush()
    }
}

fn unlinked_temp_file() -> Result<File, Failure> {
    let suffix = getrandom::u64()
        .map_err(|error| Failure::error(format!("failed to get random bytes: {error}")))?;
    let path = std::env::temp_dir().join(format!("platform-{suffix:016x}"));
    let file = File::options()
        .read(true)
        .write(true)
        .create_new(true)
        .open(&path)
        .map_err(on_path("create", &path))?;
    std::fs::remove_file(&path).map_err(on_path("remove", &path))?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{PermissionsExt, symlink};

    pub(crate) fn folder(files: &[(&str, &str)]) -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        for (path, content) in files {
            let path = folder.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, content).unwrap();
        }
        folder
    }

    pub(crate) fn packed(folder: &Path) -> Vec<String> {
        list(folder, DEFAULT_LIMIT_BYTES)
            .unwrap()
            .entries
            .keys()
            .map(|path| path.display().to_string())
            .collect()
    }

    #[test]
    fn archive_ignores_mtimes_and_permissions() {
        let files = [("train.py", "print(1)"), ("lib/a.py", "a"), ("z.txt", "z")];
        let (one, two) = (folder(&files), folder(&files));
        let old = File::options()
            .write(true)
            .open(two.path().join("train.py"))
            .unwrap();
        old.set_modified(std::time::SystemTime::UNIX_EPOCH).unwrap();
        std::fs::set_permissions(
            two.path().join("z.txt"),
            std::fs::Permissions::from_mode(0o600),
        )
        .unwrap();
        let hash = |folder: &Path| {
            pack(&list(folder, DEFAULT_LIMIT_BYTES).unwrap())
                .unwrap()
                .sha256
        };
        assert_eq!(hash(one.path()), hash(two.path()));
        std::fs::write(two.path().join("z.txt"), "y").unwrap();
        assert_ne!(hash(one.path()), hash(two.path()));
    }

    #[test]
    fn archive_has_sorted_entries_and_normalised_metadata() {
        let folder = folder(&[("b.sh", "b"), ("a/c.py", "c")]);
        std::fs::set_permissions(
            folder.path().join("b.sh"),
            std::fs::Permissions::from_mode(0o700),
        )
        .unwrap();
        symlink("b.sh", folder.path().join("link")).unwrap();
        let package = pack(&list(folder.path(), DEFAULT_LIMIT_BYTES).unwrap()).unwrap();
        let mut file = package.file;
        std::io::Seek::rewind(&mut file).unwrap();
        let mut archive = tar::Archive::new(zstd::Decoder::new(file).unwrap());
        let entries: Vec<String> = archive
            .entries()
            .unwrap()
            .map(|entry| {
                let entry = entry.unwrap();
                let header = entry.header();
                format!(
                    "{:o} {} {} {} {}",
                    header.mode().unwrap(),
                    header.mtime().unwrap(),
                    header.uid().unwrap(),
                    header.gid().unwrap(),
                    entry.path().unwrap().display()
                )
            })
            .collect();
        assert_eq!(
            entries,
            [
                "755 0 0 0 a/",
                "644 0 0 0 a/c.py",
                "755 0 0 0 b.sh",
                "644 0 0 0 link"
            ]
        );
    }

    #[test]
    fn gitignore_applies_without_repository_and_platformignore_overrides_it() {
        let folder = folder(&[
            (".gitignore", "*.ckpt\ndata/\nkeep.bin\n"),
            (".platformignore", "!keep.bin\nnotes.md\n"),
            ("train.py", ""),
            ("model.ckpt", ""),
            ("data/big.bin", ""),
            ("keep.bin", ""),
            ("notes.md", ""),
            ("sub/.gitignore", "local.txt\n"),
            ("sub/local.txt", ""),
            (".git/config", ""),
            ("sub/__pycache__/a.pyc", ""),
            (".engineersofai-platform/client.json", ""),
            (".venv/pyvenv.cfg", ""),
            (".venv/lib/x.py", ""),
        ]);
        std::fs::remove_dir_all(folder.path().join(".git")).unwrap();
        let outside = packed(folder.path());
        assert_eq!(
            outside,
            [
                ".gitignore",
                ".platformignore",
                "keep.bin",
                "sub",
                "sub/.gitignore",
                "train.py"
            ]
        );
        std::fs::create_dir(folder.path().join(".git")).unwrap();
        assert_eq!(packed(folder.path()), outside);
    }

    #[test]
    fn applies_ignore_rules_of_parent_repository() {
        let folder = folder(&[
            (".git/config", ""),
            (".gitignore", "*.ckpt\n"),
            ("work/a.ckpt", ""),
            ("work/train.py", ""),
        ]);
        assert_eq!(packed(&folder.path().join("work")), ["train.py"]);
    }

    #[test]
    fn oversized_folder_hint_advises_gitignore_unless_git_tracks_the_data() {
        let folder = folder(&[("out/README", "x"), ("out/old.pt", &"a".repeat(3000))]);
        git::git(folder.path(), &["init"]).unwrap();
        for (tracked, advice) in [
            ("out/README", "to .gitignore"),
            ("out/old.pt", "--keep 'out/'"),
        ] {
            git::git(folder.path(), &["add", "--force", tracked]).unwrap();
            let error = list(folder.path(), 1000).unwrap_err().to_string();
            assert!(error.contains(advice), "{error}");
        }
    }

    #[test]
    fn oversized_folder_error_lists_largest_entries() {
        let folder = folder(&[
            ("train.py", "x"),
            ("data/a.bin", &"a".repeat(3000)),
            ("data/b.bin", &"b".repeat(3000)),
            ("weights.pt", &"w".repeat(2000)),
        ]);
        insta::assert_snapshot!(list(folder.path(), 4096).unwrap_err(), @r"
        the folder is too large to upload (7.8 KiB); largest entries: data/ (5.8 KiB), weights.pt (1.9 KiB), train.py (1 B)
          allowed: 4.0 KiB before compression
          hint: upload data once with `platform data add NAME data/`, use it with --data, and exclude it here: add the line /data/ to .gitignore; or raise the limit with --max-upload
        ");
    }

    #[test]
    fn rejects_symlinks_that_escape_the_folder() {
        let folder = folder(&[("sub/a.py", ""), ("ok.py", "")]);
        symlink("../ok.py", folder.path().join("sub/fine")).unwrap();
        assert!(list(folder.path(), DEFAULT_LIMIT_BYTES).is_ok());
        symlink("/etc/passwd", folder.path().join("absolute")).unwrap();
        symlink("../../etc", folder.path().join("sub/up")).unwrap();
        let error = list(folder.path(), DEFAULT_LIMIT_BYTES)
            .unwrap_err()
            .body
            .message;
        assert!(
            error.contains("absolute -> /etc/passwd") && error.contains("sub/up -> ../../etc"),
            "{error}"
        );
        std::fs::write(folder.path().join(".platformignore"), "absolute\nup\n").unwrap();
        assert!(list(folder.path(), DEFAULT_LIMIT_BYTES).is_ok());
    }

    #[test]
    fn rejects_special_files() {
        let folder = folder(&[("train.py", "")]);
        let _socket = std::os::unix::net::UnixListener::bind(folder.path().join("s")).unwrap();
        let error = list(folder.path(), DEFAULT_LIMIT_BYTES)
            .unwrap_err()
            .body
            .message;
        assert!(error.contains("s (socket)"), "{error}");
    }
}
