//! Tests the sandbox with hostile workloads on a real daemon.

use super::*;
use crate::container::spec;

const SCRIPT: &str = include_str!("hostile.py");
const MEMORY_MIB: u64 = 2_048;

#[tokio::test(flavor = "multi_thread")]
async fn hostile_workload_is_confined_to_its_folders_and_limits() {
    let Some(mut node) = Node::open().await else {
        return;
    };
    let neighbour = node.shell(2, "true");
    fs::create_dir_all(neighbour.work()).unwrap();
    let secret = neighbour.work().join("secret");
    fs::write(&secret, "of another tenant").unwrap();
    let process = std::process::id().to_string();
    let threads = spec::MAX_PROCESSES.to_string();
    let secret = secret.display().to_string();
    let command = ["python", "-c", SCRIPT, &process, &secret, &threads];
    let mut attempt = node.attempt(1, PYTHON, &command);
    attempt.assignment.memory_mib = MEMORY_MIB;
    let attempt = node.start(attempt).await;
    node.running().await;
    let exit = node.ended().await;
    let log = log_of(&attempt);
    assert!(matches!(exit, Exit::OutOfMemory { .. }), "{exit:?}: {log}");
    assert!(!log.contains("COULD"), "{log}");
    assert_eq!(log.matches("refused to ").count(), 16, "{log}");
    assert!(log.ends_with("takes all memory\n"), "{log}");
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn container_port_is_reachable_only_from_its_node() {
    if !require_docker() {
        return;
    }
    if !preconditions::is_root() {
        return skip("needs root");
    }
    if !Path::new("/sys/class/net/docker0").exists() {
        return skip("no Docker bridge");
    }
    let mut node = Node::open().await.unwrap();
    let listen = "import socket\n\
        door = socket.create_server(('', 8000))\n\
        print('listens', flush=True)\n\
        while True: door.accept()[0].sendall(b'here')\n";
    let listening = node
        .start(node.attempt(1, PYTHON, &["python", "-c", listen]))
        .await;
    node.running().await;
    wait_for_text(listening.log(), "listens").await;
    let shared = &node.runtime.shared;
    let name = shared.owner.container_name(listening.key());
    let found = shared.daemon.client().inspect_container(&name, None).await;
    let networks = found.unwrap().network_settings.unwrap().networks.unwrap();
    let address = networks["bridge"].ip_address.clone().unwrap();
    let mut response = String::new();
    let mut stream = std::net::TcpStream::connect((address.as_str(), 8000)).unwrap();
    std::io::Read::read_to_string(&mut stream, &mut response).unwrap();
    assert_eq!(response, "here");

    let client_script = "import os, socket, sys\n\
        while not os.path.exists('go'): pass\n\
        try: print(socket.create_connection((sys.argv[1], 8000), 2).recv(4))\n\
        except OSError as error: print('refused:', error)\n";
    let client = node
        .start(node.attempt(2, PYTHON, &["python", "-c", client_script, &address]))
        .await;
    node.running().await;
    fs::write(client.work().join("go"), "").unwrap();
    assert_eq!(node.ended().await, Exit::Exited { code: 0 });
    let log = log_of(&client);
    assert!(log.starts_with("refused: "), "{log}");
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_ld_preload_before_start() {
    let Some(node) = Node::open().await else {
        return;
    };
    let mut attempt = node.shell(1, "true");
    let variables = &mut attempt.assignment.workload.environment;
    variables.insert("LD_PRELOAD".to_owned(), "/proc/self/cwd/poc.so".to_owned());
    let failure = node.prepare(&Arc::new(attempt)).await.unwrap_err();
    assert!(
        !failure.node_fault && failure.message.contains("LD_PRELOAD"),
        "{failure}"
    );
    assert_eq!(node.containers().await, [] as [String; 0]);
    node.close().await;
}
