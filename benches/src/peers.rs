//! Measures how fast this machine spawns processes and syncs files, as baselines, and reads a process's CPU time.

use anyhow::{Context as _, Result};
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// `USER_HZ`, the unit of CPU time in `/proc`.
const TICKS_PER_SECOND: f64 = 100.0;
const MEASURE_DURATION: Duration = Duration::from_secs(2);

/// Returns the user and system CPU time of a process. Apart from cache effects, it is independent of machine load.
pub fn cpu_seconds(process: u32) -> Result<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat"))?;
    let after_name = stat
        .rsplit_once(") ")
        .context("malformed /proc/PID/stat")?
        .1;
    let fields: Vec<&str> = after_name.split(' ').collect();
    let ticks: f64 = fields[11].parse::<f64>()? + fields[12].parse::<f64>()?;
    Ok(ticks / TICKS_PER_SECOND)
}

/// Measures how many times per second two threads can spawn and wait for `/bin/true`.
pub fn spawn_per_second() -> Result<f64> {
    let started = Instant::now();
    let spawn_loop = || -> std::io::Result<u64> {
        let mut count = 0;
        while started.elapsed() < MEASURE_DURATION {
            Command::new("/bin/true").stdin(Stdio::null()).status()?;
            count += 1;
        }
        Ok(count)
    };
    let counts = std::thread::scope(|scope| {
        let threads = [scope.spawn(spawn_loop), scope.spawn(spawn_loop)];
        threads.map(|thread| thread.join().unwrap_or(Ok(0)))
    });
    let mut sum = 0;
    for count in counts {
        sum += count?;
    }
    Ok(sum as f64 / started.elapsed().as_secs_f64())
}

/// Measures how many 512-byte appends per second can be synced to a file in `folder`.
pub fn fdatasync_per_second(folder: &Path) -> Result<f64> {
    let mut file = File::create(folder.join("fdatasync"))?;
    let started = Instant::now();
    let mut count = 0;
    while started.elapsed() < MEASURE_DURATION {
        file.write_all(&[7; 512])?;
        rustix::fs::fdatasync(&file)?;
        count += 1;
    }
    Ok(f64::from(count) / started.elapsed().as_secs_f64())
}
