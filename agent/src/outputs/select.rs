//! Finds and classifies the new and changed files of a working directory.

use super::file::{Output, artifact_name};
use agent_host::beneath;
use agent_host::tree::{self, MAX_PATH_BYTES, Stamp};
use agent_runtime::attachments;
use agent_runtime::attempt::{Attempt, secrets, state};
use cap_std::fs::Dir;
use ignore::gitignore::{Gitignore, GitignoreBuilder};
use platform_spec::checkpoints::CheckpointFile;
use platform_spec::outputs::OutputStatus as Status;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

const BASELINE: &str = "baseline.json";
/// Maximum number of files uploaded automatically. Each costs a round trip and a sync.
const MAX_FILES: usize = 10_000;
/// Names that are not uploaded as outputs: caches, and files that usually hold credentials.
const IGNORED: [&str; 16] = [
    ".cache",
    ".git",
    ".ipynb_checkpoints",
    ".mypy_cache",
    ".pytest_cache",
    ".ruff_cache",
    ".triton",
    "node_modules",
    ".aws",
    ".docker",
    ".env",
    ".git-credentials",
    ".kube",
    ".netrc",
    ".pypirc",
    ".ssh",
];
/// Entries that mark their folder as a virtual environment or a cache.
const MARKERS: [&str; 3] = ["pyvenv.cfg", "conda-meta", "CACHEDIR.TAG"];
/// Minimum length of a secret that binary files are scanned for. Shorter byte strings occur there by chance.
const MIN_BINARY_SECRET_BYTES: usize = 6;
/// Files below this size are hashed to detect changes: they can be rewritten too quickly for the mtime to change.
const TRUST_STAMP_BYTES: u64 = 16 << 20;

type Baseline = BTreeMap<String, Stamp>;

/// Records the working directory's files before the workload starts. On rank 0, `restored` files count as outputs,
/// since the node that wrote them may be lost. Files from another run do not count: they may hold its secrets.
pub(crate) fn record_baseline(attempt: &Attempt, restored: &[CheckpointFile]) -> io::Result<()> {
    let Some(work) = attempt.open_work()? else {
        return Ok(());
    };
    let mut baseline = Baseline::new();
    tree::walk(&work, Path::new(""), |path, metadata| {
        baseline.insert(artifact_name(path), Stamp::of(metadata));
        metadata.is_dir()
    });
    let is_same_run = attempt.assignment.workload.launch.resume_from.is_none();
    for file in restored
        .iter()
        .filter(|_| is_same_run && attempt.key().member == 0)
    {
        baseline.remove(&file.path);
    }
    state::save(attempt, BASELINE, &baseline)
}

