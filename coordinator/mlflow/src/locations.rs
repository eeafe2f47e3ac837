//! Artifact paths: `EXPERIMENT/RUN/artifacts/PATH`, `EXPERIMENT/models/ID/artifacts/PATH` and
//! `EXPERIMENT/traces/ID/artifacts/PATH`. Clients only request paths that the server has returned.

use crate::error::MlflowError;
use coordinator_tracking::is_tracked_run;
use platform_spec::check_path;

/// The entity that an artifact belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Owner {
    Run(String),
    Model(String),
    Trace(String),
}

/// The parsed path of an artifact file or folder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArtifactPath {
    /// The run, model or trace that contains the path.
    pub owner: Owner,
    /// Path relative to the owner's artifact root, or empty for the root itself.
    pub path: String,
}

/// Rejects a path that escapes the artifact root.
pub fn check_relative(path: &str) -> Result<(), MlflowError> {
    match path {
        "" => Ok(()),
        path => check_path(path).map_err(MlflowError::invalid),
    }
}

impl ArtifactPath {
    /// Parses a path under `mlflow-artifacts:/`. Returns `None` if it names no run, model or trace.
    pub fn parse(path: &str) -> Result<Option<Self>, MlflowError> {
        let path = path.strip_suffix('/').unwrap_or(path);
        check_relative(path)?;
        let parts: Vec<&str> = path.splitn(5, '/').collect();
        let (owner, path) = match parts.as_slice() {
            [_, "models", id, "artifacts", path @ ..] => (Owner::Model((*id).to_owned()), path),
            [_, "traces", id, "artifacts", path @ ..] => (Owner::Trace((*id).to_owned()), path),
            [_, run, "artifacts", path @ ..] if is_tracked_run(run) => {
                (Owner::Run((*run).to_owned()), path)
            }
            _ => return Ok(None),
        };
        let path = path.join("/");
        Ok(Some(Self { owner, path }))
    }
}

/// Returns the prefix shared by all paths in `folder`.
pub fn folder_prefix(folder: &str) -> String {
    match folder {
        "" => String::new(),
        folder => format!("{folder}/"),
    }
}

/// Returns the direct children of `folder`: files with their size, and subfolders with `None`.
pub fn entries<'a>(
    files: impl Iterator<Item = (&'a str, u64)>,
    folder: &str,
) -> Vec<(&'a str, Option<u64>)> {
    let mut children: Vec<(&str, Option<u64>)> = Vec::new();
    for (path, size_bytes) in files {
        let inner = match folder {
            "" => Some(path),
            folder => path
                .strip_prefix(folder)
                .and_then(|rest| rest.strip_prefix('/')),
        };
        let Some(inner) = inner else {
            continue;
        };
        let entry = match inner.split_once('/') {
            None => (inner, Some(size_bytes)),
            Some((folder, _)) => (folder, None),
        };
        if !children.contains(&entry) {
            children.push(entry);
        }
    }
    children
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_owner_from_artifact_path() {
        let parse = |text| ArtifactPath::parse(text).unwrap();
        let run_path = |path: &str| ArtifactPath {
            owner: Owner::Run("run-17".to_owned()),
            path: path.to_owned(),
        };
        assert_eq!(
            parse("0/run-17/artifacts/a/b/c.txt"),
            Some(run_path("a/b/c.txt"))
        );
        assert_eq!(parse("0/run-17/artifacts"), Some(run_path("")));
        let model_path = ArtifactPath {
            owner: Owner::Model("m-1".to_owned()),
            path: "data/model.pkl".to_owned(),
        };
        assert_eq!(
            parse("3/models/m-1/artifacts/data/model.pkl"),
            Some(model_path)
        );
        assert_eq!(parse("else/where"), None);
        for bad in ["../x", "/x", "0/run-17/artifacts/../../x", ""] {
            assert!(ArtifactPath::parse(bad).is_err() || bad.is_empty(), "{bad}");
        }
    }

    #[test]
    fn lists_only_direct_children_of_folder() {
        let files = [("a.txt", 1), ("d/e/f", 2), ("d/g", 3), ("dd", 4)];
        assert_eq!(
            entries(files.into_iter(), ""),
            [("a.txt", Some(1)), ("d", None), ("dd", Some(4))]
        );
        assert_eq!(
            entries(files.into_iter(), "d"),
            [("e", None), ("g", Some(3))]
        );
        assert_eq!(entries(files.into_iter(), "a.txt"), []);
    }
}
