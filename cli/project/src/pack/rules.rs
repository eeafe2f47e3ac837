//! Selects the entries to pack using .platformignore and git's ignore rules. Tracked files are exempt from git's rules.
//!
//! An unreadable rule is an error, because skipping it could upload a private file.

use crate::git::git;
use cli_output::failure::{Failure, on_path};
use ignore::Match;
use ignore::gitignore::{Gitignore, GitignoreBuilder, gitconfig_excludes_path};
use platform_portable::{os, text};
use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::fs::ReadDir;
use std::path::{Path, PathBuf};
use std::rc::Rc;

const GITIGNORE: &str = ".gitignore";
pub const PLATFORMIGNORE: &str = ".platformignore";
/// Per-clone ignore file, relative to the git directory.
const EXCLUDE: &str = "info/exclude";

/// Names that are never packed. Virtual environments are also skipped.
const SKIPPED_NAMES: [&str; 3] = [".git", "__pycache__", ".ipynb_checkpoints"];
/// The platform's own folders in a home folder. They hold tokens and keys.
const PRIVATE_NAMES: [&str; 2] = [".engineersofai-platform", ".engineersofai-platform-jobs"];

/// Iterator over the full paths of the entries to pack, in no particular order.
#[derive(Debug)]
pub struct PackWalker {
    stack: Vec<(Folder, ReadDir)>,
    git_error: Option<String>,
    /// Full paths that are skipped whatever the rules say.
    pub excluded: Vec<PathBuf>,
}

/// A folder being walked, with the ignore rules that apply to its entries.
#[derive(Debug)]
struct Folder {
    path: PathBuf,
    rules: Rc<IgnoreRules>,
    repository: Option<Rc<Repository>>,
    /// Whether git ignores this folder or an ancestor. Such a folder is still searched for files that git tracks.
    is_ignored: bool,
}

/// The ignore rules of one folder, linked to those of its parent.
#[derive(Debug)]
struct IgnoreRules {
    git: Gitignore,
    platform: Gitignore,
    /// Rules from `.git/info/exclude`, then the user's global ignore file. Set only at a repository or upload root.
    excludes: Vec<Gitignore>,
    /// Whether this is a repository root, which does not inherit git rules from its parents.
    is_repository: bool,
    parent: Option<Rc<IgnoreRules>>,
}

/// The files that git tracks in a repository, loaded when an ignore rule first matches.
#[derive(Debug)]
struct Repository {
    folder: PathBuf,
    tracked: OnceCell<Result<BTreeSet<PathBuf>, String>>,
}

impl PackWalker {
    /// Starts a recursive walk of `folder`.
    pub fn new(folder: &Path) -> Result<Self, Failure> {
        let mut walker = Self {
            stack: Vec::new(),
            git_error: None,
            excluded: std::env::var_os("PLATFORM_HOME")
                .and_then(|home| os::canonicalize(home).ok())
                .into_iter()
                .collect(),
        };
        walker.enter(Folder::top(folder)?)?;
        Ok(walker)
    }

    /// Returns a warning if git failed to list tracked files. Call this after the walk.
    pub fn warning(&self) -> Option<String> {
        let reason = self.git_error.as_ref()?;
        Some(format!(
            "tracked files that match .gitignore are not uploaded because git failed to list them: {reason}"
        ))
    }

    fn enter(&mut self, folder: Folder) -> Result<(), Failure> {
        let entries = std::fs::read_dir(&folder.path).map_err(on_path("read", &folder.path))?;
        self.stack.push((folder, entries));
        Ok(())
    }