/// Lists outputs, ignoring the size limit. If `secrets` is `None`, leaks cannot be ruled out, so none is uploaded.
pub(super) fn outputs(
    attempt: &Attempt,
    secrets: Option<&secrets::SecretValues>,
) -> io::Result<Vec<Output>> {
    let workload = &attempt.assignment.workload;
    let started_empty = workload.source_sha256.is_empty() && workload.files_sha256.is_empty();
    let was_prepared = started_empty || state::exists(attempt, BASELINE);
    let Some(work) = attempt
        .open_work()?
        .filter(|_| attempt.saves_work() && !attempt.is_workspace() && was_prepared)
    else {
        return Ok(Vec::new());
    };
    let baseline: Baseline = state::load(attempt, BASELINE).unwrap_or_default();
    let keep: Vec<&Path> = workload
        .launch
        .keep
        .iter()
        .map(|path| Path::new(if path == "." { "" } else { path }))
        .collect();
    let mut rules = IgnoreRules::default();
    rules.read(&work, Path::new(""));
    let unmoved = super::parent::move_into(&work, attempt)?.into_iter();
    let mut found: Vec<Output> = unmoved
        .map(|path| Output::new(path, Status::Ignored))
        .collect();
    let attached: Vec<PathBuf> = attachments::all(attempt)
        .iter()
        .map(|attachment| attachment.path_in(attempt))
        .collect();
    let mut excluded_folders = BTreeSet::new();
    let unreadable = tree::walk(&work, Path::new(""), |path, metadata| {
        let (name, stamp) = (artifact_name(path), Stamp::of(metadata));
        // Mount points are created after the baseline.
        let is_mount_point = metadata.is_dir() && attached.iter().any(|target| target == path);
        let is_unchanged = is_mount_point || baseline.get(&name) == Some(&stamp);
        let is_kept = keep.iter().any(|kept| path.starts_with(kept));
        let is_ancestor_of_kept = keep.iter().any(|kept| kept.starts_with(path));
        let is_ignored =
            !is_ancestor_of_kept && is_ignored_by_default(&work, path, metadata.is_dir());
        // As in git, no rule includes a file again whose folder is excluded.
        let is_excluded = !is_kept
            && !is_ancestor_of_kept
            && (path
                .parent()
                .is_some_and(|folder| excluded_folders.contains(folder))
                || rules.ignore(path, metadata.is_dir()));
        if metadata.is_dir() {
            if is_excluded {
                excluded_folders.insert(path.to_owned());
            }
            // Bytecode is not an output of the script, so it is not reported.
            let is_bytecode = path.ends_with("__pycache__");
            if is_ignored && !is_unchanged && !is_bytecode {
                found.push(Output::new(path.join(""), Status::Ignored));
            }
            rules.read(&work, path);
            return !is_ignored && !is_bytecode;
        }
        let status = match secrets {
            _ if is_unchanged && !is_ancestor_of_kept => return false,
            _ if metadata.is_symlink() && is_wandb_shortcut(path) => return false,
            _ if is_ignored => Status::Ignored,
            _ if workload.launch.no_keep && !is_kept => Status::Discarded,
            _ if !metadata.is_file() => Status::NotAFile,
            _ if name.len() > MAX_PATH_BYTES => Status::Failed,
            None => Status::Secret,
            Some(secrets) if secrets.0.is_empty() => Status::Stored,
            Some(secrets) => {
                match beneath::open(&work, path).and_then(|file| contains_secret(file, secrets)) {
                    Ok(true) => Status::Secret,
                    Ok(false) => Status::Stored,
                    Err(_) => Status::Failed,
                }
            }
        };
        found.push(Output {
            stamp,
            is_exempt: is_kept,
            is_excluded,
            ..Output::new(path, status)
        });
        false
    });
    found.extend(unreadable.into_iter().map(|path| {
        Output {
            is_excluded: path
                .ancestors()
                .any(|folder| excluded_folders.contains(folder)),
            ..Output::new(path, Status::Failed)
        }
    }));
    let missing = workload
        .launch
        .keep
        .iter()
        .filter(|path| attempt.key().member == 0 && work.symlink_metadata(path).is_err());
    found.extend(missing.map(|path| Output::new(path, Status::Missing)));
    Ok(found)
}

/// Whether W&B creates a link at this path, to its latest run or a debug log. Such a link is not the script's output.
fn is_wandb_shortcut(path: &Path) -> bool {
    let links = [
        "wandb/latest-run",
        "wandb/debug.log",
        "wandb/debug-internal.log",
        "logs/debug-core.log",
    ];
    path.iter().any(|name| name == "wandb") && links.iter().any(|link| path.ends_with(link))
}

fn is_ignored_by_default(work: &Dir, path: &Path, is_folder: bool) -> bool {
    IGNORED.iter().any(|name| path.ends_with(name))
        || is_folder && MARKERS.iter().any(|marker| work.exists(path.join(marker)))
}

/// The `.platformignore` files by folder. `.gitignore` is not used, because it usually excludes model weights.
#[derive(Default)]
struct IgnoreRules(BTreeMap<PathBuf, Gitignore>);

impl IgnoreRules {
    /// Reads a folder's `.platformignore`. Unreadable rules are skipped, so they never exclude an output.
    fn read(&mut self, work: &Dir, folder: &Path) -> Option<()> {
        let mut bytes = Vec::new();
        beneath::open(work, &folder.join(".platformignore"))
            .ok()?
            .take(1 << 20)
            .read_to_end(&mut bytes)
            .ok()?;
        let text = agent_host::text::decode_ignoring_comments(&bytes, |line| {
            line.starts_with(b"#").then_some(0)
        })
        .ok()?;
        let mut rules = GitignoreBuilder::new(".");
        for line in text.lines() {
            let _ = rules.add_line(None, line);
        }
        self.0.insert(folder.to_owned(), rules.build().ok()?);
        Some(())
    }

