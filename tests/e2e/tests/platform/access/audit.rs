//! Listing, exporting and verifying the audit log, including after tampering with its SQLite database.

use platform_e2e::platform::finish;
use platform_e2e::{Platform, eventually};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};

fn database_path(platform: &Platform) -> PathBuf {
    platform
        .home()
        .join("data/coordinator/tracking/tracking.sqlite")
}

/// Modifies the database directly, bypassing the platform.
fn tamper(platform: &Platform, statement: &str) {
    const SCRIPT: &str = "import sqlite3, sys\n\
                          with sqlite3.connect(sys.argv[1], timeout=30) as books:\n    \
                          assert books.execute(sys.argv[2]).rowcount > 0";
    let mut python = Command::new("python3");
    python.args(["-c", SCRIPT]).arg(database_path(platform));
    finish(python.arg(statement)).expect(0);
}

fn verify(platform: &Platform, code: i32) -> Value {
    let verified = platform.cli(&["audit", "verify", "--json"]);
    serde_json::from_str(verified.expect(code)).expect("output should be JSON")
}

/// Waits until all pending audit entries are in the database.
fn wait_until_flushed(platform: &Platform) -> Value {
    eventually("all audit entries are stored", || {
        Some(verify(platform, 0)).filter(|verdict| verdict["waiting"] == 0)
    })
}

#[test]
fn verify_reports_first_tampered_entry() {
    let platform = Platform::start();
    for tenant in ["blue", "red", "green"] {
        platform.cli(&["tenants", "create", tenant]).expect(0);
    }
    let intact = wait_until_flushed(&platform);
    assert_eq!(intact["holds"], true);
    let text = platform.cli(&["audit", "verify"]);
    assert!(text.expect(0).contains("intact"), "{text:?}");

    let list = ["audit", "list", "--subject", "red", "--json"];
    let red = platform.cli(&list).json()["entries"][0].clone();
    assert_eq!(red["action"], "tenant.create", "{red:#}");
    let number = red["sequence"].as_u64().expect("expected a number");
    tamper(
        &platform,
        "UPDATE audit SET actor = 'user:eve' WHERE subject = 'red'",
    );
    let broken = verify(&platform, 1);
    assert_eq!(broken["first_misfit"]["sequence"], number, "{broken:#}");
    let text = platform.cli(&["audit", "verify"]);
    assert!(text.expect(1).contains("was changed"), "{text:?}");

    let actor = red["actor"].as_str().expect("missing actor");
    let repair = format!("UPDATE audit SET actor = '{actor}' WHERE subject = 'red'");
    tamper(&platform, &repair);
    wait_until_flushed(&platform);
    tamper(&platform, "DELETE FROM audit WHERE subject = 'red'");
    let broken = verify(&platform, 1);
    assert_eq!(broken["first_misfit"]["sequence"], number, "{broken:#}");
    assert_eq!(broken["first_misfit"]["why"], "the entry is missing");
}

#[test]
fn entries_not_yet_in_database_are_counted_and_hash_chain_stays_valid() {
    let platform = Platform::start();
    wait_until_flushed(&platform);
    // Hold the database's write lock, which blocks inserts but not reads.
    const HOLD: &str = "import sqlite3, sys\n\
                        books = sqlite3.connect(sys.argv[1], isolation_level=None, timeout=30)\n\
                        books.execute('BEGIN IMMEDIATE')\n\
                        print('held', flush=True)\n\
                        sys.stdin.read()";
    let mut holder = Command::new("python3")
        .args(["-c", HOLD])
        .arg(database_path(&platform))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("failed to run python3");
    let mut line = String::new();
    let stdout = holder.stdout.take().expect("stdout should be piped");
    BufReader::new(stdout)
        .read_line(&mut line)
        .expect("failed to read a line");
    assert_eq!(line.trim(), "held");
    platform.cli(&["tenants", "create", "late"]).expect(0);
    let verdict = verify(&platform, 0);
    assert!(verdict["waiting"].as_u64() > Some(0), "{verdict:#}");
    let list = ["audit", "list", "--subject", "late"];
    let listed = platform.cli(&list);
    assert!(
        listed
            .expect(0)
            .contains("1 entry is not yet in the database"),
        "{listed:?}"
    );
    drop(holder.stdin.take());
    assert!(
        holder
            .wait()
            .expect("failed to wait for the process")
            .success()
    );
    eventually("the audit entry is stored", || {
        let listed = platform.cli(&list);
        listed.expect(0).contains("tenant.create").then_some(())
    });
    wait_until_flushed(&platform);
}

#[test]
fn members_see_own_entries_and_admin_exports_all() {
    let platform = Platform::start();
    let created = platform.cli(&["tokens", "create", "--user", "ada", "--json"]);
    let created = created.json();
    let secret = created["secret"].as_str().expect("missing token secret");
    let spec = json!({"name": "x", "command": ["true"], "tags": {"team": "nlp"}});
    let ada = platform.http().with_token(Some(secret));
    let body = json!({ "spec": spec });
    let submitted = ada
        .send_json("POST", "/v1/runs", "x", &body)
        .expect("request failed");
    let run = submitted.expect_ok()["run"]["id"].clone();
    wait_until_flushed(&platform);

    let own = platform.cli(&["--token", secret, "audit", "list", "--json"]);
    let own = own.json();
    assert_eq!(own["entries"].as_array().map(Vec::len), Some(1), "{own:#}");
    assert_eq!(own["entries"][0]["subject"], run);
    assert_eq!(own["head"], Value::Null);
    for arguments in [
        &["audit", "verify"][..],
        &["audit", "list", "--actor", "user:local"],
        &["audit", "export", "--actor", "agent:x"],
    ] {
        let with_token = [&["--token", secret, "--json"], arguments].concat();
        let rejected = platform.cli(&with_token).error(3);
        assert_eq!(rejected["code"], "forbidden", "{rejected}");
        let allowed = rejected["allowed"]
            .as_str()
            .expect("the error should list the allowed roles");
        assert!(allowed.contains("platform-admin"), "{rejected}");
    }

    let lines = platform.cli(&["audit", "export", "--format", "jsonl"]);
    let entries: Vec<Value> = lines
        .expect(0)
        .lines()
        .map(|line| serde_json::from_str(line).expect("invalid audit entry"))
        .collect();
    let numbers: Vec<u64> = entries
        .iter()
        .filter_map(|entry| entry["sequence"].as_u64())
        .collect();
    let all: Vec<u64> = (1..=entries.len() as u64).collect();
    assert_eq!(numbers, all, "entries should be in order without gaps");
    let filter = ["--action", "run.submit", "--since", "1h"];
    let csv = platform.cli(&[&["audit", "export"], &filter[..]].concat());
    let csv = csv.expect(0);
    assert_eq!(csv.lines().count(), 2, "{csv}");
    assert!(csv.starts_with("entry,at,") && csv.contains(",user:ada@default,run.submit,run-1,"));
    let future = platform.cli(&["audit", "list", "--until", "2001-01-01"]);
    assert!(
        future.expect(0).contains("no matching audit entries"),
        "{future:?}"
    );
}
