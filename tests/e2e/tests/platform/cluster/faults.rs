//! Failure handling: a second instance, a port in use, crashes, Ctrl-C, full disks, clock jumps and binary logs.

use platform_e2e::platform::{code, finish, signal};
use platform_e2e::{Options, Platform, SecondNode, eventually, preconditions, skip};
use rustix::process::Signal;
use serde_json::json;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

#[test]
fn second_platform_up_on_the_same_data_folder_is_rejected() {
    let platform = Platform::start();
    let second = platform.cli(&["up", "--listen", "127.0.0.1:0", "--devices", "1xA100-80G"]);
    assert_eq!(second.code, 1, "{second:?}");
    let data = platform.home().join("data");
    assert!(
        second.stderr.contains(&data.display().to_string()),
        "the error should name the folder: {second:?}"
    );
    assert!(
        second.stderr.contains("hint:"),
        "the error should have a hint: {second:?}"
    );
    platform.cli(&["whoami"]).expect(0);
}

#[test]
fn platform_up_rejects_busy_port_public_address_and_invalid_devices() {
    let platform = Platform::prepare(Options::default());
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let rejected = platform.cli(&["up", "--listen", &address]);
    assert_eq!(rejected.code, 1, "{rejected:?}");
    assert!(
        rejected.stderr.contains(&address) && rejected.stderr.contains("--listen"),
        "{rejected:?}"
    );
    let rejected = platform.cli(&["up", "--listen", "0.0.0.0:0"]);
    assert!([1, 2].contains(&rejected.code), "{rejected:?}");
    assert!(
        rejected.stderr.contains("TLS") && rejected.stderr.contains("127.0.0.1:0"),
        "{rejected:?}"
    );
    let rejected = platform.cli(&["up", "--listen", "127.0.0.1:0", "--devices", "many"]);
    assert!([1, 2].contains(&rejected.code), "{rejected:?}");
    assert!(
        rejected.stderr.contains("8xA100-80G"),
        "the error should show an example: {rejected:?}"
    );
}

#[test]
fn restart_preserves_tokens_runs_policy_and_costs() {
    let mut platform = Platform::start();
    let folder = platform.code("work", &[("train.py", "print('kept')\n")]);
    platform
        .cli_in(&folder, &["run", "--tag", "team=nlp", "train.py"])
        .expect(0);
    platform
        .cli(&["policy", "set", "--require-tag", "project"])
        .expect(0);
    let created = platform
        .cli(&["tokens", "create", "--user", "ada", "--json"])
        .json();
    let ada = created["secret"].as_str().unwrap().to_owned();
    let before = (
        platform.run("run-1"),
        platform.http().get("/v1/policy"),
        platform.http().get("/v1/cost?by=run")["rows"].clone(),
    );
    let status = platform.stop(Signal::TERM);
    assert_eq!(code(status), 0, "{}", platform.log());
    platform.launch();
    platform.wait_until_ready();
    let after = (
        platform.run("run-1"),
        platform.http().get("/v1/policy"),
        platform.http().get("/v1/cost?by=run")["rows"].clone(),
    );
    assert_eq!(before, after);
    assert_eq!(
        platform.http().with_token(Some(&ada)).get("/v1/whoami")["user"],
        "ada"
    );
    assert_eq!(
        platform.cli(&["logs", "run-1"]).expect(0),
        "kept\n",
        "the log is stored"
    );
    let next = platform.submit(
        "next",
        &json!({"name": "n", "command": ["true"], "tags": {"team": "a", "project": "b"}}),
    );
    assert_eq!(next, "run-2", "run ids should continue after a restart");
}

