//! Private networks for containerized multi-node runs (gangs), on two machines with separate Docker daemons. A network
//! must be isolated, and must be removed when its run ends, even if agents crash.

use platform_e2e::{Cluster, DockerDaemon, eventually};

/// Rank 0 listens until rank 1 sends the word `over`, which happens once `/tmp/over` exists. A FIFO keeps the stdin of
/// `nc` open, so that `nc` does not disconnect early.
const WAIT_SCRIPT: &str = r#"
say() { until echo "$1" | nc "$MASTER_ADDR" "$MASTER_PORT"; do sleep 0.1; done; }
if [ "$RANK" = 0 ]; then
  echo "at $MASTER_ADDR $MASTER_PORT"
  mkfifo /tmp/open
  until [ "$word" = over ]; do word=$(nc -l -p "$MASTER_PORT" <>/tmp/open); echo "heard $word"; done
else
  say ready; until [ -e /tmp/over ]; do sleep 0.1; done; say over
fi"#;
/// Connects the ranks using the environment variables of `torch.distributed`.
const RENDEZVOUS_SCRIPT: &str = r#"
import os, socket, time
address = os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"])
if os.environ["RANK"] == "0":
    listener = socket.create_server(("", address[1]))
    print("heard", listener.accept()[0].recv(5).decode())
else:
    while True:
        try:
            socket.create_connection(address, timeout=5).sendall(b"hello")
            break
        except ConnectionRefusedError:
            time.sleep(0.1)
"#;
/// Sends forged VXLAN packets to the nodes, then tries to reach the cloud metadata service and a rank.
const INTRUDER_SCRIPT: &str = r#"
import socket, sys
address, port, *nodes = sys.argv[1:]
for node in nodes:
    socket.socket(socket.AF_INET, socket.SOCK_DGRAM).sendto(b"forged", (node, 4789))
for place in ("169.254.169.254", 80), (address, port):
    try:
        socket.create_connection(place, timeout=2)
    except OSError as error:
        print("no way to", place, error)
"#;
/// Sends one message from rank 1 to rank 0.
const HELLO_SCRIPT: &str = r#"
if [ "$RANK" = 0 ]; then mkfifo /tmp/open; [ "$(nc -l -p "$MASTER_PORT" <>/tmp/open)" = hello ]
else until echo hello | nc "$MASTER_ADDR" "$MASTER_PORT"; do sleep 0.1; done; fi"#;
/// Steps of network setup and teardown at which to crash the agent. Its first `ip` call is only a start-up probe.
const CRASH_POINTS: [&str; 5] = [
    "call Docker to create a network#1",
    "configure network links with ip#2",
    "configure network links with bridge#1",
    "configure network links with ip#3",
    "call Docker to remove a network#1",
];
const IMAGE: &str = "platform-test/busybox:1";
const NODES: [&str; 2] = ["a1", "a2"];

/// Counts the packets dropped on all nodes by firewall rules that match `kind`.
fn dropped_packets(cluster: &Cluster, kind: &str) -> u64 {
    NODES
        .map(|machine| dropped_packets_on(cluster, machine, kind))
        .iter()
        .sum()
}

fn dropped_packets_on(cluster: &Cluster, machine: &str, kind: &str) -> u64 {
    let rules = [
        "--table",
        "raw",
        "--verbose",
        "--exact",
        "--numeric",
        "--list",
    ];
    let rules = cluster.on_machine(machine, "iptables", &rules).stdout;
    let rules = rules.lines().filter(|rule| rule.contains(kind));
    let counts = rules.filter_map(|rule| rule.split_whitespace().next()?.parse::<u64>().ok());
    counts.sum()
}

fn submit(cluster: &Cluster, script: &str) -> String {
    let args = ["run", "--tag", "team=nlp", "--gpus", "1", "--image", IMAGE];
    let gang = ["--nodes", "2", "--detach", "--json", "--", "sh", "-c"];
    let submitted = cluster.cli(&[&args[..], &gang, &[script]].concat()).json();
    submitted["run"]["id"].as_str().unwrap().to_owned()
}

/// Asserts that the run succeeds on its first attempt and that its network is removed.
fn assert_success_and_cleanup(cluster: &Cluster, run: &str) {
    eventually("the run succeeds", || {
        let shown = cluster.cli(&["runs", "show", run, "--json"]).json();
        let attempts = shown["run"]["attempts"].as_array()?.len();
        let state = shown["run"]["state"].as_str()?;
        assert!(attempts <= 1 && state != "failed", "{shown:#}");
        (state == "succeeded").then_some(())
    });
    eventually("the gang network is removed", || {
        let links = NODES.map(|node| cluster.on_machine(node, "ip", &["-brief", "link"]));
        let links = links.map(|links| links.stdout).concat();
        assert!(links.contains("docker0"), "{links}");
        (!links.contains("plg-") && !links.contains("plx-")).then_some(())
    });
}

#[test]
fn network_of_multi_node_run_is_isolated_and_survives_agent_crashes() {
    if !DockerDaemon::require() {
        return;
    }
    let Some(mut cluster) = Cluster::start_isolated() else {
        return;
    };
    for node in ["node-1", "node-2"] {
        cluster.join_node_with_docker(node, "2xA100-80G");
    }
    check_interface_variables(&cluster);
    check_process_rendezvous(&cluster);
    check_image_locality(&cluster);
    check_rank_failure_fails_gang(&cluster);
    check_isolation(&cluster);
    for crash_point in CRASH_POINTS {
        check_agent_crash_recovery(&mut cluster, crash_point);
    }
    for when in ["before", "after"] {
        check_firewall_recovery(
            &mut cluster,
            &format!("{when} run firewall command --insert#1"),
        );
    }
}

