//! Running under systemd: notifications, configuration reload, `platform agent install` and `doctor`.

use crate::nodes::devices::unusual_machines;
use fake_nvml::Driver;
use platform_e2e::platform::{finish, signal};
use platform_e2e::wait::eventually;
use platform_e2e::{Options, Platform, binary, preconditions, skip};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::fs;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// Receives `sd_notify` messages in place of systemd.
struct NotifySocket(UnixDatagram);

impl NotifySocket {
    fn listen(folder: &Path) -> Self {
        let socket = UnixDatagram::bind(folder.join("notify")).expect("failed to bind the socket");
        let timeout = Some(Duration::from_secs(60));
        socket
            .set_read_timeout(timeout)
            .expect("failed to set the timeout");
        Self(socket)
    }

    #[track_caller]
    fn wait_for(&self, expected: &str) {
        let mut buffer = [0; 256];
        loop {
            let length = self
                .0
                .recv(&mut buffer)
                .expect("timed out waiting for a notification");
            if String::from_utf8_lossy(&buffer[..length]).contains(expected) {
                return;
            }
        }
    }
}

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn agent_reloads_settings_without_interrupting_runs() {
    let platform = Platform::start_with(Options {
        devices: vec!["none".to_owned()],
        ..Options::default()
    });
    let created = platform.cli(&[
        "tokens", "create", "--user", "rig", "--role", "agent", "--json",
    ]);
    let token = created.json()["secret"]
        .as_str()
        .expect("missing token secret")
        .to_owned();
    let path = platform.folder().join("agent.toml");
    let data = platform.folder().join("rig");
    let settings = |rack: &str| {
        let text = format!(
            "url = \"{}\"\ntoken = \"{token}\"\nnode = \"rig\"\ndevices = [\"1xT4\"]\nrack = \"{rack}\"\ndata = \"{}\"\n",
            platform.url(),
            data.display()
        );
        fs::write(&path, text).expect("failed to write the file");
    };
    settings("one");
    let notify = NotifySocket::listen(platform.folder());
    let log = fs::File::create(platform.folder().join("rig.log")).expect("failed to open the log");
    let mut command = platform.command(&["agent", "--config"]);
    command
        .arg(&path)
        .env("NOTIFY_SOCKET", platform.folder().join("notify"));
    let agent = command
        .stdin(Stdio::null())
        .stderr(log)
        .stdout(Stdio::null())
        .spawn();
    let agent = KillOnDrop(agent.expect("failed to spawn the process"));
    notify.wait_for("READY=1");
    notify.wait_for("WATCHDOG=1");
    let node = || {
        let nodes = platform.http().get("/v1/nodes");
        let nodes = nodes["nodes"].as_array().cloned().unwrap_or_default();
        nodes
            .into_iter()
            .find(|node| node["name"] == "rig")
            .unwrap_or_default()
    };
    let spec =
        json!({"name": "stays", "command": ["sleep", "1000"], "gpus": 1, "tags": {"team": "nlp"}});
    let run = platform.submit("stays", &spec);
    platform.wait_for(&run, &["running"]);
    assert_eq!(node()["rack"], "one");

    settings("two");
    signal(agent.0.id(), Signal::HUP);
    notify.wait_for("READY=1");
    eventually("the node reports its new rack", || {
        (node()["rack"] == "two").then_some(())
    });
    // An invalid configuration is not applied.
    fs::write(&path, "pol = 1\n").expect("failed to write the file");
    signal(agent.0.id(), Signal::HUP);
    let log_path = platform.folder().join("rig.log");
    eventually("the agent logs the invalid setting", || {
        fs::read_to_string(&log_path)
            .ok()?
            .contains("has no setting `pol`")
            .then_some(())
    });
    notify.wait_for("WATCHDOG=1");
    let run = platform.run(&run);
    assert_eq!(run["state"], "running");
    assert_eq!(run["attempts"].as_array().map(Vec::len), Some(1), "{run:#}");
}

