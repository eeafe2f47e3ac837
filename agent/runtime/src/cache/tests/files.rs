//! What a hostile or broken list of files may not name, each refusal in its own words.

use crate::cache::files::{ListError, parse};

fn one(path: &str) -> String {
    let sha256 = "a".repeat(64);
    serde_json::json!({"path": path, "sha256": sha256, "size_bytes": 1}).to_string()
}

fn parsed(paths: &[&str]) -> Result<Vec<String>, ListError> {
    let files: Vec<String> = paths.iter().map(|path| one(path)).collect();
    let list = format!("{{\"files\":[{}]}}", files.join(","));
    let files = parse(list.as_bytes())?;
    Ok(files.into_iter().map(|file| file.path).collect())
}

#[test]
fn a_plain_list_is_taken_whatever_its_order() {
    let taken = parsed(&["model/a", "model-b", "model/c/d", ".hidden", "a b"]).unwrap();
    assert_eq!(taken, [".hidden", "a b", "model/a", "model/c/d", "model-b"]);
    assert_eq!(parsed(&[]).unwrap(), [""; 0]);
}

#[test]
fn paths_that_leave_the_folder_or_have_a_second_spelling_are_refused() {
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
        let refused = parsed(&["fine", path]);
        assert!(matches!(refused, Err(ListError::Path(_))), "{path:?}");
    }
}

#[test]
fn one_place_for_two_files_is_refused_also_where_one_would_be_a_folder() {
    assert!(matches!(parsed(&["a", "b", "a"]), Err(ListError::Twice(path)) if path == "a"));
    // Between the two comes what sorts between them as text.
    let beneath = parsed(&["a/b/c", "a-b", "a"]);
    assert!(
        matches!(&beneath, Err(ListError::Beneath { path, file }) if path == "a/b/c" && file == "a"),
        "{beneath:?}"
    );
}

#[test]
fn too_many_files_broken_addresses_and_what_is_no_list_are_refused() {
    let many = vec![one("x"); 100_001].join(",");
    let many = parse(format!("{{\"files\":[{many}]}}").as_bytes());
    assert!(matches!(
        many,
        Err(ListError::TooMany { count: 100_001, .. })
    ));
    for address in ["", "A", &"A".repeat(64), "../../etc/passwd"] {
        let list = one("x").replace(&"a".repeat(64), address);
        let refused = parse(format!("{{\"files\":[{list}]}}").as_bytes());
        assert!(
            matches!(refused, Err(ListError::Address { .. })),
            "{address}"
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
            matches!(parse(list.as_bytes()), Err(ListError::Broken(_))),
            "{list}"
        );
    }
}
