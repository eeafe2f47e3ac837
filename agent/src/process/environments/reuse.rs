//! Seeds a model's environment with the packages that its training run installed on this node.
//!
//! Only needed for pip, which would download, unpack and compile them again. uv links them from its cache.

use super::install_sandbox;
use super::installers::{self, COMPLETE_MARKER, InstallRequest, Python};
use crate::process::orphans;
use sha2::{Digest, Sha256};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Holds an empty file `origins/ORIGIN/ENVIRONMENT` per environment. Not writable by installers.
pub(crate) const FOLDER: &str = "origins";
const SCRIPT: &str = include_str!("reuse.py");

/// Returns the folder that lists the environments with the same Python, user and indexes, which can share packages.
/// Returns `None` if name and version do not identify a package, as with `--find-links`.
fn origin(python: &Python, environment: &Path, request: InstallRequest<'_>) -> Option<PathBuf> {
    let workload = &request.attempt.assignment.workload;
    let options = request.requirements.references.options(Path::new(""));
    if options.contains("--find-links") {
        return None;
    }
    let user = request.sandbox.map(|_| &workload.user);
    let origin = serde_json::json!([
        python.identity(),
        workload.tenant,
        user,
        workload.package_indexes,
        options
    ]);
    let name = hex::encode(&Sha256::digest(origin.to_string())[..16]);
    Some(environment.with_file_name(FOLDER).join(name))
}

/// Registers an environment so that later environments can reuse its packages.
pub(crate) fn register(
    python: &Python,
    environment: &Path,
    request: InstallRequest<'_>,
) -> io::Result<()> {
    let Some(origin) = origin(python, environment, request) else {
        return Ok(());
    };
    fs::create_dir_all(&origin)?;
    fs::write(origin.join(environment.file_name().unwrap_or_default()), "")
}

/// Links pinned packages and dependencies from cached environments into an empty one. If this fails, recreate it.
pub(crate) async fn seed(
    python: &Python,
    environment: &Path,
    request: InstallRequest<'_>,
) -> Result<(), String> {
    let InstallRequest {
        attempt,
        requirements,
        ..
    } = request;
    // Reuse packages only for models, which have a file list. Other runs expect the latest unpinned dependencies.
    let has_files = !attempt.assignment.workload.files_sha256.is_empty();
    // Skip requirements with hashes, because pip does not verify packages that are already installed.
    let file = requirements
        .file
        .as_ref()
        .filter(|_| has_files && !requirements.references.has_hashes);
    let (Some(file), Some(origin)) = (file, origin(python, environment, request)) else {
        return Ok(());
    };
    let entries = fs::read_dir(origin).into_iter().flatten().flatten();
    let mut sources: Vec<_> = entries
        .map(|entry| environment.with_file_name(entry.file_name()))
        .filter_map(|source| {
            Some((
                fs::metadata(source.join(COMPLETE_MARKER))
                    .ok()?
                    .modified()
                    .ok()?,
                source,
            ))
        })
        .collect();
    if sources.is_empty() {
        return Ok(());
    }
    sources.sort();
    let program = environment.join("bin/python");
    let command = install_sandbox::command(request.sandbox, &program, &attempt.folder, environment);
    let mut command = command.map_err(|error| error.to_string())?;
    command.env(orphans::INSTALL_TARGET_VARIABLE, environment);
    command
        .args(["-I", "-c", SCRIPT])
        .arg(file)
        .arg(&python.packages);
    command.args(sources.into_iter().rev().map(|(_, source)| source));
    let outcome = installers::run(command, &attempt.folder.join("reuse.log")).await;
    outcome.map_err(|failure| failure.message)?
}
