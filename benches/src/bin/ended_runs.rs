//! Measures the memory of `platform up`, and the time of the adoption report and of run queries, as ended runs add up.
//!
//! Usage: `ended_runs [RUNS]` (default 200,000). Measures 1 %, 10 % and 100 % of the runs; the first is the baseline.
//! Fifty people ran them in the last 16 weeks, so all count for the report. The platform starts with every run in its
//! state, as after an upgrade. Its memory is read once it has archived them, and again after a restart.

use anyhow::{Context as _, Result, ensure};
use coordinator_core::commands::{Command, Entry, Place};
use coordinator_core::state::State;
use coordinator_driver::storage::save_first_snapshot;
use platform_benches::{GPUS_PER_NODE, node, percentile_ms, print, spec, three_sizes};
use platform_e2e::{Options, Platform};
use platform_spec::DAY_US;
use serde_json::{Value, from_value, json};
use std::time::{Duration, Instant};

const PEOPLE: u64 = 50;
const HISTORY_US: u64 = 16 * 7 * DAY_US;
/// The number of ended runs that a coordinator keeps in its state.
const KEPT_RUNS: f64 = 2_000.0;

fn main() -> Result<()> {
    let mut baseline = None;
    for runs in three_sizes(200_000)? {
        let data = tempfile::tempdir()?;
        let state = history(runs)?;
        let mut metadata = coordinator_replica::bootstrap_metadata(&[1]);
        metadata.index = state.index();
        save_first_snapshot(&data.path().join("coordinator/raft"), 1, &metadata, &state)?;
        drop(state);
        let mut platform = Platform::start_with(Options {
            data: Some(data.path().to_owned()),
            ..Options::default()
        });
        let archive_s = wait_until_archived(&platform)?;
        let before_restart_mib = memory_mib(&platform)?;
        platform.crash_and_restart();
        let http = platform.http();
        let report_ms = median_ms(21, || http.get("/v1/adoption/report"));
        let memory_mib = memory_mib(&platform)?;
        let search = || {
            let response = http.send("POST", "/v1/search/runs", None, b"{}");
            response.expect("the platform answers").expect_ok()
        };
        ensure!(search()["total"] == runs, "runs are missing");
        let (base_ms, base_mib) = *baseline.get_or_insert((report_ms, memory_mib));
        let details = json!({
            "ended_runs": runs,
            "memory_ratio": memory_mib / base_mib,
            "before_restart_mib": before_restart_mib,
            "report_ms": report_ms,
            "report_ratio": report_ms / base_ms,
            "show_oldest_ms": median_ms(21, || http.get("/v1/runs/run-1")),
            "list_oldest_ms": median_ms(21, || http.get("/v1/runs?before=run-51")),
            "search_all_ms": median_ms(3, search),
            "export_and_archive_s": archive_s,
        });
        print(
            "ended_runs",
            memory_mib,
            "MiB",
            "both ratios at most 2",
            details,
        );
    }
    Ok(())
}

fn apply(state: &mut State, stamp_us: u64, command: Command) {
    let entry = Entry {
        stamp_us,
        actor: "bench".to_owned(),
        idempotency_key: None,
        command,
    };
    state.apply(state.index() + 1, &entry);
}

/// Returns a state in which `runs` runs have each held a GPU for a second.
fn history(runs: u64) -> Result<State> {
    let (mut state, mut spec, node) = (State::default(), spec()?, node(99)?);
    spec.gpus = Some(1);
    let start_us = coordinator_driver::now_us() - HISTORY_US;
    apply(
        &mut state,
        start_us,
        from_value(json!({"register_node": {"description": node}}))?,
    );
    for first in (0..runs).step_by(GPUS_PER_NODE as usize) {
        let now_us = start_us + HISTORY_US / runs * first;
        for number in first..runs.min(first + u64::from(GPUS_PER_NODE)) {
            let user = format!("user-{}", number % PEOPLE);
            let submit = json!({"submit": {"spec": spec, "tenant": "default", "user": user}});
            apply(&mut state, now_us, from_value(submit)?);
        }
        let placements = coordinator_scheduler::plan(&state, now_us).placements;
        apply(&mut state, now_us, Command::Place(Place { placements }));
        let end = json!({"kind": {"exited": {"code": 0}}, "message": ""});
        for (phase, end, at_us) in [
            ("running", Value::Null, now_us),
            ("ended", end, now_us + 1_000_000),
        ] {
            let members = Vec::from_iter(state.active_runs().map(|run| {
                let key = json!({"run": run.id, "attempt": 1, "member": 0});
                json!({"key": key, "epoch": run.attempts[0].epoch, "phase": phase, "end": end})
            }));
            let report = json!({"report": {"node": node.name, "members": members}});
            apply(&mut state, at_us, from_value(report)?);
        }
    }
    apply(
        &mut state,
        0,
        from_value(json!({"lose_node": {"node": node.name}}))?,
    );
    ensure!(
        state.live().is_empty() && state.runs().len() as u64 == runs,
        "not all runs have ended"
    );
    Ok(state)
}

fn wait_until_archived(platform: &Platform) -> Result<f64> {
    let started = Instant::now();
    loop {
        let text = platform.http().send("GET", "/metrics", None, b"")?.text();
        let gauge = text.lines().find_map(|line| {
            line.strip_prefix("coordinator_unarchived_runs ")?
                .parse::<f64>()
                .ok()
        });
        if gauge.is_some_and(|runs| runs <= KEPT_RUNS) {
            return Ok(started.elapsed().as_secs_f64());
        }
        ensure!(
            started.elapsed().as_secs() < 600,
            "the runs were not archived: {}",
            platform.log()
        );
        std::thread::sleep(Duration::from_millis(500));
    }
}

fn memory_mib(platform: &Platform) -> Result<f64> {
    // Give the allocator time to release freed memory.
    std::thread::sleep(Duration::from_secs(3));
    let process = platform.pid().context("the platform is not running")?;
    let status = std::fs::read_to_string(format!("/proc/{process}/status"))?;
    let kib = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:")?.split_whitespace().next());
    Ok(kib.context("no VmRSS")?.parse::<f64>()? / 1024.0)
}

fn median_ms(repeats: usize, request: impl Fn() -> Value) -> f64 {
    let mut times = Vec::from_iter((0..repeats).map(|_| {
        let started = Instant::now();
        request();
        started.elapsed()
    }));
    times.sort();
    percentile_ms(&times, 0.5)
}
