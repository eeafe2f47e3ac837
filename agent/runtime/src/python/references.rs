//! Finds the local files that requirements refer to: other requirements files, wheels, archives and projects.
//!
//! Runs may share an environment only if these files are identical. Paths are resolved as pip does, but never outside
//! the run's folder.

use agent_host::text;
use cap_std::fs::Dir;
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};

/// Maximum size of a requirements file. A larger file is probably a model or archive passed by mistake.
pub(crate) const MAX_REQUIREMENTS_BYTES: u64 = 1 << 20;
/// Options that include another requirements file. The short forms need no space before the value.
const INCLUDE_OPTIONS: [&str; 4] = ["--requirement", "--constraint", "-r", "-c"];
const EDITABLE_OPTIONS: [&str; 2] = ["--editable", "-e"];
const FIND_LINKS_OPTIONS: [&str; 2] = ["--find-links", "-f"];
const ARCHIVE_EXTENSIONS: [&str; 12] = [
    ".whl",
    ".zip",
    ".tar.gz",
    ".tgz",
    ".tar",
    ".tar.bz2",
    ".tbz",
    ".tar.xz",
    ".txz",
    ".tlz",
    ".tar.lz",
    ".tar.lzma",
];
const IGNORED_FOLDERS: [&str; 3] = [".git", "__pycache__", ".ipynb_checkpoints"];
/// Search depth for files that declare dependencies, such as `packages/own/pyproject.toml`.
const MAX_MANIFEST_DEPTH: usize = 3;

/// The files that requirements refer to. Paths are relative to the run's folder.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct References {
    /// Working directory for the installer, which package paths are relative to.
    pub base: PathBuf,
    /// Requirements files (including the top-level one), wheels and archives.
    pub files: BTreeSet<PathBuf>,
    pub projects: BTreeSet<PathBuf>,
    /// Paths outside the run's folder, verbatim.
    pub external: Vec<String>,
    /// Whether a requirement has a `--hash`.
    pub has_hashes: bool,
    /// Index and package selection options, verbatim.
    options: Vec<String>,
    /// `--find-links` targets within the run's folder.
    links: Vec<PathBuf>,
}

/// Selects which of a project's files are hashed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProjectScope {
    Everything,
    /// Only files that may declare dependencies.
    Dependencies,
}

impl References {
    /// Collects the references of the requirements file `file`, whose content is `text`.
    pub(crate) fn collect(folder: &Dir, file: &Path, text: &str) -> Self {
        let mut references = Self::default();
        let mut packages = Vec::new();
        references.follow(folder, file, text, &mut packages);
        // pip resolves package paths against its working directory. Try the requirements folder, then the root.
        let parent = file.parent().unwrap_or(Path::new("")).to_owned();
        let exists = |base: &Path| {
            packages.iter().all(|package: &String| {
                resolve(base, package).is_none_or(|path| is_package(folder, &path))
            })
        };
        references.base = match !exists(&parent) && exists(Path::new("")) {
            true => PathBuf::new(),
            false => parent,
        };
        for package in packages {
            let Some(path) = resolve(&references.base, &package) else {
                references.external.push(package);
                continue;
            };
            match folder.metadata(or_dot(&path)) {
                Ok(metadata) if metadata.is_dir() => references.projects.insert(path),
                Ok(_) => references.files.insert(path),
                // Skip a missing file here: the installer will report it.
                Err(_) => continue,
            };
        }
        references
    }

    /// Adds a requirements file and, recursively, its references.
    fn follow(&mut self, folder: &Dir, file: &Path, text: &str, packages: &mut Vec<String>) {
        if !self.files.insert(file.to_owned()) {
            return;
        }
        let parent = file.parent().unwrap_or(Path::new(""));
        for line in lines(text) {
            self.has_hashes |= line
                .split_whitespace()
                .any(|word| word.starts_with("--hash"));
            if let Some(list) = value(&line, &INCLUDE_OPTIONS) {
                self.follow_include(folder, parent, list, packages);
            } else if let Some(links) = value(&line, &FIND_LINKS_OPTIONS) {
                self.add_links(folder, parent, links);
            } else if let Some(project) = value(&line, &EDITABLE_OPTIONS) {
                packages.extend(local_path(project, true));
            } else if !line.starts_with('-') {
                packages.extend(local_path(&line, false));
            } else if !line.starts_with("--require-hashes") {
                self.options.push(line);
            }
        }
    }

    fn follow_include(
        &mut self,
        folder: &Dir,
        parent: &Path,
        list: &str,
        packages: &mut Vec<String>,
    ) {
        if list.contains("://") && !list.starts_with("file:") {
            return;
        }
        let Some(path) = resolve(parent, list) else {
            return self.external.push(list.to_owned());
        };
        // Skip an unreadable file here: the installer will report it.
        let Ok(bytes) = read(folder, &path) else {
            return;
        };
        match text::decode_requirements(&bytes) {
            Ok(text) => self.follow(folder, &path, &text, packages),
            Err(_) => {
                self.files.insert(path);
            }
        }
    }

