//! Parsing and name resolution on small crates.

use super::ModuleTree;
use std::collections::BTreeSet;

/// A crate in which each test supplies the module `a`.
const FILES: &[(&str, &str)] = &[
    (
        "src/lib.rs",
        "mod a; mod b; #[path = \"../other.rs\"] mod e; pub use b::C as Alias; use std::fmt::Debug; struct Root;",
    ),
    (
        "src/b/mod.rs",
        "mod c; pub mod run; pub use c::*; pub use run::run; pub struct B; struct Private;",
    ),
    (
        "src/b/c.rs",
        "pub use super::*; pub struct C; pub(crate) const fn f() {} id!(Id); row! { pub struct Row {} }",
    ),
    (
        "src/b/run.rs",
        "pub fn run() {} macro_rules! m { () => {} } pub(crate) use m; generate!();",
    ),
    ("other.rs", "pub enum E { V }"),
];

fn load(a: &str) -> ModuleTree {
    ModuleTree::load("src/lib.rs", &|path| {
        let mut files = FILES.iter().copied().chain([("src/a.rs", a)]);
        files
            .find(|file| file.0 == path)
            .map(|file| file.1.to_owned())
    })
}

/// Asserts the crate's cross-file references, given the source of module `a`.
#[track_caller]
fn check(a: &str, expected: &[&str]) {
    let found: BTreeSet<String> = load(a)
        .references()
        .iter()
        .filter(|reference| reference.from.file != reference.to.file)
        .map(|reference| format!("{}::{}", reference.to.path.join("::"), reference.item))
        .collect();
    assert_eq!(Vec::from_iter(found), expected);
}

#[test]
fn resolves_nested_and_local_imports() {
    check("use crate::{b::{B as _,}, Root};", &["::Root", "b::B"]);
    check("fn g() { use super::e::E::*; }", &["e::E"]);
    check("mod inner { use super::super::b::B; }", &["b::B"]);
}

#[test]
fn follows_re_exports_to_the_definition() {
    check("use crate::Alias;", &["b::c::C"]);
    check("use crate::Debug;", &[]);
}

#[test]
fn re_exports_count_as_references_only_for_items_outside_the_module() {
    check("", &[]);
    check("pub use crate::b::B;", &["b::B"]);
}

#[test]
fn glob_imports_reference_only_visible_names_that_are_used() {
    check(
        "use crate::b::*; fn g(_: C) { f() }",
        &["b::c::C", "b::c::f"],
    );
    check("use super::*; fn g(_: &'static Root) {}", &["::Root"]);
    check("use crate::b::*; fn g(f: Private) { f.run() }", &[]);
    check("use crate::b::*; struct C; fn g(_: C) {}", &[]);
}

#[test]
fn finds_inline_paths_in_code_macros_and_attributes() {
    check(
        "use crate::b::{self as x}; fn g() { x::f::<u8>() }",
        &["b::c::f"],
    );
    check("fn g() { vec![S { ..crate::e::E::V }] }", &["e::E"]);
    check("macro_rules! n { () => { $crate::Root } }", &["::Root"]);
    check(
        "#[serde(default = \"crate::b::f\")] struct S;",
        &["b::c::f"],
    );
    check("fn g() -> impl Sized + use<> { crate::Root }", &["::Root"]);
}

#[test]
fn distinguishes_a_module_from_a_function_of_the_same_name() {
    check("fn g() { crate::b::run() }", &["b::run::run"]);
    check("use crate::b::run::m;", &["b::run::m"]);
    check("use crate::b;", &[]);
}

#[test]
fn finds_items_that_macros_define() {
    check("use crate::b::{Id, Row};", &["b::c::Id", "b::c::Row"]);
    check("use crate::b::run::Generated;", &["b::run::Generated"]);
}

#[test]
fn ignores_comments_and_strings() {
    check(
        "/// [`crate::Root`]\nfn g() { /* crate::Root */ ('\"', r#\"\" crate::Root\"#) }",
        &[],
    );
}

#[test]
fn skips_test_code_but_not_what_follows_it() {
    for item in [
        "mod missing;",
        "mod tests { use crate::Root; }",
        "use crate::{Root};",
        "fn g<X, Y>(_: crate::Root) {}",
    ] {
        check(&format!("#[cfg(test)] {item} use crate::b::B;"), &["b::B"]);
    }
    check(
        "struct S { #[cfg(test)] x: crate::Root, y: crate::b::B }",
        &["b::B"],
    );
    check("#[cfg(not(test))] use crate::Root;", &["::Root"]);
}

#[test]
fn collects_words_outside_tests() {
    let tree =
        load("// A comment.\n\n#[cfg(test)]\nmod tests {\n    struct T;\n}\nfn g() { x.y }\n");
    let a = &tree.modules()[1];
    assert_eq!(
        Vec::from_iter(&a.syntax.words),
        ["fn", "g", "x", "x.y", "y"]
    );
}

#[test]
#[should_panic(expected = "src/a/missing.rs")]
fn missing_module_file_panics() {
    load("mod missing;");
}
