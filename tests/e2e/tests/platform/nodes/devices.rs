//! GPU handling by a real agent, with a scriptable fake in place of the NVML library.

use fake_nvml::Driver;
use platform_e2e::docker_daemon::path_with;
use platform_e2e::http::HttpClient;
use platform_e2e::ports::free_address;
use platform_e2e::wait::eventually;
use platform_e2e::{Options, Platform, SecondNode, preconditions, skip};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// UID of the user `nobody`.
const NOBODY: u32 = 65_534;

pub struct GpuFixture {
    pub platform: Platform,
    driver: Driver,
    metrics: SocketAddr,
}

/// Writes an executable script into `folder`.
pub fn write_executable(folder: &Path, name: &str, script: &str) {
    let program = folder.join(name);
    std::fs::write(&program, script).expect("failed to write the file");
    let executable = std::fs::Permissions::from_mode(0o755);
    std::fs::set_permissions(&program, executable).expect("failed to set permissions");
}

impl GpuFixture {
    fn with(boards: &[Value]) -> Self {
        Self::start(driver(&[], boards), None, &[], &[])
    }

    /// Starts a platform with one fake executable on its `PATH` and extra flags.
    fn with_program(driver: Driver, name: &str, script: &str, flags: &[&str]) -> (Self, TempDir) {
        let programs = tempfile::tempdir().expect("failed to create a folder");
        write_executable(programs.path(), name, script);
        let rig = Self::start(driver, Some(programs.path()), flags, &[]);
        (rig, programs)
    }

    /// Starts a platform with extra flags and environment variables, and `programs` prepended to its `PATH`.
    pub fn start(
        driver: Driver,
        programs: Option<&Path>,
        flags: &[&str],
        environment: &[(&str, String)],
    ) -> Self {
        let library = driver.folder().display().to_string();
        let library = ("LD_LIBRARY_PATH", library);
        let path = programs.map(|programs| ("PATH", path_with(programs)));
        let environment = environment.iter().cloned();
        let environment = environment.chain([library]).chain(path);
        let metrics = free_address();
        let platform = Platform::start_with(Options {
            devices: Vec::new(),
            arguments: ["--metrics", &metrics.to_string()]
                .iter()
                .chain(flags)
                .map(|flag| (*flag).to_owned())
                .collect(),
            environment: environment
                .map(|(name, value)| (name.to_owned(), value))
                .collect(),
            ..Options::default()
        });
        Self {
            platform,
            driver,
            metrics,
        }
    }

    pub fn set_devices(&self, boards: &[Value]) {
        self.driver
            .set_script(&json!({ "devices": boards }))
            .expect("failed to write the file");
    }

    /// Returns the per-cgroup GPU memory limits that the agent has set through the fake NVML driver.
    pub fn limits(&self) -> Vec<Value> {
        self.driver.limits()
    }

    /// Starts a long-running run and returns its id and PID.
    fn run(&self, name: &str, part: Value) -> (String, u32) {
        let file = self.platform.folder().join(format!("{name}.process"));
        let script = format!(
            "echo $$ > {0}.new; mv {0}.new {0}; exec sleep 1000",
            file.display()
        );
        let mut spec = json!({
            "name": name, "command": ["sh", "-c", script], "tags": {"team": "nlp"},
        });
        if let (Some(spec), Some(part)) = (spec.as_object_mut(), part.as_object()) {
            spec.extend(part.clone());
        }
        let run = self.platform.submit(name, &spec);
        let process = eventually("the run has written its PID", || {
            std::fs::read_to_string(&file).ok()?.trim().parse().ok()
        });
        self.platform.wait_for(&run, &["running"]);
        (run, process)
    }

    /// Returns the node's name and devices.
    fn devices(&self) -> (String, Vec<Value>) {
        let nodes = self.platform.http().get("/v1/nodes");
        let node = &nodes["nodes"][0];
        let name = node["name"].as_str().unwrap_or_default().to_owned();
        (
            name,
            node["devices"].as_array().cloned().unwrap_or_default(),
        )
    }

    fn metrics(&self) -> String {
        let node = HttpClient {
            address: self.metrics,
            token: None,
        };
        let reply = node.send("GET", "/metrics", None, b"");
        reply.map(|reply| reply.text()).unwrap_or_default()
    }
}

