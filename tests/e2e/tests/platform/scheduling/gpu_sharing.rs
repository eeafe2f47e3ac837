//! Fractional GPUs: each run's share of memory, and the memory reserved for the driver.

use crate::runs::guardrails::assert_rejected;
use platform_e2e::Platform;
use serde_json::{Value, json};

fn submit_fractional(
    platform: &Platform,
    name: &str,
    share_milli: u32,
    memory_mib: Option<u64>,
) -> String {
    platform.submit(
        name,
        &json!({
            "name": name,
            "command": ["sleep", "1000"],
            "gpu_share_milli": share_milli,
            "gpu_memory_mib": memory_mib,
            "tags": {"team": "nlp"},
        }),
    )
}

fn memory_mib(run: &Value) -> Option<u64> {
    run["attempts"][0]["members"][0]["devices"][0]["memory_mib"].as_u64()
}

#[test]
fn runs_that_share_a_gpu_cannot_use_the_memory_reserved_for_the_driver() {
    let platform = Platform::with_devices(&["1xA100-80G"]);
    let set = |arguments: &[&str]| platform.cli(&[&["policy", "set"], arguments].concat());
    set(&["--gpu-memory-reserve", "2G"]).expect(0);
    let halves = ["first", "second"].map(|name| submit_fractional(&platform, name, 500, None));
    for half in &halves {
        let run = platform.wait_for(half, &["running"]);
        assert_eq!(memory_mib(&run), Some(39 * 1024), "{run:#}");
    }
    platform.cli(&["stop", &halves[0], "--yes"]).expect(0);
    platform.wait_for_end(&halves[0]);

    // A request for 1 MiB more than the free memory is queued. An exact fit starts.
    let too_large = submit_fractional(&platform, "beyond", 100, Some(39 * 1024 + 1));
    let explained = platform.cli(&["runs", "explain", &too_large]);
    let explanation = explained.expect(0);
    assert!(
        explanation.contains("1 of 1 nodes: GPU memory exhausted but for the driver's reserve")
            && explanation.contains("2048 MiB of each shared GPU are reserved for the driver")
            && explanation.contains("--gpu-memory 39G"),
        "{explanation}"
    );
    let exact_fit = submit_fractional(&platform, "edge", 100, Some(39 * 1024));
    platform.wait_for(&exact_fit, &["running"]);

    // Reserving more GPU memory for the driver does not affect active runs. An out-of-range amount is rejected.
    set(&["--gpu-memory-reserve", "20G"]).expect(0);
    for run in [&halves[1], &exact_fit] {
        assert_eq!(platform.run(run)["state"], "running");
    }
    assert_rejected(
        &set(&["--gpu-memory-reserve", "80G"]),
        2,
        &["81920 MiB", "0 to 40960M"],
    );
    set(&["--gpu-memory-reserve", "0"]).expect(0);
    let shown = platform.cli(&["policy", "show", "--json"]).json();
    assert_eq!(shown["gpu_memory_reserve_mib"], 0, "{shown:#}");
    platform.cli(&["stop", &exact_fit, "--yes"]).expect(0);
    platform.wait_for(&too_large, &["running"]);
}
