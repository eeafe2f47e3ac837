//! Three coordinators as processes: what they acknowledge outlives any one of them, and who may speak to
//! them is decided by them.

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
fn every_acknowledged_run_survives_the_kill_of_each_leader_and_runs_and_is_charged_once() {
    let server = Postgres::is_installed().then(Postgres::start).flatten();
    if server.is_none() {
        skip_part("the ledger check", "no PostgreSQL");
    }
    let database = server.as_ref().map(Postgres::database);
    let mut cluster = Cluster::start_on(3, database.clone());
    cluster.join_node("node-7", "4xA100-80G");
    // A file to pack: the node fetches it from another coordinator than took it.
    let notes = cluster.empty().join("notes.txt");
    fs::write(&notes, "packed").unwrap();
    // And a secret, which whoever leads can open.
    fs::write(cluster.empty().join("platform.toml"), "secrets = ['KEY']").unwrap();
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
            // A second start would find the folder there and fail.
            let script = format!(
                "grep -q packed notes.txt && grep -q packed $PLATFORM_SECRETS/KEY && mkdir {}/{name}",
                ran.display()
            );
            runs.push(submit(&cluster, &name, &script));
        }
        cluster.kill(leader);
        assert_ne!(cluster.leader(), leader, "another leads");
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
            let answered = server.sql(database, statement);
            answered.expect(0).trim().parse::<usize>().unwrap()
        };
        eventually("each run is in the ledger", || {
            (number("SELECT COUNT(DISTINCT run) FROM ledger") == runs.len()).then_some(())
        });
        assert_eq!(number("SELECT COUNT(*) FROM ledger"), runs.len());
        // The outbox numbers its records without a gap, whoever leads.
        let missing = "SELECT sequence - (SELECT COUNT(*) FROM ledger) - (SELECT COUNT(*) FROM audit) \
                       - (SELECT COUNT(*) FROM decision) FROM outbox_watermark";
        assert_eq!(number(missing), 0);
    }
}

#[test]
fn whoever_joins_needs_a_token_of_its_own_and_whoever_was_removed_stays_out() {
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
    let elsewhere = format!("{}{}", &token[..token.len() - 4], "0000");
    let refused = join(&elsewhere).stderr;
    assert!(
        refused.contains("the server belongs to another cluster"),
        "{refused}"
    );

    let leader = cluster.leader();
    let other = (1..=3).find(|id| *id != leader).unwrap();
    let removed = cluster.cli(&["cluster", "remove", &other.to_string(), "--yes"]);
    removed.expect(0);
    let left = eventually("two are left", || {
        let status = cluster.status()?;
        let left = status["coordinators"].as_array()?.len();
        (left == 2).then_some(left)
    });
    assert_eq!(left, 2);
    // What is left is a majority of itself, and a new one can join.
    cluster.kill(other);
    assert_eq!(cluster.join(), 4);
}

/// Address of the blob without bytes.
const EMPTY: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

