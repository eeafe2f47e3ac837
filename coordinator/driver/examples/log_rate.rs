//! Measures durable commands per second on a single coordinator with 1, 16 and 256 proposers, and the disk's raw
//! fdatasync rate. Prints one JSON line. The optional argument is a folder on the disk to measure.

use coordinator_core::commands::{self, Command};
use coordinator_driver::{DriverConfig, start};
use platform_spec::TenantName;
use std::io::{Seek, SeekFrom, Write};
use std::path::PathBuf;
use std::time::{Duration, Instant};

const DURATION: Duration = Duration::from_secs(3);

fn main() {
    let root = std::env::args_os()
        .nth(1)
        .map_or_else(std::env::temp_dir, PathBuf::from);
    let folder = tempfile::tempdir_in(root).expect("failed to create a temporary folder");
    let fdatasync = fdatasync_rate(folder.path());
    let runtime = tokio::runtime::Runtime::new().expect("failed to start the tokio runtime");
    let mut line = serde_json::json!({ "bench": "log_rate", "fdatasync_per_s": fdatasync as u64 });
    for proposers in [1, 16, 256] {
        let (rate, p50_us, p99_us) = runtime.block_on(measure(
            &folder.path().join(proposers.to_string()),
            proposers,
        ));
        line[format!("proposals_per_s_{proposers}")] = (rate as u64).into();
        line[format!("p50_us_{proposers}")] = p50_us.into();
        line[format!("p99_us_{proposers}")] = p99_us.into();
    }
    println!("{line}");
}

/// Measures synced 512-byte overwrites per second, the upper bound for one writer.
fn fdatasync_rate(folder: &std::path::Path) -> f64 {
    let mut file =
        std::fs::File::create(folder.join("probe")).expect("failed to create the probe file");
    file.write_all(&vec![0; 1 << 20])
        .and_then(|()| file.sync_all())
        .expect("write failed");
    let (started, mut count) = (Instant::now(), 0u64);
    while started.elapsed() < Duration::from_secs(1) {
        file.seek(SeekFrom::Start(count * 512 % (1 << 20)))
            .expect("seek failed");
        file.write_all(&[1; 512])
            .and_then(|()| file.sync_data())
            .expect("write failed");
        count += 1;
    }
    count as f64 / started.elapsed().as_secs_f64()
}

async fn measure(folder: &std::path::Path, proposers: usize) -> (f64, u64, u64) {
    let (handle, _thread) = start(DriverConfig::new(folder)).expect("failed to start the driver");
    let started = Instant::now();
    let mut running = Vec::new();
    for _ in 0..proposers {
        let handle = handle.clone();
        running.push(tokio::spawn(async move {
            let mut latencies_us = Vec::new();
            while started.elapsed() < DURATION {
                let proposed_at = Instant::now();
                // Create a tenant that exists: the command is rejected, so only the log is measured.
                let command = Command::CreateTenant(commands::CreateTenant {
                    tenant: TenantName::default_tenant(),
                    parent: None,
                    weight: None,
                });
                handle
                    .propose("user:bench", None, command)
                    .await
                    .expect("proposal failed");
                latencies_us
                    .push(u64::try_from(proposed_at.elapsed().as_micros()).unwrap_or(u64::MAX));
            }
            latencies_us
        }));
    }
    let mut latencies_us = Vec::new();
    for proposer in running {
        latencies_us.extend(proposer.await.expect("proposer task panicked"));
    }
    let rate = latencies_us.len() as f64 / started.elapsed().as_secs_f64();
    latencies_us.sort_unstable();
    (
        rate,
        latencies_us[latencies_us.len() / 2],
        latencies_us[latencies_us.len() * 99 / 100],
    )
}
