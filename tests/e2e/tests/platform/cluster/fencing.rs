//! A node that is cut off, dead or hung stops its runs before they start elsewhere; and what becomes of
//! runs that asked for something else.

use platform_e2e::platform::{finish, signal};
use platform_e2e::random::Random;
use platform_e2e::{
    Exclusive, Options, Platform, Proxy, SecondNode, Way, eventually, require_docker,
};
use rustix::process::Signal;
use serde_json::json;
use std::process::Command;
use std::time::Duration;

/// A platform with the shortest lease, whose own node takes what the others lose.
fn platform() -> Platform {
    Platform::start_with(Options {
        arguments: vec!["--lease".to_owned(), "2s".to_owned()],
        ..Options::default()
    })
}

/// A node behind a proxy, alone in a pool of its name.
fn join(platform: &Platform, name: &str) -> (Proxy, SecondNode) {
    let address = platform.http().address;
    let proxy = Proxy::start(address, Random::seeded(name), Duration::from_millis(3));
    let node = SecondNode::join_as(name, platform, &proxy.url(), name, "1xT4-16G");
    (proxy, node)
}

#[test]
fn a_run_is_gone_from_a_node_that_is_cut_off_dead_or_hung_before_it_starts_elsewhere() {
    let platform = platform();
    let own = platform.home().join("data/agent");
    let nodes = ["cut-off", "dead", "hung"].map(|name| join(&platform, name));
    let runs = nodes.each_ref().map(|(_, node)| {
        let fence = json!({"mode": "fence"});
        let run = Exclusive::submit(&platform, node.name(), node.name(), fence);
        run.wait_for_attempt(&platform, 1);
        run
    });
    let [(cut_off, _), (_, dead), (_, hung)] = &nodes;
    cut_off.cut(Way::Up);
    signal(dead.process(), Signal::KILL);
    signal(hung.process(), Signal::STOP);
    for (run, (_, node)) in runs.iter().zip(&nodes) {
        run.wait_for_attempt(&platform, 2);
        let distance_ms = run.distance_ms((&node.data(), 1), &own);
        println!("{}: {distance_ms:.0} ms apart", node.name());
        assert!(distance_ms > 0.0, "{}: {distance_ms} ms", node.name());
    }
    // Back again, they are told of what is no longer theirs, and change nothing.
    cut_off.heal();
    signal(hung.process(), Signal::CONT);
    for (run, (_, node)) in runs.iter().zip(&nodes) {
        if node.name() != "dead" {
            node.wait_until_ready(&platform);
        }
        let view = platform.run(&run.id);
        assert_eq!(view["state"], "running", "{view:#}");
        assert_eq!(view["attempts"].as_array().unwrap().len(), 2);
    }
}

#[test]
fn a_container_is_gone_from_a_node_whose_agent_is_dead_before_its_run_starts_elsewhere() {
    if !require_docker() {
        return;
    }
    let platform = platform();
    // By its name the container is found among those of other tests.
    let own = format!("contained-{}", std::process::id());
    let (_way, node) = join(&platform, &own);
    let spec = json!({
        "name": "contained", "command": ["sleep", "1000"], "image": "platform-test/busybox:1",
        "gpus": 1, "pool": own, "fallback_pools": ["default"], "tags": {"team": "nlp"},
    });
    let run = platform.submit("contained", &spec);
    platform.wait_for(&run, &["running"]);
    let on_node = |script: &str| {
        let found = r#"container=$(docker ps --all --quiet --filter "label=platform.node=$0")"#;
        let mut command = Command::new("sh");
        finish(command.args(["-c", &format!("{found}; {script}"), &own]))
    };
    let status = || on_node("docker inspect --format {{.State.Status}} $container");
    assert_eq!(status().expect(0), "running\n");
    signal(node.process(), Signal::KILL);
    let again = eventually("it runs elsewhere", || {
        let run = platform.run(&run);
        run["attempts"][1]["started_us"].is_u64().then_some(run)
    });
    assert_eq!(status().expect(0), "exited\n");
    let ended = on_node(
        r#"date --date "$(docker inspect --format {{.State.FinishedAt}} $container)" +%s%6N"#,
    );
    let ended_us: u64 = ended.expect(0).trim().parse().expect("a time");
    let started_us = again["attempts"][1]["started_us"].as_u64();
    assert!(Some(ended_us) < started_us, "{ended_us}: {again:#}");
    on_node("docker rm $container").expect(0);
    platform.cli(&["stop", &run, "--yes"]).expect(0);
    platform.wait_for_end(&run);
}

