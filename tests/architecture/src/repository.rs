//! Lists and reads the repository's files. All paths are relative to its root.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

/// Returns the repository root, looked up at run time if possible: the binary may have been built in another checkout.
pub fn root() -> PathBuf {
    let folder = std::env::var("CARGO_MANIFEST_DIR");
    let folder = Path::new(folder.as_deref().unwrap_or(env!("CARGO_MANIFEST_DIR")));
    folder
        .ancestors()
        .nth(2)
        .expect("crate is two levels below the repository root")
        .to_owned()
}

/// Runs a program in the repository root and returns its output. Spaces separate the arguments.
pub fn run(program: &str, arguments: &str) -> String {
    let mut command = Command::new(program);
    command.args(arguments.split(' ')).current_dir(root());
    let output = command.output().expect(program);
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).expect("output is valid UTF-8")
}

/// Lists all files that git does not ignore, including untracked ones, but no generated code.
pub fn files() -> impl Iterator<Item = &'static str> {
    static FILES: LazyLock<BTreeSet<String>> = LazyLock::new(|| {
        run("git", "ls-files -z --cached --others --exclude-standard")
            .split('\0')
            .filter(|path| root().join(path).is_file() && !path.starts_with("proto/generated/"))
            .map(str::to_owned)
            .collect()
    });
    FILES.iter().map(String::as_str)
}

/// Lists files by prefix and suffix. Panics if none match, so that moving files cannot disable a rule.
pub fn files_in(prefix: &str, suffix: &str) -> Vec<&'static str> {
    let matches = |path: &&str| path.starts_with(prefix) && path.ends_with(suffix);
    let found: Vec<_> = files().filter(matches).collect();
    assert!(!found.is_empty(), "no file matches {prefix}*{suffix}");
    found
}

/// Reads a text file. Returns `None` if it is missing or binary.
pub fn try_read(path: &str) -> Option<String> {
    std::fs::read_to_string(root().join(path)).ok()
}

/// Reads a text file. Panics on failure.
pub fn read(path: &str) -> String {
    try_read(path).unwrap_or_else(|| panic!("cannot read {path}"))
}

pub fn folder_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(folder, _)| folder)
}

/// Resolves a path that is relative to the folder of `file`.
pub fn relative_to(file: &str, relative: &str) -> String {
    let mut path = PathBuf::from(folder_of(file));
    for part in Path::new(relative).components() {
        match part {
            Component::ParentDir => drop(path.pop()),
            other => path.push(other),
        }
    }
    path.to_string_lossy().into_owned()
}

/// Splits text into words of letters, digits and underscores.
pub fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|character: char| !character.is_alphanumeric() && character != '_')
        .filter(|word| !word.is_empty())
}