    /// Returns whether `path` is ignored. The nearest `.platformignore` with a matching rule decides.
    fn ignore(&self, path: &Path, is_folder: bool) -> bool {
        let decide = |folder: &Path| {
            let matched = self
                .0
                .get(folder)?
                .matched_path_or_any_parents(path.strip_prefix(folder).ok()?, is_folder);
            (!matched.is_none()).then(|| matched.is_ignore())
        };
        path.ancestors().skip(1).find_map(decide).unwrap_or(false)
    }
}

fn contains_secret(mut file: impl Read, secrets: &secrets::SecretValues) -> io::Result<bool> {
    let overlap = secrets.0.iter().map(Vec::len).max().unwrap_or(0);
    let mut window = Vec::new();
    while (&mut file).take(1 << 20).read_to_end(&mut window)? > 0 {
        let min_bytes = if window.contains(&0) {
            MIN_BINARY_SECRET_BYTES
        } else {
            1
        };
        if secrets
            .0
            .iter()
            .any(|value| value.len() >= min_bytes && memchr::memmem::find(&window, value).is_some())
        {
            return Ok(true);
        }
        window.drain(..window.len().saturating_sub(overlap));
    }
    Ok(false)
}

/// Exempts outputs from the size limit if the coordinator already has their content as an artifact or checkpoint.
pub(super) fn match_uploads(
    work: &Dir,
    files: &mut [Output],
    uploads: impl Iterator<Item = CheckpointFile>,
) {
    let mut by_size: BTreeMap<u64, BTreeSet<String>> = BTreeMap::new();
    let mut by_stamp = BTreeMap::new();
    for file in uploads {
        by_size
            .entry(file.size_bytes)
            .or_default()
            .insert(file.sha256.clone());
        if file.size_bytes >= TRUST_STAMP_BYTES {
            by_stamp.insert((file.path, file.size_bytes, file.modified_us), file.sha256);
        }
    }
    for file in files
        .iter_mut()
        .filter(|file| file.status == Status::Stored && file.sha256.is_none())
    {
        let Stamp {
            size_bytes,
            modified_us,
            ..
        } = file.stamp;
        file.sha256 = by_stamp
            .remove(&(file.name(), size_bytes, modified_us))
            .or_else(|| {
                let candidates = by_size.get(&size_bytes)?;
                let (sha256, _) =
                    tree::copy_hashed(beneath::open(work, &file.path).ok()?, io::sink()).ok()?;
                candidates.contains(&sha256).then_some(sha256)
            });
        file.is_exempt |= file.sha256.is_some();
    }
}

/// Selects the files that fit in `limit_bytes`, smallest first, so that one large file cannot displace the rest.
/// Excluded files never fit. They have no status of their own, because older coordinators and clients could not parse it.
pub(super) fn apply_limit(files: &mut [Output], limit_bytes: u64) {
    for file in files.iter_mut() {
        if file.is_excluded && file.status == Status::Stored {
            file.status = Status::OverLimit;
            // The stored copy, such as a checkpoint, may be collected before the file is requested.
            file.sha256 = None;
        }
    }

    files.sort_by(|one, other| {
        (one.stamp.size_bytes, &one.path).cmp(&(other.stamp.size_bytes, &other.path))
    });
    let mut total_bytes = 0_u64;
    let counted = files
        .iter_mut()
        .filter(|file| file.status == Status::Stored && !file.is_exempt);
    for (index, file) in counted.enumerate() {
        total_bytes = total_bytes.saturating_add(file.stamp.size_bytes);
        if total_bytes > limit_bytes || index >= MAX_FILES {
            file.status = Status::OverLimit;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_secret_spanning_two_reads() {
        let secrets = secrets::SecretValues(vec![b"hf_0123456789".to_vec(), b"ab".to_vec()]);
        let mut content = vec![0; (1 << 20) - 5];
        content.extend(b"hf_0123456789");
        assert!(contains_secret(&content[..], &secrets).unwrap());
        assert!(!contains_secret(&content[..content.len() - 1], &secrets).unwrap());
        assert!(contains_secret(&b"pin=ab"[..], &secrets).unwrap());
        assert!(!contains_secret(&b"\0\x91ab"[..], &secrets).unwrap());
    }
}
