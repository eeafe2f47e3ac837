//! Measures the CPU time and memory of an agent that polls eight GPUs per second. The GPUs come from the mock driver
//! library, which responds immediately, so time spent in a real driver is not included.

use anyhow::{Context, Result};
use fake_nvml::Driver;
use platform_benches::{cpu_seconds, print};
use platform_e2e::{Options, Platform, SecondNode};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const DEVICES: u32 = 8;
const WARM_UP: Duration = Duration::from_secs(5);
const MEASURE_DURATION: Duration = Duration::from_secs(60);

fn main() -> Result<()> {
    let board = |number: u32| -> Value {
        let fields: Value = (1..=204)
            .map(|field| (field.to_string(), json!(1)))
            .collect();
        json!({
            "uuid": format!("GPU-{number}"), "name": "NVIDIA H100 80GB HBM3", "memory_mib": 81_559,
            "utilization_percent": 97, "memory_utilization_percent": 40, "power_milliwatts": 350_000,
            "temperature_celsius": 60, "sm_clock_mhz": 1_980, "memory_clock_mhz": 2_619,
            "throttle_reasons": 0, "fields": fields,
            "processes": [{"process": std::process::id(), "memory_mib": 70_000}],
        })
    };
    let boards: Vec<Value> = (0..DEVICES).map(board).collect();
    let driver = Driver::new(&json!({ "devices": boards }))?;
    let platform = Platform::start_with(Options {
        devices: vec!["none".to_owned()],
        ..Options::default()
    });
    let agent = SecondNode::join_with_driver("node-2", &platform, driver.folder());
    std::thread::sleep(WARM_UP);
    let (started, before) = (Instant::now(), cpu_seconds(agent.pid())?);
    std::thread::sleep(MEASURE_DURATION);
    let used = cpu_seconds(agent.pid())? - before;
    let percent = used / started.elapsed().as_secs_f64() * 100.0;
    let status = std::fs::read_to_string(format!("/proc/{}/status", agent.pid()))?;
    let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let resident = resident.and_then(|line| line.split_whitespace().next());
    let resident_kib: f64 = resident.context("no VmRSS")?.parse()?;
    print(
        "agent_cost",
        percent,
        "% of one core",
        "below 0.5, with less than 40 MiB",
        json!({
            "devices": DEVICES,
            "readings_per_second": 1,
            "memory_mib": resident_kib / 1024.0,
        }),
    );
    Ok(())
}