#[test]
fn a_script_speaks_tls_to_whichever_coordinator_answers() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    cluster.kill(leader);
    // The one that is gone comes first.
    let mut urls = vec![cluster.url(leader)];
    urls.extend((1..=3).filter(|id| *id != leader).map(|id| cluster.url(id)));
    let sdk = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../sdk/python");
    let ask = |authority: &str| {
        let script = format!(
            "from engineersofai_platform import _settings; from engineersofai_platform._client import transport\n\
             server = _settings.server()\n{authority}\n\
             print(transport.Client(server).call('GET', '/v1/whoami'))\n\
             print(transport.Client(server).call('PUT', '/v1/blobs/{EMPTY}', b''))"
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
    let answered = ask("");
    assert!(answered.stdout.starts_with("(200,"), "{answered:?}");
    assert!(
        answered.stdout.contains("(201,"),
        "a copy of nothing: {answered:?}"
    );
    let stranger = ask("server.authority = None");
    assert!(stranger.stderr.contains("Unreachable"), "{stranger:?}");
}

#[test]
fn the_last_of_three_says_what_is_missing_and_goes_on_alone_when_an_operator_says_so_twice() {
    let mut cluster = Cluster::start(3);
    cluster.cli(&["tenants", "create", "nlp"]).expect(0);
    let leader = cluster.leader();
    let survivor = (1..=3).find(|id| *id != leader).unwrap();
    // A majority has the tenant, which need not be this one yet.
    eventually("the survivor has all", || {
        (cluster.status_of(survivor)?["behind_entries"] == 0).then_some(())
    });
    cluster.kill(leader);
    assert_ne!(cluster.leader(), leader);
    // Without a common database, the next leader has not what the first recorded.
    for report in [&["cost"][..], &["audit", "list"], &["models", "list"]] {
        let said = cluster.cli(report);
        assert!(said.stderr.contains("--database"), "{said:?}");
        let json = cluster.cli(&[report, &["--json"]].concat()).json();
        assert_eq!(json["missing"]["other_coordinators"], true, "{json:#}");
    }
    let third = 6 - leader - survivor;
    cluster.kill(third);
    let status = cluster.cli(&["cluster", "status"]);
    assert_eq!(status.code, 6, "{status:?}");
    for said in [&cluster.url(third)["https://".len()..], "cluster recover"] {
        assert!(status.stderr.contains(said), "{status:?}");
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
    let asked = cluster.cli(&recover);
    assert_eq!(asked.code, 2, "{asked:?}");
    assert!(asked.stdout.contains("is lost"), "{asked:?}");
    cluster
        .cli(&[&recover[..], &["--force"]].concat())
        .expect(0);
    cluster.restart(survivor);
    assert_eq!(cluster.leader(), survivor);
    let tenants = cluster.cli(&["tenants", "list"]);
    assert!(tenants.expect(0).contains("nlp"));
}

#[test]
fn a_backup_begins_a_new_cluster_with_the_same_tokens_and_runs() {
    let mut cluster = Cluster::start(1);
    cluster.join_node("node-7", "4xA100-80G");
    let run = submit(&cluster, "kept", "true");
    eventually("it has succeeded", || {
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
    let cut = cluster.folder().join("cut");
    fs::write(&cut, &bytes[..bytes.len() - 1]).unwrap();
    let refused = cluster.cli(&["cluster", "snapshot", "inspect", cut.to_str().unwrap()]);
    assert_eq!(refused.code, 1, "{}", refused.stderr);

    cluster.replace_first_by(file);
    assert_eq!(state(&cluster, &run).as_deref(), Some("succeeded"));
}

#[test]
fn a_node_is_installed_whole_or_not_at_all_and_joins_again_by_a_token_alone() {
    let cluster = Cluster::start(1);
    let machine = cluster.folder().join("machine");
    let token = || {
        let token = cluster.cli(&["cluster", "token", "--role", "agent", "--node", "node-7"]);
        token.expect(0).trim().to_owned()
    };
    let install_by = |token: &str, more: &[&str]| {
        let administrator = cluster.administrator();
        let mut command = administrator.command(&["agent", "install", "--join", token, "--root"]);
        command.arg(&machine).args(more);
        finish(command.env_remove("PLATFORM_URL"))
    };
    let install = |more: &[&str]| install_by(&token(), more);
    install(&[]).expect(2);
    assert!(!machine.exists(), "nobody knew where the coordinators are");
    let url = cluster.url(1);
    // Under another name nobody would listen to it: the same command again is told so, too.
    let used = token();
    for _ in 0..2 {
        let otherwise = install_by(&used, &["--url", &url, "--node", "gpu07"]);
        otherwise.expect(2);
        assert!(otherwise.stderr.contains("--node node-7"), "{otherwise:?}");
    }
    assert!(!machine.join("etc").exists(), "nothing is installed");
    install_by(&used, &["--url", &url]).expect(0);

    let card = machine.join("var/lib/engineersofai-platform/data/agent/member/member.json");
    let read = || serde_json::from_slice::<Value>(&fs::read(&card).unwrap()).unwrap();
    let mut old = read();
    old["certified_us"] = 1.into();
    fs::write(&card, old.to_string()).unwrap();
    install(&[]).expect(0);
    assert!(read()["certified_us"].as_u64() > Some(1));
    fs::write(&card, "{").unwrap();
    install(&["--replace"]).expect(0);
    assert!(read()["certified_us"].as_u64() > Some(1));

    // It is a member: other settings need no other token.
    install_by(&used, &["--replace", "--pool", "a100"]).expect(0);
    let otherwise = install(&["--replace", "--node", "gpu07"]);
    otherwise.expect(2);
    let hint = "--node node-7 --replace";
    assert!(otherwise.stderr.contains(hint), "{otherwise:?}");
}

#[test]
fn a_node_that_dies_as_it_renews_its_certificate_is_a_member_all_the_same() {
    let mut cluster = Cluster::start(1);
    cluster.join_node("node-7", "1xT4");
    let card = cluster.folder().join("agent-node-7/member/member.json");
    let read = || serde_json::from_slice::<Value>(&fs::read(&card).unwrap()).unwrap();
    let certified_us = || read()["certified_us"].as_u64().unwrap();
    let now_us = certified_us();
    for deed in ["ask for a certificate", "persist membership"] {
        for when in ["before", "after"] {
            let place = format!("{when} {deed}#1");
            // More than half of its life is over.
            let mut old = read();
            old["certified_us"] = (now_us - 13 * 3_600 * 1_000_000).into();
            fs::write(&card, old.to_string()).unwrap();
            cluster.restart_agent(1, Some(("PLATFORM_CRASH_AT", &place)));
            eventually(&place, || cluster.has_agent_ended(1).then_some(()));
            cluster.restart_agent(1, None);
            eventually(&format!("{place}: it is certified anew"), || {
                (certified_us() >= now_us).then_some(())
            });
            eventually(&format!("{place}: it is heard"), || {
                let nodes = cluster.cli(&["nodes", "list", "--json"]).json();
                let heard_ms = nodes["nodes"][0]["heard_ago_ms"].as_u64()?;
                (heard_ms < 3_000).then_some(())
            });
        }
    }
}
