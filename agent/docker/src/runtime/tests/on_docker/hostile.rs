//! The container from within: a workload that tries what it must not, on a real engine.

use super::*;
use crate::container::spec;

const SCRIPT: &str = include_str!("hostile.py");
const MEMORY_MIB: u64 = 2_048;

#[tokio::test(flavor = "multi_thread")]
async fn a_hostile_workload_comes_no_further_than_its_own_folders_and_its_limits() {
    let Some(mut node) = Node::open().await else {
        return;
    };
    let neighbour = node.shell(2, "true");
    fs::create_dir_all(neighbour.work()).unwrap();
    let secret = neighbour.work().join("secret");
    fs::write(&secret, "of another tenant").unwrap();
    let process = std::process::id().to_string();
    let threads = spec::LIMIT_PROCESSES.to_string();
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
async fn what_listens_in_a_container_is_reached_by_its_node_and_by_no_other_container() {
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
    until_holds(listening.log(), "listens").await;
    let shared = &node.runtime.shared;
    let name = shared.place.name(listening.key());
    let found = shared.engine.client().inspect_container(&name, None).await;
    let networks = found.unwrap().network_settings.unwrap().networks.unwrap();
    let address = networks["bridge"].ip_address.clone().unwrap();
    let mut answer = String::new();
    let mut stream = std::net::TcpStream::connect((address.as_str(), 8000)).unwrap();
    std::io::Read::read_to_string(&mut stream, &mut answer).unwrap();
    assert_eq!(answer, "here");

    let ask = "import os, socket, sys\n\
        while not os.path.exists('go'): pass\n\
        try: print(socket.create_connection((sys.argv[1], 8000), 2).recv(4))\n\
        except OSError as error: print('refused:', error)\n";
    let asking = node
        .start(node.attempt(2, PYTHON, &["python", "-c", ask, &address]))
        .await;
    node.running().await;
    fs::write(asking.work().join("go"), "").unwrap();
    assert_eq!(node.ended().await, Exit::Exited { code: 0 });
    let log = log_of(&asking);
    assert!(log.starts_with("refused: "), "{log}");
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_that_tells_the_loader_what_to_load_is_refused_before_it_starts() {
    let Some(node) = Node::open().await else {
        return;
    };
    let mut attempt = node.shell(1, "true");
    let variables = &mut attempt.assignment.workload.environment;
    variables.insert("LD_PRELOAD".to_owned(), "/proc/self/cwd/poc.so".to_owned());
    let refused = node.prepare(&Arc::new(attempt)).await.unwrap_err();
    assert!(
        !refused.node_fault && refused.message.contains("LD_PRELOAD"),
        "{refused}"
    );
    assert_eq!(node.containers().await, [] as [String; 0]);
    node.close().await;
}
