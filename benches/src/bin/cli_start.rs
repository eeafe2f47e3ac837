//! Measures the wall time of `platform --version` against `/bin/true`, and the time to fail when the server is down.

use anyhow::{Result, ensure};
use platform_benches::{percentile_ms, print};
use platform_e2e::ports::free_address;
use platform_e2e::{Options, Platform, finish};
use serde_json::json;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const ROUNDS: usize = 101;

fn main() -> Result<()> {
    let platform = times(&platform_e2e::binary(), &["--version"])?;
    let peer = times(Path::new("/bin/true"), &[])?;
    let size = std::fs::metadata(platform_e2e::binary())?.len();
    print(
        "cli_start",
        percentile_ms(&platform, 0.5),
        "ms p50",
        "below 10",
        json!({"p99": percentile_ms(&platform, 0.99), "peer_true_ms": percentile_ms(&peer, 0.5), "binary_mib": size >> 20, "server_down_ms": server_down()?.as_millis()}),
    );
    Ok(())
}

fn server_down() -> Result<Duration> {
    let platform = Platform::prepare(Options::default());
    let mut whoami = platform.command(&["whoami"]);
    whoami.env("PLATFORM_URL", format!("http://{}", free_address()));
    whoami.env("PLATFORM_TOKEN", "unused");
    let started = Instant::now();
    let ended = finish(&mut whoami);
    ensure!(ended.code == 6, "{ended:?}");
    Ok(started.elapsed())
}

fn times(program: &Path, arguments: &[&str]) -> Result<Vec<Duration>> {
    let mut times = Vec::with_capacity(ROUNDS);
    for _ in 0..ROUNDS {
        let started = Instant::now();
        let status = Command::new(program)
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .status()?;
        times.push(started.elapsed());
        ensure!(status.success(), "{}: {status}", program.display());
    }
    times.sort();
    Ok(times)
}
