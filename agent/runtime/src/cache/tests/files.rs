//! Validation of malicious and malformed file lists.

use crate::cache::files::{FileListError, parse};

fn entry_json(path: &str) -> String {
    let sha256 = "a".repeat(64);
    serde_json::json!({"path": path, "sha256": sha256, "size_bytes": 1}).to_string()
}

fn parse_paths(paths: &[&str]) -> Result<Vec<String>, FileListError> {
    let files: Vec<String> = paths.iter().map(|path| entry_json(path)).collect();
    let list = format!("{{\"files\":[{}]}}", files.join(","));
    let files = parse(list.as_bytes())?;
    Ok(files.into_iter().map(|file| file.path).collect())
}

#[test]
fn file_list_is_accepted_in_any_order_and_sorted() {
    let paths = parse_paths(&["model/a", "model-b", "model/c/d", ".hidden", "a b"]).unwrap();
    assert_eq!(paths, [".hidden", "a b", "model/a", "model/c/d", "model-b"]);
    assert_eq!(parse_paths(&[]).unwrap(), [""; 0]);
}

#[test]
fn rejects_escaping_and_unnormalized_paths() {
    let long = "x".repeat(256);
    let deep = "x/".repeat(600) + "x";
    for path in [
        "/etc/x",
        "../x",
        "a/../../x",
        "a/..",
        "",
        ".",
        "./a",
        "a//b",
        "a/",
        "a\0b",
        &long,
        &deep,
    ] {
        let result = parse_paths(&["fine", path]);
        assert!(matches!(result, Err(FileListError::Path(_))), "{path:?}");
    }
}

#[test]
fn rejects_duplicate_path_and_path_used_as_both_file_and_folder() {
    assert!(
        matches!(parse_paths(&["a", "b", "a"]), Err(FileListError::Duplicate(path)) if path == "a")
    );
    // In string order, `a-b` would separate the two conflicting paths.
    let result = parse_paths(&["a/b/c", "a-b", "a"]);
    assert!(
        matches!(&result, Err(FileListError::ParentIsFile { path, file }) if path == "a/b/c" && file == "a"),
        "{result:?}"
    );
}

#[test]
fn rejects_too_many_files_invalid_hashes_and_malformed_json() {
    let many = vec![entry_json("x"); 100_001].join(",");
    let many = parse(format!("{{\"files\":[{many}]}}").as_bytes());
    assert!(matches!(
        many,
        Err(FileListError::TooMany { count: 100_001, .. })
    ));
    for hash in ["", "A", &"A".repeat(64), "../../etc/passwd"] {
        let list = entry_json("x").replace(&"a".repeat(64), hash);
        let result = parse(format!("{{\"files\":[{list}]}}").as_bytes());
        assert!(
            matches!(result, Err(FileListError::InvalidHash { .. })),
            "{hash}"
        );
    }
    for list in [
        "",
        "[]",
        "{}",
        "{\"files\":{}}",
        "{\"files\":[{\"path\":\"x\"}]}",
        "{\"files\":[{\"path\":\"x\",\"sha256\":\"\",\"size_bytes\":-1}]}",
        "\u{feff}{\"files\":[]}",
    ] {
        assert!(
            matches!(parse(list.as_bytes()), Err(FileListError::Malformed(_))),
            "{list}"
        );
    }
}