/// Checks that an agent that crashed while installing firewall rules completes them after a restart.
fn check_firewall_recovery(cluster: &mut Cluster, crash_point: &str) {
    let table = ["--table", "raw"];
    let firewall = |cluster: &Cluster, action: &str| {
        let output = cluster.on_machine(NODES[0], "iptables", &[&table[..], &[action]].concat());
        output.expect(0).matches("-j DROP").count()
    };
    let drop_rules = firewall(cluster, "--list-rules");
    assert!(drop_rules > 0);
    firewall(cluster, "--flush");
    cluster.restart_agent(1, Some(("PLATFORM_CRASH_AT", crash_point)));
    eventually(&format!("the agent crashes at {crash_point}"), || {
        cluster.has_agent_exited(1).then_some(())
    });
    cluster.restart_agent(1, None);
    eventually("firewall rules are restored without duplicates", || {
        (firewall(cluster, "--list-rules") == drop_rules).then_some(())
    });
}

fn check_agent_crash_recovery(cluster: &mut Cluster, crash_point: &str) {
    for (agent, when) in [(1, "before"), (2, "after")] {
        let crash_point = format!("{when} {crash_point}");
        cluster.restart_agent(agent, Some(("PLATFORM_CRASH_AT", &crash_point)));
    }
    let run = submit(cluster, HELLO_SCRIPT);
    for agent in [1, 2] {
        eventually(&format!("agent {agent} crashes at {crash_point}"), || {
            cluster.has_agent_exited(agent).then_some(())
        });
        cluster.restart_agent(agent, None);
    }
    assert_success_and_cleanup(cluster, &run);
}

/// Checks the NCCL and Gloo interface variables, in containers and in host processes.
fn check_interface_variables(cluster: &Cluster) {
    let script = "echo $NCCL_SOCKET_IFNAME $GLOO_SOCKET_IFNAME";
    let gang = ["run", "--tag", "team=nlp", "--gpus", "1", "--nodes", "2"];
    for image_args in [&["--image", IMAGE][..], &[]] {
        let run = cluster.cli(&[&gang[..], image_args, &["--", "sh", "-c", script]].concat());
        assert!(run.expect(0).contains("=eth0 eth0"), "{run:?}");
    }
}

/// Checks that host processes can connect even though node names do not resolve in DNS.
fn check_process_rendezvous(cluster: &Cluster) {
    let gang = ["run", "--tag", "team=nlp", "--gpus", "1", "--nodes", "2"];
    let run = cluster.cli(&[&gang[..], &["--", "python3", "-c", RENDEZVOUS_SCRIPT]].concat());
    assert!(run.expect(0).contains("heard hello"), "{run:?}");
}

/// Checks that a run is placed on the only node that has its image, which cannot be pulled.
fn check_image_locality(cluster: &Cluster) {
    let daemon = cluster.docker_host(2).expect("node 2 has a Docker daemon");
    let image = "only-there:1";
    let tag = ["--host", &daemon, "tag", IMAGE, image];
    cluster.on_machine("a2", "docker", &tag).expect(0);
    let args = ["run", "--tag", "team=nlp", "--gpus", "1", "--image", image];
    eventually("the scheduler learns which node has the image", || {
        let run = cluster.cli(&[&args[..], &["--", "true"]].concat());
        (run.code == 0).then_some(())
    });
}

fn check_rank_failure_fails_gang(cluster: &Cluster) {
    let run = submit(cluster, "[ $RANK = 0 ] || exit 7; exec sleep 1000");
    let ended = cluster.cli(&["runs", "wait", &run]);
    assert_eq!(ended.code, 7, "{ended:?}");
}

fn check_isolation(cluster: &Cluster) {
    let run = submit(cluster, WAIT_SCRIPT);
    let output = eventually("rank 0 receives a message from rank 1", || {
        let log = cluster.cli(&["runs", "logs", &run]).stdout;
        log.contains("heard ready").then_some(log)
    });
    let shown = cluster.cli(&["runs", "show", &run]).stdout;
    assert!(shown.contains("nodes share a private network"), "{shown}");

    // Another run's container can neither reach the multi-node run nor send VXLAN packets to the nodes.
    let endpoint = output
        .lines()
        .find_map(|line| line.split_once("at "))
        .unwrap()
        .1;
    let (address, port) = endpoint.split_once(' ').unwrap();
    assert!(address.starts_with("198.18."), "{output}");
    let nodes = NODES.map(|machine| cluster.address(machine).to_string());
    let intrude = ["--", "python3", "-c", INTRUDER_SCRIPT, address, port];
    let args = ["run", "--tag", "team=nlp", "--image", super::docker::IMAGE];
    let outsider = [&args[..], &intrude, &nodes.each_ref().map(String::as_str)].concat();
    let outsider = cluster.cli(&outsider);
    let refused = outsider.expect(0).matches("no way to");
    assert_eq!(refused.count(), 2, "{outsider:?}");
    assert_eq!(dropped_packets(cluster, "dpt:4789"), 2);
    assert_ne!(dropped_packets(cluster, "169.254.0.0/16"), 0);
    // A machine on the nodes' network cannot reach the multi-node run either.
    for node in nodes {
        let connect = format!("exec 3<>/dev/tcp/{node}/{port}");
        let intruder = cluster.on_machine("a3", "bash", &["-c", &connect]);
        assert!(intruder.stderr.contains("refused"), "{intruder:?}");
    }

    let over = ["exec", &run, "--member", "1", "--", "touch", "/tmp/over"];
    cluster.cli(&over).expect(0);
    assert_success_and_cleanup(cluster, &run);
}
