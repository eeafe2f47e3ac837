//! Data sets from a real MinIO and from the Hugging Face hub.

use platform_e2e::{CommandOutput, Minio, Platform, eventually, skip};
use serde_json::Value;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::{fs, io, thread};

const MIB: usize = 1 << 20;

/// Counts the bytes that a server sends. A connection that would exceed the limit stalls for good.
struct Meter {
    address: SocketAddr,
    sent: AtomicUsize,
    limit: AtomicUsize,
}

impl Meter {
    fn start(server: SocketAddr) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let meter = Arc::new(Self {
            address: listener.local_addr().unwrap(),
            sent: 0.into(),
            limit: usize::MAX.into(),
        });
        let shared = Arc::clone(&meter);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let meter = Arc::clone(&shared);
                thread::spawn(move || meter.relay(client, TcpStream::connect(server)?));
            }
        });
        meter
    }

    fn relay(&self, mut client: TcpStream, mut server: TcpStream) -> io::Result<()> {
        let (mut requests, mut to_server) = (client.try_clone()?, server.try_clone()?);
        thread::spawn(move || io::copy(&mut requests, &mut to_server));
        let mut buffer = [0; 1 << 16];
        loop {
            let length = server.read(&mut buffer)?;
            if length == 0 {
                return client.shutdown(std::net::Shutdown::Both);
            }
            if self.sent.fetch_add(length, SeqCst) + length > self.limit.load(SeqCst) {
                return Ok(());
            }
            client.write_all(&buffer[..length])?;
        }
    }
}

fn set_secret(platform: &Platform, tenant: &str, name: &str, value: &str) {
    let folder = platform.code("secret", &[("value", value)]);
    let arguments = [
        "secrets",
        "set",
        name,
        "--tenant",
        tenant,
        "--from-file",
        "value",
    ];
    platform.cli_in(&folder, &arguments).expect(0);
}

/// Submits a shell script that reads `source` at `data/set`.
fn submit(platform: &Platform, tenant: &str, source: &str, script: &str) -> CommandOutput {
    let folder = platform.code("code", &[("check.sh", script)]);
    let command = format!(
        "run --detach --json --tag team=nlp --tenant {tenant} --data set={source} -- sh -e check.sh"
    );
    platform.cli_in(&folder, &Vec::from_iter(command.split(' ')))
}

/// Waits until a run has succeeded, and returns its version of the data set.
#[track_caller]
fn version_read_by(platform: &Platform, submitted: &CommandOutput) -> Value {
    let submitted = submitted.json();
    let id = submitted["run"]["id"].as_str().unwrap();
    let run = platform.wait_for_end(id);
    assert_eq!(
        run["state"],
        "succeeded",
        "{run}\n{:?}",
        platform.cli(&["logs", id])
    );
    run["spec"]["launch"]["data"]["set"]["version"].clone()
}

