//! Size limits of folders and files. Comments and blank lines count.

use platform_architecture::assert_none;
use platform_architecture::repository::{files_in, folder_of, read};
use std::collections::BTreeMap;

const MAX_FOLDER_FILES: usize = 20;
const MAX_FILE_LINES: usize = 900;

#[track_caller]
fn assert_at_most<'a>(limit: usize, unit: &str, sizes: impl IntoIterator<Item = (&'a str, usize)>) {
    let too_large = sizes.into_iter().filter(|(_, size)| *size > limit);
    let violations: Vec<_> = too_large
        .map(|(path, size)| format!("{path}: {size}"))
        .collect();
    assert_none(&format!("more than {limit} {unit}"), &violations);
}

#[test]
fn folders_are_within_the_file_limit() {
    let sources = [
        files_in("", ".rs"),
        files_in("sdk/python/engineersofai_platform/", ".py"),
        files_in("coordinator/console/", ".js"),
    ];
    let mut sizes = BTreeMap::new();
    for path in sources.concat() {
        *sizes.entry(folder_of(path)).or_default() += 1;
    }
    assert_at_most(MAX_FOLDER_FILES, "source files in a folder", sizes);
}

#[test]
fn files_are_within_the_line_limit() {
    let sources = files_in("", ".rs").into_iter().chain(files_in("", ".py"));
    let sizes = sources.map(|path| (path, read(path).lines().count()));
    assert_at_most(MAX_FILE_LINES, "lines in a file", sizes);
}