fn outcomes(platform: &Platform, root: &Path, extra_args: &[&str]) -> Vec<String> {
    let mut command = platform.command(&["agent", "install", "--json", "--node", "rig", "--root"]);
    let done = finish(command.arg(root).args(extra_args)).json();
    let steps = done["steps"].as_array().cloned().unwrap_or_default();
    let outcome = |step: &Value| step["outcome"].as_str().unwrap_or_default().to_owned();
    steps.iter().map(outcome).collect()
}

#[test]
fn agent_install_is_idempotent_and_preserves_manual_edits() {
    let platform = Platform::prepare(Options::default());
    let root = platform.folder().join("machine");
    assert_eq!(outcomes(&platform, &root, &["--dry-run"]), ["written"; 8]);
    assert!(!root.exists(), "a dry run writes nothing");
    assert_eq!(outcomes(&platform, &root, &[]), ["written"; 8]);
    assert_eq!(outcomes(&platform, &root, &[]), ["unchanged"; 8]);
    // needrestart must not restart the service that hosts the runs.
    let restarts = root.join("etc/needrestart/conf.d");
    fs::create_dir_all(&restarts).expect("failed to create a folder");
    assert_eq!(
        outcomes(&platform, &root, &[]).last().map(String::as_str),
        Some("written")
    );
    let exempt = fs::read_to_string(restarts.join("engineersofai-platform.conf"))
        .expect("failed to read the file");
    assert!(exempt.contains("platform-watchdog"), "{exempt}");
    fs::remove_dir_all(&restarts).expect("failed to remove the folder");
    let settings = root.join("etc/engineersofai-platform/agent.toml");
    let read = || fs::read_to_string(&settings).expect("failed to read the settings");
    assert!(read().contains("\nnode = \"rig\"\n"), "{}", read());
    let other = ["--pool", "a100"];
    let with_settings = |outcome: &str| {
        let mut outcomes = vec!["unchanged".to_owned(); 8];
        outcomes[5] = outcome.to_owned();
        outcomes
    };
    assert_eq!(outcomes(&platform, &root, &other), with_settings("kept"));
    assert!(!read().contains("\npool = "), "{}", read());
    assert_eq!(
        outcomes(&platform, &root, &[&other[..], &["--replace"]].concat()),
        with_settings("written")
    );
    assert!(read().contains("pool = \"a100\""));
    let install = |extra_args: &[&str]| {
        let mut command = platform.command(&["agent", "install", "--root"]);
        let done = finish(command.arg(&root).args(extra_args));
        done.expect(0).to_owned()
    };
    let root_warning = "runs without an image run as root on this node";
    assert!(install(&[]).contains(root_warning));
    assert!(!install(&["--containers-only", "--replace"]).contains(root_warning));
    assert!(read().contains("\ncontainers_only = true\n"));
    assert!(
        !install(&[]).contains(root_warning),
        "the existing setting should suppress the warning"
    );
    let another = install(&["--rack", "r0", "--replace"]);
    assert!(
        !another.contains(root_warning),
        "the setting should survive --replace"
    );
    let one_more = ["--rack", "r1", "--replace"];
    assert_eq!(
        outcomes(&platform, &root, &one_more),
        with_settings("written")
    );
    assert!(
        read().contains("pool = \"a100\"") && read().contains("rack = \"r1\""),
        "{}",
        read()
    );
    // A modified coordinator or gateway unit is reported but not overwritten.
    let unit = root.join("etc/systemd/system/platform-gateway.service");
    fs::write(&unit, "# ours").expect("failed to write the file");
    let output = install(&["--replace"]);
    assert!(
        output.contains("gateway.service differs from this"),
        "{output}"
    );
    assert_eq!(
        fs::read(&unit).expect("failed to read the unit file"),
        b"# ours"
    );
    // The old binary stays installed if the new one rejects the settings.
    let program = root.join("usr/local/bin/platform");
    fs::write(&program, "an older one").expect("failed to write the file");
    fs::write(&settings, "pol = \"a100\"").expect("failed to write the file");
    let mut command = platform.command(&["agent", "install", "--root"]);
    let rejected = finish(command.arg(&root));
    rejected.expect(2);
    assert!(rejected.stderr.contains("`pol`"), "{rejected:?}");
    let left = fs::read(&program).expect("failed to read the binary");
    assert_eq!(left, b"an older one");
}

