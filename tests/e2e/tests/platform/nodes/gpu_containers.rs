//! GPU containers with a real Docker daemon and a fake NVIDIA hook that creates files instead of devices.

use super::devices::{GpuFixture, MPS_CONTROL, board, driver, with_processes, write_executable};
use platform_e2e::DockerDaemon;
use platform_e2e::wait::eventually;
use serde_json::{Value, json};
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

const TOOLKIT: &str = "#!/bin/sh\necho 'NVIDIA Container Toolkit CLI version 1.17.8'\n";
/// Fake NVIDIA prestart hook. It reads the container's environment, then adds devices and driver tools.
const HOOK: &str = r#"#!/usr/bin/env python3
import json, os, subprocess, sys
state = json.load(sys.stdin)
with open(os.path.join(state["bundle"], "config.json")) as file:
    spec = json.load(file)
variables = dict(variable.split("=", 1) for variable in spec["process"]["env"])
root = os.path.join(state["bundle"], spec["root"]["path"])
inside = ["nsenter", "--target", str(state["pid"]), "--mount"]
for device in variables["NVIDIA_VISIBLE_DEVICES"].split(","):
    subprocess.run([*inside, "touch", f"{root}/dev/nvidia-{device}"], check=True)
if variables.get("NVIDIA_MOFED") == "enabled":
    subprocess.run([*inside, "touch", f"{root}/dev/nvidia-adapter"], check=True)
program = os.path.join(os.path.dirname(__file__), "nvidia-cuda-mps-control")
subprocess.run([*inside, "install", "-D", program, f"{root}/usr/bin/nvidia-cuda-mps-control"], check=True)
"#;
/// A distinctive sleep duration that identifies the workload's process.
const SLEEP_S: &str = "86397";

/// Returns the host PID of the container's `sleep` process.
fn sleep_pid() -> Option<u32> {
    let processes = std::fs::read_dir("/proc").ok()?.flatten();
    let mut pids = processes.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    pids.find(|process| {
        let line = std::fs::read(format!("/proc/{process}/cmdline")).unwrap_or_default();
        line == format!("sleep\0{SLEEP_S}\0").as_bytes()
    })
}

/// Installs a fake NVIDIA Container Toolkit and MPS control program.
pub fn make_toolkit(programs: &Path) {
    write_executable(programs, "nvidia-ctk", TOOLKIT);
    write_executable(programs, "nvidia-container-runtime-hook", HOOK);
    write_executable(programs, "nvidia-cuda-mps-control", MPS_CONTROL);
}

/// Builds an image without `/bin/sh`.
fn make_bare_image(daemon: &DockerDaemon) -> &'static str {
    let name = "platform-test/bare:1";
    let mut build = Command::new("docker");
    build
        .args(["build", "--network", "none", "--tag", name, "-"])
        .env("DOCKER_HOST", daemon.address())
        .stdin(Stdio::piped())
        .stdout(Stdio::null());
    let mut building = build.spawn().expect("failed to start docker build");
    let mut input = building.stdin.take().expect("stdin is piped");
    let steps = b"FROM platform-test/busybox:1\nRUN [\"busybox\", \"rm\", \"/bin/sh\"]\n";
    input
        .write_all(steps)
        .expect("failed to write the Dockerfile");
    drop(input);
    assert!(
        building
            .wait()
            .expect("failed to wait for docker")
            .success()
    );
    name
}

