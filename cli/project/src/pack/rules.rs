//! Which entries of a folder are packed: the rules of .platformignore and those that git has, in the folder and outside
//! of it, and the files that git tracks although a rule of its own names them.
//!
//! A rule that cannot be read is an error. Without it, a file that was to stay on this machine would be uploaded.

use crate::git::git;
use agent_host::text;
use cli_output::failure::{Failure, on_path};
use ignore::Match;
use ignore::gitignore::{Gitignore, GitignoreBuilder, gitconfig_excludes_path};
use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs::ReadDir;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::rc::Rc;

const GIT: &str = ".gitignore";
/// Rules of the platform's own.
pub const OWN: &str = ".platformignore";
/// In git's own folder: rules for one clone of a repository.
const EXCLUDE: &str = "info/exclude";

/// Packed in no case: what belongs to git, Python and notebooks, as do virtual environments.
const SKIPPED: [&str; 3] = [".git", "__pycache__", ".ipynb_checkpoints"];

/// The entries of a folder that are packed, each with its whole path, in no order.
#[derive(Debug)]
pub struct Packed {
    entered: Vec<(Folder, ReadDir)>,
    unknown: Option<String>,
}

/// A folder with the rules for its entries.
#[derive(Debug)]
struct Folder {
    path: PathBuf,
    rules: Rc<Rules>,
    repository: Option<Rc<Repository>>,
    /// A rule of git's names the folder or one above it: it is entered for the files that git tracks.
    is_ignored: bool,
}

/// The rules that one folder states, and those above it.
#[derive(Debug)]
struct Rules {
    git: Gitignore,
    own: Gitignore,
    /// Git's rules that lie in no folder of the repository, the nearest first: this clone's and the user's. Only the
    /// topmost folder has them.
    outside: Vec<Gitignore>,
    /// Git's rules from above end here.
    is_repository: bool,
    above: Option<Rc<Rules>>,
}

/// What git tracks, asked once a rule names anything.
#[derive(Debug)]
struct Repository {
    folder: PathBuf,
    tracked: OnceCell<Result<BTreeSet<PathBuf>, String>>,
}

impl Packed {
    /// Those within a folder, at any depth.
    pub fn within(folder: &Path) -> Result<Self, Failure> {
        let mut packed = Self {
            entered: Vec::new(),
            unknown: None,
        };
        packed.enter(Folder::top(folder)?)?;
        Ok(packed)
    }

    /// What may be missing, once all have been seen.
    pub fn warning(&self) -> Option<String> {
        let why = self.unknown.as_ref()?;
        Some(format!(
            "files that git tracks although .gitignore names them are not uploaded, because git does not list them: {why}"
        ))
    }

    fn enter(&mut self, folder: Folder) -> Result<(), Failure> {
        let entries = std::fs::read_dir(&folder.path).map_err(on_path("read", &folder.path))?;
        self.entered.push((folder, entries));
        Ok(())
    }

    fn next_packed(&mut self) -> Result<Option<PathBuf>, Failure> {
        while let Some((folder, entries)) = self.entered.last_mut() {
            let Some(entry) = entries.next() else {
                self.entered.pop();
                continue;
            };
            let entry = entry.map_err(on_path("read", &folder.path))?;
            let path = entry.path();
            let kind = entry.file_type().map_err(on_path("read", &path))?;
            let is_skipped = SKIPPED.iter().any(|name| entry.file_name() == *name)
                || kind.is_dir() && path.join("pyvenv.cfg").is_file();
            let is_packed = !is_skipped && folder.packs(&path, kind.is_dir());
            if self.unknown.is_none() {
                self.unknown = folder.unknown().map(str::to_owned);
            }
            if is_packed {
                if kind.is_dir() {
                    let within = folder.enter(&path)?;
                    self.enter(within)?;
                }
                return Ok(Some(path));
            }
        }
        Ok(None)
    }
}

impl Iterator for Packed {
    type Item = Result<PathBuf, Failure>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_packed().transpose()
    }
}