/// Creates a fake driver without the functions in `missing_calls`.
pub fn driver(missing_calls: &[&str], boards: &[Value]) -> Driver {
    Driver::without(missing_calls, &json!({ "devices": boards }))
        .expect("failed to set up the fake NVML library")
}

pub fn board(number: u32) -> Value {
    json!({
        "uuid": format!("GPU-{number}"), "name": "Tesla T4", "memory_mib": 15_360,
        "utilization_percent": 97, "power_milliwatts": 70_000,
    })
}

pub fn with_processes(number: u32, processes: Value) -> Value {
    let mut board = board(number);
    board["processes"] = processes;
    board
}

/// A process started outside the platform, killed on drop.
struct ExternalProcess(Child);

impl Drop for ExternalProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn run_ends_only_after_all_its_processes_exit() {
    let name = format!("/sys/fs/cgroup/freezer/lingers-{}", std::process::id());
    let group = Path::new(&name);
    if !preconditions::is_root() {
        return skip("needs root");
    }
    if std::fs::create_dir(group).is_err() {
        return skip("no-cgroup-v1-freezer");
    }
    let rig = GpuFixture::with(&[board(1)]);
    let ended = rig.platform.folder().join("ended");
    // Simulate a process that is stuck in the GPU driver by freezing it, so that it survives SIGKILL.
    let script = format!(
        "sleep 1000 & echo $! > {name}/cgroup.procs; echo FROZEN > {name}/freezer.state; touch {}",
        ended.display()
    );
    let submit = |name: &str, command: &[&str], gpus: u32| {
        let spec = json!({
            "name": name, "command": command, "tags": {"team": "nlp"}, "gpus": gpus,
        });
        rig.platform.submit(name, &spec)
    };
    let run = submit("lingers", &["sh", "-c", &script], 1);
    eventually("the run's main process has exited", || {
        ended.exists().then_some(())
    });
    let next = submit("next", &["true"], 1);
    // Wait for a second run to end. If the agent considered the first run ended, it would have reported so by then.
    let other = submit("other", &["true"], 0);
    rig.platform.wait_for_end(&other);
    assert_eq!(rig.platform.run(&run)["state"], "running");
    assert_eq!(rig.platform.run(&next)["state"], "queued");
    std::fs::write(group.join("freezer.state"), "THAWED").expect("failed to write the file");
    for run in [&run, &next] {
        assert_eq!(rig.platform.wait_for_end(run)["state"], "succeeded");
    }
    std::fs::remove_dir(group).expect("failed to remove the cgroup");
}

#[test]
fn run_exceeding_gpu_memory_cap_is_killed_with_reason() {
    let rig = GpuFixture::with(&[board(1)]);
    let part = || json!({"gpu_share_milli": 400, "gpu_memory_mib": 4_096});
    let (greedy, greedy_process) = rig.run("greedy", part());
    let (modest, modest_process) = rig.run("modest", part());
    let shown = rig.platform.cli(&["runs", "show", &greedy]);
    let text = shown.expect(0);
    assert!(
        text.contains("device memory cap 4 GiB, enforced by"),
        "{text}"
    );
    rig.set_devices(&[with_processes(
        1,
        json!([
            {"process": greedy_process, "memory_mib": 4_097},
            {"process": modest_process, "memory_mib": 4_096},
        ]),
    )]);
    let ended = rig.platform.wait_for_end(&greedy);
    assert_eq!(ended["state"], "failed");
    let view = ended.to_string();
    let reason = "exceeded GPU memory cap: used 4097 MiB of GPU 0, allowed 4096 MiB";
    assert!(view.contains(reason), "{ended:#}");
    assert_eq!(ended["attempts"][0]["end_kind"], "out-of-memory");
    // The other run was exactly at its cap in the same poll, and keeps running.
    assert_eq!(rig.platform.run(&modest)["state"], "running");
}

