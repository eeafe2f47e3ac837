//! `platform exec` and `platform port-forward` against a live run.

use super::docker::{IMAGE, start_with_docker};
use platform_e2e::{CommandOutput, Platform, SecondNode, eventually, finish};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

/// A TCP echo server.
const ECHO: &str = "
import socketserver

class Echo(socketserver.StreamRequestHandler):
    def handle(self):
        self.wfile.write(b'heard ' + self.rfile.readline())

server = socketserver.TCPServer(('127.0.0.1', 0), Echo)
print('port', server.server_address[1], flush=True)
server.serve_forever()
";

/// Starts a run with an echo server and returns its id and port.
fn start_echo_run(platform: &Platform, name: &str, overrides: Value) -> (String, String) {
    let mut spec = json!({
        "name": name, "command": ["python3", "-c", ECHO], "tags": {"team": "nlp"},
        "environment": {"OF_THE_RUN": "yes"},
    });
    if let (Some(spec), Some(overrides)) = (spec.as_object_mut(), overrides.as_object()) {
        spec.extend(overrides.clone());
    }
    let run = platform.submit(name, &spec);
    platform.wait_for(&run, &["running"]);
    let port = eventually("the server logs its port", || {
        let log = platform.cli(&["logs", &run]);
        let port = log.stdout.strip_prefix("port ")?.trim().to_owned();
        (!port.is_empty()).then_some(port)
    });
    (run, port)
}

fn exec(platform: &Platform, run: &str, script: &str) -> CommandOutput {
    platform.cli(&["exec", run, "--", "sh", "-c", script])
}

/// A running `port-forward` process and its local address.
struct PortForward(Child, String);

impl PortForward {
    fn start(platform: &Platform, run: &str, port: &str) -> Self {
        let args = ["port-forward", run, port, "--local", "0", "--json"];
        let mut child = platform
            .command(&args)
            .stdout(Stdio::piped())
            .spawn()
            .expect("failed to start port-forward");
        let mut line = String::new();
        let output = child.stdout.as_mut().expect("stdout is piped");
        BufReader::new(output)
            .read_line(&mut line)
            .expect("failed to read the local address");
        let status: Value = serde_json::from_str(&line).unwrap_or_default();
        let address = status["address"].as_str().unwrap_or_default();
        Self(child, address.trim_start_matches("http://").to_owned())
    }

    fn request(&self, message: &str) -> String {
        let mut stream =
            TcpStream::connect(&self.1).expect("failed to connect to the forwarded port");
        writeln!(stream, "{message}").expect("failed to send the message");
        let mut response = String::new();
        let _ = stream.read_to_string(&mut response);
        response
    }
}

