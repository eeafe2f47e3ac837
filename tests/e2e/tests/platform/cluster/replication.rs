//! Durability, membership and authentication in a cluster of three coordinator processes.

use platform_e2e::{Cluster, Postgres, eventually, finish, skip_part};
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::process::Command;

pub fn submit(cluster: &Cluster, name: &str, script: &str) -> String {
    let submitted = cluster.cli(&[
        "run", "--detach", "--json", "--tag", "team=nlp", "--gpus", "1", "--name", name, "--",
        "sh", "-c", script,
    ]);
    let submitted = submitted.json();
    let id = &submitted["run"]["id"];
    id.as_str()
        .unwrap_or_else(|| panic!("no run in {submitted}"))
        .to_owned()
}

pub fn state(cluster: &Cluster, run: &str) -> Option<String> {
    let shown = cluster.cli(&["runs", "show", run, "--json"]);
    let shown: Value = (shown.code == 0).then(|| shown.json())?;
    let run = shown.get("run").unwrap_or(&shown);
    Some(run["state"].as_str()?.to_owned())
}

#[test]
fn runs_execute_and_are_charged_once_across_leader_kills() {
    let server = Postgres::is_installed().then(Postgres::start).flatten();
    if server.is_none() {
        skip_part("the ledger check", "no PostgreSQL");
    }
    let database = server.as_ref().map(Postgres::database);
    let mut cluster = Cluster::start_on(3, database.clone());
    cluster.join_node("node-7", "4xA100-80G");
    // The node may have to fetch this file from a coordinator other than the one that received it.
    let notes = cluster.work_folder().join("notes.txt");
    fs::write(&notes, "packed").unwrap();
    // Every leader must be able to decrypt this secret.
    fs::write(
        cluster.work_folder().join("platform.toml"),
        "secrets = ['KEY']",
    )
    .unwrap();
    let set = ["secrets", "set", "KEY", "--from-file"];
    cluster
        .cli(&[&set[..], &[notes.to_str().unwrap()]].concat())
        .expect(0);
    let ran = cluster.folder().join("ran");
    fs::create_dir(&ran).unwrap();
    let mut runs = Vec::new();
    for round in 0..3 {
        let leader = cluster.leader();
        for number in 0..2 {
            let name = format!("r{round}-{number}");
            // The script fails if its folder already exists, which detects a run that is started twice.
            let script = format!(
                "grep -q packed notes.txt && grep -q packed $PLATFORM_SECRETS/KEY && mkdir {}/{name}",
                ran.display()
            );
            runs.push(submit(&cluster, &name, &script));
        }
        cluster.kill(leader);
        assert_ne!(cluster.leader(), leader, "a new leader should be elected");
        cluster.restart(leader);
    }
    for run in &runs {
        eventually(&format!("{run} has succeeded"), || {
            (state(&cluster, run)? == "succeeded").then_some(())
        });
    }
    assert_eq!(fs::read_dir(&ran).unwrap().count(), runs.len());
    if let (Some(server), Some(database)) = (&server, &database) {
        let number = |statement| {
            let output = server.sql(database, statement);
            output.expect(0).trim().parse::<usize>().unwrap()
        };
        eventually("each run is in the ledger", || {
            (number("SELECT COUNT(DISTINCT run) FROM ledger") == runs.len()).then_some(())
        });
        assert_eq!(number("SELECT COUNT(*) FROM ledger"), runs.len());
        // Outbox sequence numbers have no gaps across leader changes.
        let missing = "SELECT sequence - (SELECT COUNT(*) FROM ledger) - (SELECT COUNT(*) FROM audit) \
                       - (SELECT COUNT(*) FROM decision) FROM outbox_watermark";
        assert_eq!(number(missing), 0);
    }
}

#[test]
fn join_requires_matching_token_and_removed_coordinator_is_replaceable() {
    let mut cluster = Cluster::start(3);
    let token = cluster.cli(&["cluster", "token", "--role", "agent", "--node", "node-7"]);
    let token = token.expect(0).trim().to_owned();
    let at = cluster.url(1).trim_start_matches("https://").to_owned();
    let data = cluster.folder().join("stranger");
    let data = data.to_str().unwrap();
    let join = |token: &str| {
        cluster.cli(&[
            "coordinator",
            "join",
            &at,
            "--token",
            token,
            "--address",
            "127.0.0.1:1",
            "--data",
            data,
        ])
    };
    assert!(
        join(&token)
            .stderr
            .contains("this join token is for an agent")
    );
    let foreign_token = format!("{}{}", &token[..token.len() - 4], "0000");
    let rejected = join(&foreign_token).stderr;
    assert!(
        rejected.contains("the server belongs to another cluster"),
        "{rejected}"
    );

    let leader = cluster.leader();
    let other = (1..=3).find(|id| *id != leader).unwrap();
    let removed = cluster.cli(&["cluster", "remove", &other.to_string(), "--yes"]);
    removed.expect(0);
    let left = eventually("two coordinators remain", || {
        let status = cluster.status()?;
        let left = status["coordinators"].as_array()?.len();
        (left == 2).then_some(left)
    });
    assert_eq!(left, 2);
    // The remaining coordinators have a quorum, so a new one can join.
    cluster.kill(other);
    assert_eq!(cluster.join(), 4);
}

