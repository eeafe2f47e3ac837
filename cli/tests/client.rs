//! Tests the binary's requests, retries and exit codes against a mock server.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Output};
use std::sync::mpsc;

struct RecordedRequest {
    head: String,
}

impl RecordedRequest {
    fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().find_map(|line| {
            let (key, value) = line.split_once(':')?;
            key.eq_ignore_ascii_case(name).then(|| value.trim())
        })
    }
}

/// Starts a mock server that sends one response per connection. `None` closes the connection without responding.
fn server(
    responses: Vec<Option<(u16, &'static str)>>,
) -> (String, mpsc::Receiver<RecordedRequest>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (sender, received) = mpsc::channel();
    std::thread::spawn(move || {
        for response in responses {
            let (stream, _) = listener.accept().unwrap();
            sender.send(read(&stream)).unwrap();
            if let Some((status, body)) = response {
                let length = body.len();
                let head = format!(
                    "HTTP/1.1 {status} X\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n"
                );
                (&stream)
                    .write_all(format!("{head}{body}").as_bytes())
                    .unwrap();
            }
        }
    });
    (url, received)
}

fn read(stream: &TcpStream) -> RecordedRequest {
    let mut reader = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        reader.read_line(&mut head).unwrap();
    }
    let received = RecordedRequest { head };
    let length = received
        .header("content-length")
        .map_or(0, |length| length.parse().unwrap());
    reader.read_exact(&mut vec![0; length]).unwrap();
    received
}

fn platform(home: &std::path::Path, url: &str, arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_platform"))
        .args(arguments)
        .env_clear()
        .env("PLATFORM_HOME", home)
        .env("PLATFORM_URL", url)
        .env("PLATFORM_TOKEN", "secret")
        // Turn off friction (usability) events, because the mock server has no response for their upload.
        .env("PLATFORM_FRICTION", "off")
        .current_dir(home)
        .output()
        .unwrap()
}

fn stderr(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).unwrap()
}

const TENANT: &str = r#"{"name":"nlp","created_us":1,"live_runs":0,"quotas":[]}"#;

#[test]
fn retries_dropped_connection_with_same_idempotency_key() {
    let home = tempfile::tempdir().unwrap();
    let (url, received) = server(vec![None, Some((200, TENANT))]);
    let output = platform(home.path(), &url, &["tenants", "create", "nlp", "--json"]);
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    let (first, second) = (received.recv().unwrap(), received.recv().unwrap());
    assert!(
        first.head.starts_with("POST /v1/tenants "),
        "{}",
        first.head
    );
    assert_eq!(first.header("authorization"), Some("Bearer secret"));
    let key = first.header("idempotency-key").unwrap();
    assert_eq!(key.len(), 32);
    assert_eq!(second.header("idempotency-key"), Some(key));
}

