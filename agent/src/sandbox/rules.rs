//! Path-based file access rules.

use agent_runtime::attachments::Attachment;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// Landlock never closes paths in this folder, because runs could then not create shared memory files in it.
const SHARED_MEMORY: &str = "/dev/shm";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Access {
    Closed,
    /// Read and execute access.
    ReadOnly,
    /// Like `ReadOnly`, but also inside an open tree. Never sent to the launcher, because older ones cannot parse it.
    WriteProtected,
    /// All access that the OS user has.
    Open,
}

/// Access levels for path trees. The longest matching path wins, and unmatched paths are unrestricted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FileRules(BTreeMap<PathBuf, Access>);

/// A rule whose access differs from the enclosing rule's.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct EffectiveRule<'a> {
    pub(super) path: &'a Path,
    pub(super) access: Access,
    /// Path and access of the nearest enclosing rule, if any.
    pub(super) enclosing: Option<(&'a Path, Access)>,
}

impl FileRules {
    /// Sets the access for a path tree, following symlinks. Missing paths are ignored, only folders can be `Closed`,
    /// and `ReadOnly` has no effect inside an open tree.
    pub fn set(&mut self, path: &Path, access: Access) {
        if let Ok(path) = path.canonicalize()
            && path.parent().is_some()
            && (access != Access::Closed || path.is_dir())
        {
            self.0.insert(path, access);
        }
    }

    /// Lets the run read, but not change, its data sets and read-only volumes.
    #[must_use]
    pub(crate) fn with_attachments(mut self, attachments: &[Attachment]) -> Self {
        for attachment in attachments
            .iter()
            .filter(|attachment| !attachment.is_writable)
        {
            self.set(&attachment.source, Access::WriteProtected);
        }
        self
    }

    /// Returns the rules that change access, ancestors first.
    pub(super) fn effective_rules(&self) -> Vec<EffectiveRule<'_>> {
        let mut changes: Vec<EffectiveRule<'_>> = Vec::new();
        // Paths sort by component, so the last matching ancestor is the nearest.
        for (path, access) in &self.0 {
            let mut others = changes.iter().rev();
            let enclosing = others.find(|rule| path.starts_with(rule.path));
            let enclosing = enclosing.map(|rule| (rule.path, rule.access));
            let is_changed = match enclosing.map_or(Access::Open, |(_, access)| access) {
                Access::Open => matches!(access, Access::Closed | Access::WriteProtected),
                other => *access != other,
            };
            if is_changed {
                changes.push(EffectiveRule {
                    path,
                    access: *access,
                    enclosing,
                });
            }
        }
        changes
    }

    /// Converts the rules to an allowlist of recursive grants, as Landlock requires.
    pub(super) fn grants(&self) -> Vec<(PathBuf, Access)> {
        // Drop the closed folders first, so that the exceptions inside them become redundant and are dropped too.
        let shared_memory =
            fs::canonicalize(SHARED_MEMORY).unwrap_or_else(|_| SHARED_MEMORY.into());
        let mut rules = self.clone();
        rules
            .0
            .retain(|path, access| *access != Access::Closed || !path.starts_with(&shared_memory));

        let changes = rules.effective_rules();
        let mut grants = Vec::new();
        grant(Path::new("/"), Access::Open, &changes, &mut grants);
        grants
    }
}

fn grant(
    path: &Path,
    access: Access,
    changes: &[EffectiveRule<'_>],
    grants: &mut Vec<(PathBuf, Access)>,
) {
    let is_within = |rule: &EffectiveRule<'_>| rule.path != path && rule.path.starts_with(path);
    if !changes.iter().any(is_within) {
        if access != Access::Closed {
            grants.push((path.to_owned(), access));
        }
        return;
    }
    for entry in fs::read_dir(path).into_iter().flatten().flatten() {
        // Skip symlinks: access to a target is decided by the target's own path.
        if entry.file_type().is_ok_and(|kind| kind.is_symlink()) {
            continue;
        }
        let path = entry.path();
        let own = changes.iter().find(|rule| rule.path == path);
        let access = own.map_or(access, |rule| rule.access);
        grant(&path, access, changes, grants);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rule_for_most_specific_path_wins_and_redundant_rules_are_dropped() {
        let rules = [
            ("/home/ana", Access::Closed),
            ("/home/ana/.local", Access::ReadOnly),
            ("/home/ana/.local/platform", Access::Closed),
            ("/home/ana/.local/platform/run", Access::Open),
            ("/home/ana/.local/platform/run/work", Access::Open),
            ("/home/ana/secrets", Access::Closed),
            ("/home/anabel", Access::Open),
            ("/usr/bin/platform", Access::ReadOnly),
        ];
        let rules = rules.map(|(path, access)| (PathBuf::from(path), access));
        let rules = FileRules(BTreeMap::from(rules));
        let changes = rules.effective_rules();
        let changes = changes.iter().map(|rule| {
            let enclosing = rule.enclosing.map(|(path, _)| path.display().to_string());
            (rule.path.to_str().unwrap(), enclosing.unwrap_or_default())
        });
        let expected = [
            ("/home/ana", ""),
            ("/home/ana/.local", "/home/ana"),
            ("/home/ana/.local/platform", "/home/ana/.local"),
            ("/home/ana/.local/platform/run", "/home/ana/.local/platform"),
        ];
        let expected = expected.map(|(path, enclosing)| (path, enclosing.to_owned()));
        assert_eq!(changes.collect::<Vec<_>>(), expected);
    }
}