#[test]
fn gpu_usage_is_attributed_to_runs_and_external_processes() {
    let rig = GpuFixture::with(&[board(1), board(2)]);
    let (run, process) = rig.run("train", json!({"gpus": 1}));
    let allocated = rig.platform.run(&run);
    let allocated = allocated["attempts"][0]["members"][0]["devices"][0]["device"].clone();
    let external = Command::new("sleep")
        .arg("1000")
        .spawn()
        .map(ExternalProcess);
    let external = external.expect("failed to spawn the process");
    let (own, foreign) = (
        json!([{"process": process, "memory_mib": 9_000}]),
        json!([{"process": external.0.id(), "memory_mib": 500}]),
    );
    let boards: Vec<Value> = [1, 2]
        .map(|number| {
            let is_own = allocated == format!("GPU-{number}");
            with_processes(number, if is_own { own.clone() } else { foreign.clone() })
        })
        .into();
    rig.set_devices(&boards);

    let metrics = eventually("the metrics include the external process", || {
        let text = rig.metrics();
        text.contains("platform_off_platform_gpu_seconds_total{")
            .then_some(text)
    });
    let line = |start: &str, with: &str| {
        let mut lines = metrics.lines();
        let found = lines.find(|line| line.starts_with(start) && line.contains(with));
        found
            .unwrap_or_else(|| panic!("no {start} with {with} in\n{metrics}"))
            .to_owned()
    };
    let used = line("DCGM_FI_DEV_FB_USED{", &format!("run=\"{run}\""));
    assert!(
        used.contains("tag_team=\"nlp\"") && used.ends_with(" 9000"),
        "{used}"
    );
    line(
        "platform_off_platform_gpu_seconds_total{",
        "command=\"sleep\"",
    );
    line("platform_node_disk_free_bytes{", "");
    line("agent_starts_total", "");

    let nodes = eventually("the node view lists the external process", || {
        let nodes = rig.platform.http().get("/v1/nodes").to_string();
        nodes
            .contains(&format!("sleep (process {})", external.0.id()))
            .then_some(nodes)
    });
    assert!(nodes.contains("580.95.05, CUDA 13.0"), "{nodes}");
    let adoption = eventually("the adoption report includes the external usage", || {
        let report = rig.platform.cli(&["adoption", "--json"]).json();
        (report["off_platform"] != json!([])).then_some(report)
    });
    let off_platform = &adoption["off_platform"][0];
    assert_eq!(
        (
            &off_platform["command"],
            &off_platform["nodes"],
            &adoption["users"]
        ),
        (&json!("sleep"), &json!(1), &json!(1))
    );
    for what in ["gpu_us", "off_platform_gpu_us"] {
        assert!(adoption[what].as_u64() > Some(0), "{adoption:#}");
    }
    eventually("the run's metrics include GPU utilization", || {
        let path = format!(
            "/v1/tracking/{run}/metrics?key=system/gpu_{}_utilization_percentage&max_points=10",
            if allocated == "GPU-1" { 0 } else { 1 }
        );
        let reply = rig.platform.http().send("GET", &path, None, b"").ok()?;
        reply.text().contains("97").then_some(())
    });
}

#[test]
fn lost_gpu_is_taken_out_of_service_and_its_run_rescheduled() {
    let rig = GpuFixture::with(&[board(1), board(2)]);
    let (run, _) = rig.run("train", json!({"gpus": 1}));
    let device = |run: &Value, attempt: usize| {
        run["attempts"][attempt]["members"][0]["devices"][0]["device"].clone()
    };
    let first = device(&rig.platform.run(&run), 0);
    let boards: Vec<Value> = [1, 2]
        .map(|number| {
            let mut board = board(number);
            board["is_lost"] = (first == format!("GPU-{number}")).into();
            board
        })
        .into();
    rig.set_devices(&boards);
    let again = eventually("the run restarts on the other device", || {
        let run = rig.platform.run(&run);
        let is_there = run["state"] == "running" && device(&run, 1).is_string();
        is_there.then_some(run)
    });
    assert_ne!(device(&again, 1), first, "{again:#}");
    assert!(
        again
            .to_string()
            .contains("one of its devices is unhealthy"),
        "{again:#}"
    );
    let (node, devices) = rig.devices();
    let withheld = devices.iter().find(|device| device["withheld"] == true);
    let withheld = withheld.unwrap_or_else(|| panic!("no device is quarantined: {devices:#?}"));
    assert_eq!(withheld["id"], first);
    let shown = rig.platform.cli(&["nodes", "show", &node]);
    let text = shown.expect(0);
    for part in ["fell off the bus", "quarantined", "restart the node"] {
        assert!(text.contains(part), "{part:?}: {text}");
    }
    eventually("the audit log records the fault", || {
        let audit = rig.platform.cli(&["audit", "list", "--json"]);
        let audit = audit.expect(0);
        (audit.contains("node.faults") && audit.contains("off-bus")).then_some(())
    });
    // After a reset, the device stays quarantined until an operator releases it.
    rig.set_devices(&[board(1), board(2)]);
    let index = withheld["index"].to_string();
    rig.platform
        .cli(&["nodes", "release", &node, &index])
        .expect(0);
    let (_, devices) = rig.devices();
    assert!(devices.iter().all(|device| device["withheld"] != true));
}