    fn next_packed(&mut self) -> Result<Option<PathBuf>, Failure> {
        while let Some((folder, entries)) = self.stack.last_mut() {
            let Some(entry) = entries.next() else {
                self.stack.pop();
                continue;
            };
            let entry = entry.map_err(on_path("read", &folder.path))?;
            let path = entry.path();
            let kind = entry.file_type().map_err(on_path("read", &path))?;
            let is_skipped = SKIPPED_NAMES
                .iter()
                .chain(&PRIVATE_NAMES)
                .any(|name| entry.file_name() == *name)
                || self.excluded.contains(&path)
                || kind.is_dir() && path.join("pyvenv.cfg").is_file();
            let is_packed = !is_skipped && folder.should_pack(&path, kind.is_dir());
            if self.git_error.is_none() {
                self.git_error = folder.git_error().map(str::to_owned);
            }
            if is_packed {
                if kind.is_dir() {
                    let child = folder.enter(&path)?;
                    self.enter(child)?;
                }
                return Ok(Some(path));
            }
        }
        Ok(None)
    }
}

impl Iterator for PackWalker {
    type Item = Result<PathBuf, Failure>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_packed().transpose()
    }
}

impl Folder {
    /// Opens the folder to pack. In a git repository, also loads the ignore rules of its parents within the repository.
    fn top(path: &Path) -> Result<Self, Failure> {
        let repository = path.ancestors().find(|parent| parent.join(".git").exists());
        let mut parent = None;
        let first = repository.unwrap_or(path);
        let between: Vec<&Path> = path
            .ancestors()
            .take_while(|folder| *folder != first)
            .collect();
        for folder in std::iter::once(first).chain(between.into_iter().rev()) {
            parent = Some(Rc::new(IgnoreRules::read(folder, parent)?));
        }
        Ok(Self {
            path: path.to_owned(),
            rules: parent.expect("the loop runs at least once"),
            repository: repository.map(|_| Repository::new(path)),
            is_ignored: false,
        })
    }

    fn enter(&self, path: &Path) -> Result<Self, Failure> {
        let rules = IgnoreRules::read(path, Some(Rc::clone(&self.rules)))?;
        let is_repository_root = rules.is_repository;
        let is_ignored = !matches!(
            self.rules.match_platformignore(path, true),
            Match::Whitelist(())
        ) && (self.is_ignored || self.rules.is_git_ignored(path, true))
            && !self.tracks(path);
        Ok(Self {
            path: path.to_owned(),
            rules: Rc::new(rules),
            repository: match is_repository_root {
                true => Some(Repository::new(path)),
                false => self.repository.clone(),
            },
            is_ignored,
        })
    }

    /// Returns whether to pack an entry. An ignored folder is packed if it contains tracked files.
    fn should_pack(&self, path: &Path, is_folder: bool) -> bool {
        match self.rules.match_platformignore(path, is_folder) {
            Match::Ignore(()) => false,
            Match::Whitelist(()) => true,
            Match::None => {
                !(self.is_ignored || self.rules.is_git_ignored(path, is_folder))
                    || self.tracks(path)
                    || is_folder && self.tracks_within(path)
            }
        }
    }

    /// Returns the error from listing tracked files, if that was attempted and failed.
    fn git_error(&self) -> Option<&str> {
        let result = self.repository.as_ref()?.tracked.get()?;
        result.as_ref().err().map(String::as_str)
    }

    fn tracked(&self) -> Option<&BTreeSet<PathBuf>> {
        let repository = self.repository.as_ref()?;
        let load = || tracked(&repository.folder);
        repository.tracked.get_or_init(load).as_ref().ok()
    }

    fn tracks(&self, path: &Path) -> bool {
        self.tracked().is_some_and(|tracked| tracked.contains(path))
    }

    fn tracks_within(&self, folder: &Path) -> bool {
        let next = self
            .tracked()
            .and_then(|tracked| tracked.range(folder.to_owned()..).next());
        next.is_some_and(|path| path.starts_with(folder))
    }
}

impl IgnoreRules {
    fn read(folder: &Path, parent: Option<Rc<Self>>) -> Result<Self, Failure> {
        let is_repository = folder.join(".git").exists();
        let excludes = match is_repository || parent.is_none() {
            true => exclude_files(folder),
            false => Vec::new(),
        };
        let excludes = excludes.iter().map(|file| read(folder, file));
        Ok(Self {
            git: read(folder, &folder.join(GITIGNORE))?,
            platform: read(folder, &folder.join(PLATFORMIGNORE))?,
            excludes: excludes.collect::<Result<_, _>>()?,
            is_repository,
            parent,
        })
    }