/// Kills whatever holds the runs of a node.
fn kill_launcher(node: &SecondNode) {
    let socket = node.data().join("launcher/launcher.sock");
    let socket = socket.as_os_str().as_encoded_bytes();
    let processes = std::fs::read_dir("/proc").unwrap().flatten();
    let mut killed = 0;
    for process in processes.filter_map(|entry| entry.file_name().to_str()?.parse().ok()) {
        let line = std::fs::read(format!("/proc/{process}/cmdline")).unwrap_or_default();
        if line.split(|byte| *byte == 0).any(|word| word == socket) {
            signal(process, Signal::KILL);
            killed += 1;
        }
    }
    assert_eq!(killed, 1, "one launcher for each node");
}

#[test]
fn a_launcher_that_was_started_with_a_run_knows_when_to_end_it() {
    let platform = platform();
    let (_way, node) = join(&platform, "anew");
    // There is one since the agent's start; the run brings another.
    eventually("the first launcher is there", || {
        node.data()
            .join("launcher/launcher.sock")
            .exists()
            .then_some(())
    });
    kill_launcher(&node);
    let run = Exclusive::submit(&platform, "anew", "anew", json!({"mode": "fence"}));
    run.wait_for_attempt(&platform, 1);
    // Before the next heartbeat could tell of a lease.
    signal(node.process(), Signal::STOP);
    run.wait_for_attempt(&platform, 2);
    signal(node.process(), Signal::CONT);
}

#[test]
fn a_kept_run_lives_through_the_cut_and_one_that_waits_starts_again_on_its_node() {
    let platform = platform();
    let (to_kept, on_kept) = join(&platform, "kept");
    let (to_waiting, on_waiting) = join(&platform, "waiting");
    let kept = Exclusive::submit(&platform, "kept", "kept", json!({"mode": "keep"}));
    let waiting = Exclusive::submit(&platform, "waiting", "waiting", json!({"mode": "wait"}));
    kept.wait_for_attempt(&platform, 1);
    waiting.wait_for_attempt(&platform, 1);
    to_kept.cut(Way::Up);
    to_waiting.cut(Way::Up);
    let explained = |run: &Exclusive, words: &str| {
        eventually(&format!("{} is explained", run.id), || {
            let explained = platform.cli(&["runs", "explain", &run.id]);
            explained.expect(0).contains(words).then_some(())
        });
    };
    explained(&kept, "platform nodes give-up kept");
    explained(&waiting, "platform nodes give-up waiting");
    assert_eq!(platform.run(&kept.id)["state"], "running");
    assert_eq!(platform.run(&waiting.id)["state"], "queued");

    to_waiting.heal();
    waiting.wait_for_attempt(&platform, 2);
    on_waiting.wait_until_ready(&platform);
    let view = platform.run(&waiting.id);
    assert_eq!(view["attempts"][1]["members"][0]["node"], "waiting");

    // An operator's word moves what was kept; the node is off, as the word says.
    signal(on_kept.process(), Signal::KILL);
    platform_e2e::platform::kill_all_of(&on_kept.data());
    let given_up = ["nodes", "give-up", "kept", "--yes", "--reason", "burnt out"];
    platform.cli(&given_up).expect(0);
    kept.wait_for_attempt(&platform, 2);
    assert_eq!((kept.attempts(), waiting.attempts()), (2, 2));
}