#[test]
fn bucket_is_fetched_once_per_version_and_only_for_its_tenant() {
    let Some(minio) = Minio::start() else { return };
    let meter = Meter::start(minio.address);
    let mut platform = Platform::start();
    platform.cli(&["tenants", "create", "vision"]).expect(0);
    for tenant in ["default", "vision"] {
        for (name, value) in minio.env() {
            let value = match (tenant, name) {
                (_, "AWS_ENDPOINT_URL") => format!("http://{}", meter.address),
                ("vision", _) => "not-the-key".to_owned(),
                _ => value,
            };
            set_secret(&platform, tenant, name, &value);
        }
    }
    let local = platform.code(
        "local",
        &[("labels", "old"), ("empty", ""), ("a b/é+%20#&.txt", "odd")],
    );
    fs::write(
        local.join("large"),
        String::from_iter((0..24 * 1024).map(|line| format!("{line:1024}"))),
    )
    .unwrap();
    // Returns a script that succeeds only if it sees exactly the uploaded files.
    let upload = || {
        minio
            .rclone(&[
                "sync",
                "--checksum",
                local.to_str().unwrap(),
                "store:files/set",
            ])
            .expect(0);
        let checksum = "find . -type f -exec cksum {} + | LC_ALL=C sort | cksum";
        let expected = platform_e2e::finish(
            std::process::Command::new("sh")
                .args(["-c", checksum])
                .current_dir(&local),
        );
        format!(
            "cd data/set; test \"$({checksum})\" = '{}'",
            expected.expect(0).trim()
        )
    };
    let (source, script) = ("s3://files/set", upload());
    let assert_rejected = |output: CommandOutput, cause: &str| {
        assert!(
            output.code != 0 && format!("{output:?}").contains(cause),
            "{output:?}"
        );
    };
    assert_rejected(
        submit(&platform, "default", source, &script),
        "notifications allow",
    );
    assert_eq!(meter.sent.load(SeqCst), 0);
    platform
        .cli(&["notifications", "allow", "127.0.0.1"])
        .expect(0);
    assert_rejected(
        submit(&platform, "default", "s3://files/se", &script),
        "no files",
    );

    meter.limit.store(20 * MIB, SeqCst);
    let first = submit(&platform, "default", source, &script);
    first.expect(0);
    eventually("the fetch stalls", || {
        (meter.sent.load(SeqCst) > 20 * MIB).then_some(())
    });
    platform.kill();
    meter.limit.store(usize::MAX, SeqCst);
    meter.sent.store(0, SeqCst);
    platform.launch();
    platform.wait_until_ready();
    let second = submit(&platform, "default", source, &script);
    let version = version_read_by(&platform, &first);
    assert_eq!(version["files"], 4);
    assert_eq!(version_read_by(&platform, &second), version);
    assert!(
        meter.sent.swap(0, SeqCst) < 24 * MIB,
        "the fetch did not resume"
    );

    let cached = submit(&platform, "default", source, &script);
    assert_eq!(version_read_by(&platform, &cached), version);
    fs::write(local.join("labels"), "new").unwrap();
    let changed = submit(&platform, "default", source, &upload());
    assert_ne!(version_read_by(&platform, &changed), version);
    assert!(
        meter.sent.load(SeqCst) < MIB,
        "the large file was fetched again"
    );

    assert_rejected(
        submit(&platform, "vision", source, &script),
        "InvalidAccessKeyId",
    );
    let mut pinned = first.json()["run"]["spec"].clone();
    assert_eq!(pinned["launch"]["data"]["set"]["version"], version);
    pinned["tenant"] = "vision".into();
    let response = platform
        .http()
        .send_json(
            "POST",
            "/v1/runs",
            "pinned",
            &serde_json::json!({"spec": pinned}),
        )
        .unwrap();
    assert!(
        response.status >= 400 && response.text().contains(source),
        "{}",
        response.text()
    );
}

#[test]
fn model_from_the_hub_is_fetched_once() {
    let Ok(addresses) = ("huggingface.co", 443).to_socket_addrs() else {
        return skip("no-model-hub");
    };
    let mut platform = Platform::prepare(Default::default());
    platform.set_environment(&[("PLATFORM_LOG", "info")]);
    platform.launch();
    platform.wait_until_ready();
    // A company's mirror of the hub has an internal address.
    for address in addresses {
        platform
            .cli(&["notifications", "allow", &address.ip().to_string()])
            .expect(0);
    }
    let source = "hf://timm/resnet18.a1_in1k/*.{json,safetensors}";
    let script =
        "grep resnet18 data/set/config.json; grep -c conv1.weight data/set/model.safetensors";
    let runs = [(); 2].map(|()| submit(&platform, "default", source, script));
    let [first, second] = runs.map(|run| version_read_by(&platform, &run));
    assert_eq!(first, second);
    assert_eq!(first["files"], 2);
    assert_eq!(platform.log().matches("fetched a data set").count(), 1);
}
