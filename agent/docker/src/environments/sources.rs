//! Files of a run's folder that its requirements refer to: other lists, wheels and projects. The installer gets them where
//! the run has them.

use crate::container::spec::WORK;
use agent_runtime::attempt::{Attempt, LaunchFailure, storage_failure};
use agent_runtime::python::references::{self, ProjectScope, References};
use agent_runtime::python::requirements::{self, Requirements};
use cap_std::fs::Dir;
use std::collections::BTreeSet;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use tar::{Builder, EntryType, Header};

/// The user and the group of whoever installs, and of whoever uses it.
pub(crate) const NOBODY: u64 = 65534;
/// Of a project. What is larger is data, and no part of a package's code.
const MAX_SOURCE_BYTES: u64 = 1 << 20;
/// Code that is compiled when its project is installed.
const COMPILED_EXTENSIONS: [&str; 9] = ["c", "cc", "cpp", "cu", "f90", "go", "pyx", "rs", "swg"];

/// What the installer needs of the run's folder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Sources {
    /// The first list, as the installer finds it.
    pub(super) list: String,
    /// Where paths in lists are relative to, and the projects whose code is read where it lies. Each run brings its own, so
    /// that a change of it builds no image.
    pub(crate) arguments: Vec<String>,
    /// The files, from the container's root.
    pub(crate) archive: Vec<u8>,
    /// Of all by which one image differs from another.
    pub(super) digest: [u8; 32],
}

impl Sources {
    /// None where the requirements are one list of packages.
    pub(super) fn collect(
        requirements: &Requirements,
        attempt: &Attempt,
    ) -> Result<Option<Self>, LaunchFailure> {
        let References {
            files,
            projects,
            external: outside,
            base,
            ..
        } = &requirements.references;
        if let Some(outside) = outside.first() {
            return Err(LaunchFailure::user(format!(
                "the requirements reference {outside:?}, which is outside the run's folder; image builds can \
                 only use files inside it"
            )));
        }
        let work = attempt.work();
        let list = requirements.file.as_deref();
        let list = list.and_then(|list| list.strip_prefix(&work).ok());
        let Some(list) = list.filter(|_| files.len() > 1 || !projects.is_empty()) else {
            return Ok(None);
        };
        let folder = requirements::folder(attempt)?;
        let unreadable = |error: io::Error| storage_failure(&work, &error);
        let references = &requirements.references;
        let paths = |of_projects| references.paths(&folder, of_projects).map_err(unreadable);
        let everything = paths(ProjectScope::Everything)?;
        let is_compiled = everything.iter().any(|path| {
            let kind = path.extension().and_then(|kind| kind.to_str());
            !files.contains(path) && kind.is_some_and(|kind| COMPILED_EXTENSIONS.contains(&kind))
        });
        let (hashed, in_place) = match is_compiled {
            true => (everything.clone(), Vec::new()),
            false => {
                let in_place = projects
                    .iter()
                    .map(|project| container_path(project))
                    .collect();
                (paths(ProjectScope::Dependencies)?, in_place)
            }
        };
        Ok(Some(Self {
            list: container_path(list),
            arguments: [container_path(base)].into_iter().chain(in_place).collect(),
            archive: pack(&folder, &everything, files).map_err(unreadable)?,
            digest: references::digest(&folder, &hashed),
        }))
    }
}

/// Where a file of the run's folder is in its container.
fn container_path(path: &Path) -> String {
    let path = Path::new(WORK).join(path).display().to_string();
    path.trim_end_matches('/').to_owned()
}

fn pack(folder: &Dir, paths: &BTreeSet<PathBuf>, files: &BTreeSet<PathBuf>) -> io::Result<Vec<u8>> {
    let mut archive = Builder::new(Vec::new());
    let mut created = BTreeSet::new();
    for path in paths {
        let is_data = !files.contains(path)
            && folder
                .metadata(path)
                .is_ok_and(|metadata| metadata.len() > MAX_SOURCE_BYTES);
        // One that cannot be read is the installer's to miss.
        let Some(mut file) = folder.open(path).ok().filter(|_| !is_data) else {
            continue;
        };
        let mut content = Vec::new();
        file.read_to_end(&mut content)?;
        if files.contains(path)
            && let Some(text) = references::strip_undecodable_comments(folder, path)
        {
            content = text.into_bytes();
        }
        let path = container_path(path);
        let path = path.trim_start_matches('/');
        // Each is made here, or the installer could not write to it.
        for (at, _) in path.match_indices('/') {
            let parent = &path[..=at];
            if created.insert(parent.to_owned()) {
                add(&mut archive, parent, b"")?;
            }
        }
        add(&mut archive, path, &content)?;
    }
    archive.into_inner()
}

/// A folder where the path ends like one.
pub(super) fn add(archive: &mut Builder<Vec<u8>>, path: &str, content: &[u8]) -> io::Result<()> {
    let (kind, mode) = match path.ends_with('/') {
        true => (EntryType::Directory, 0o755),
        false => (EntryType::Regular, 0o644),
    };
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_uid(NOBODY);
    header.set_gid(NOBODY);
    header.set_size(content.len() as u64);
    archive.append_data(&mut header, path, content)
}