/// Maximum `systemd-analyze security` exposure of each service, in tenths, as listed in docs/install.md.
const MAX_EXPOSURE: [(&str, u32); 4] = [
    ("platform-agent", 44),
    ("platform-coordinator", 16),
    ("platform-gateway", 16),
    ("platform-watchdog", 66),
];

#[test]
fn systemd_units_pass_the_verify_and_security_checks_of_systemd_analyze() {
    let analyze = |arguments: &[&str], unit: &Path| {
        let mut command = Command::new("systemd-analyze");
        command.args(arguments).arg(unit).output()
    };
    if !preconditions::has_program("systemd-analyze") {
        return skip("no systemd-analyze");
    }
    let folder = tempfile::tempdir().expect("failed to create a folder");
    let units = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/systemd");
    for (name, max_exposure) in MAX_EXPOSURE {
        let text = fs::read_to_string(units.join(format!("{name}.service")))
            .expect("failed to read the unit file");
        let unit = folder.path().join(format!("{name}.service"));
        let here = text.replace("/usr/local/bin/platform", &binary().display().to_string());
        fs::write(&unit, here).expect("failed to write the file");
        let verified = analyze(&["verify"], &unit).expect("failed to run systemd-analyze");
        let output = String::from_utf8_lossy(&verified.stderr).into_owned();
        let warnings = output.lines().filter(|line| line.contains(name));
        assert_eq!(warnings.collect::<Vec<_>>(), [] as [&str; 0]);
        let analysis =
            analyze(&["security", "--offline=true"], &unit).expect("failed to run systemd-analyze");
        let output = String::from_utf8_lossy(&analysis.stdout).into_owned();
        let level = output.lines().last().and_then(|line| line.split_once(": "));
        let level = level.and_then(|(_, rest)| rest.split(' ').next()?.parse::<f64>().ok());
        let level = level.unwrap_or_else(|| panic!("no level in {output}"));
        assert!(
            level * 10.0 <= f64::from(max_exposure) + 0.01,
            "{name}: {level}"
        );
    }
}

#[test]
fn agent_doctor_command_detects_the_gpu_driver_and_suggests_fixes() {
    let boards = [1, 2].map(
        |number| json!({"uuid": format!("GPU-{number}"), "name": "Tesla T4", "memory_mib": 15_360}),
    );
    let driver =
        Driver::new(&json!({ "devices": boards })).expect("failed to set up the fake NVML library");
    let platform = Platform::prepare(Options::default());
    let mut command =
        platform.command(&["agent", "doctor", "--json", "--url", "https://127.0.0.1:1"]);
    let ended = finish(command.env("LD_LIBRARY_PATH", driver.folder()));
    let findings: Value = serde_json::from_str(ended.expect(1)).expect("output should be JSON");
    let found = |what: &str| {
        let findings = findings["findings"].as_array().expect("missing findings");
        findings
            .iter()
            .find(|finding| finding["what"] == what)
            .cloned()
            .unwrap_or_default()
    };
    assert_eq!(
        found("driver")["found"],
        "580.95.05, CUDA 13.0, 2 devices",
        "{findings:#}"
    );
    assert_eq!(found("coordinator")["health"], "bad", "{findings:#}");
    assert!(
        found("coordinator")["fix"]
            .as_str()
            .is_some_and(|fix| fix.contains("firewall"))
    );
}