#[test]
fn crash_caused_by_gpu_fault_does_not_consume_a_retry() {
    let rig = GpuFixture::with(&[board(1), board(2)]);
    let mark = rig.platform.folder().join("crashes");
    // The second attempt succeeds immediately, because the first attempt has already created the folder.
    let script = format!(
        "mkdir {0} || exit 0; until [ -e {0}/now ]; do sleep 0.01; done; exit 1",
        mark.display()
    );
    let spec = json!({
        "name": "train", "command": ["sh", "-c", script], "gpus": 1, "tags": {"team": "nlp"},
    });
    let run = rig.platform.submit("train", &spec);
    let allocated = rig.platform.wait_for(&run, &["running"]);
    let allocated = allocated["attempts"][0]["members"][0]["devices"][0]["index"].clone();
    eventually("the first attempt has started", || {
        mark.exists().then_some(())
    });
    let events = json!([{"device": allocated, "xid": 79}]);
    let script = json!({"devices": [board(1), board(2)], "events": events});
    rig.driver
        .set_script(&script)
        .expect("failed to write the file");
    std::fs::write(mark.join("now"), "").expect("failed to write the file");
    let ended = rig.platform.wait_for_end(&run);
    assert_eq!(ended["state"], "succeeded", "{ended:#}");
    assert_eq!(
        ended["attempts"].as_array().map(Vec::len),
        Some(2),
        "{ended:#}"
    );
}

#[test]
fn gpu_used_by_external_process_is_not_allocated() {
    if !preconditions::is_root() {
        return skip("needs root");
    }
    let rig = GpuFixture::with(&[board(1), board(2)]);
    let external = Command::new("sleep").arg("1000").uid(NOBODY).spawn();
    let external = ExternalProcess(external.expect("failed to spawn the process"));
    let used = json!([{"process": external.0.id(), "memory_mib": 500}]);
    rig.set_devices(&[with_processes(1, used), board(2)]);
    let text = eventually("the node reports the external process", || {
        let (node, _) = rig.devices();
        let shown = rig.platform.cli(&["nodes", "show", &node]);
        let text = shown.expect(0).to_owned();
        text.contains("in use outside the platform").then_some(text)
    });
    assert!(text.contains("by sleep of nobody"), "{text}");
    let (run, _) = rig.run("train", json!({"gpus": 1}));
    let allocated = rig.platform.run(&run);
    let allocated = &allocated["attempts"][0]["members"][0]["devices"][0]["device"];
    assert_eq!(allocated, "GPU-2");
    let spec = json!({"name": "next", "command": ["true"], "gpus": 1, "tags": {"team": "nlp"}});
    let next = rig.platform.submit("next", &spec);
    let explained = rig.platform.cli(&["runs", "explain", &next]);
    assert!(
        explained.expect(0).contains("have quarantined GPUs"),
        "{explained:?}"
    );
}

#[test]
fn operator_can_take_a_gpu_out_of_service_and_put_it_back() {
    let platform = Platform::with_devices(&["2xA100-80G"]);
    let nodes = platform.http().get("/v1/nodes");
    let node = nodes["nodes"][0]["name"].as_str().unwrap_or_default();
    let spec = json!({
        "name": "train", "command": ["sleep", "1000"], "gpus": 1, "tags": {"team": "nlp"},
    });
    let run = platform.submit("train", &spec);
    platform.wait_for(&run, &["running"]);
    let allocated = |attempt: usize| {
        let run = platform.run(&run);
        run["attempts"][attempt]["members"][0]["devices"][0]["index"].clone()
    };
    let device = allocated(0);
    let first = device.to_string();
    let quarantine = |extra_args: &[&str]| {
        let args = [
            "nodes",
            "quarantine",
            node,
            &first,
            "--reason",
            "its fan rattles",
        ];
        platform.cli(&[&args[..], extra_args].concat())
    };
    let dry_run = quarantine(&["--dry-run"]);
    assert!(dry_run.expect(0).contains(&run), "{dry_run:?}");
    assert_eq!(
        platform.run(&run)["attempts"].as_array().map(Vec::len),
        Some(1)
    );
    let absent = platform.cli(&["nodes", "quarantine", node, "99", "--dry-run"]);
    assert!(
        absent.code != 0 && absent.stderr.contains("no device 99"),
        "{absent:?}"
    );
    quarantine(&["--yes"]).expect(0);
    eventually("the run restarts on the other device", || {
        let other = allocated(1);
        (other.is_number() && other != device).then_some(())
    });
    let shown = platform.cli(&["nodes", "show", node]);
    assert!(shown.expect(0).contains("its fan rattles"), "{shown:?}");
    platform.cli(&["nodes", "release", node, &first]).expect(0);
    let again = platform.cli(&["nodes", "release", node, &first]);
    assert_ne!(again.code, 0, "{again:?}");
    eventually("the audit log records the reason", || {
        let audit = platform.cli(&["audit", "list", "--json"]);
        audit.expect(0).contains("its fan rattles").then_some(())
    });
}

