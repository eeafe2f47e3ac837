//! Packs the files and projects that a run's requirements reference, under the paths that they have in the run.

use crate::container::spec::WORK;
use agent_runtime::attempt::{Attempt, LaunchFailure, storage_failure};
use agent_runtime::python::references::{self, ProjectScope, References};
use agent_runtime::python::requirements::{self, Requirements};
use cap_std::fs::Dir;
use std::collections::BTreeSet;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use tar::{Builder, EntryType, Header};

/// UID and GID of the installer and the environment image.
pub(crate) const NOBODY: u64 = 65534;
/// Project files larger than this are treated as data and not given to the installer.
const MAX_SOURCE_BYTES: u64 = 1 << 20;
/// Extensions of sources that are compiled during installation.
const COMPILED_EXTENSIONS: [&str; 9] = ["c", "cc", "cpp", "cu", "f90", "go", "pyx", "rs", "swg"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Sources {
    /// Container path of the top-level requirements file.
    pub(super) list: String,
    /// Installer arguments: the base folder for relative paths, then the projects to install in place.
    pub(crate) arguments: Vec<String>,
    /// Tar archive, relative to the container's root.
    pub(crate) archive: Vec<u8>,
    /// Hash of the files that affect the image.
    pub(super) digest: [u8; 32],
}

impl Sources {
    /// Collects the referenced files. Returns `None` if the requirements reference none.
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
        // Skip unreadable files. The installer reports them if it needs them.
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
        // Add each parent folder, so that the installer owns it.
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

/// Adds a file, or a folder if the path ends with a slash.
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
