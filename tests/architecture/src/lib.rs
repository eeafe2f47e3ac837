//! Reads the repository's files, crates and imports for the architecture rules in `tests/rules`.

pub mod graph;
pub mod modules;
pub mod repository;
pub mod syntax;
pub mod workspace;

/// Fails with all violations of a rule, one per line.
#[track_caller]
pub fn assert_none(rule: &str, violations: &[String]) {
    let list = violations.join("\n  ");
    assert!(violations.is_empty(), "{rule}:\n  {list}");
}
