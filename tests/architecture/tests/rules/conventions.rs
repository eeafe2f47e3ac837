//! Conventions for names and file contents.

use platform_architecture::assert_none;
use platform_architecture::repository::{files, files_in, read, try_read, words};

/// The locations of the lines that violate a rule. Binary files are skipped.
fn find_lines(paths: Vec<&str>, violates: impl Fn(&str) -> bool) -> Vec<String> {
    let mut found = Vec::new();
    // Skip this file, which itself contains the forbidden patterns.
    for path in paths.into_iter().filter(|path| *path != file!()) {
        let text = try_read(path).unwrap_or_default();
        let lines = (1..).zip(text.lines()).filter(|(_, line)| violates(line));
        found.extend(lines.map(|(number, line)| format!("{path}:{number}: {}", line.trim())));
    }
    found
}

/// Rust and Python files, except the programs of earlier releases, which never change.
fn sources() -> Vec<&'static str> {
    let mut paths = [files_in("", ".rs"), files_in("", ".py")].concat();
    paths.retain(|path| !path.starts_with("tests/released/programs/"));
    paths
}

#[test]
fn source_files_start_with_a_doc_comment() {
    let is_documented = |path: &str| {
        let text = read(path);
        if path.ends_with(".rs") {
            return text.starts_with("//!");
        }
        let first = text
            .lines()
            .find(|line| !line.trim().is_empty() && !line.starts_with('#'));
        let first = first.unwrap_or_default().trim_start_matches(['r', 'R']);
        first.starts_with(['"', '\'']) || !(path.starts_with("sdk/") || path.starts_with("tests/"))
    };
    let undocumented = sources().into_iter().filter(|path| !is_documented(path));
    let violations: Vec<_> = undocumented.map(str::to_owned).collect();
    assert_none("a file has no opening doc comment", &violations);
}

#[test]
fn constants_for_limits_are_named_max_or_min() {
    let prefixes = ["MOST_", "LONGEST_", "LARGEST_", "LEAST_"];
    let paths = [sources(), files_in("coordinator/console/", ".js")].concat();
    let violations = find_lines(paths, |line| {
        // If there is no `const` or `static`, check the start of the line, where Python constants are declared.
        let declared = line
            .split_once("const ")
            .or_else(|| line.split_once("static "));
        let name = declared
            .map_or(line, |(_, name)| name)
            .trim_start_matches('_');
        prefixes.iter().any(|prefix| name.starts_with(prefix))
    });
    assert_none("start these constants with MAX_ or MIN_", &violations);
}

#[test]
fn public_types_have_specific_names() {
    let violations = find_lines(files_in("", ".rs"), |line| {
        let Some(item) = line.trim_start().strip_prefix("pub ") else {
            return false;
        };
        let mut words = words(item);
        let is_type = matches!(words.next(), Some("struct" | "enum" | "trait" | "type"));
        let name = words.next().unwrap_or_default();
        let has_part = |part| {
            name.split(part)
                .skip(1)
                .any(|rest: &str| !rest.starts_with(char::is_lowercase))
        };
        is_type
            && ["Manager", "Util", "Utils", "Helper", "Helpers"]
                .into_iter()
                .any(has_part)
    });
    assert_none("name these types after what they do", &violations);
}

#[test]
fn todo_and_fixme_comments_cite_an_issue() {
    let violations = find_lines(sources(), |line| {
        let has_marker = |marker| line.contains(marker) && words(line).any(|word| word == marker);
        (has_marker("TODO") || has_marker("FIXME")) && !line.contains("(#")
            || line.contains("todo!(")
            || line.contains("unimplemented!(")
    });
    assert_none("finish this, or refer to an issue as (#1)", &violations);
}

#[test]
fn files_contain_no_paths_of_a_developer_machine() {
    let folders = ["work/", "root/.", "home/ubuntu", "Users/"];
    let continues_a_path = |last: char| last.is_alphanumeric() || "-_.}{)>~*".contains(last);
    let violations = find_lines(files().collect(), |line| {
        line.match_indices('/').any(|(at, _)| {
            folders
                .iter()
                .any(|folder| line[at + 1..].starts_with(folder))
                && !line[..at].ends_with(continues_a_path)
        })
    });
    assert_none("a path is specific to one machine", &violations);
}
