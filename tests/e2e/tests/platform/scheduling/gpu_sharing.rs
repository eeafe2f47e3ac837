//! Runs that share one GPU: what each has of its memory, and what is kept for the driver.

use crate::runs::guardrails::refused;
use platform_e2e::Platform;
use serde_json::{Value, json};

fn part(platform: &Platform, name: &str, share_milli: u32, memory_mib: Option<u64>) -> String {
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
fn two_halves_of_a_gpu_leave_what_is_kept_for_its_driver_and_the_next_waits_and_says_so() {
    let platform = Platform::with_devices(&["1xA100-80G"]);
    let set = |arguments: &[&str]| platform.cli(&[&["policy", "set"], arguments].concat());
    set(&["--gpu-memory-reserve", "2G"]).expect(0);
    let halves = ["first", "second"].map(|name| part(&platform, name, 500, None));
    for half in &halves {
        let run = platform.wait_for(half, &["running"]);
        assert_eq!(memory_mib(&run), Some(39 * 1024), "{run:#}");
    }
    platform.cli(&["stop", &halves[0], "--yes"]).expect(0);
    platform.wait_for_end(&halves[0]);

    // One MiB beyond what is left waits; what is left to the last MiB starts.
    let beyond = part(&platform, "beyond", 100, Some(39 * 1024 + 1));
    let explained = platform.cli(&["runs", "explain", &beyond]);
    let words = explained.expect(0);
    assert!(
        words.contains("1 of 1 nodes: GPU memory exhausted but for the driver's reserve")
            && words.contains("2048 MiB of each GPU that runs share are kept for its driver")
            && words.contains("--gpu-memory 39G"),
        "{words}"
    );
    let edge = part(&platform, "edge", 100, Some(39 * 1024));
    platform.wait_for(&edge, &["running"]);

    // Nobody who runs is touched by a reserve that grows; absurd ones are refused.
    set(&["--gpu-memory-reserve", "20G"]).expect(0);
    for run in [&halves[1], &edge] {
        assert_eq!(platform.run(run)["state"], "running");
    }
    refused(
        &set(&["--gpu-memory-reserve", "80G"]),
        2,
        &["81920 MiB", "0 to 40960M"],
    );
    set(&["--gpu-memory-reserve", "0"]).expect(0);
    let shown = platform.cli(&["policy", "show", "--json"]).json();
    assert_eq!(shown["gpu_memory_reserve_mib"], 0, "{shown:#}");
    platform.cli(&["stop", &edge, "--yes"]).expect(0);
    platform.wait_for(&beyond, &["running"]);
}