#[test]
fn retries_when_server_is_unavailable_but_not_when_it_rejects() {
    let home = tempfile::tempdir().unwrap();
    let busy = r#"{"code":"unavailable","message":"no leader yet"}"#;
    let rejection = r#"{"code":"refused","message":"required cost tag missing: team","allowed":"nlp","hint":"add --tag team=nlp"}"#;
    let (url, received) = server(vec![Some((503, busy)), Some((422, rejection))]);
    let output = platform(home.path(), &url, &["tenants", "create", "nlp"]);
    assert_eq!(output.status.code(), Some(5));
    insta::assert_snapshot!(stderr(&output), @r"
    error: required cost tag missing: team
      allowed: nlp
      hint: add --tag team=nlp
    ");
    assert_eq!(received.try_iter().count(), 2);
}

#[test]
fn error_hints_that_flag_after_script_is_misplaced_unless_double_dash_is_used() {
    let home = tempfile::tempdir().unwrap();
    std::fs::write(home.path().join("train.py"), "").unwrap();
    let rejection = r#"{"code":"refused","message":"required cost tag missing: team","hint":"add --tag team=VALUE"}"#;
    let arguments = ["train.py", "--tag", "team=growth"];
    for (before, hint) in [
        (
            &["run"][..],
            "use: platform run --tag team=growth train.py\n",
        ),
        (&["run", "--"][..], "hint: add --tag team=VALUE\n"),
    ] {
        let (url, _received) = server(vec![Some((404, "")), Some((422, rejection))]);
        let output = platform(home.path(), &url, &[before, &arguments].concat());
        assert_eq!(output.status.code(), Some(5));
        assert!(stderr(&output).ends_with(hint), "{}", stderr(&output));
    }
}

#[test]
fn policy_dry_run_reports_server_validation_error() {
    let home = tempfile::tempdir().unwrap();
    let policy = r#"{"version":1,"required_tags":{},"tag_mode":"off","gpu_memory_caps_mib":{},"gpu_hour_price_micro":{},"default_gpu_hour_price_micro":0,"currency":"EUR","idle_below_percent":5,"longest_justification_ms":1}"#;
    let rejection = r#"{"code":"invalid","message":"\"too-hott\" names no fault"}"#;
    let (url, received) = server(vec![Some((200, policy)), Some((400, rejection))]);
    let set = ["policy", "set", "--on-fault", "too-hott=avoid", "--dry-run"];
    let output = platform(home.path(), &url, &set);
    assert_eq!(output.status.code(), Some(2), "{}", stderr(&output));
    assert!(output.stdout.is_empty());
    let request = received.try_iter().last().unwrap().head;
    assert!(request.starts_with("POST /v1/policy/test "), "{request}");
}

#[test]
fn maps_error_codes_to_exit_codes() {
    let home = tempfile::tempdir().unwrap();
    let bodies = [
        (
            401,
            r#"{"code":"unauthenticated","message":"unknown token"}"#,
            3,
        ),
        (404, r#"{"code":"not-found","message":"no run run-9"}"#, 4),
        (400, r#"{"code":"invalid","message":"no"}"#, 2),
        (500, r#"{"code":"internal","message":"broken"}"#, 1),
        (500, "not even JSON", 1),
    ];
    for (status, body, exit) in bodies {
        let (url, _received) = server(vec![Some((status, body))]);
        let output = platform(home.path(), &url, &["runs", "explain", "9"]);
        assert_eq!(
            output.status.code(),
            Some(exit),
            "{body}: {}",
            stderr(&output)
        );
    }
}

#[test]
fn json_flag_prints_error_as_json_object() {
    let home = tempfile::tempdir().unwrap();
    let (url, _received) = server(vec![Some((
        404,
        r#"{"code":"not-found","message":"no run run-9"}"#,
    ))]);
    let output = platform(home.path(), &url, &["runs", "explain", "9", "--json"]);
    let error: serde_json::Value = serde_json::from_slice(&output.stderr).unwrap();
    assert_eq!(error["code"], "not-found");
    assert!(output.stdout.is_empty());
}

#[test]
fn unreachable_server_has_distinct_exit_code() {
    let home = tempfile::tempdir().unwrap();
    let port = TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap();
    let output = platform(home.path(), &format!("http://{port}"), &["whoami"]);
    assert_eq!(output.status.code(), Some(6));
    assert!(
        stderr(&output).contains("start it with `platform up`"),
        "{}",
        stderr(&output)
    );
}

#[test]
fn invalid_arguments_are_reported_without_needing_a_server() {
    let home = tempfile::tempdir().unwrap();
    std::fs::write(home.path().join("train.py"), "").unwrap();
    let invalid: [&[&str]; 7] = [
        &["run", "trian.py"],
        &["run", "train.py", "--dry-run"],
        &["run", "--gpu", "1", "train.py"],
        &["run", "--gpu-memory", "20", "train.py"],
        &["run", "--gpus", "1", "--gpu-fraction", "0.5", "train.py"],
        &["up", "--listen", "0.0.0.0:1"],
        &["runs", "show", "../x"],
    ];
    for arguments in invalid {
        let output = platform(home.path(), "http://127.0.0.1:1", arguments);
        assert_eq!(
            output.status.code(),
            Some(2),
            "{arguments:?}: {}",
            stderr(&output)
        );
    }
}

#[test]
fn port_in_use_error_includes_address() {
    let home = tempfile::tempdir().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let listen = taken.local_addr().unwrap().to_string();
    let output = platform(
        home.path(),
        "http://127.0.0.1:1",
        &["up", "--listen", &listen],
    );
    assert_eq!(output.status.code(), Some(1));
    let message = stderr(&output);
    assert!(
        message.contains(&listen) && message.contains("--listen"),
        "{message}"
    );
}

#[test]
fn login_stores_only_valid_token() {
    let home = tempfile::tempdir().unwrap();
    let (url, _received) = server(vec![Some((
        401,
        r#"{"code":"unauthenticated","message":"unknown token"}"#,
    ))]);
    assert_eq!(
        platform(home.path(), &url, &["login"]).status.code(),
        Some(3)
    );
    assert!(!home.path().join("client.json").exists());
    let whoami = r#"{"user":"ada","tenant":"nlp","role":"member","token":"t","server_version":"1","simulated":false,"currency":"EUR"}"#;
    let (url, _received) = server(vec![Some((200, whoami))]);
    assert_eq!(
        platform(home.path(), &url, &["login"]).status.code(),
        Some(0)
    );
    assert!(home.path().join("client.json").exists());
    assert_eq!(
        platform(home.path(), &url, &["logout"]).status.code(),
        Some(0)
    );
    assert!(!home.path().join("client.json").exists());
}