    /// Matches `path` against the .platformignore files. The file closest to `path` that has a matching rule wins.
    fn match_platformignore(&self, path: &Path, is_folder: bool) -> Match<()> {
        let here = self.platform.matched(path, is_folder).map(|_| ());
        match (&self.parent, &here) {
            (Some(parent), Match::None) => parent.match_platformignore(path, is_folder),
            _ => here,
        }
    }

    /// Returns whether git ignores `path`. The ignore file closest to `path` that has a matching rule wins.
    fn is_git_ignored(&self, path: &Path, is_folder: bool) -> bool {
        let here = std::iter::once(&self.git).chain(&self.excludes);
        let mut here = here.map(|rules| rules.matched(path, is_folder));
        match (&self.parent, here.find(|matched| !matched.is_none())) {
            (_, Some(matched)) => matched.is_ignore(),
            (Some(parent), None) if !self.is_repository => parent.is_git_ignored(path, is_folder),
            _ => false,
        }
    }
}

impl Repository {
    fn new(folder: &Path) -> Rc<Self> {
        Rc::new(Self {
            folder: folder.to_owned(),
            tracked: OnceCell::new(),
        })
    }
}

/// Parses the ignore file at `path`, with patterns relative to `folder`.
pub(super) fn read(folder: &Path, path: &Path) -> Result<Gitignore, Failure> {
    if !path.is_file() {
        return Ok(Gitignore::empty());
    }
    let invalid_rules = |reason: String| {
        Failure::usage(format!(
            "{}: {reason}; cannot determine which files to exclude",
            path.display()
        ))
    };
    let bytes = std::fs::read(path).map_err(on_path("read", path))?;
    let text = text::decode_ignoring_comments(&bytes, |line| line.starts_with(b"#").then_some(0))
        .map_err(|error| invalid_rules(error.to_string()).hint("save the file as UTF-8"))?;
    let mut rules = GitignoreBuilder::new(folder);
    for (at, line) in text.lines().enumerate() {
        rules
            .add_line(None, line)
            .map_err(|error| invalid_rules(format!("line {}: {error}", at + 1)))?;
    }
    rules
        .build()
        .map_err(|error| invalid_rules(error.to_string()))
}

/// Returns the paths of `.git/info/exclude` and the user's global git ignore file, in order of precedence.
fn exclude_files(folder: &Path) -> Vec<PathBuf> {
    let line = |output: Vec<u8>| os::path_from_bytes(output.strip_suffix(b"\n").unwrap_or(&output));
    let mut files = Vec::new();
    let git_dir = folder.join(".git");
    if git_dir.exists() {
        // Ask git for the path, because a worktree or submodule does not keep its git directory in `.git`.
        let output = git(folder, &["rev-parse", "--git-path", EXCLUDE]);
        files.push(output.map_or_else(
            |_| git_dir.join(EXCLUDE),
            |output| folder.join(line(output)),
        ));
    }
    // `git config` fails if the key is unset; fall back to the default location.
    let user_excludes = git(
        folder,
        &["config", "--type=path", "--get", "core.excludesFile"],
    );
    let user_excludes = user_excludes.ok().map(|output| folder.join(line(output)));
    files.extend(user_excludes.or_else(gitconfig_excludes_path));
    files
}