#[test]
fn gpu_fault_is_reported_even_if_the_agent_crashes_while_saving_it() {
    let mut rig = GpuFixture::with(&[board(1)]);
    let library = rig.driver.folder().display().to_string();
    let library = ("LD_LIBRARY_PATH", library.as_str());
    // The NVML fields for uncorrectable ECC errors and pending row remapping.
    for (when, field, fault) in [("before", "4", "ecc"), ("after", "144", "reset-pending")] {
        rig.platform.kill();
        let crash_point = format!("{when} persist faults.json#1");
        rig.platform
            .set_environment(&[library, ("PLATFORM_CRASH_AT", &crash_point)]);
        rig.platform.launch();
        let mut broken = board(1);
        broken["fields"] = json!({ field: 1 });
        rig.set_devices(&[broken]);
        eventually(&format!("the agent crashes {crash_point}"), || {
            rig.platform.exit_status()
        });
        rig.platform.kill();
        rig.platform.set_environment(&[library]);
        rig.platform.launch();
        rig.platform.wait_until_ready();
        eventually(&format!("{fault} is reported"), || {
            let nodes = rig.platform.http().get("/v1/nodes").to_string();
            nodes.contains(&format!("\"{fault}\"")).then_some(())
        });
    }
}

#[test]
fn hung_driver_does_not_block_runs() {
    let rig = GpuFixture::with(&[board(1)]);
    eventually("the device is up", || {
        rig.metrics().contains("platform_device_up{").then_some(())
    });
    let script = json!({"devices": [board(1)], "hangs": ["nvmlDeviceGetMemoryInfo_v2"]});
    rig.driver
        .set_script(&script)
        .expect("failed to write the file");
    eventually("the device's metrics disappear", || {
        let metrics = rig.metrics();
        let is_unknown = !metrics.contains("platform_device_up{");
        (is_unknown && metrics.contains("platform_node_cpu_percent{")).then_some(())
    });
    eventually("the device's state is unknown", || {
        let (_, devices) = rig.devices();
        (devices[0]["unknown"] == true).then_some(())
    });
    eventually("the node reports the hung driver", || {
        let nodes = rig.platform.http().get("/v1/nodes").to_string();
        nodes.contains("driver-hangs").then_some(())
    });
    let run = rig.platform.submit(
        "short",
        &json!({"name": "short", "command": ["true"], "gpus": 1, "tags": {"team": "nlp"}}),
    );
    assert_eq!(rig.platform.wait_for_end(&run)["state"], "succeeded");
    rig.set_devices(&[board(1)]);
    eventually("the device is up again", || {
        rig.metrics().contains("platform_device_up{").then_some(())
    });
}