    /// Adds the archives of a `--find-links` target.
    fn add_links(&mut self, folder: &Dir, parent: &Path, links: &str) {
        let is_url = links.contains("://") && !links.starts_with("file:");
        let Some(path) = resolve(parent, links).filter(|_| !is_url) else {
            self.options.push(format!("--find-links {links}"));
            if !is_url {
                self.external.push(links.to_owned());
            }
            return;
        };
        self.links.push(path.clone());
        let Ok(entries) = folder.read_dir(or_dot(&path)) else {
            self.files.insert(path);
            return;
        };
        let names = entries.flatten().map(|entry| entry.file_name());
        let packages = names.filter(|name| is_archive(&name.to_string_lossy()));
        self.files.extend(packages.map(|name| path.join(name)));
    }

    /// Whether the requirements set `--index-url` or `--no-index`.
    pub fn overrides_index(&self) -> bool {
        let is_index_option = |line: &String| {
            value(line, &["--index-url", "-i", "--pypi-url"]).is_some()
                || line.starts_with("--no-index")
        };
        self.options.iter().any(is_index_option)
    }

    /// Renders a requirements file with the collected pip options, such as `--index-url`, and no packages.
    pub fn options(&self, folder: &Path) -> String {
        let links = self.links.iter().map(|links| {
            let links = folder.join(links);
            format!("--find-links {}", links.display())
        });
        let lines = self.options.iter().cloned().chain(links);
        lines.map(|line| format!("{line}\n")).collect()
    }

    /// Returns the files whose content determines the environment.
    pub fn paths(&self, folder: &Dir, scope: ProjectScope) -> io::Result<BTreeSet<PathBuf>> {
        let mut paths = self.files.clone();
        for project in &self.projects {
            add_project(folder, project, 1, scope, &mut paths)?;
        }
        Ok(paths)
    }
}

/// Returns a requirements file without its comments if they cannot be decoded, or `None` if it is fine as it is.
pub fn strip_undecodable_comments(folder: &Dir, file: &Path) -> Option<String> {
    if is_archive(&file.to_string_lossy()) {
        return None;
    }
    let bytes = read(folder, file).ok()?;
    let is_readable = text::decode(&bytes).is_ok();
    let without_comments = text::decode_requirements(&bytes).ok();
    without_comments.filter(|_| !is_readable)
}

pub fn digest(folder: &Dir, paths: &BTreeSet<PathBuf>) -> [u8; 32] {
    let mut all = Sha256::new();
    for path in paths {
        let mut content = Sha256::new();
        let file = folder.open(path);
        let added = file.and_then(|file| add_content(file, &mut content));
        // An unreadable file must hash differently from an empty one. The installer reports the error.
        let exists = added.is_ok();
        let name = path.as_os_str().as_encoded_bytes();
        all.update((name.len() as u64).to_le_bytes());
        all.update(name);
        all.update([u8::from(exists)]);
        all.update(content.finalize());
    }
    all.finalize().into()
}

fn add_content(mut file: impl Read, hasher: &mut Sha256) -> io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(()),
            read => hasher.update(&buffer[..read]),
        }
    }
}

fn add_project(
    folder: &Dir,
    project: &Path,
    depth: usize,
    scope: ProjectScope,
    paths: &mut BTreeSet<PathBuf>,
) -> io::Result<()> {
    for entry in folder.read_dir(or_dot(project))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let path = project.join(entry.file_name());
        let kind = entry.file_type()?;
        if IGNORED_FOLDERS.contains(&name.as_str()) || name.ends_with(".egg-info") {
            continue;
        }
        if kind.is_dir() {
            let is_environment = folder.exists(path.join("pyvenv.cfg"));
            let is_too_deep = depth == MAX_MANIFEST_DEPTH && scope == ProjectScope::Dependencies;
            if !is_environment && !is_too_deep {
                add_project(folder, &path, depth + 1, scope, paths)?;
            }
        } else if scope == ProjectScope::Everything || may_declare_dependencies(&entry, &name) {
            paths.insert(path);
        }
    }
    Ok(())
}

fn may_declare_dependencies(entry: &cap_std::fs::DirEntry, name: &str) -> bool {
    let is_small = || {
        let size = entry.metadata().map(|metadata| metadata.len());
        size.is_ok_and(|size| size <= MAX_REQUIREMENTS_BYTES)
    };
    let kinds = [".toml", ".cfg", ".txt", ".in"];
    name == "setup.py" || kinds.iter().any(|kind| name.ends_with(kind)) && is_small()
}

