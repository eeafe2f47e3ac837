//! A temporary MinIO server on loopback. It is removed when the test process exits or is killed.

use crate::platform::{CommandOutput, finish};
use crate::ports::free_address;
use crate::preconditions::has_program;
use crate::skip::skip;
use crate::wait::eventually;
use std::io::Write as _;
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

const USER: &str = "tester";
const PASSWORD: &str = "tester-secret";
/// Executes commands from stdin, and cleans up when the pipe closes.
const SUPERVISOR_SCRIPT: &str = r#"
folder=$(mktemp -d -t platform-minio-XXXXXX) server=
while read -r word; do
  case $word in
    start)
      minio server "$folder/data" --certs-dir "$folder/certs" --address "$1" --quiet >>"$folder/log" 2>&1 &
      server=$!
      ;;
    STOP | CONT) kill -"$word" "$server" ;;
    stop) kill -KILL "$server"; wait "$server" 2>/dev/null; server= ;;
  esac
done
[ -z "$server" ] || kill -KILL "$server"
wait
rm -rf "$folder"
"#;

/// A running server with the bucket `files`. It stops when dropped.
pub struct Minio {
    pub address: SocketAddr,
    supervisor: Child,
    prefixes: AtomicU32,
}

impl Minio {
    /// Starts a server. Returns `None` if the test is skipped.
    pub fn start() -> Option<Minio> {
        if !has_program("minio") || !has_program("rclone") {
            skip("no MinIO");
            return None;
        }
        let address = free_address();
        let supervisor = Command::new("sh")
            .args(["-c", SUPERVISOR_SCRIPT, "supervisor", &address.to_string()])
            .envs([
                ("MINIO_ROOT_USER", USER),
                ("MINIO_ROOT_PASSWORD", PASSWORD),
                ("MINIO_UPDATE", "off"),
                ("MINIO_BROWSER", "off"),
            ])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .unwrap_or_else(|error| panic!("cannot start sh: {error}"));
        let minio = Minio {
            address,
            supervisor,
            prefixes: AtomicU32::new(0),
        };
        minio.resume();
        Some(minio)
    }

    /// Returns a value for `--files`, with a new prefix on each call.
    pub fn url(&self) -> String {
        format!(
            "s3://files/test-{}",
            self.prefixes.fetch_add(1, Ordering::Relaxed)
        )
    }

    /// Returns the keys and the endpoint, as environment variables for a coordinator.
    pub fn env(&self) -> Vec<(&'static str, String)> {
        vec![
            ("AWS_ACCESS_KEY_ID", USER.to_owned()),
            ("AWS_SECRET_ACCESS_KEY", PASSWORD.to_owned()),
            ("AWS_ENDPOINT_URL", format!("http://{}", self.address)),
        ]
    }

    /// Like [`Self::env`], with owned names.
    pub fn variables(&self) -> Vec<(String, String)> {
        self.env()
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value))
            .collect()
    }

    /// Runs `rclone`, in which this server is the remote `store:`.
    pub fn rclone(&self, arguments: &[&str]) -> CommandOutput {
        let mut rclone = Command::new("rclone");
        rclone
            .args(["--config", "/dev/null"])
            .args(arguments)
            .env_remove("AWS_CA_BUNDLE")
            .env("RCLONE_CONFIG_STORE_TYPE", "s3")
            .env("RCLONE_CONFIG_STORE_PROVIDER", "Minio")
            .env("RCLONE_CONFIG_STORE_ACCESS_KEY_ID", USER)
            .env("RCLONE_CONFIG_STORE_SECRET_ACCESS_KEY", PASSWORD)
            .env(
                "RCLONE_CONFIG_STORE_ENDPOINT",
                format!("http://{}", self.address),
            );
        finish(&mut rclone)
    }

    /// Lists the keys under an `s3://` URL, relative to it.
    pub fn objects(&self, url: &str) -> Vec<String> {
        let listed = self.rclone(&[
            "lsf",
            "--recursive",
            "--files-only",
            &url.replace("s3://", "store:"),
        ]);
        listed.expect(0).lines().map(str::to_owned).collect()
    }

    /// Kills the server, simulating a crash.
    pub fn stop(&self) {
        self.send_command("stop");
        eventually("MinIO has stopped", || {
            TcpStream::connect(self.address).err()
        });
    }

    /// Suspends the server, so that requests hang until [`Self::thaw`].
    pub fn freeze(&self) {
        self.send_command("STOP");
    }

    pub fn thaw(&self) {
        self.send_command("CONT");
    }

    /// Starts the server and waits until it serves the bucket.
    pub fn resume(&self) {
        self.send_command("start");
        eventually("MinIO serves the bucket", || {
            TcpStream::connect(self.address).ok()?;
            let created = self.rclone(&[
                "mkdir",
                "store:files",
                "--low-level-retries=1",
                "--retries=1",
            ]);
            (created.code == 0).then_some(())
        });
    }

    fn send_command(&self, command: &str) {
        if let Some(mut control) = self.supervisor.stdin.as_ref() {
            writeln!(control, "{command}")
                .unwrap_or_else(|error| panic!("failed to write to the supervisor: {error}"));
        }
    }
}

impl Drop for Minio {
    fn drop(&mut self) {
        // Waiting closes the supervisor's stdin first.
        let _ = self.supervisor.wait();
    }
}
