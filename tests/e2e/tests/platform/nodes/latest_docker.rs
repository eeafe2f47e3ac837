//! Features that need a newer Docker than Debian's, tested on cgroup v2 as on current GPU nodes.

use super::devices::{GpuFixture, board, driver};
use super::gpu_containers::make_toolkit;
use platform_e2e::platform::finish;
use platform_e2e::small_disk::rerun;
use platform_e2e::{DockerDaemon, eventually};
use serde_json::{Value, json};
use std::path::Path;
use std::process::Command;

/// Environment variable that is set when the test re-executes itself in a private mount namespace.
const INSIDE: &str = "PLATFORM_TEST_HAS_UNIFIED_GROUPS";
/// Mounts cgroup v2. On a v1 host the hierarchy has no controllers, but works otherwise.
const MOUNT: &str = r#"
umount --recursive --lazy /sys/fs/cgroup && mount -t cgroup2 none /sys/fs/cgroup && exec "$0" "$@"
"#;

/// Writes a CDI spec like `nvidia-ctk cdi generate`, with `/dev/zero` in place of the GPUs.
fn write_cdi_spec(folder: &Path) {
    let device = |number: u32| {
        let node = json!({"path": format!("/dev/nvidia{number}"), "hostPath": "/dev/zero"});
        json!({"name": format!("GPU-{number}"), "containerEdits": {"deviceNodes": [node]}})
    };
    let text =
        json!({"cdiVersion": "0.5.0", "kind": "nvidia.com/gpu", "devices": [device(1), device(2)]});
    std::fs::write(folder.join("nvidia.json"), text.to_string())
        .expect("failed to write the CDI spec");
}

#[test]
fn cdi_container_has_driver_enforced_memory_cap_and_survives_docker_restart() {
    if !DockerDaemon::require_newest() {
        return;
    }
    if std::env::var_os(INSIDE).is_none() {
        let mut inside = Command::new("unshare");
        return rerun(inside.args(["--mount", "sh", "-c", MOUNT]).env(INSIDE, "1"));
    }
    let folder = tempfile::tempdir().expect("failed to create a temp folder");
    make_toolkit(folder.path());
    write_cdi_spec(folder.path());
    let mut daemon = DockerDaemon::start_newest(folder.path(), folder.path());
    let mut rig = GpuFixture::start(
        driver(&[], &[board(1), board(2)]),
        Some(folder.path()),
        &[],
        &[("DOCKER_HOST", daemon.address())],
    );
    let submit = |name: &str, script: &str, resources: &Value| {
        let mut spec = json!({
            "name": name, "command": ["sh", "-c", script], "tags": {"team": "nlp"},
            "image": "platform-test/busybox:1",
        });
        if let (Some(spec), Some(resources)) = (spec.as_object_mut(), resources.as_object()) {
            spec.extend(resources.clone());
        }
        rig.platform.submit(name, &spec)
    };
    let ticks = "for tick in $(seq 60); do echo tick $tick; sleep 0.2; done";
    let capped = json!({"gpu_share_milli": 400, "gpu_memory_mib": 4_096});
    let survivor = submit("lives", ticks, &capped);
    let held = rig.platform.wait_for(&survivor, &["running"]);
    let held = held["attempts"][0]["members"][0]["devices"][0]["device"].clone();

    let whole = submit(
        "whole",
        "ls /dev | grep nvidia; head -c 3 /dev/nvidia* | wc -c",
        &json!({"gpus": 1}),
    );
    let ended = rig.platform.wait_for_end(&whole);
    assert_eq!(ended["state"], "succeeded", "{ended:#}");
    let other = if held == "GPU-1" { 2 } else { 1 };
    let log = rig.platform.cli(&["logs", &whole]);
    assert_eq!(log.expect(0), format!("nvidia{other}\n3\n"));

    let shown = eventually("the driver enforces the memory cap", || {
        let shown = rig.platform.cli(&["runs", "show", &survivor]);
        let expected = "device memory cap 4 GiB, enforced by the driver for the run's cgroup";
        shown.expect(0).contains(expected).then_some(shown.stdout)
    });
    let limits = rig.limits();
    let mut limits = limits.iter().filter(|limit| limit["device"] == held);
    let limit = limits.next().expect("the driver received a limit");
    assert_eq!(limit["hard_bytes"], json!(4_u64 << 30));
    let container = finish(
        Command::new("docker")
            .args(["ps", "--quiet", "--no-trunc"])
            .env("DOCKER_HOST", daemon.address()),
    );
    let cgroup = limit["control_group"].as_str().unwrap_or_default();
    assert!(
        cgroup.ends_with(container.expect(0).trim()),
        "{limit} {shown}"
    );

    // The run survives even if the agent restarts while Docker is down.
    daemon.stop();
    rig.platform.crash_and_restart();
    daemon.launch();
    let ended = rig.platform.wait_for_end(&survivor);
    let attempts = ended["attempts"].as_array().map(Vec::len);
    assert_eq!(
        (&ended["state"], attempts),
        (&json!("succeeded"), Some(1)),
        "{ended:#}"
    );
    let log = rig.platform.cli(&["logs", &survivor]);
    let ticks = log
        .expect(0)
        .lines()
        .filter(|line| line.starts_with("tick "));
    assert_eq!(ticks.count(), 60);
}