#[test]
fn agent_restarted_with_hung_gpu_driver_contacts_the_coordinator_in_time() {
    let platform = Platform::start_with(Options {
        devices: vec!["none".to_owned()],
        ..Options::default()
    });
    let driver = driver(&[], &[board(1)]);
    let mut node = SecondNode::join_with_driver("node-2", &platform, driver.folder());
    let [ping, pong] = ["ping", "pong"].map(|name| platform.folder().join(name));
    let script = r#"until [ -e "$0" ]; do sleep 0.05; done; touch "$1"; exec sleep 1000"#;
    let command = json!(["sh", "-c", script, ping, pong]);
    let spec = json!({"name": "lives", "command": command, "gpus": 1, "tags": {"team": "nlp"}});
    let run = platform.submit("lives", &spec);
    platform.wait_for(&run, &["running"]);
    let hangs = json!({"devices": [board(1)], "hangs": ["nvmlInit_v2"]});
    driver.set_script(&hangs).expect("failed to write the file");
    node.restart();
    let restarted = Instant::now();
    eventually("the node sends heartbeats again", || {
        let nodes = platform.http().get("/v1/nodes");
        let mut nodes = nodes["nodes"].as_array()?.iter();
        let node = nodes.find(|one| one["name"] == node.name())?;
        let heard_ago = Duration::from_millis(node["heard_ago_ms"].as_u64()?);
        (heard_ago < restarted.elapsed()).then_some(())
    });
    // Check that the run is alive: the watchdog would have killed it if the lease had been renewed too late.
    std::fs::write(&ping, "").expect("failed to write the file");
    eventually("the run responds or has been lost", || {
        (pong.exists() || platform.run(&run)["state"] != "running").then_some(())
    });
    let run = platform.run(&run);
    let attempts = run["attempts"].as_array().map(Vec::len);
    assert_eq!(
        (&run["state"], attempts),
        (&json!("running"), Some(1)),
        "{run:#}"
    );
}

#[test]
fn agent_discovers_devices_when_driver_becomes_available() {
    let platform = Platform::start_with(Options {
        devices: vec!["none".to_owned()],
        ..Options::default()
    });
    let driver = driver(&[], &[board(1)]);
    let mut node = SecondNode::join_with_driver("node-2", &platform, driver.folder());
    // Simulate a boot without a cached device list. 18 is NVML_ERROR_LIB_RM_VERSION_MISMATCH.
    std::fs::remove_file(node.data().join("devices.json"))
        .expect("failed to remove the device cache");
    let late = json!({"devices": [board(1)], "fails": {"nvmlInit_v2": 18}});
    driver.set_script(&late).expect("failed to write the file");
    node.restart();
    let has_devices = |count: usize| {
        let nodes = platform.http().get("/v1/nodes");
        let mut nodes = nodes["nodes"].as_array()?.iter();
        let node = nodes.find(|one| one["name"] == node.name())?;
        (node["devices"].as_array()?.len() == count).then_some(())
    };
    eventually("the node has no devices", || has_devices(0));
    driver
        .set_script(&json!({ "devices": [board(1)] }))
        .expect("failed to write the file");
    eventually("the node has one device", || has_devices(1));
}

