//! Baseline: nginx as a reverse proxy to the same replica, tuned for throughput.

use anyhow::{Context as _, Result};
use std::fs;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);

/// An nginx instance that is stopped on drop.
pub struct Nginx {
    pub plain: SocketAddr,
    /// TLS address, which serves HTTP/1.1 and HTTP/2.
    pub tls: SocketAddr,
    master: Child,
}

impl Nginx {
    /// Starts nginx, or returns `None` if it is not installed. `folder` must contain `chain.pem` and `key.pem`.
    pub fn start(folder: &Path, replica: &Path) -> Result<Option<Self>> {
        if Command::new("nginx").arg("-v").output().is_err() {
            eprintln!("nginx not found; install it with: apt-get install nginx-light");
            return Ok(None);
        }
        let (plain, tls) = {
            let free = || TcpListener::bind("127.0.0.1:0");
            let (plain, tls) = (free()?, free()?);
            (plain.local_addr()?, tls.local_addr()?)
        };
        let prefix = folder.join("nginx");
        fs::create_dir_all(&prefix)?;
        fs::write(
            prefix.join("nginx.conf"),
            configuration(plain, tls, replica),
        )?;
        let mut command = Command::new("nginx");
        command
            .arg("-p")
            .arg(&prefix)
            .args(["-c", "nginx.conf", "-e", "error.log"]);
        let master = command
            .stdin(Stdio::null())
            .spawn()
            .context("failed to start nginx")?;
        let nginx = Self { plain, tls, master };
        let started = Instant::now();
        while TcpStream::connect(tls).is_err() {
            anyhow::ensure!(
                started.elapsed() < STARTUP_TIMEOUT,
                "timed out waiting for nginx"
            );
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(Some(nginx))
    }

    /// Returns the PIDs of the workers. The master process handles no requests.
    pub fn worker_pids(&self) -> Result<Vec<u32>> {
        let master = self.master.id();
        let children = fs::read_to_string(format!("/proc/{master}/task/{master}/children"))?;
        let children = children.split_whitespace().map(str::parse);
        Ok(children.collect::<Result<_, _>>()?)
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        // Use SIGTERM, because SIGKILL would orphan the workers.
        let _ = Command::new("kill")
            .arg(self.master.id().to_string())
            .status();
        let _ = self.master.wait();
    }
}

/// Builds a configuration with one worker per CPU, keep-alive on both sides and no access log. Like the gateway, it
/// adds forwarding headers and strips the token.
fn configuration(plain: SocketAddr, tls: SocketAddr, replica: &Path) -> String {
    format!(
        "daemon off;
# Its processes reach the replica's socket as this one does; without root's rights it is ignored.
user root;
worker_processes auto;
pid nginx.pid;
events {{ worker_connections 1024; }}
http {{
  access_log off;
  client_body_temp_path body;
  proxy_temp_path proxy;
  fastcgi_temp_path fastcgi;
  uwsgi_temp_path uwsgi;
  scgi_temp_path scgi;
  keepalive_requests 100000000;
  tcp_nodelay on;
  upstream replica {{
    server unix:{replica};
    keepalive 64;
    keepalive_requests 100000000;
  }}
  server {{
    listen {plain};
    listen {tls} ssl http2;
    ssl_protocols TLSv1.3;
    ssl_certificate ../chain.pem;
    ssl_certificate_key ../key.pem;
    location /tiny {{
      proxy_pass http://replica/predict;
      proxy_http_version 1.1;
      proxy_set_header Connection \"\";
      proxy_set_header Host $host;
      proxy_set_header Authorization \"\";
      proxy_set_header X-Request-Id $request_id;
      proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
      proxy_set_header X-Forwarded-Proto $scheme;
      proxy_set_header X-Forwarded-Host $host;
    }}
  }}
}}
",
        replica = replica.display()
    )
}