#[test]
fn run_keeps_its_exit_code_and_complete_log_when_the_platform_crashes() {
    let mut platform = Platform::start();
    let go = platform.folder().join("go");
    let script = format!(
        "echo before; while [ ! -e {} ]; do sleep 0.05; done; echo after; exit 42",
        go.display()
    );
    let id = platform.submit(
        "a",
        &json!({"name": "lives", "command": ["sh", "-c", script], "tags": {"team": "nlp"}}),
    );
    platform.wait_for(&id, &["running"]);
    let mut attached = platform
        .command(&["logs", "-f", &id])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    platform.crash_and_restart();
    let running = platform.run(&id);
    assert_eq!(running["state"], "running", "{running:#}");
    assert_eq!(running["attempts"].as_array().unwrap().len(), 1);
    std::fs::write(&go, "").unwrap();
    let ended = platform.wait_for_end(&id);
    assert_eq!(
        (
            ended["exit_code"].as_i64(),
            ended["client_exit_code"].as_i64()
        ),
        (Some(42), Some(42)),
        "{ended:#}"
    );
    assert_eq!(platform.cli(&["logs", &id]).expect(0), "before\nafter\n");
    // `logs -f` keeps following across the crash.
    let status = attached.wait().unwrap();
    let mut text = String::new();
    attached
        .stdout
        .take()
        .unwrap()
        .read_to_string(&mut text)
        .unwrap();
    assert_eq!((text.as_str(), code(status)), ("before\nafter\n", 42));

    // This run ends while the platform is down.
    let script = format!("while [ -e {} ]; do sleep 0.05; done; exit 9", go.display());
    let id = platform.submit(
        "b",
        &json!({"name": "ends alone", "command": ["sh", "-c", script], "tags": {"team": "nlp"}}),
    );
    platform.wait_for(&id, &["running"]);
    platform.kill();
    std::fs::remove_file(&go).unwrap();
    let attempts = platform.home().join("data/agent/attempts");
    eventually("the launcher has recorded the end", || {
        std::fs::read_dir(&attempts)
            .ok()?
            .flatten()
            .any(|entry| entry.path().join("exit.json").exists())
            .then_some(())
    });
    platform.launch();
    platform.wait_until_ready();
    let ended = platform.wait_for_end(&id);
    assert_eq!(ended["exit_code"].as_i64(), Some(9), "{ended:#}");
}

#[test]
fn ctrl_c_detaches_without_stopping_run() {
    let platform = Platform::start();
    let go = platform.folder().join("go");
    let script = format!(
        "echo up; while [ ! -e {} ]; do sleep 0.05; done; exit 5",
        go.display()
    );
    let folder = platform.code("work", &[("run.sh", &script)]);
    let mut attached = platform
        .command(&["run", "--tag", "team=nlp", "run.sh"])
        .current_dir(&folder)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut first = [0; 3];
    attached
        .stdout
        .as_mut()
        .unwrap()
        .read_exact(&mut first)
        .unwrap();
    assert_eq!(&first, b"up\n");
    signal(attached.id(), Signal::INT);
    let output = attached.wait_with_output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(code(output.status), 130, "{stderr}");
    assert!(
        stderr.contains("platform logs -f run-1"),
        "should show how to reattach: {stderr}"
    );
    // Wait for the `running` state, which may be reported later than the first log output.
    platform.wait_for("run-1", &["running"]);
    std::fs::write(&go, "").unwrap();
    platform.cli(&["runs", "wait", "run-1"]).expect(5);
}

#[test]
fn runs_continue_during_platform_shutdown_and_are_tracked_again_after_restart() {
    let mut platform = Platform::start();
    let go = platform.folder().join("go");
    let script = format!(
        "while [ ! -e {} ]; do sleep 0.05; done; exit 6",
        go.display()
    );
    let id = platform.submit(
        "a",
        &json!({"name": "stays", "command": ["sh", "-c", script], "tags": {"team": "nlp"}}),
    );
    platform.wait_for(&id, &["running"]);
    assert_eq!(code(platform.stop(Signal::INT)), 0, "{}", platform.log());
    platform.launch();
    platform.wait_until_ready();
    assert_eq!(platform.run(&id)["state"], "running");
    std::fs::write(&go, "").unwrap();
    assert_eq!(platform.wait_for_end(&id)["exit_code"].as_i64(), Some(6));
}

