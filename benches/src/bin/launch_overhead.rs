//! Measures container launch overhead by alternating `platform run --image` and `docker run --rm` on the same image.
//! Requires a Docker daemon and the images from `tests/images/build`.

use anyhow::{Result, ensure};
use platform_benches::{percentile_ms, print};
use platform_e2e::Platform;
use serde_json::json;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const IMAGE: &str = "platform-test/busybox:1";
const ROUNDS: usize = 30;

fn time(command: &mut Command) -> Result<Duration> {
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let started = Instant::now();
    let status = command.status()?;
    ensure!(status.success(), "{command:?} failed with {status}");
    Ok(started.elapsed())
}

fn main() -> Result<()> {
    let platform = Platform::start();
    let ours = || {
        let arguments = [
            "run",
            "--quiet",
            "--tag",
            "team=bench",
            "--image",
            IMAGE,
            "--",
            "true",
        ];
        time(&mut platform.command(&arguments))
    };
    let bare = || time(Command::new("docker").args(["run", "--rm", IMAGE, "true"]));
    // Warm up the caches.
    ours()?;
    bare()?;
    let (mut times, mut bare_times) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        times.push(ours()?);
        bare_times.push(bare()?);
    }
    times.sort();
    bare_times.sort();
    let (p50, bare_p50) = (percentile_ms(&times, 0.5), percentile_ms(&bare_times, 0.5));
    print(
        "launch_overhead",
        p50 / bare_p50,
        "times a bare `docker run --rm`",
        "below 1.15",
        json!({
            "rounds": ROUNDS,
            "p50_ms": p50,
            "p99_ms": percentile_ms(&times, 0.99),
            "bare_p50_ms": bare_p50,
            "bare_p99_ms": percentile_ms(&bare_times, 0.99),
        }),
    );
    Ok(())
}