const EMPTY_BLOB_SHA256: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

#[test]
fn sdk_fails_over_between_coordinators_over_tls() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    cluster.kill(leader);
    // List the dead coordinator first.
    let mut urls = vec![cluster.url(leader)];
    urls.extend((1..=3).filter(|id| *id != leader).map(|id| cluster.url(id)));
    let sdk = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../sdk/python");
    let run_script = |ca_override: &str| {
        let script = format!(
            "from engineersofai_platform import _settings; from engineersofai_platform._client import transport\n\
             server = _settings.server()\n{ca_override}\n\
             print(transport.Client(server).call('GET', '/v1/whoami'))\n\
             print(transport.Client(server).call('PUT', '/v1/blobs/{EMPTY_BLOB_SHA256}', b''))"
        );
        let mut python = Command::new("python3");
        python
            .args(["-c", &script])
            .env("PYTHONPATH", &sdk)
            .env("PLATFORM_HOME", cluster.home())
            .env("PLATFORM_URL", urls.join(","))
            .env("PLATFORM_TOKEN", cluster.token());
        finish(&mut python)
    };
    let output = run_script("");
    assert!(output.stdout.starts_with("(200,"), "{output:?}");
    assert!(
        output.stdout.contains("(201,"),
        "uploading an empty blob should succeed: {output:?}"
    );
    let without_ca = run_script("server.authority = None");
    assert!(without_ca.stderr.contains("Unreachable"), "{without_ca:?}");
}

#[test]
fn last_coordinator_reports_quorum_loss_and_recovers_with_force() {
    let mut cluster = Cluster::start(3);
    cluster.cli(&["tenants", "create", "nlp"]).expect(0);
    let leader = cluster.leader();
    let survivor = (1..=3).find(|id| *id != leader).unwrap();
    // Wait until the coordinator that will survive has the new tenant: a commit only guarantees a majority.
    eventually("the survivor has caught up", || {
        (cluster.status_of(survivor)?["behind_entries"] == 0).then_some(())
    });
    cluster.kill(leader);
    assert_ne!(cluster.leader(), leader);
    // Reports must suggest `--database`: without a shared database, the new leader lacks the old one's records.
    for report in [&["cost"][..], &["audit", "list"], &["models", "list"]] {
        let expected = cluster.cli(report);
        assert!(expected.stderr.contains("--database"), "{expected:?}");
        let json = cluster.cli(&[report, &["--json"]].concat()).json();
        assert_eq!(json["missing"]["other_coordinators"], true, "{json:#}");
    }
    let third = 6 - leader - survivor;
    cluster.kill(third);
    let status = cluster.cli(&["cluster", "status"]);
    assert_eq!(status.code, 6, "{status:?}");
    for expected in [&cluster.url(third)["https://".len()..], "cluster recover"] {
        assert!(status.stderr.contains(expected), "{status:?}");
    }
    cluster.kill(survivor);
    let data = cluster.data(survivor);
    let recover = [
        "cluster",
        "recover",
        "--reason",
        "fire",
        "--data",
        data.to_str().unwrap(),
    ];
    let unconfirmed = cluster.cli(&recover);
    assert_eq!(unconfirmed.code, 2, "{unconfirmed:?}");
    assert!(unconfirmed.stdout.contains("is lost"), "{unconfirmed:?}");
    cluster
        .cli(&[&recover[..], &["--force"]].concat())
        .expect(0);
    cluster.restart(survivor);
    assert_eq!(cluster.leader(), survivor);
    let tenants = cluster.cli(&["tenants", "list"]);
    assert!(tenants.expect(0).contains("nlp"));
}