#[test]
fn binary_log_is_stored_verbatim_and_sanitized_for_display() {
    let platform = Platform::start();
    let folder = platform.code(
        "work",
        &[("log.sh", "printf 'a\\033]0;title\\007b\\033[2Jc\\r50%%\\r100%%'; printf '\\377\\376 no newline'\n")],
    );
    let shown = finish(
        platform
            .command(&["run", "--tag", "team=nlp", "log.sh"])
            .current_dir(&folder),
    );
    let text = shown.expect(0);
    assert!(
        !text.contains('\u{1b}') && !text.contains('\u{7}'),
        "{text:?}"
    );
    assert!(
        text.contains("abc") && text.contains("100%") && text.contains("no newline"),
        "{text:?}"
    );
    let raw = platform
        .http()
        .send("GET", "/v1/runs/run-1/logs", None, b"")
        .unwrap();
    assert_eq!(
        raw.body,
        b"a\x1b]0;title\x07b\x1b[2Jc\r50%\r100%\xff\xfe no newline"
    );
    let shown = platform.cli(&["logs", "run-1"]);
    assert!(!shown.expect(0).contains('\u{1b}'), "{shown:?}");
    assert!(
        platform
            .cli(&["logs", "--raw", "run-1"])
            .expect(0)
            .contains('\u{1b}')
    );
    // Ten MiB without one newline.
    let big = platform.cli(&[
        "run",
        "--quiet",
        "--tag",
        "team=nlp",
        "--",
        "sh",
        "-c",
        "head -c 10485760 /dev/zero | tr '\\0' x",
    ]);
    let text = big.expect(0);
    assert_eq!(text.bytes().filter(|byte| *byte == b'x').count(), 10 << 20);
}

#[test]
fn full_disk_is_reported_and_loses_no_acknowledged_data() {
    if !require_mounts() {
        return;
    }
    let small = tempfile::Builder::new()
        .prefix("platform-e2e-disk-")
        .tempdir()
        .unwrap();
    let _unmount = small_disk(small.path());
    let mut platform = Platform::start_with(Options {
        data: Some(small.path().join("data")),
        ..Options::default()
    });
    let spec =
        |name: &str| json!({"spec": {"name": name, "command": ["true"], "tags": {"team": "nlp"}}});
    let before = platform.submit("before", &spec("before")["spec"]);
    platform.wait_for_end(&before);

    let filler = fill(small.path());
    let rejected = eventually("submits are rejected", || {
        let reply = platform
            .http()
            .send_json("POST", "/v1/runs", "during", &spec("during"))
            .ok()?;
        (reply.status == 503).then_some(reply)
    });
    let error = rejected.json();
    assert_eq!(error["code"], "unavailable");
    assert!(
        error["message"].as_str().unwrap().contains("disk full"),
        "{error}"
    );
    let cli = platform.cli(&["run", "--tag", "team=nlp", "--", "true"]);
    assert_ne!(cli.code, 0, "{cli:?}");
    assert!(
        cli.stderr.to_lowercase().contains("disk") || cli.stderr.contains("space"),
        "{cli:?}"
    );
    assert_eq!(
        platform.run(&before)["state"],
        "succeeded",
        "reads should still work"
    );

    std::fs::remove_file(&filler).unwrap();
    let after = eventually("submits are accepted again", || {
        let reply = platform
            .http()
            .send_json("POST", "/v1/runs", "after", &spec("after"))
            .ok()?;
        (reply.status == 200).then(|| reply.json()["run"]["id"].as_str().unwrap().to_owned())
    });
    assert_eq!(platform.wait_for_end(&after)["state"], "succeeded");
    platform.crash_and_restart();
    assert_eq!(platform.run(&before)["state"], "succeeded");
    assert_eq!(platform.run(&after)["state"], "succeeded");
    drop(platform);
}

/// Whether the test can mount file systems. If not, reports the test as skipped.
fn require_mounts() -> bool {
    let can_mount = preconditions::can_mount();
    if !can_mount {
        skip(match preconditions::is_root() {
            true => "no mount namespaces",
            false => "needs root",
        });
    }
    can_mount
}

/// Mounts a 160 MiB tmpfs on `folder`, small enough for a test to fill.
fn small_disk(folder: &Path) -> MountGuard {
    let mut mount = Command::new("mount");
    mount.args(["-t", "tmpfs", "-o", "size=160m", "tmpfs"]);
    finish(mount.arg(folder)).expect(0);
    MountGuard(folder.to_owned())
}