/// Lists the files under `folder` that git tracks.
pub(super) fn tracked(folder: &Path) -> Result<BTreeSet<PathBuf>, String> {
    let listed = git(folder, &["ls-files", "-z"])?;
    let names = listed.split(|byte| *byte == 0);
    let names = names.filter(|name| !name.is_empty());
    Ok(names
        .map(|name| folder.join(os::path_from_bytes(name)))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::super::tests::{folder, packed};
    use super::*;

    #[test]
    fn reads_ignore_files_in_any_encoding() {
        let utf_16 = |text: &str| -> Vec<u8> {
            let marked = format!("\u{feff}{text}");
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect()
        };
        for rules in [
            b"# f\xfcr alle\nsecret.env\n".to_vec(),
            b"\xef\xbb\xbfsecret.env\r\n".to_vec(),
            utf_16("# für alle\r\nsecret.env\r\n"),
        ] {
            for name in [GITIGNORE, PLATFORMIGNORE] {
                let folder = folder(&[("secret.env", ""), ("train.py", "")]);
                std::fs::write(folder.path().join(name), &rules).unwrap();
                assert_eq!(packed(folder.path()), [name, "train.py"]);
            }
        }
    }

    #[test]
    fn rejects_unreadable_ignore_file() {
        for rules in [
            &b"f\xfcr.env\nsecret.env\n"[..],
            b"data/\ns\0e\0c\0r\0e\0t\0\n\0",
            b"[z-a]\n",
        ] {
            let folder = folder(&[("sub/secret.env", "")]);
            std::fs::write(folder.path().join("sub/.gitignore"), rules).unwrap();
            let error = super::super::list(folder.path(), super::super::DEFAULT_LIMIT_BYTES);
            let message = error.unwrap_err().body.message;
            assert!(message.contains("sub/.gitignore: line "), "{message}");
        }
    }

    #[test]
    fn packs_tracked_files_despite_gitignore() {
        let folder = folder(&[
            (".gitignore", "*.csv\ndata/\nwork/out/\n"),
            (".platformignore", "private.csv\n"),
            ("work/.gitignore", "*.json\n"),
            ("work/tracked.csv", ""),
            ("work/other.csv", ""),
            ("work/private.csv", ""),
            ("work/data/deep/tracked.txt", ""),
            ("work/data/deep/other.txt", ""),
            ("work/data/other/other.txt", ""),
            ("work/config.json", ""),
            ("work/out/a.txt", ""),
        ]);
        let git = |arguments: &[&str]| git(folder.path(), arguments).unwrap();
        git(&["init", "--quiet"]);
        git(&[
            "add",
            "--force",
            "work/tracked.csv",
            "work/private.csv",
            "work/data/deep/tracked.txt",
            "work/config.json",
        ]);
        let expected = [
            ".gitignore",
            "config.json",
            "data",
            "data/deep",
            "data/deep/tracked.txt",
            "tracked.csv",
        ];
        assert_eq!(packed(&folder.path().join("work")), expected);
    }

    #[test]
    fn gitignore_overrides_info_exclude_and_global_ignore_file() {
        let outside = folder(&[("rules", "*.key\n*.env\n")]);
        let rules = outside.path().join("rules").display().to_string();
        // With a separate git directory, `.git` is a file, as in a worktree.
        let separate_git_dir = format!("--separate-git-dir={}/git", outside.path().display());
        for initialise in [
            &["init", "--quiet"][..],
            &["init", "--quiet", &separate_git_dir],
        ] {
            let folder = folder(&[
                (".gitignore", "!shown.env\n"),
                ("project/secret.env", ""),
                ("project/shown.env", ""),
                ("project/a.key", ""),
                ("project/b.key", ""),
                ("project/notes.md", ""),
                ("project/train.py", ""),
            ]);
            git(folder.path(), initialise).unwrap();
            git(folder.path(), &["config", "core.excludesFile", &rules]).unwrap();
            let exclude = git(folder.path(), &["rev-parse", "--git-path", EXCLUDE]).unwrap();
            let exclude = String::from_utf8(exclude).unwrap();
            let exclude = folder.path().join(exclude.trim_end());
            std::fs::write(exclude, "/project/notes.md\n!b.key\n").unwrap();
            let expected = ["b.key", "shown.env", "train.py"];
            assert_eq!(packed(&folder.path().join("project")), expected);
        }
    }
}