#[test]
fn restored_snapshot_preserves_tokens_and_runs() {
    let mut cluster = Cluster::start(1);
    cluster.join_node("node-7", "4xA100-80G");
    let run = submit(&cluster, "kept", "true");
    eventually("the run has succeeded", || {
        (state(&cluster, &run)? == "succeeded").then_some(())
    });
    let file = cluster.folder().join("backup");
    let file = file.to_str().unwrap();
    let saved = cluster
        .cli(&["cluster", "snapshot", "save", file, "--json"])
        .json();
    assert_eq!(saved["runs"], 1);
    assert_eq!(
        cluster
            .cli(&["cluster", "snapshot", "inspect", file, "--json"])
            .json(),
        saved
    );
    let bytes = fs::read(file).unwrap();
    let truncated = cluster.folder().join("cut");
    fs::write(&truncated, &bytes[..bytes.len() - 1]).unwrap();
    let rejected = cluster.cli(&[
        "cluster",
        "snapshot",
        "inspect",
        truncated.to_str().unwrap(),
    ]);
    assert_eq!(rejected.code, 1, "{}", rejected.stderr);

    cluster.restore_from_backup(file);
    assert_eq!(state(&cluster, &run).as_deref(), Some("succeeded"));
}

#[test]
fn agent_install_is_atomic_and_rejoins_with_only_a_token() {
    let cluster = Cluster::start(1);
    let machine = cluster.folder().join("machine");
    let token = || {
        let token = cluster.cli(&["cluster", "token", "--role", "agent", "--node", "node-7"]);
        token.expect(0).trim().to_owned()
    };
    let install_with = |token: &str, extra_args: &[&str]| {
        let administrator = cluster.administrator();
        let mut command = administrator.command(&["agent", "install", "--join", token, "--root"]);
        command.arg(&machine).args(extra_args);
        finish(command.env_remove("PLATFORM_URL"))
    };
    let install = |extra_args: &[&str]| install_with(&token(), extra_args);
    install(&[]).expect(2);
    assert!(
        !machine.exists(),
        "nothing should be installed without a coordinator URL"
    );
    let url = cluster.url(1);
    // A node name that does not match the token is rejected, also on a retry.
    let used = token();
    for _ in 0..2 {
        let mismatch = install_with(&used, &["--url", &url, "--node", "gpu07"]);
        mismatch.expect(2);
        assert!(mismatch.stderr.contains("--node node-7"), "{mismatch:?}");
    }
    assert!(!machine.join("etc").exists(), "nothing should be installed");
    install_with(&used, &["--url", &url]).expect(0);

    let membership_file =
        machine.join("var/lib/engineersofai-platform/data/agent/member/member.json");
    let read = || serde_json::from_slice::<Value>(&fs::read(&membership_file).unwrap()).unwrap();
    let mut old = read();
    old["certified_us"] = 1.into();
    fs::write(&membership_file, old.to_string()).unwrap();
    install(&[]).expect(0);
    assert!(read()["certified_us"].as_u64() > Some(1));
    fs::write(&membership_file, "{").unwrap();
    install(&["--replace"]).expect(0);
    assert!(read()["certified_us"].as_u64() > Some(1));

    // A node that has joined can change settings without a new token.
    install_with(&used, &["--replace", "--pool", "a100"]).expect(0);
    let mismatch = install(&["--replace", "--node", "gpu07"]);
    mismatch.expect(2);
    let hint = "--node node-7 --replace";
    assert!(mismatch.stderr.contains(hint), "{mismatch:?}");
}

#[test]
fn node_rejoins_after_crash_during_certificate_renewal() {
    let mut cluster = Cluster::start(1);
    cluster.join_node("node-7", "1xT4");
    let membership_file = cluster.folder().join("agent-node-7/member/member.json");
    let read = || serde_json::from_slice::<Value>(&fs::read(&membership_file).unwrap()).unwrap();
    let certified_us = || read()["certified_us"].as_u64().unwrap();
    let now_us = certified_us();
    for operation in ["ask for a certificate", "persist membership"] {
        for when in ["before", "after"] {
            let crash_point = format!("{when} {operation}#1");
            // Backdate the certificate by more than half of its lifetime to trigger renewal.
            let mut old = read();
            old["certified_us"] = (now_us - 13 * 3_600 * 1_000_000).into();
            fs::write(&membership_file, old.to_string()).unwrap();
            cluster.restart_agent(1, Some(("PLATFORM_CRASH_AT", &crash_point)));
            eventually(&crash_point, || cluster.has_agent_exited(1).then_some(()));
            cluster.restart_agent(1, None);
            eventually(
                &format!("{crash_point}: the certificate is renewed"),
                || (certified_us() >= now_us).then_some(()),
            );
            eventually(&format!("{crash_point}: the node sends heartbeats"), || {
                let nodes = cluster.cli(&["nodes", "list", "--json"]).json();
                let heartbeat_age_ms = nodes["nodes"][0]["heard_ago_ms"].as_u64()?;
                (heartbeat_age_ms < 3_000).then_some(())
            });
        }
    }
}