fn read(folder: &Dir, path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let file = folder.open(path)?;
    file.take(MAX_REQUIREMENTS_BYTES).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Returns the non-empty lines, with continuations joined and comments removed.
fn lines(text: &str) -> Vec<String> {
    let joined = text.replace("\\\r\n", "").replace("\\\n", "");
    let lines = joined.lines().map(|line| {
        let comment = line
            .match_indices('#')
            .find(|(at, _)| *at == 0 || line[..*at].ends_with([' ', '\t']));
        let line = comment.map_or(line, |(at, _)| &line[..at]);
        expanded(line.trim())
    });
    lines.filter(|line| !line.is_empty()).collect()
}

/// Expands `${NAME}` from the agent's environment, as the installer does.
fn expanded(line: &str) -> String {
    let mut parts = line.split("${");
    let mut expanded = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let value = part
            .split_once('}')
            .and_then(|(name, rest)| Some((std::env::var(name).ok()?, rest)));
        match value {
            Some((value, rest)) => expanded.extend([value.as_str(), rest]),
            None => expanded.extend(["${", part]),
        }
    }
    expanded
}

/// Returns the option's value if the line starts with one of `options`.
fn value<'a>(line: &'a str, options: &[&str]) -> Option<&'a str> {
    let parse_option = |option: &&str| {
        let rest = line.strip_prefix(option)?;
        let is_long = option.starts_with("--");
        let is_end = rest.starts_with([' ', '\t', '=']);
        (is_end || !is_long).then(|| rest.trim_start_matches([' ', '\t', '=']))
    };
    let value = options.iter().find_map(parse_option)?;
    Some(value.trim_matches(['"', '\'']))
}

fn local_path(requirement: &str, is_editable: bool) -> Option<String> {
    let raw = requirement.split(" --").next()?.trim();
    let named = raw.split_once('@').filter(|(name, _)| {
        let mut name = name.trim().chars();
        name.all(|character| character.is_alphanumeric() || "-_.[], ".contains(character))
    });
    let place = named.map_or(raw, |(_, place)| place.trim());
    let place = place.split(';').next()?.trim();
    let before_extras = place
        .strip_suffix(']')
        .and_then(|place| place.rsplit_once('['));
    let place = before_extras.map_or(place, |(place, _)| place);
    let is_file = place.starts_with("file:");
    let is_url = place.contains("://") && !is_file;
    let is_path = place.contains('/') || place.starts_with('.') || is_archive(place);
    (is_file || is_editable || is_path && !place.contains([' ', '=', '<', '>']))
        .then(|| place.to_owned())
        .filter(|_| !is_url)
}

fn is_archive(name: &str) -> bool {
    ARCHIVE_EXTENSIONS.iter().any(|end| name.ends_with(end))
}

fn is_package(folder: &Dir, path: &Path) -> bool {
    folder.is_file(path)
        || ["pyproject.toml", "setup.py", "setup.cfg"]
            .iter()
            .any(|file| folder.is_file(path.join(file)))
}

/// Resolves a path against `base`. Returns `None` if it escapes the run's folder.
fn resolve(base: &Path, raw: &str) -> Option<PathBuf> {
    let raw = raw.strip_prefix("file:").unwrap_or(raw);
    let raw = raw.split('#').next()?;
    let mut path = base.to_owned();
    for part in Path::new(raw).components() {
        match part {
            Component::Normal(name) => path.push(name),
            Component::CurDir => {}
            Component::ParentDir => path.pop().then_some(())?,
            Component::RootDir | Component::Prefix(_) => return None,
        }
    }
    Some(path)
}