impl Folder {
    /// The folder that is packed. The rules above it count within a git repository, up to its root.
    fn top(path: &Path) -> Result<Self, Failure> {
        let repository = path.ancestors().find(|above| above.join(".git").exists());
        let mut above = None;
        let first = repository.unwrap_or(path);
        let between: Vec<&Path> = path
            .ancestors()
            .take_while(|folder| *folder != first)
            .collect();
        for folder in std::iter::once(first).chain(between.into_iter().rev()) {
            above = Some(Rc::new(Rules::read(folder, above)?));
        }
        Ok(Self {
            path: path.to_owned(),
            rules: above.expect("there is one folder at least"),
            repository: repository.map(|_| Repository::new(path)),
            is_ignored: false,
        })
    }

    /// A folder within it.
    fn enter(&self, path: &Path) -> Result<Self, Failure> {
        let rules = Rules::read(path, Some(Rc::clone(&self.rules)))?;
        let has_own = rules.is_repository;
        let is_ignored = !matches!(self.rules.own(path, true), Match::Whitelist(()))
            && (self.is_ignored || self.rules.git(path, true))
            && !self.tracks(path);
        Ok(Self {
            path: path.to_owned(),
            rules: Rc::new(rules),
            repository: match has_own {
                true => Some(Repository::new(path)),
                false => self.repository.clone(),
            },
            is_ignored,
        })
    }

    /// Whether an entry is packed; a folder also for what is tracked within it.
    fn packs(&self, path: &Path, is_folder: bool) -> bool {
        match self.rules.own(path, is_folder) {
            Match::Ignore(()) => false,
            Match::Whitelist(()) => true,
            Match::None => {
                !(self.is_ignored || self.rules.git(path, is_folder))
                    || self.tracks(path)
                    || is_folder && self.tracks_within(path)
            }
        }
    }

    /// Why it is not known what git tracks, if that was asked.
    fn unknown(&self) -> Option<&str> {
        let asked = self.repository.as_ref()?.tracked.get()?;
        asked.as_ref().err().map(String::as_str)
    }

