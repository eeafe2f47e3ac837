//! Notifications from real coordinators to receivers that these tests start on loopback.

use platform_e2e::{Cluster, Options, Platform, eventually, finish};
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

const SECRET: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
const PASSWORD: &str = "mail-passw0rd";

/// A running `receivers.py` process.
struct Receiver {
    process: Child,
    folder: PathBuf,
}

impl Receiver {
    fn start(folder: &Path, kind: &str, secret: &str) -> Self {
        let script =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/platform/support/receivers.py");
        let mut python = Command::new("python3");
        python.arg(script).args([kind, secret]).current_dir(folder);
        Self {
            process: python
                .env("PYTHONPATH", folder.join("packages"))
                .spawn()
                .unwrap(),
            folder: folder.join(kind),
        }
    }

    fn port(&self) -> String {
        eventually("the receiver listens", || {
            fs::read_to_string(self.folder.join("port")).ok()
        })
    }

    /// Sets the response: an HTTP status code, or `never` to hang.
    fn set_response(&self, response: &str) {
        fs::write(self.folder.join("answer.new"), response).unwrap();
        fs::rename(self.folder.join("answer.new"), self.folder.join("answer")).unwrap();
    }

    fn received(&self) -> Vec<Value> {
        let text = fs::read_to_string(self.folder.join("received")).unwrap_or_default();
        text.lines()
            .filter_map(|line| serde_json::from_str(line).ok())
            .collect()
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn split_arguments(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

#[test]
fn delivery_stays_ordered_across_endpoint_failure_and_leader_crash() {
    let mut cluster = Cluster::start(3);
    let receiver = Receiver::start(cluster.folder(), "http", SECRET);
    let url = format!("http://127.0.0.1:{}/hooks/t0ken", receiver.port());
    let key_file = cluster.folder().join("hook.key");
    fs::write(&key_file, format!("{SECRET}\r\n")).unwrap();
    let administrator = cluster.administrator();
    let cli = |line: &str| administrator.cli(&split_arguments(line));
    let add = format!(
        "notifications add hook --webhook {url} --secret-file {}",
        key_file.display()
    );
    let refused = cli(&add);
    assert!(
        refused.stderr.contains("notifications allow 127.0.0.1"),
        "{refused:?}"
    );
    cli("notifications allow 127.0.0.1").expect(0);
    cli(&add).expect(0);
    let submit_and_stop_run = || {
        let submitted = cli("run --detach --json --tag team=nlp --gpus 0 -- true").json();
        let run = submitted["run"]["id"].as_str().unwrap().to_owned();
        cli(&format!("stop {run}")).expect(0);
        run
    };
    let channel = |state: &str| {
        eventually(&format!("the channel is {state}"), || {
            let listed = cli("notifications list --json");
            let channel = (listed.code == 0).then(|| listed.json()["channels"][0].clone())?;
            (channel["state"] == state).then_some(channel)
        })
    };

    receiver.set_response("503");
    let mut runs = vec![submit_and_stop_run()];
    let error = channel("failing")["error"].to_string();
    assert!(error.contains("returned 503"), "{error}");
    // Kill the leader after the receiver gets the message but before the delivery is acknowledged.
    receiver.set_response("never");
    runs.extend([submit_and_stop_run(), submit_and_stop_run()]);
    eventually("a request is in flight", || {
        receiver
            .received()
            .into_iter()
            .find(|one| one["answer"] == "never")
    });
    let leader = cluster.leader();
    receiver.set_response("200");
    cluster.kill(leader);
    assert_ne!(cluster.leader(), leader);
    runs.push(submit_and_stop_run());
    channel("idle");

    let mut received = receiver.received();
    assert!(
        received.iter().all(|one| one["is_signed"] == true),
        "{received:#?}"
    );
    let first = received.iter().filter(|one| one["id"] == received[0]["id"]);
    let mut responses: Vec<_> = first.map(|one| one["answer"].as_str().unwrap()).collect();
    responses.dedup();
    assert_eq!(responses, ["503", "never", "200"]);
    received.dedup_by(|one, other| one["id"] == other["id"] && one["body"] == other["body"]);
    let mut subjects = Vec::new();
    for request in &received {
        let body: Value = serde_json::from_str(request["body"].as_str().unwrap()).unwrap();
        let notices = body["data"]["notifications"].as_array().unwrap();
        subjects.extend(
            notices
                .iter()
                .map(|one| one["subject"].as_str().unwrap().to_owned()),
        );
    }
    assert_eq!(subjects, runs);
    assert!(
        received.len() < runs.len(),
        "a burst should be batched into one message"
    );

    // The allowlist is checked on every request, not only when a channel is added.
    cli("notifications test hook").expect(0);
    cli("notifications disallow 127.0.0.1").expect(0);
    let refused = cli("notifications test hook");
    assert!(
        refused.code == 1 && refused.stderr.contains("internal network"),
        "{refused:?}"
    );
}

/// Creates `server.pem` and `server.key`, a self-signed certificate for `localhost`.
fn make_certificate(folder: &Path) {
    let arguments = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 1 -subj /CN=localhost \
        -addext subjectAltName=DNS:localhost -addext basicConstraints=CA:FALSE -keyout server.key -out server.pem";
    finish(
        Command::new("openssl")
            .args(split_arguments(arguments))
            .current_dir(folder),
    )
    .expect(0);
}

#[test]
fn notifies_by_email_and_chat_over_tls_without_leaking_secrets() {
    let mut platform = Platform::prepare(Options::default());
    let folder = platform.folder().to_owned();
    let install = "-m pip install --quiet --no-cache-dir --no-compile --target packages aiosmtpd";
    let mut python = Command::new("python3");
    finish(python.args(split_arguments(install)).current_dir(&folder)).expect(0);
    make_certificate(&folder);
    let (mailbox, chat) = (
        Receiver::start(&folder, "smtp", PASSWORD),
        Receiver::start(&folder, "https", ""),
    );
    platform.set_environment(&[("SSL_CERT_FILE", folder.join("server.pem").to_str().unwrap())]);
    platform.launch();
    platform.wait_until_ready();
    let cli = |line: &str| platform.cli(&split_arguments(line));
    let with_input = |line: &str, input: &str| {
        fs::write(folder.join("input"), format!("{input}\n")).unwrap();
        let mut command = platform.command(&split_arguments(line));
        let output = command
            .stdin(fs::File::open(folder.join("input")).unwrap())
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    let add_mail = "notifications add mail --email ana@example.com --topics run-ended";
    assert!(cli(add_mail).stderr.contains("no mail server"));
    let port = mailbox.port();
    let set_server = format!(
        "notifications mail-server localhost --port {port} --from ml@example.com --user ml"
    );
    with_input(&set_server, "wrong");
    cli(add_mail).expect(0);
    assert!(cli("notifications test mail").stderr.contains("(535)"));
    with_input(&set_server, PASSWORD);

    cli("notifications allow 127.0.0.1").expect(0);
    let url = |host: &str| format!("https://{host}:{}/services/t0ken", chat.port());
    with_input("notifications add chat --slack -", &url("127.0.0.1"));
    let wrong_name = cli("notifications test chat");
    assert!(
        wrong_name.stderr.contains("TLS handshake failed"),
        "{wrong_name:?}"
    );
    with_input(
        "notifications add chat --replace --slack -",
        &url("localhost"),
    );

    cli("notifications add bounce --email gone@example.com").expect(0);
    cli("run --tag team=nlp --name <!here>größe -- false").expect(1);
    let mail = eventually("the mail arrives", || mailbox.received().pop());
    assert_eq!(mail["to"][0], "ana@example.com");
    assert_eq!(mail["subject"], "[platform] run-1 failed: <!here>größe");
    assert!(
        mail["text"].as_str().unwrap().contains("exited with 1"),
        "{mail}"
    );
    let posted = eventually("the chat message arrives", || chat.received().pop());
    let body = posted["body"].as_str().unwrap();
    assert!(body.contains("run-1 failed: &lt;!here&gt;größe"), "{body}");

    eventually("the rejected mail is dropped", || {
        let bounce = platform.http().get("/v1/notifications/channels/bounce");
        (bounce["state"] == "rejected" && bounce["dropped"] == 1).then_some(())
    });

    let token_url = format!("https://localhost:{}/oauth/token", chat.port());
    let with_oauth = format!("{set_server} --oauth-token-url {token_url} --oauth-client-id");
    for (client, code) in [("other", 1), ("mailer", 0)] {
        with_input(&format!("{with_oauth} {client}"), PASSWORD);
        cli("notifications test mail").expect(code);
    }
    with_input("notifications add teams --teams -", &url("localhost"));
    cli("notifications test teams").expect(0);
    let card = chat.received().pop().unwrap().to_string();
    assert!(card.contains("AdaptiveCard"), "{card}");

    let audit = eventually("the delivery is audited", || {
        let audit = cli("audit list --json").expect(0).to_owned();
        audit.contains("notification.deliver").then_some(audit)
    });
    let listed =
        cli("notifications list --json").stdout + &cli("notifications settings --json").stdout;
    let shown = [audit, listed, platform.log()].concat();
    for secret in ["t0ken", PASSWORD] {
        assert!(!shown.contains(secret), "{secret} is in {shown}");
        let found = finish(
            Command::new("grep")
                .args(["-rlF", secret])
                .arg(platform.home()),
        );
        assert_eq!(found.stdout, "", "{secret} is on disk");
    }
    cli("notifications remove chat --dry-run").expect(0);
    cli("notifications remove chat").expect(0);
    cli("notifications test chat").expect(4);
}