#[test]
fn agent_doctor_command_explains_problems_with_unusual_gpus() {
    let platform = Platform::prepare(Options::default());
    for (name, driver, devices, what, remedy) in unusual_machines() {
        let mut command = platform.command(&["agent", "doctor", "--json"]);
        let ended = finish(command.env("LD_LIBRARY_PATH", driver.folder()));
        let output: Value = serde_json::from_str(&ended.stdout).expect("output should be JSON");
        let findings = output["findings"].as_array().into_iter().flatten();
        let gpus: Vec<&Value> = findings.filter(|one| one["what"] == "GPUs").collect();
        if what.is_empty() {
            assert_eq!(gpus, [&Value::Null; 0], "{name}");
            continue;
        }
        let [finding] = gpus[..] else {
            panic!("{name}: expected exactly one finding: {output:#}");
        };
        let assert_contains = |field: &str, expected: &str| {
            let text = finding[field].as_str().unwrap_or_default();
            assert!(text.contains(expected), "{name}: {finding:#}");
        };
        assert_contains("found", what);
        assert_contains("fix", remedy);
        let health = if devices == 0 { "bad" } else { "lacking" };
        assert_eq!(finding["health"], health, "{name}");
    }
}

/// Mounts cgroup v2 and runs a command in a cgroup that is marked as delegated, as systemd does.
const RUN_IN_DELEGATED_CGROUP: &str = r#"
umount --recursive --lazy /sys/fs/cgroup && mount -t cgroup2 none /sys/fs/cgroup || exit 77
group=/sys/fs/cgroup/$0
mkdir "$group" && python3 -c 'import os, sys; os.setxattr(sys.argv[1], "user.delegate", b"1")' "$group" || exit 77
echo $$ >"$group/cgroup.procs" && exec "$@"
"#;
const REMOVE_CGROUP: &str = r#"
umount --recursive --lazy /sys/fs/cgroup && mount -t cgroup2 none /sys/fs/cgroup
rmdir "/sys/fs/cgroup/$0/launcher" "/sys/fs/cgroup/$0"
"#;

#[test]
fn launcher_moves_itself_into_a_child_of_its_delegated_cgroup() {
    let folder = tempfile::tempdir().expect("failed to create a folder");
    let group = format!("platform-test-{}", std::process::id());
    let in_mount_namespace = |script: &str| {
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", script, &group]);
        command
    };
    if !preconditions::is_root() {
        return skip("needs root");
    }
    let probed = finish(in_mount_namespace(RUN_IN_DELEGATED_CGROUP).arg("true"));
    finish(&mut in_mount_namespace(REMOVE_CGROUP));
    if probed.code != 0 {
        return skip("no-cgroup-v2");
    }
    let mut launcher = in_mount_namespace(RUN_IN_DELEGATED_CGROUP)
        .arg(binary())
        .args(["launcher", "--service", "--socket"])
        .arg(folder.path().join("launcher.sock"))
        .spawn()
        .expect("failed to spawn the process");
    let taken = eventually("the launcher reports the parent cgroup for runs", || {
        let output = fs::read_to_string(folder.path().join("launcher.group")).ok();
        match output {
            Some(output) => Some(Ok(output)),
            None => launcher.try_wait().ok().flatten().map(Err),
        }
    });
    let own = fs::read_to_string(format!("/proc/{}/cgroup", launcher.id()));
    let _ = launcher.kill();
    let ended = launcher.wait().expect("failed to wait for the process");
    let removed = finish(&mut in_mount_namespace(REMOVE_CGROUP));
    assert_eq!(taken, Ok(format!("/sys/fs/cgroup/{group}")), "{ended}");
    let own = own.expect("failed to read the launcher's cgroup");
    assert!(own.contains(&format!("0::/{group}/launcher\n")), "{own}");
    removed.expect(0);
}