fn or_dot(path: &Path) -> &Path {
    match path.as_os_str().is_empty() {
        true => Path::new("."),
        false => path,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    struct Fixture(tempfile::TempDir);

    impl Fixture {
        fn with(files: &[(&str, &str)]) -> Self {
            let place = Self(tempfile::tempdir().unwrap());
            files
                .iter()
                .for_each(|(path, text)| place.write(path, text));
            place
        }

        fn write(&self, path: &str, text: &str) {
            let path = self.0.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }

        fn folder(&self) -> Dir {
            Dir::open_ambient_dir(self.0.path(), cap_std::ambient_authority()).unwrap()
        }

        fn references(&self, file: &str) -> References {
            let text = fs::read_to_string(self.0.path().join(file)).unwrap();
            References::collect(&self.folder(), Path::new(file), &text)
        }

        fn digest(&self, scope: ProjectScope) -> [u8; 32] {
            let references = self.references("requirements.txt");
            let paths = references.paths(&self.folder(), scope).unwrap();
            digest(&self.folder(), &paths)
        }
    }

    #[test]
    fn finds_local_files_however_requirements_refer_to_them() {
        let place = Fixture::with(&[
            ("own.whl", ""),
            ("own-1.tar.gz", ""),
            ("wheels/a.whl", ""),
            ("wheels/notes.md", ""),
            ("more/base.txt", "-r deep.txt\n--constraint=../pins.txt"),
            ("more/deep.txt", "-r base.txt\nnumpy"),
            ("pins.txt", "numpy<2"),
            ("setup.py", ""),
            ("lib/pyproject.toml", ""),
        ]);
        for (line, file) in [
            ("-r more/base.txt", "more/deep.txt"),
            ("-rmore/base.txt  # all of them", "pins.txt"),
            ("--requirement \\\n more/base.txt", "more/base.txt"),
            ("-c pins.txt", "pins.txt"),
            ("own.whl", "own.whl"),
            ("./own.whl --hash=sha256:aa", "own.whl"),
            ("own @ file:own.whl ; python_version > '3'", "own.whl"),
            ("own[a] @ ./own-1.tar.gz", "own-1.tar.gz"),
            ("lib/../own.whl", "own.whl"),
            ("--find-links wheels", "wheels/a.whl"),
            ("-f ./wheels/", "wheels/a.whl"),
        ] {
            place.write("requirements.txt", line);
            let references = place.references("requirements.txt");
            assert!(
                references.files.contains(Path::new(file)),
                "{line}: {references:?}"
            );
            assert!(!references.files.contains(Path::new("wheels/notes.md")));
            assert!(
                references.projects.is_empty() && references.external.is_empty(),
                "{line}"
            );
        }
        for (line, folder) in [
            (".", ""),
            ("-e .", ""),
            ("--editable=.[plots]", ""),
            ("-e lib", "lib"),
            ("./lib[plots]; python_version > '3'", "lib"),
            ("lib/", "lib"),
            ("ours @ file:./lib", "lib"),
        ] {
            place.write("requirements.txt", line);
            let references = place.references("requirements.txt").projects;
            assert_eq!(references, [PathBuf::from(folder)].into(), "{line}");
        }
    }

    #[test]
    fn ignores_remote_packages_and_reports_external_paths() {
        for line in [
            "numpy>=1.21; python_version >= \"3.9\"",
            "-e git+https://code.example/own.git@main#egg=own",
            "own @ https://packages.example/own-1.0-py3-none-any.whl",
            "https://packages.example/own.zip",
            "-r https://code.example/requirements.txt",
            "--extra-index-url https://packages.example/simple",
            "--find-links https://packages.example/links",
            "# ./notes",
        ] {
            let place = Fixture::with(&[("requirements.txt", line)]);
            let references = place.references("requirements.txt");
            let (files, projects) = (references.files.len(), references.projects.len());
            assert_eq!(
                (files, projects, references.external.len()),
                (1, 0, 0),
                "{line}"
            );
        }
        for line in [
            "/srv/own.whl",
            "own @ file:///srv/own.whl",
            "-r ../base.txt",
            "-f /srv/wheels",
            "-e ../own",
        ] {
            let place = Fixture::with(&[("requirements.txt", line)]);
            let references = place.references("requirements.txt");
            assert_eq!(references.external.len(), 1, "{line}");
        }
    }

    #[test]
    fn installer_runs_in_requirements_folder_or_project_root() {
        let place = Fixture::with(&[
            ("requirements/train.txt", "-e .\n./lib"),
            ("requirements/own.txt", "./own.whl"),
            ("requirements/own.whl", ""),
            ("pyproject.toml", ""),
            ("lib/setup.py", ""),
        ]);
        let base = |file| place.references(file).base;
        assert_eq!(base("requirements/train.txt"), Path::new(""));
        assert_eq!(base("requirements/own.txt"), Path::new("requirements"));
    }

    #[test]
    fn digest_changes_when_file_named_in_requirements_changes() {
        let place = Fixture::with(&[
            ("requirements.txt", "-r base.txt\n-e .\n"),
            ("base.txt", "numpy"),
            ("pyproject.toml", ""),
            ("ours/model.py", "1"),
        ]);
        let digests = || {
            [ProjectScope::Dependencies, ProjectScope::Everything].map(|scope| place.digest(scope))
        };
        let first = digests();
        place.write("ours.egg-info/requires.txt", "left by an installer");
        assert_eq!(digests(), first);
        place.write("ours/model.py", "2");
        let second = digests();
        assert_eq!(
            second[0], first[0],
            "source code must not affect the dependency digest"
        );
        assert_ne!(second[1], first[1]);
        for (changed, text) in [("base.txt", "numpy<2"), ("pyproject.toml", "[project]")] {
            let before = digests();
            place.write(changed, text);
            let after = digests();
            assert!(before[0] != after[0] && before[1] != after[1], "{changed}");
        }
    }
}