    fn tracked(&self) -> Option<&BTreeSet<PathBuf>> {
        let repository = self.repository.as_ref()?;
        let ask = || tracked(&repository.folder);
        repository.tracked.get_or_init(ask).as_ref().ok()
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

impl Rules {
    fn read(folder: &Path, above: Option<Rc<Self>>) -> Result<Self, Failure> {
        let is_repository = folder.join(".git").exists();
        let outside = match is_repository || above.is_none() {
            true => files_outside(folder),
            false => Vec::new(),
        };
        let outside = outside.iter().map(|file| read(folder, file));
        Ok(Self {
            git: read(folder, &folder.join(GIT))?,
            own: read(folder, &folder.join(OWN))?,
            outside: outside.collect::<Result<_, _>>()?,
            is_repository,
            above,
        })
    }

    /// What .platformignore says, the nearest first.
    fn own(&self, path: &Path, is_folder: bool) -> Match<()> {
        let here = self.own.matched(path, is_folder).map(|_| ());
        match (&self.above, &here) {
            (Some(above), Match::None) => above.own(path, is_folder),
            _ => here,
        }
    }

    /// Whether git's rules name it, the nearest first.
    fn git(&self, path: &Path, is_folder: bool) -> bool {
        let here = std::iter::once(&self.git).chain(&self.outside);
        let mut here = here.map(|rules| rules.matched(path, is_folder));
        match (&self.above, here.find(|matched| !matched.is_none())) {
            (_, Some(matched)) => matched.is_ignore(),
            (Some(above), None) if !self.is_repository => above.git(path, is_folder),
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

/// The rules of a file for what lies in a folder.
fn read(folder: &Path, path: &Path) -> Result<Gitignore, Failure> {
    if !path.is_file() {
        return Ok(Gitignore::empty());
    }
    let refused = |why: String| {
        Failure::usage(format!(
            "{}: {why}, so it is not known which files stay here",
            path.display()
        ))
    };
    let bytes = std::fs::read(path).map_err(on_path("read", path))?;
    let text = text::decode_but_comments(&bytes, |line| line.starts_with(b"#").then_some(0))
        .map_err(|error| refused(error.to_string()).hint("save the file as UTF-8"))?;
    let mut rules = GitignoreBuilder::new(folder);
    for (at, line) in text.lines().enumerate() {
        rules
            .add_line(None, line)
            .map_err(|error| refused(format!("line {}: {error}", at + 1)))?;
    }
    rules.build().map_err(|error| refused(error.to_string()))
}

/// Where git has rules for a folder that lie outside of it, the nearest first.
fn files_outside(folder: &Path) -> Vec<PathBuf> {
    let line = |said: Vec<u8>| {
        let said = said.strip_suffix(b"\n").unwrap_or(&said).to_vec();
        PathBuf::from(OsString::from_vec(said))
    };
    let mut files = Vec::new();
    let own = folder.join(".git");
    if own.exists() {
        // Of a worktree or a submodule it lies elsewhere.
        let said = git(folder, &["rev-parse", "--git-path", EXCLUDE]);
        files.push(said.map_or_else(|_| own.join(EXCLUDE), |said| folder.join(line(said))));
    }
    // Git fails where nothing is set, and then there is a usual place.
    let users = git(
        folder,
        &["config", "--type=path", "--get", "core.excludesFile"],
    );
    let users = users.ok().map(|said| folder.join(line(said)));
    files.extend(users.or_else(gitconfig_excludes_path));
    files
}

/// The files of a repository within a folder that git tracks.
fn tracked(folder: &Path) -> Result<BTreeSet<PathBuf>, String> {
    let listed = git(folder, &["ls-files", "-z"])?;
    let names = listed.split(|byte| *byte == 0);
    let names = names.filter(|name| !name.is_empty());
    Ok(names
        .map(|name| folder.join(OsStr::from_bytes(name)))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::super::tests::{folder, packed};
    use super::*;

    #[test]
    fn a_rule_counts_whatever_the_encoding_of_its_file() {
        let utf_16 = |text: &str| -> Vec<u8> {
            let marked = format!("\u{feff}{text}");
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect()
        };
        for rules in [
            b"# f\xfcr alle\nsecret.env\n".to_vec(),
            b"\xef\xbb\xbfsecret.env\r\n".to_vec(),
            utf_16("# für alle\r\nsecret.env\r\n"),
        ] {
            for name in [GIT, OWN] {
                let folder = folder(&[("secret.env", ""), ("train.py", "")]);
                std::fs::write(folder.path().join(name), &rules).unwrap();
                assert_eq!(packed(folder.path()), [name, "train.py"]);
            }
        }
    }

    #[test]
    fn a_file_of_rules_that_cannot_be_read_is_refused_by_name() {
        for rules in [
            &b"f\xfcr.env\nsecret.env\n"[..],
            b"data/\ns\0e\0c\0r\0e\0t\0\n\0",
            b"[z-a]\n",
        ] {
            let folder = folder(&[("sub/secret.env", "")]);
            std::fs::write(folder.path().join("sub/.gitignore"), rules).unwrap();
            let refused = super::super::list(folder.path(), super::super::DEFAULT_LIMIT_BYTES);
            let message = refused.unwrap_err().body.message;
            assert!(message.contains("sub/.gitignore: line "), "{message}");
        }
    }

    #[test]
    fn what_git_tracks_is_packed_whatever_its_rules_say() {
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
    fn rules_of_a_clone_and_of_its_user_count_after_those_of_the_folder() {
        let outside = folder(&[("rules", "*.key\n*.env\n")]);
        let rules = outside.path().join("rules").display().to_string();
        // Git's own folder is a file where it lies elsewhere, as in a worktree.
        let elsewhere = format!("--separate-git-dir={}/git", outside.path().display());
        for initialise in [&["init", "--quiet"][..], &["init", "--quiet", &elsewhere]] {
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