/// Fills the disk and returns the path of the filler file.
fn fill(disk: &Path) -> PathBuf {
    let filler = disk.join("filler");
    let script = format!("head -c 200m /dev/zero > {}", filler.display());
    let filled = finish(Command::new("sh").arg("-c").arg(script));
    assert_ne!(
        filled.code, 0,
        "the write should fail once the disk is full"
    );
    filler
}

/// On drop, kills the processes that use the mount and unmounts it.
struct MountGuard(PathBuf);

impl Drop for MountGuard {
    fn drop(&mut self) {
        platform_e2e::platform::kill_processes_using(&self.0);
        // Unmount lazily, because a killed process may still be exiting.
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

#[test]
fn node_with_full_disk_is_unschedulable_but_keeps_its_runs() {
    if !require_mounts() {
        return;
    }
    let platform = Platform::start();
    let folder = platform.folder().join("small");
    std::fs::create_dir(&folder).unwrap();
    let _unmount = small_disk(&folder);
    let _node = SecondNode::join_as("small", &platform, &platform.url(), "small", "1xT4-16G");
    let go = platform.folder().join("go");
    let spec = |name: &str, script: String| {
        json!({
            "name": name, "command": ["sh", "-c", script], "pool": "small",
            "fallback_pools": ["default"], "tags": {"team": "nlp"},
        })
    };
    let wait_script = format!("until [ -e {} ]; do sleep 0.05; done; exit 4", go.display());
    let running = platform.submit("held", &spec("held", wait_script));
    platform.wait_for(&running, &["running"]);

    let filler = fill(&folder);
    eventually("the node reports the full disk with a hint", || {
        let shown = platform.cli(&["nodes", "show", "small"]);
        let shown = shown.expect(0);
        (shown.contains("unfit") && shown.contains("free up space")).then_some(())
    });
    let next = platform.submit("next", &spec("next", "exit 0".to_owned()));
    let next = platform.wait_for_end(&next);
    assert_eq!(next["state"], "succeeded", "{next:#}");
    assert_ne!(next["attempts"][0]["members"][0]["node"], "small");

    std::fs::write(&go, "").unwrap();
    std::fs::remove_file(&filler).unwrap();
    let ended = platform.wait_for_end(&running);
    let attempts = ended["attempts"].as_array().map(Vec::len);
    assert_eq!((&ended["exit_code"], attempts), (&json!(4), Some(1)));
}

#[test]
fn node_clock_jump_neither_loses_nor_overcharges_runs() {
    let platform = Platform::start();
    let (clock, go) = (
        platform.folder().join("clock"),
        platform.folder().join("go"),
    );
    let set = |seconds: i64| {
        let new = clock.with_extension("new");
        std::fs::write(&new, seconds.to_string()).unwrap();
        std::fs::rename(&new, &clock).unwrap();
    };
    set(0);
    let _node = SecondNode::join_with_clock(&platform, "far", &clock);
    let script = format!("until [ -e {} ]; do sleep 0.05; done; exit 4", go.display());
    let spec = json!({
        "name": "train", "command": ["sh", "-c", script], "pool": "far", "tags": {"team": "nlp"},
    });
    let run = platform.submit("train", &spec);
    platform.wait_for(&run, &["running"]);
    let day = 86_400;
    for (number, seconds) in [day, -day].into_iter().enumerate() {
        set(seconds);
        // A run that starts after the jump proves that the node is still reporting.
        let name = format!("after-{number}");
        let spec =
            json!({"name": name, "command": ["true"], "pool": "far", "tags": {"team": "nlp"}});
        let ended = platform.wait_for_end(&platform.submit(&name, &spec));
        assert_eq!(ended["state"], "succeeded", "{ended:#}");
        assert_eq!(platform.run(&run)["state"], "running");
    }
    std::fs::write(&go, "").unwrap();
    let ended = platform.wait_for_end(&run);
    assert_eq!(
        (
            &ended["exit_code"],
            ended["attempts"].as_array().map(Vec::len)
        ),
        (&json!(4), Some(1))
    );
    let duration_us = ended["ended_us"].as_u64().unwrap() - ended["submitted_us"].as_u64().unwrap();
    assert!(duration_us < 3_600_000_000, "{ended:#}");
}
