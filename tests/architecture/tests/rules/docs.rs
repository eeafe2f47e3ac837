//! Checks that links to the docs resolve, and that the docs agree with the code.

use platform_architecture::assert_none;
use platform_architecture::repository::{files, files_in, read, relative_to, try_read, words};
use std::collections::BTreeSet;

/// Messages on the troubleshooting page that come from the operating system.
const SYSTEM_MESSAGES: &[&str] = &["Address already in use"];
const NVML_REFERENCE: &str = "docs/reference/nvml.md";

/// The lines of a page outside its code blocks.
fn prose(page: &str) -> impl Iterator<Item = &str> {
    let mut is_code = false;
    page.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    })
}

fn headings(page: &str) -> impl Iterator<Item = &str> {
    let lines = prose(page).filter(|line| line.starts_with('#'));
    lines.map(|line| line.trim_start_matches('#').trim())
}

/// The URL fragment that GitHub gives a heading.
fn anchor(heading: &str) -> String {
    let mut anchor = heading.to_lowercase().replace(' ', "-");
    anchor.retain(|letter| letter.is_alphanumeric() || "-_".contains(letter));
    anchor
}

/// Joins all lines, so that a string literal that spans lines can be searched for.
fn single_line(source: &str) -> String {
    let source = source.replace("\\\n", " ");
    Vec::from_iter(source.split_ascii_whitespace()).join(" ")
}

fn words_with_prefix<'a>(text: &'a str, prefixes: &[&str]) -> BTreeSet<&'a str> {
    let matches = |word: &&str| prefixes.iter().any(|prefix| word.starts_with(prefix));
    words(text).filter(matches).collect()
}

#[test]
fn markdown_links_resolve() {
    let mut violations = Vec::new();
    for page in files_in("", ".md") {
        for link in prose(&read(page)).flat_map(|line| line.split("](").skip(1)) {
            let link = link.split([')', ' ']).next().unwrap_or_default();
            if link.contains(':') {
                continue;
            }
            let (path, fragment) = link.split_once('#').unwrap_or((link, ""));
            let target = match path {
                "" => page.to_owned(),
                path => relative_to(page, path),
            };
            let folder = format!("{target}/");
            let exists = files().any(|file| file == target || file.starts_with(&folder));
            let has_anchor =
                |text: String| headings(&text).any(|heading| anchor(heading) == fragment);
            if !exists || !fragment.is_empty() && !try_read(&target).is_some_and(has_anchor) {
                violations.push(format!("{page}: {link}"));
            }
        }
    }
    assert_none("broken links", &violations);
}

/// A heading is cited as `"HEADING" in PAGE` or as `PAGE, "HEADING"`.
#[test]
fn pages_and_headings_cited_in_messages_and_comments_exist() {
    let is_path_character = |letter: char| letter.is_alphanumeric() || "/-_.".contains(letter);
    let mut violations = Vec::new();
    for path in files() {
        let Some(text) = try_read(path).filter(|text| text.contains("docs/")) else {
            continue;
        };
        let text = single_line(&text).replace('\\', "");
        for (at, _) in text.match_indices("docs/") {
            let (before, rest) = text.split_at(at);
            let page = rest.split(|letter| !is_path_character(letter)).next();
            let page = page.unwrap_or_default().trim_end_matches('.');
            if before.ends_with(is_path_character) || !page.ends_with(".md") {
                continue;
            }
            let cited = match before.strip_suffix("\" in ") {
                Some(before) => before.rsplit('"').next(),
                None => rest[page.len()..]
                    .strip_prefix(", \"")
                    .and_then(|after| after.split('"').next()),
            };
            let has_heading = |text: String| {
                cited.is_none_or(|cited| headings(&text).any(|heading| heading == cited))
            };
            if !try_read(page).is_some_and(has_heading) {
                violations.push(format!("{path}: {page} {}", cited.unwrap_or_default()));
            }
        }
    }
    assert_none("a cited page or heading does not exist", &violations);
}

#[test]
fn troubleshooting_page_quotes_real_messages() {
    let folders = [
        "agent/",
        "cli/",
        "coordinator/",
        "gateway/",
        "spec/",
        "transport/",
    ];
    let sources = folders.iter().flat_map(|folder| files_in(folder, ".rs"));
    let product = single_line(&sources.map(read).collect::<String>());
    let page = read("docs/troubleshooting.md");
    let mut messages: Vec<String> = page
        .lines()
        .filter_map(|row| {
            row.strip_prefix("| `")?
                .split("` ")
                .next()?
                .split("`,")
                .next()
        })
        .map(str::to_owned)
        .collect();
    assert!(messages.len() > 20, "too few messages: {messages:?}");
    messages.retain(|message| !SYSTEM_MESSAGES.contains(&message.as_str()));
    // Search separately for the parts around each `...`, which stands for a name or a number.
    messages.retain(|message| {
        message
            .split("...")
            .any(|part| !product.contains(part.trim()))
    });
    assert_none("the product has no such message", &messages);
}

#[test]
fn nvml_reference_lists_exactly_the_functions_of_the_fake_driver() {
    let prefixes = [
        "nvmlInit",
        "nvmlShutdown",
        "nvmlSystem",
        "nvmlDevice",
        "nvmlEvent",
    ];
    let source = read("tests/fake-nvml/src/calls.rs");
    let functions = source.split("extern \"C\" fn ").skip(1);
    let exported = Vec::from_iter(functions.filter_map(|rest| words(rest).next())).join(" ");
    assert_eq!(
        words_with_prefix(&exported, &prefixes),
        words_with_prefix(&read(NVML_REFERENCE), &prefixes)
    );
}

#[test]
fn dashboards_use_only_documented_node_metrics() {
    let prefixes = [
        "DCGM_FI_",
        "platform_device_",
        "platform_node_",
        "platform_off_platform_",
    ];
    let reference = read(NVML_REFERENCE);
    let documented = words_with_prefix(&reference, &prefixes);
    for path in files_in("deploy/grafana/", ".json") {
        let dashboard = read(path);
        let used = words_with_prefix(&dashboard, &prefixes);
        assert!(!used.is_empty(), "{path} uses no node metrics");
        let unknown = &used - &documented;
        assert!(
            unknown.is_empty(),
            "{path} uses undocumented metrics: {unknown:?}"
        );
    }
}
