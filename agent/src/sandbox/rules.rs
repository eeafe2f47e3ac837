//! What a program may open, as paths with the access to what is beneath them.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// Programs share memory by new files directly in there, which Landlock could not let them make beside a closed folder.
const SHARED_MEMORY: &str = "/dev/shm";

/// What may be done with files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Access {
    /// Nothing.
    Closed,
    /// Reading, and running programs.
    ReadOnly,
    /// All that the user may.
    Open,
}

/// What a program may do at some paths and beneath them, until a longer path says otherwise. Elsewhere it may do all that
/// its user may.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FileRules(BTreeMap<PathBuf, Access>);

/// A rule that says something else than the one around it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct EffectiveRule<'a> {
    pub(super) path: &'a Path,
    pub(super) access: Access,
    /// Where the rule around it stands, and what that says; absent: there is none, and all is open.
    pub(super) enclosing: Option<(&'a Path, Access)>,
}

impl FileRules {
    /// Says what may be done at a path and beneath it. Links are followed. What is not there needs no rule, only folders
    /// can be closed, and what is open around it is not made read-only.
    pub fn set(&mut self, path: &Path, access: Access) {
        if let Ok(path) = path.canonicalize()
            && path.parent().is_some()
            && (access != Access::Closed || path.is_dir())
        {
            self.0.insert(path, access);
        }
    }

    /// The rules that count, each behind those for the folders around it.
    pub(super) fn effective_rules(&self) -> Vec<EffectiveRule<'_>> {
        let mut changes: Vec<EffectiveRule<'_>> = Vec::new();
        // Paths are ordered part by part, so the last one that holds this path is the nearest.
        for (path, access) in &self.0 {
            let mut others = changes.iter().rev();
            let enclosing = others.find(|rule| path.starts_with(rule.path));
            let enclosing = enclosing.map(|rule| (rule.path, rule.access));
            let is_changed = match enclosing.map_or(Access::Open, |(_, access)| access) {
                Access::Open => *access == Access::Closed,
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

    /// What has to be given for the rules to hold, where nothing is given by itself and what is given to a folder holds
    /// for all that is in it.
    pub(super) fn grants(&self) -> Vec<(PathBuf, Access)> {
        let mut changes = self.effective_rules();
        changes.retain(|one| one.access != Access::Closed || !one.path.starts_with(SHARED_MEMORY));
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
        // What a link leads to has a path of its own.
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
    fn nearest_rule_wins_and_redundant_rules_are_dropped() {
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
