//! Differential test of pipelines: after random edits, a cached run, a fresh run and `--dev` give the same results.

use super::execution::steps;
use platform_e2e::Platform;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;

/// Paths and contents of the test's files. Each `<name>` is replaced with a number that the edit `name` changes.
const FILES: [(&str, &str); 10] = [
    ("project/flow.py", include_str!("flow.py")),
    (
        "project/network.py",
        "class Network:\n    def fit(self):\n        return <upstream>\n",
    ),
    ("project/tables/a.csv", "<returned>"),
    ("project/config.json", r#"{"path": "rows.txt"}"#),
    ("project/rows.txt", "<configured>"),
    ("project/flag-<probed>", ""),
    ("project/tool.py", "print(<child>)"),
    ("project/native.bin", "<native>"),
    ("data/outside.bin", "<outside>"),
    ("data/parts/<listed>", ""),
];

/// Each edit's name, and the steps that may rerun after the edit. The step named like the edit may always rerun.
const EDITS: [(&str, &[&str]); 12] = [
    ("registry", &[]),
    ("argument", &["child"]),
    ("evaluated", &["child"]),
    ("upstream", &["build", "child"]),
    ("returned", &["build", "child", "native"]),
    ("configured", &["child", "native"]),
    ("probed", &["child", "native"]),
    ("child", &[]),
    ("native", &["child"]),
    ("outside", &["child", "native"]),
    ("listed", &["child", "native"]),
    ("guard", &[]),
];

fn write(root: &Path, numbers: &BTreeMap<&str, usize>) {
    let fill = |text: &str| {
        numbers
            .iter()
            .fold(text.to_owned(), |text, (name, number)| {
                text.replace(&format!("<{name}>"), &number.to_string())
            })
    };
    // Delete the bytecode that `--dev` leaves: Python would reuse it for a file edited within the same second.
    let _ = fs::remove_dir_all(root.join("project"));
    for (path, content) in FILES {
        let (path, content) = (root.join(fill(path)), fill(content));
        if fs::read_to_string(&path).ok().as_ref() != Some(&content) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
    }
}

#[test]
fn results_are_equal_with_cache_without_cache_and_locally_after_random_edits() {
    let seed = std::env::var("PROPTEST_RNG_SEED").unwrap_or_else(|_| "1".to_owned());
    let platform = Platform::start();
    let root = platform.code("differential", &[("README", "")]);
    let variable = format!("DATA={}", root.join("data").display());
    let results = |flags: &[&str]| {
        let command = [
            "pipelines",
            "run",
            "flow.py",
            "--env",
            &variable,
            "--param",
            "debug=no",
        ];
        let ran = platform.cli_in(&root.join("project"), &[&command[..], flags].concat());
        let line = ran
            .expect(0)
            .lines()
            .find(|line| line.starts_with("results:"));
        line.unwrap().to_owned()
    };
    let reruns = || -> BTreeMap<String, String> {
        let pipeline = platform
            .cli(&["pipelines", "show", "flow", "--json"])
            .json();
        let ran = steps(&pipeline)
            .iter()
            .filter(|step| step["cached"] == false);
        ran.map(|step| {
            ["function", "cache_reason"]
                .map(|field| step[field].as_str().unwrap().to_owned())
                .into()
        })
        .collect()
    };
    let mut numbers: BTreeMap<&str, usize> = EDITS.iter().map(|(name, _)| (*name, 0)).collect();
    write(&root, &numbers);
    let mut previous = results(&[]);
    assert!(previous.contains("('debug', False)"), "{previous}");
    assert_eq!(
        (results(&[]), reruns()),
        (previous.clone(), BTreeMap::new())
    );

    let mut edits = EDITS;
    edits.sort_by_key(|(name, _)| {
        let mut hasher = DefaultHasher::new();
        (&seed, name).hash(&mut hasher);
        hasher.finish()
    });
    for (round, (name, others)) in edits.into_iter().enumerate() {
        numbers.insert(name, round + 1);
        write(&root, &numbers);
        let (cached, reasons) = (results(&[]), reruns());
        let context = format!("seed {seed}, edit {name}: {reasons:?}");
        assert_ne!(cached, previous, "{context}");
        // These two edits may rerun any step: they change a decorator and an environment variable that all steps use.
        if !["registry", "guard"].contains(&name) {
            let allowed: BTreeSet<&str> = others.iter().copied().chain([name]).collect();
            assert!(
                reasons.keys().all(|step| allowed.contains(step.as_str())),
                "{context}"
            );
        }
        if name == "configured" {
            assert_eq!(reasons[name], "rows.txt changed");
        }
        assert_eq!(cached, results(&["--dev"]), "{context}");
        // Compare with `--fresh` only in every sixth round, because it is much slower than `--dev`.
        if round % 6 == 5 {
            assert_eq!(cached, results(&["--fresh"]), "{context}");
        }
        previous = cached;
    }
}