#[test]
fn container_sees_only_granted_gpu_and_is_memory_capped() {
    let programs = tempfile::tempdir().expect("failed to create a temp folder");
    make_toolkit(programs.path());
    let Some(daemon) = DockerDaemon::start_with(programs.path()) else {
        return;
    };
    let rig = GpuFixture::start(
        // Omit the driver's cgroup memory limits, which would take precedence over MPS.
        driver(&["nvmlDeviceSetMemoryLimits_v1"], &[board(1), board(2)]),
        Some(programs.path()),
        &["--mps"],
        &[("DOCKER_HOST", daemon.address())],
    );
    let submit = |name: &str, script: &str, resources: Value| {
        let mut spec = json!({
            "name": name, "command": ["sh", "-c", script], "tags": {"team": "nlp"},
            "image": "platform-test/busybox:1",
        });
        if let (Some(spec), Some(resources)) = (spec.as_object_mut(), resources.as_object()) {
            spec.extend(resources.clone());
        }
        rig.platform.submit(name, &spec)
    };
    let device = |run: &Value| {
        let device = &run["attempts"][0]["members"][0]["devices"][0]["device"];
        device.as_str().unwrap_or_default().to_owned()
    };

    let resources = || json!({"gpu_share_milli": 400, "gpu_memory_mib": 4_096});
    let print_mps_env = "env | grep ^CUDA_MPS_ | sort";
    let greedy = submit(
        "greedy",
        &format!("{print_mps_env}; exec sleep {SLEEP_S}"),
        resources(),
    );
    let held = device(&rig.platform.wait_for(&greedy, &["running"]));
    let list_devices = "ls /dev | grep nvidia; echo $NVIDIA_VISIBLE_DEVICES";
    // Request all GPUs and the host's network adapters, as many images do.
    let all = json!({"NVIDIA_VISIBLE_DEVICES": "all", "NVIDIA_MOFED": "enabled"});
    let all = json!({"gpus": 1, "environment": all});
    let whole = submit("whole", list_devices, all);
    let ended = rig.platform.wait_for_end(&whole);
    assert_eq!(ended["state"], "succeeded", "{ended:#}");
    let other = device(&ended);
    assert_ne!(other, held);
    let log = rig.platform.cli(&["logs", &whole]);
    assert_eq!(log.expect(0), format!("nvidia-{other}\n{other}\n"));

    let wait_until_shown = |run: &str, text: &str| {
        eventually(&format!("{run}: {text}"), || {
            let shown = rig.platform.cli(&["runs", "show", run]);
            shown.expect(0).contains(text).then_some(())
        });
    };
    wait_until_shown(&greedy, "only the granted devices are visible");
    wait_until_shown(&greedy, "device memory cap 4 GiB, enforced by MPS");
    // The MPS memory limit is the run's GPU memory cap minus the memory that the MPS server itself uses.
    let log = rig.platform.cli(&["logs", &greedy]);
    let details = "CUDA_MPS_LOG_DIRECTORY=/tmp/mps\nCUDA_MPS_PINNED_DEVICE_MEM_LIMIT=0=4032M\n\
                CUDA_MPS_PIPE_DIRECTORY=/tmp/mps\n";
    assert_eq!(log.expect(0), details);
    let mut bare = resources();
    bare["image"] = make_bare_image(&daemon).into();
    bare["command"] = json!([
        "busybox",
        "sh",
        "-c",
        "echo $CUDA_MPS_PIPE_DIRECTORY.; sleep 1000"
    ]);
    let bare = submit("bare", "", bare);
    eventually("the run starts without a shell", || {
        let log = rig.platform.cli(&["logs", &bare]);
        (log.stdout == ".\n").then_some(())
    });
    wait_until_shown(&bare, "device memory cap 4 GiB, enforced by polling");

    let process = eventually("the workload sleeps", sleep_pid);
    let usage = json!([{"process": process, "memory_mib": 4_097}]);
    let boards = [1, 2].map(|number| {
        let is_granted = held == format!("GPU-{number}");
        with_processes(number, if is_granted { usage.clone() } else { json!([]) })
    });
    rig.set_devices(&boards);
    let ended = rig.platform.wait_for_end(&greedy);
    assert_eq!(
        ended["attempts"][0]["end_kind"], "out-of-memory",
        "{ended:#}"
    );
    let details = ended.to_string();
    assert!(
        details.contains("exceeded GPU memory cap: used 4097 MiB"),
        "{ended:#}"
    );
}