/// Returns unusual GPU setups: name, driver, usable device count, and the expected `doctor` finding and fix.
pub fn unusual_machines() -> [(&'static str, Driver, usize, &'static str, &'static str); 4] {
    let mut integrated = json!({"uuid": "GPU-1", "name": "NVIDIA GB10", "is_integrated": true});
    integrated["utilization_percent"] = 3.into();
    let mut mig = board(1);
    mig["slices"] = json!([{"uuid": "MIG-a", "profile": "1g.10gb", "memory_mib": 9_728}]);
    let mut lost = board(1);
    lost["is_lost"] = true.into();
    let too_old = ["nvmlDeviceGetMemoryInfo_v2"];
    [
        (
            "integrated",
            driver(&[], &[integrated]),
            1,
            "sharing system memory",
            "whole GPUs",
        ),
        ("sliced", driver(&[], &[mig]), 1, "", ""),
        (
            "lost",
            driver(&[], &[lost]),
            0,
            "fallen off the bus",
            "restart the node",
        ),
        (
            "too-old",
            driver(&too_old, &[board(1)]),
            0,
            "too old",
            "510 or later",
        ),
    ]
}

#[test]
fn node_joins_with_unusual_gpu_or_outdated_driver() {
    let platform = Platform::start_with(Options {
        devices: vec!["none".to_owned()],
        ..Options::default()
    });
    for (name, driver, devices, ..) in unusual_machines() {
        let node = SecondNode::join_with_driver(name, &platform, driver.folder());
        // A node without usable GPUs still accepts CPU runs, and reports a fault.
        let view = eventually("the node has joined with the expected faults", || {
            let nodes = platform.http().get("/v1/nodes");
            let mut nodes = nodes["nodes"].as_array()?.iter();
            let view = nodes.find(|one| one["name"] == node.name())?.clone();
            let faults = view["faults"].to_string();
            let has_fault = faults.contains("GPUs of this node are unusable");
            (has_fault == (devices == 0)).then_some(view)
        });
        let found = view["devices"].as_array().map(Vec::len);
        assert_eq!(found, Some(devices), "{view:#}");
    }
}

#[test]
fn short_run_records_only_its_own_gpu_utilization() {
    let rig = GpuFixture::with(&[board(1)]);
    let busy = |percent: u32| {
        let mut board = board(1);
        board["utilization_percent"] = percent.into();
        rig.set_devices(&[board]);
        let spec =
            json!({"name": "short", "command": ["sleep", "3"], "gpus": 1, "tags": {"team": "nlp"}});
        let run = rig.platform.submit(&format!("busy-{percent}"), &spec);
        rig.platform.wait_for_end(&run);
        let path = format!("/v1/tracking/{run}/metrics?key=system/gpu_0_utilization_percentage");
        let points = eventually("the run has a utilization sample", || {
            let points = rig.platform.http().get(&path);
            let points = points["points"].as_array()?.clone();
            (!points.is_empty()).then_some(points)
        });
        for point in &points {
            assert_eq!(point["value"].as_f64(), Some(percent.into()), "{points:?}");
        }
    };
    busy(10);
    busy(90);
}

#[test]
fn mig_instance_enforces_memory_limit() {
    let slice = |name: &str| json!({"uuid": name, "profile": "1g.10gb", "memory_mib": 9_728});
    let mut mig = board(1);
    mig["slices"] = json!([slice("MIG-a"), slice("MIG-b")]);
    let rig = GpuFixture::with(&[mig]);
    let (run, _) = rig.run("train", json!({"gpus": 1}));
    let view = rig.platform.run(&run);
    let device = &view["attempts"][0]["members"][0]["devices"][0]["device"];
    assert!(
        device.as_str().is_some_and(|id| id.starts_with("MIG-")),
        "{view:#}"
    );
    let shown = rig.platform.cli(&["runs", "show", &run]);
    let text = "enforced by the run's own MIG instance";
    assert!(shown.expect(0).contains(text), "{shown:?}");
}

#[test]
fn driver_version_mismatch_blocks_new_runs_but_keeps_active_ones() {
    let mut rig = GpuFixture::with(&[board(1), board(2)]);
    let (running, _) = rig.run("lives", json!({"gpus": 1}));
    rig.platform.kill();
    // Simulate a driver upgrade: 18 is NVML_ERROR_LIB_RM_VERSION_MISMATCH.
    let upgraded = json!({"devices": [board(1), board(2)], "fails": {"nvmlInit_v2": 18}});
    rig.driver
        .set_script(&upgraded)
        .expect("failed to write the file");
    rig.platform.launch();
    rig.platform.wait_until_ready();
    let unfit = eventually("the node is unschedulable", || {
        let node = rig.platform.http().get("/v1/nodes")["nodes"][0].clone();
        Some(node).filter(|node| node["state"] == "unfit")
    });
    assert!(
        unfit.to_string().contains("different versions"),
        "{unfit:#}"
    );
    let spec = json!({"name": "waits", "command": ["true"], "gpus": 1, "tags": {"team": "nlp"}});
    let queued = rig.platform.submit("waits", &spec);
    let explained = rig.platform.cli(&["runs", "explain", &queued]);
    assert!(explained.expect(0).contains("not ready"), "{explained:?}");
    assert_eq!(rig.platform.run(&running)["state"], "running");
    rig.set_devices(&[board(1), board(2)]);
    assert_eq!(rig.platform.wait_for_end(&queued)["state"], "succeeded");
    let running = rig.platform.run(&running);
    assert_eq!(running["state"], "running");
    assert_eq!(running["attempts"].as_array().map(Vec::len), Some(1));
}

#[test]
fn vulnerable_container_toolkit_makes_node_unschedulable() {
    if !preconditions::has_docker() {
        return skip("no Docker daemon");
    }
    let text = "#!/bin/sh\necho 'NVIDIA Container Toolkit CLI version 1.16.2'\n";
    let (rig, _programs) =
        GpuFixture::with_program(driver(&[], &[board(1)]), "nvidia-ctk", text, &[]);
    let node = || rig.platform.http().get("/v1/nodes")["nodes"][0].clone();
    let reason = eventually("the node is unschedulable", || {
        let node = node();
        (node["state"] == "unfit")
            .then(|| node["faults"][0]["words"].as_str().map(str::to_owned))?
    });
    assert!(
        reason.contains("1.16.2") && reason.contains("CVE-2025-23266"),
        "{reason}"
    );
}

/// A fake `nvidia-cuda-mps-control`. `-d` creates a file that represents the daemon. Otherwise it reads one command
/// from stdin. It lists a server only after `start_server`.
pub const MPS_CONTROL: &str = r#"#!/bin/sh
daemon="$CUDA_MPS_PIPE_DIRECTORY/control"
if [ "$1" = -d ]; then
    [ -e "$daemon" ] && exit 1
    echo "$CUDA_VISIBLE_DEVICES" >>"$CUDA_MPS_LOG_DIRECTORY/started"
    exec touch "$daemon"
fi
read -r question
[ -e "$daemon" ] || exit 1
case "$question" in
    "start_server -uid 0") echo 7 >"$daemon" ;;
    get_server_list) cat "$daemon" ;;
    "get_server_status 7") echo ACTIVE ;;