impl Drop for PortForward {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn check_exec_and_port_forward(platform: &Platform, run: &str, port: &str) {
    let script = "echo $OF_THE_RUN; echo wrong >&2; exit 7";
    let result = exec(platform, run, script);
    assert_eq!(
        (result.code, result.stdout.as_str()),
        (7, "yes\n"),
        "{result:?}"
    );
    assert!(result.stderr.contains("wrong"), "{result:?}");
    let mut counter = platform.command(&["exec", run, "--", "wc", "-c"]);
    counter.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut counter = counter.spawn().expect("failed to start exec");
    let mut input = counter.stdin.take().expect("stdin is piped");
    input
        .write_all(&vec![b'x'; 3_000_000])
        .expect("failed to write to stdin");
    drop(input);
    let counted = counter.wait_with_output().expect("failed to wait for exec");
    assert_eq!(String::from_utf8_lossy(&counted.stdout).trim(), "3000000");
    // All output must arrive even if the command leaves its input unread.
    let script = "head -c 1 >/dev/null; seq 1 20000; exit 3";
    let mut unread = platform.command(&["exec", run, "--", "sh", "-c", script]);
    unread.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut unread = unread.spawn().expect("failed to start exec");
    let mut input = unread.stdin.take().expect("stdin is piped");
    let writing = std::thread::spawn(move || input.write_all(&vec![b'x'; 3_000_000]));
    let ended = unread.wait_with_output().expect("failed to wait for exec");
    let lines = String::from_utf8_lossy(&ended.stdout).lines().count();
    assert_eq!((lines, ended.status.code()), (20_000, Some(3)));
    // Ignore the result, because writing the unread input may fail with a broken pipe.
    let _ = writing.join();
    let forward = PortForward::start(platform, run, port);
    assert_eq!(forward.request("one"), "heard one\n");
    assert_eq!(forward.request("two"), "heard two\n");
}

#[test]
fn exec_is_audited_and_denied_to_other_members() {
    let platform = Platform::start();
    let (run, port) = start_echo_run(&platform, "serve", json!({}));
    check_exec_and_port_forward(&platform, &run, &port);
    // The run shares the host network, but only its own ports can be forwarded.
    let api_port = platform.url();
    let api_port = api_port.rsplit(':').next().unwrap_or_default();
    assert_eq!(
        PortForward::start(&platform, &run, api_port).request("anybody?"),
        ""
    );

    for purpose in ["wc -c", &format!("port {port}")] {
        eventually(&format!("the audit log contains {purpose}"), || {
            let audit = platform.cli(&["audit", "list", "--json"]);
            audit.expect(0).contains(purpose).then_some(())
        });
    }
    let created = platform.cli(&[
        "tokens", "create", "--user", "eve", "--role", "member", "--json",
    ]);
    let token = created.json()["secret"]
        .as_str()
        .unwrap_or_default()
        .to_owned();
    let rejected = platform.cli(&["exec", &run, "--token", &token, "--", "true"]);
    assert_eq!(rejected.code, 3, "{rejected:?}");
    // Attaching to a run and following another user's logs are both audited.
    let follow = ["logs", "--follow", &run, "--token", &token];
    for (is_eve, follows) in [(true, &follow[..]), (false, &["runs", "attach", &run])] {
        let mut following = platform.command(follows);
        following.stdout(Stdio::null()).stderr(Stdio::null());
        let mut following = following.spawn().expect("failed to start the CLI");
        eventually("the audit log records the log follower", || {
            let audit = platform.cli(&["audit", "list", "--json"]).json();
            let entries = audit["entries"].as_array()?.clone();
            let mut matching = entries.iter().filter(|entry| {
                let is_by_eve = entry["actor"] == "user:eve@default";
                is_by_eve == is_eve && entry.to_string().contains("its output")
            });
            matching.next().map(drop)
        });
        let _ = following.kill();
        let _ = following.wait();
    }

    let background = exec(
        &platform,
        &run,
        "setsid sleep 1234.5 >/dev/null 2>&1 & echo started",
    );
    assert_eq!(background.expect(0), "started\n");
    eventually("processes started by the exec session are gone", || {
        let found = finish(Command::new("pgrep").args(["-f", "sleep 1234.5"]));
        (found.code == 1).then_some(())
    });
    platform.cli(&["stop", &run, "--yes"]).expect(0);
    platform.wait_for_end(&run);
    let late = platform.cli(&["exec", &run, "--", "true"]);
    assert_ne!(late.code, 0, "{late:?}");
    assert!(late.stderr.contains("is not running"), "{late:?}");
}

#[test]
fn exec_command_is_executed_inside_the_container_of_the_run() {
    let Some(platform) = start_with_docker() else {
        return;
    };
    let (run, port) = start_echo_run(&platform, "serve", json!({"image": IMAGE}));
    check_exec_and_port_forward(&platform, &run, &port);
    let within = exec(&platform, &run, "test -e /.dockerenv && echo within");
    assert_eq!(within.expect(0), "within\n");
    check_terminal(&platform, &run);
    // Stop the run, or its container would outlive the test.
    platform.cli(&["stop", &run, "--yes"]).expect(0);
    platform.wait_for_end(&run);
}

/// Checks that an interactive shell gets a TTY, `TERM` and the run's environment.
fn check_terminal(platform: &Platform, run: &str) {
    // The client needs a local terminal too, so run it under Python's `pty`.
    let script = "
import os, pty, sys
written = b''
def read(descriptor):
    global written
    data = os.read(descriptor, 1024)
    written += data
    return data
status = pty.spawn(sys.argv[1:], read)
sys.exit(os.waitstatus_to_exitcode(status))
";
    let command = platform.command(&["exec", run]);
    let mut shell = Command::new("python3");
    shell
        .args(["-c", script])
        .arg(command.get_program())
        .args(command.get_args());
    let variables = command
        .get_envs()
        .filter_map(|(name, value)| Some((name, value?)));
    shell.envs(variables).env("TERM", "vt100");
    shell.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut shell = shell.spawn().expect("failed to start the shell");
    let mut input = shell.stdin.take().expect("stdin is piped");
    // Raw terminal output must not be mistaken for a Docker stream frame header.
    input
        .write_all(
            b"printf '\\001\\001\\001\\001\\377\\377\\377\\377'; test -t 0 && echo on $TERM for $OF_THE_RUN; exit 5\n",
        )
        .expect("failed to write to stdin");
    let ended = shell
        .wait_with_output()
        .expect("failed to wait for the shell");
    let text = String::from_utf8_lossy(&ended.stdout).into_owned();
    assert!(text.contains("on vt100 for yes"), "{text}");
    assert_eq!(ended.status.code(), Some(5), "{text}");
    drop(input);
}

#[test]
fn exec_allocates_tty_and_ends_on_token_revocation() {
    let platform = Platform::start();
    let (run, _) = start_echo_run(&platform, "serve", json!({}));
    check_terminal(&platform, &run);
    let created = platform.cli(&[
        "tokens",
        "create",
        "--user",
        "eve",
        "--role",
        "tenant-admin",
        "--json",
    ]);
    let created = created.json();
    let secret = created["secret"].as_str().unwrap_or_default();
    let id = created["token"]["id"].as_str().unwrap_or_default();
    let args = ["exec", &run, "--token", secret, "--", "sh", "-c"];
    let mut session = platform.command(&[&args[..], &["echo in; exec sleep 1000"]].concat());
    session.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut session = session.spawn().expect("failed to start exec");
    let mut line = String::new();
    let output = session.stdout.as_mut().expect("stdout is piped");
    BufReader::new(output)
        .read_line(&mut line)
        .expect("failed to read the output");
    assert_eq!(line, "in\n");
    platform.cli(&["tokens", "revoke", id]).expect(0);
    let ended = session.wait_with_output().expect("failed to wait for exec");
    let reason = String::from_utf8_lossy(&ended.stderr).into_owned();
    assert!(
        reason.contains("your token has expired or was revoked"),
        "{reason}"
    );
}

#[test]
fn exec_reaches_remote_node_through_coordinator() {
    let platform = Platform::start();
    let _node = SecondNode::join(&platform, "far", "1xA100-80G");
    let (run, port) = start_echo_run(&platform, "serve", json!({"pool": "far"}));
    check_exec_and_port_forward(&platform, &run, &port);
}
