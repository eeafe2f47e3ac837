//! A rolling upgrade from an earlier release, following docs/upgrade.md.

use super::replication::{state, submit};
use platform_e2e::{Cluster, Postgres, binary, eventually};
use serde_json::Value;
use std::fs;
use std::path::PathBuf;

fn wait_for_success(cluster: &Cluster, run: &str) {
    eventually(&format!("{run} succeeds"), || {
        let state = state(cluster, run)?;
        if state == "failed" {
            panic!("{}", cluster.cli(&["runs", "show", run]).stdout);
        }
        (state == "succeeded").then_some(())
    });
}

/// Changes the policy to create an audit entry, then completes a run and returns its id.
fn exercise_cluster(cluster: &Cluster, name: &str, price: u32) -> String {
    let price = price.to_string();
    let set = ["policy", "set", "--default-price", &price];
    cluster.cli(&set).expect(0);
    let run = submit(cluster, name, "true");
    wait_for_success(cluster, &run);
    run
}

/// Returns the details of all policy changes in the audit log, newest first.
fn policy_changes(cluster: &Cluster) -> Vec<String> {
    verify_audit_log(cluster);
    let list = ["audit", "list", "--action", "policy.set", "--json"];
    let listed = cluster.cli(&list).json();
    let entries = listed["entries"]
        .as_array()
        .expect("missing entries")
        .iter();
    entries.map(|entry| entry["detail"].to_string()).collect()
}

/// Waits until all audit entries are stored, and verifies the hash chain.
fn verify_audit_log(cluster: &Cluster) {
    eventually("all audit entries are stored", || {
        let verified = cluster.cli(&["audit", "verify", "--json"]);
        let verdict: Value = serde_json::from_str(&verified.stdout).ok()?;
        assert_eq!(verdict["holds"], true, "{verdict:#}");
        (verdict["waiting"] == 0).then_some(())
    });
}

#[test]
#[ignore = "needs the program of an earlier release: tests/released/upgrade builds it, and runs this"]
fn rolling_upgrade_preserves_active_runs_and_audit_log() {
    let earlier = std::env::var_os("PLATFORM_EARLIER").map(PathBuf::from);
    let earlier = earlier.expect("PLATFORM_EARLIER must point to the binary of an earlier release");
    let server = Postgres::start().expect("PostgreSQL is required for a shared audit log");
    let mut cluster = Cluster::start_with_binary(&earlier, 3, Some(server.database()));
    cluster.join_node("node-1", "2xA100-80G");
    cluster.join_node("node-2", "2xA100-80G");

    let go = cluster.folder().join("go");
    let start_long_run = |cluster: &Cluster, name: &str| {
        let marker = cluster.folder().join(name);
        let script = format!(
            "mkdir {}; while [ ! -e {} ]; do sleep 0.1; done",
            marker.display(),
            go.display()
        );
        let run = submit(cluster, name, &script);
        eventually("the run has started", || marker.is_dir().then_some(()));
        run
    };
    // Leave one GPU free for the runs between upgrade steps.
    let live = ["a", "b", "c"].map(|name| start_long_run(&cluster, name));
    let mut ended = vec![exercise_cluster(&cluster, "before", 1)];
    let before = policy_changes(&cluster);

    for id in 1..=3 {
        cluster.upgrade_to(binary());
        cluster.kill(id);
        cluster.restart(id);
        // Switch back to the old binary for CLI commands, because users upgrade their CLI last.
        cluster.upgrade_to(earlier.clone());
        cluster.wait_until_caught_up(id);
        let price = 1 + u32::try_from(id).expect("id should fit in u32");
        ended.push(exercise_cluster(
            &cluster,
            &format!("coordinator-{id}"),
            price,
        ));
    }
    cluster.upgrade_to(binary());
    for (number, price) in [(1, 5), (2, 6)] {
        cluster.restart_agent(number, None);
        ended.push(exercise_cluster(
            &cluster,
            &format!("agent-{number}"),
            price,
        ));
    }
    for run in &live {
        assert_eq!(state(&cluster, run).as_deref(), Some("running"), "{run}");
    }

    fs::write(&go, "").expect("failed to write the file");
    for run in &live {
        wait_for_success(&cluster, run);
    }
    ended.extend(live);
    for run in &ended {
        let shown = cluster.cli(&["runs", "show", run, "--json"]).json();
        let attempts = shown["run"]["attempts"].as_array().map(Vec::len);
        assert_eq!(attempts, Some(1), "{shown:#}");
    }
    eventually("each run is charged", || {
        let costs = cluster.cli(&["cost", "--by", "run", "--json"]).json();
        (costs["rows"].as_array()?.len() == ended.len()).then_some(())
    });
    let changes = policy_changes(&cluster);
    assert_eq!(changes.len(), 6, "{changes:#?}");
    assert!(changes.ends_with(&before), "{changes:#?}");

    // A colleague's new options must not break the old command line.
    cluster
        .cli(&["run", "--tag", "team=a", "--no-keep", "--", "true"])
        .expect(0);
    cluster.upgrade_to(earlier);
    cluster.cli(&["runs", "list"]).expect(0);
}