esac
"#;

#[test]
fn nvidia_mps_limits_runs_to_their_gpu_fraction_when_enabled() {
    // Omit the driver's function for cgroup memory limits, so that the agent falls back to MPS.
    let driver = driver(&["nvmlDeviceSetMemoryLimits_v1"], &[board(1)]);
    let program = "nvidia-cuda-mps-control";
    let (rig, _programs) = GpuFixture::with_program(driver, program, MPS_CONTROL, &["--mps"]);
    let mps_variables = |name: &str, part: Value| {
        let (run, process) = rig.run(name, part);
        let environment = std::fs::read(format!("/proc/{process}/environ"))
            .expect("failed to read the run's environment");
        let environment = String::from_utf8_lossy(&environment).into_owned();
        // The GPU is selected by UUID, because the MPS daemon renumbers GPUs.
        assert!(environment.contains("CUDA_VISIBLE_DEVICES=GPU-1\0"));
        let variables = environment.split('\0');
        let mut mps_variables: Vec<String> = variables
            .filter_map(|variable| variable.strip_prefix("CUDA_MPS_").map(str::to_owned))
            .collect();
        mps_variables.sort();
        (run, mps_variables)
    };
    let (first, variables) = mps_variables(
        "first",
        json!({"gpu_share_milli": 250, "gpu_memory_mib": 3_000}),
    );
    assert_eq!(variables[0], "ACTIVE_THREAD_PERCENTAGE=25");
    assert_eq!(variables[1], "PINNED_DEVICE_MEM_LIMIT=0=3000M");
    assert!(variables[2].ends_with("/GPU-1"), "{variables:?}");
    let shown = rig.platform.cli(&["runs", "show", &first]);
    assert!(
        shown.expect(0).contains("enforced by MPS for each process"),
        "{shown:?}"
    );
    let rejected = rig.platform.submit(
        "refused",
        &json!({
            "name": "refused", "tags": {"team": "nlp"}, "gpu_share_milli": 250, "gpu_memory_mib": 3_000,
            "command": ["sh", "-c", "echo 'torch.OutOfMemoryError: CUDA out of memory.' >&2; exit 1"],
        }),
    );
    rig.platform.wait_for_end(&rejected);
    let shown = rig.platform.cli(&["runs", "show", &rejected]);
    let expected =
        "exceeded GPU memory cap: used 0 MiB of GPU 0 and tried to allocate more, allowed 3000 MiB";
    assert!(shown.expect(0).contains(expected), "{shown:?}");
    let (_, again) = mps_variables("second", json!({"gpu_share_milli": 250}));
    assert_eq!(
        again[2], variables[2],
        "both runs should share one MPS daemon"
    );
    let log = rig.platform.home().join("data/agent/mps/GPU-1/started");
    let started = || std::fs::read_to_string(&log).expect("failed to open the log");
    assert_eq!(started(), "GPU-1\n");
    let daemon = Path::new(variables[2].split_once('=').expect("expected NAME=VALUE").1);
    std::fs::remove_file(daemon.join("control")).expect("failed to remove the fake daemon's file");
    eventually("the MPS daemon is restarted", || {
        (started() == "GPU-1\nGPU-1\n" && daemon.join("control").exists()).then_some(())
    });
    // Clean up the MPS daemon's pipe folder, which outlives the agent.
    let folder = daemon.parent().expect("pipe folder should have a parent");
    std::fs::remove_dir_all(folder).expect("failed to remove the folder");
}
