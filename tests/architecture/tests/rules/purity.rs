//! Pure code must be deterministic: no I/O, clock, randomness or dependence on hash map iteration order.

use platform_architecture::assert_none;
use platform_architecture::repository::words;
use platform_architecture::workspace::{crate_in, modules_in};

/// Third-party crates that every pure (deterministic, I/O-free) crate may use.
const PURE_LIBRARIES: &str = "blake3 rmp-serde schemars serde serde_json thiserror";
/// Each crate that must be deterministic and free of I/O, and the libraries it may use beyond `PURE_LIBRARIES`.
const PURE_CRATES: &[(&str, &str)] = &[
    ("spec", ""),
    ("loggers", "crc hex prost sha2"),
    ("agent/core", ""),
    ("coordinator/admission", ""),
    ("coordinator/engines", ""),
    ("coordinator/core", ""),
    ("coordinator/scheduler", ""),
    ("coordinator/replica", "protobuf raft slog"),
    ("coordinator/finance", "csv parquet"),
    ("coordinator/reports", "jiff"),
    ("coordinator/simulation", "csv flate2 jiff"),
    ("tests/checker", ""),
];
/// Folders whose code must be deterministic and free of I/O, although the rest of their crate need not be.
const PURE_FOLDERS: &[&str] = &["gateway/src/core/", "provisioner/src/core/"];

const IMPURE_NAMES: &str = "HashMap HashSet SystemTime Instant rand getrandom tokio thread stdin stdout stderr println eprintln";
/// Modules of `std` that pure code must not use. `io` is allowed, because codecs use its traits on in-memory bytes.
const IMPURE_STD_MODULES: &[&str] = &["env", "fs", "net", "os", "process", "time"];

#[test]
fn crates_without_side_effects_depend_only_on_other_such_crates() {
    let mut violations = Vec::new();
    for (folder, libraries) in PURE_CRATES {
        let mut allowed = Vec::from_iter(PURE_CRATES.iter().map(|(folder, _)| *folder));
        allowed.extend(PURE_LIBRARIES.split(' ').chain(libraries.split(' ')));
        for dependency in &crate_in(folder).dependencies {
            if !dependency.is_dev && !allowed.contains(&dependency.name.as_str()) {
                violations.push(format!("{folder} -> {}", dependency.name));
            }
        }
    }
    assert_none("a pure crate has an unlisted dependency", &violations);
}

#[test]
fn pure_code_uses_no_io_clock_randomness_or_hash_order() {
    let crates = PURE_CRATES
        .iter()
        .flat_map(|(folder, _)| modules_in(&format!("{folder}/src/")));
    let folders = PURE_FOLDERS.iter().copied().flat_map(modules_in);
    let mut violations = Vec::new();
    for module in crates.chain(folders) {
        let (file, syntax) = (&module.file, &module.syntax);
        for name in words(IMPURE_NAMES).filter(|name| syntax.words.contains(*name)) {
            violations.push(format!("{file}: {name}"));
        }
        for path in syntax.all_paths() {
            if let [root, name, ..] = path
                && root == "std"
                && IMPURE_STD_MODULES.contains(&name.as_str())
            {
                violations.push(format!("{file}: std::{name}"));
            }
        }
    }
    assert_none("pure code uses an impure name", &violations);
}
