//! Tests that rejected requests get the right exit code, and a message with the bad value, allowed values and fix.

use platform_e2e::{CommandOutput, Platform};
use serde_json::json;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::Path;

/// Asserts the exit code, and that stderr contains every fragment.
#[track_caller]
pub fn assert_rejected(finished: &CommandOutput, code: i32, expected: &[&str]) {
    assert_eq!(finished.code, code, "{finished:?}");
    for fragment in expected {
        assert!(
            finished.stderr.contains(fragment),
            "{fragment:?} not found in stderr: {}",
            finished.stderr
        );
    }
}

#[test]
fn missing_cost_tags_are_rejected_with_hint() {
    let platform = Platform::start();
    let folder = platform.code("work", &[("train.py", "print(1)\n")]);
    let run = |arguments: &[&str]| {
        platform.cli_in(&folder, &[&["run"], arguments, &["train.py"]].concat())
    };
    let charged = run(&["--dry-run"]);
    charged.expect(0);
    assert!(
        charged.stderr.contains("team=default, your tenant"),
        "{charged:?}"
    );
    let script = "if 0:\n    training_run(tags={'team': 'growth'})\n";
    std::fs::write(folder.join("train.py"), script).expect("failed to write train.py");
    let charged = run(&["--dry-run"]);
    assert!(
        charged.stderr.contains("team=growth, as set in the script"),
        "{charged:?}"
    );
    std::fs::write(folder.join("train.py"), "print(1)\n").expect("failed to write train.py");

    platform
        .cli(&[
            "policy",
            "set",
            "--require-tag",
            "team=nlp,vision",
            "--require-tag",
            "project",
        ])
        .expect(0);
    assert_rejected(
        &run(&[]),
        5,
        &[
            "missing: project, team",
            "team=nlp|vision",
            "--tag project=VALUE --tag team=nlp",
        ],
    );
    assert_rejected(
        &run(&["--tag", "team=sales", "--tag", "project=x"]),
        5,
        &["team=sales", "nlp|vision", "--tag team=nlp"],
    );
    run(&["--tag", "team=vision", "--tag", "project=x"]).expect(0);

    // The server enforces tags too: a direct API call is rejected and creates no run.
    let reply = platform
        .http()
        .send_json(
            "POST",
            "/v1/runs",
            "bypass",
            &json!({"spec": {"name": "x", "command": ["true"]}}),
        )
        .unwrap();
    assert_eq!(
        (reply.status, reply.json()["code"].as_str()),
        (422, Some("refused"))
    );
    assert_eq!(
        platform.http().get("/v1/runs")["runs"]
            .as_array()
            .unwrap()
            .len(),
        1
    );

    platform
        .cli(&["policy", "set", "--tag-mode", "warn"])
        .expect(0);
    let warned = run(&[]);
    warned.expect(0);
    assert!(
        warned.stderr.contains("missing: project, team"),
        "{warned:?}"
    );
    platform
        .cli(&["policy", "set", "--tag-mode", "off"])
        .expect(0);
    let silent = run(&[]);
    silent.expect(0);
    assert!(!silent.stderr.contains("missing"), "{silent:?}");
}

#[test]
fn quotas_and_caps_are_checked_on_submit_and_again_before_a_run_starts() {
    let platform = Platform::with_devices(&["4xA100-80G"]);
    let run = |arguments: &[&str]| {
        platform.cli(&[&["run", "--tag", "team=nlp"], arguments, &["--", "true"]].concat())
    };
    platform
        .cli(&["quotas", "set", "default", "--gpus", "2", "--limit", "2"])
        .expect(0);
    assert_rejected(
        &run(&["--gpus", "3"]),
        5,
        &["3 GPUs", "limit of 2", "platform quotas set default"],
    );
    let hold = |key: &str| {
        let spec =
            json!({"name": key, "command": ["sleep", "1000"], "gpus": 1, "tags": {"team": "nlp"}});
        platform.submit(key, &spec)
    };
    let held = [hold("a"), hold("b")];
    for id in &held {
        platform.wait_for(id, &["running"]);
    }
    let third = hold("c");
    let explained = platform.cli(&["runs", "explain", &third, "--json"]).json();
    assert_eq!(explained["tier"], "over-limit", "{explained:#}");
    platform
        .cli(&["quotas", "set", "default", "--remove"])
        .expect(0);
    platform.wait_for(&third, &["running"]);
    for id in held.iter().chain([&third]) {
        platform.cli(&["stop", id, "--yes"]).expect(0);
    }

    platform
        .cli(&["policy", "set", "--gpu-memory-cap", "bert*=20G"])
        .expect(0);
    assert_rejected(
        &run(&["--model", "bert-large", "--gpu-memory", "40G"]),
        5,
        &["bert-large", "20480 MiB", "--gpu-memory 20480M"],
    );
    // Without `--gpu-memory`, the run's limit is the policy's GPU memory cap, which appears in its environment.
    let shown = platform.cli(&[
        "run",
        "--quiet",
        "--tag",
        "team=nlp",
        "--model",
        "bert-base",
        "--",
        "sh",
        "-c",
        "echo cap $PLATFORM_GPU_MEMORY_MIB",
    ]);
    assert_eq!(shown.expect(0), "cap 20480\n");
}

#[test]
fn invalid_input_errors_show_given_and_allowed_values() {
    let platform = Platform::with_devices(&["2xA100-80G", "2xT4-16G"]);
    let run = |arguments: &[&str]| {
        platform.cli(&[&["run", "--tag", "team=nlp"], arguments, &["--", "true"]].concat())
    };
    assert_rejected(
        &run(&["--pool", "gold"]),
        4,
        &["\"gold\"", "default", "platform pools list"],
    );
    assert_rejected(
        &run(&["--gpu-model", "H900"]),
        5,
        &["H900", "A100-80G, T4-16G", "platform nodes list"],
    );
    assert_rejected(
        &run(&["--gpu-memory", "20"]),
        2,
        &["20", "512M, 20G", "20G"],
    );
    assert_rejected(&run(&["--gpu-memory", "20X"]), 2, &["20X"]);
    assert_rejected(
        &platform.cli(&["policy", "set", "--dry-run", "--on-fault", "too-hott=avoid"]),
        2,
        &["unknown fault \"too-hott\"", "too-hot,"],
    );
    assert_rejected(&run(&["--time-limit", "5"]), 2, &["5", "30s, 90m, 2h"]);
    assert_rejected(
        &run(&["--gpu-fraction", "1.5"]),
        2,
        &["1.5", "0.01 to 0.99", "--gpus"],
    );
    assert_rejected(&run(&["--cpus", "-1"]), 2, &["-1"]);
    assert_rejected(
        &run(&["--gpus", "1", "--gpu-fraction", "0.5"]),
        2,
        &["--gpu-fraction"],
    );
    assert_rejected(&run(&["--tag", "Team=x"]), 2, &["Team"]);
    assert_rejected(
        &run(&["--env", "PLATFORM_RUN_ID=run-1"]),
        2,
        &["PLATFORM_RUN_ID"],
    );
    assert_rejected(
        &platform.cli(&["run", "--gpsu", "1", "--", "true"]),
        2,
        &["--gpsu", "--gpus"],
    );
    assert_rejected(&platform.cli(&["frobnicate"]), 2, &["frobnicate"]);
    assert_rejected(
        &platform.cli(&["runs", "show", "run-99"]),
        4,
        &["run-99", "platform runs list"],
    );
    assert_rejected(&platform.cli(&["runs", "show", "walk-1"]), 2, &["walk-1"]);
    assert_rejected(
        &platform.cli(&["nodes", "show", "nowhere"]),
        4,
        &["nowhere"],
    );
    assert_rejected(
        &platform.cli(&["models", "show", "nothing"]),
        4,
        &["nothing"],
    );
    // Unknown spec fields are rejected, so a typo is never silently ignored.
    let reply = platform
        .http()
        .send_json(
            "POST",
            "/v1/runs",
            "k",
            &json!({"spec": {"name": "x", "command": ["true"], "gpu": 1}}),
        )
        .unwrap();
    assert_eq!(reply.status, 400, "{}", reply.text());
    assert_eq!(reply.json()["code"], "invalid", "{}", reply.text());
    assert!(reply.text().contains("gpu_share_milli"), "{}", reply.text());
    // All API errors share one JSON format.
    for (method, path, body) in [
        ("POST", "/v1/runs", &b"{"[..]),
        ("POST", "/v1/runs", b"\xff"),
        ("GET", "/v1/runs?limit=many", b""),
        ("GET", "/v1/runs?limit=0", b""),
        ("GET", "/v1/runs?colour=red", b""),
        ("GET", "/v1/runs/run-x", b""),
        ("GET", "/v1/tracking/run-1/metrics", b""),
        ("PATCH", "/v1/runs", b""),
        ("GET", "/v1/nothing", b""),
        ("PUT", "/v1/blobs/../../etc/passwd", b"x"),
        ("GET", "/v1/blobs/%2e%2e%2f%2e%2e%2fetc%2fpasswd", b""),
    ] {
        let reply = platform
            .http()
            .send(method, path, Some("shape"), body)
            .unwrap();
        assert!(
            (400..500).contains(&reply.status),
            "{method} {path}: {}",
            reply.status
        );
        let error = reply.json();
        assert!(
            error["code"].is_string() && error["message"].is_string(),
            "{method} {path}: {}",
            reply.text()
        );
    }
}

#[test]
fn rejection_of_oversized_run_states_largest_size_that_fits() {
    let platform = Platform::with_devices(&["2xA100-80G", "2xT4-16G"]);
    let run = |arguments: &[&str]| {
        platform.cli(&[&["run", "--tag", "team=nlp"], arguments, &["--", "true"]].concat())
    };
    assert_rejected(&run(&["--gpus", "9"]), 5, &["9", "4"]);
    assert_rejected(
        &run(&["--gpus", "3", "--gpu-model", "A100-80G"]),
        5,
        &["3", "2"],
    );
    assert_rejected(&run(&["--gpu-memory", "500G"]), 5, &["512000", "81920"]);
    assert_rejected(&run(&["--memory", "900T"]), 5, &["MiB"]);
    assert_rejected(&run(&["--cpus", "100000"]), 5, &["100000"]);
    assert_rejected(&run(&["--nodes", "2"]), 5, &["2 nodes", "--nodes 1"]);
    assert_eq!(
        platform.http().get("/v1/runs")["runs"],
        json!([]),
        "unschedulable runs should not be queued"
    );
}

#[test]
fn project_folder_is_validated_before_upload() {
    let platform = Platform::start();
    let folder = platform.code(
        "work",
        &[
            ("train.py", "print(1)\n"),
            ("data/a.bin", &"x".repeat(3 << 20)),
            ("data/b.bin", &"y".repeat(2 << 20)),
        ],
    );
    let run = |folder: &Path, arguments: &[&str]| {
        platform.cli_in(folder, &[&["run", "--tag", "team=nlp"], arguments].concat())
    };
    assert_rejected(
        &run(&folder, &["--max-upload", "1M", "train.py"]),
        1,
        &["data/", "5", "1", ".gitignore", "--max-upload"],
    );
    std::fs::write(folder.join(".gitignore"), "/data/\n").unwrap();
    run(&folder, &["--max-upload", "1M", "train.py"]).expect(0);

    assert_rejected(
        &run(&folder, &["trian.py"]),
        2,
        &["trian.py", "did you mean train.py?"],
    );
    assert_rejected(
        &run(&folder, &["../other.py"]),
        2,
        &["../other.py", "outside the folder"],
    );
    assert_rejected(
        &run(&folder, &["--requirements", "../r.txt", "train.py"]),
        2,
        &["../r.txt"],
    );
    std::os::unix::fs::symlink("/etc/passwd", folder.join("leak")).unwrap();
    assert_rejected(
        &run(&folder, &["train.py"]),
        1,
        &["leak -> /etc/passwd", "point outside the folder"],
    );
    std::fs::remove_file(folder.join("leak")).unwrap();

    std::fs::write(folder.join("requirements.txt"), b"PK\x03\x04\0\xff").unwrap();
    assert_rejected(
        &run(&folder, &["train.py"]),
        2,
        &["requirements.txt: line 1 contains NUL bytes", "UTF-8"],
    );
    run(&folder, &["--no-requirements", "train.py"]).expect(0);

    // The server also rejects path traversal when the CLI is bypassed.
    let spec = json!({"name": "x", "command": ["true"], "working_folder": "../..", "tags": {"team": "nlp"}});
    let reply = platform
        .http()
        .send_json("POST", "/v1/runs", "out", &json!({ "spec": spec }))
        .unwrap();
    assert_eq!(reply.status, 400, "{}", reply.text());
}

/// Starts an empty package index and returns its URL.
fn empty_index() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            lines.take_while(|line| !line.is_empty()).for_each(drop);
            let response =
                "HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
            let _ = stream.write_all(response.as_bytes());
        }
    });
    format!("http://{address}/simple")
}

#[test]
fn package_pinned_to_an_index_is_not_fetched_from_other_indexes() {
    let platform = Platform::start();
    let index = empty_index();
    // Use `six`, which is on the default index, so that a wrong fallback to that index would be noticed.
    let bound = format!("Six*={index}");
    let set = platform.cli(&["policy", "set", "--package-index", &bound, "--json"]);
    assert_eq!(set.json()["package_indexes"], json!({ "six*": index }));
    let files = [("train.py", "import six\n"), ("requirements.txt", "six\n")];
    let folder = platform.code("work", &files);
    let run = platform.cli_in(&folder, &["run", "--tag", "team=nlp", "train.py"]);
    assert_ne!(run.code, 0, "{run:?}");
    let expected = format!("the platform's policy allows six only from {index}");
    assert!(run.stderr.contains(&expected), "{run:?}");
}

#[test]
fn policy_dry_run_shows_that_default_image_would_reject_ld_preload() {
    let platform = Platform::start();
    let loads = json!({"LD_PRELOAD": "libm.so.6"});
    platform.submit(
        "loads",
        &json!({"name": "loads", "command": ["true"], "environment": loads, "tags": {"team": "nlp"}}),
    );
    let test = ["policy", "test", "--default-image", "python:3.12", "--json"];
    let tested = platform.cli(&test).json();
    let message = tested["refused"][0]["message"].as_str().unwrap_or_default();
    assert!(message.contains("LD_PRELOAD"), "{tested:#}");
}

#[test]
fn run_over_total_gpu_memory_cap_of_its_ml_model_is_queued_with_reason() {
    let platform = Platform::with_devices(&["2xA100-80G"]);
    platform
        .cli(&["policy", "set", "--gpu-memory-cap-sum", "bert*=30G"])
        .expect(0);
    let submit = |key: &str, command: &[&str]| {
        platform.submit(
            key,
            &json!({
                "name": key,
                "command": command,
                "gpu_share_milli": 100,
                "gpu_memory_mib": 20 * 1024,
                "model": key,
                "tags": {"team": "nlp"},
            }),
        )
    };
    let first = submit("bert-base", &["sleep", "1000"]);
    platform.wait_for(&first, &["running"]);
    let second = submit("bert-large", &["true"]);
    let other = submit("gpt", &["true"]);
    platform.wait_for_end(&other);
    let explained = platform.cli(&["runs", "explain", &second, "--json"]).json();
    assert_eq!(explained["tier"], "over-cap", "{explained:#}");
    let summary = explained["summary"].as_str().unwrap_or_default();
    assert!(
        summary.contains("models bert* use 20480 MiB of their total GPU memory cap of 30720 MiB"),
        "{summary}"
    );
    assert_rejected(
        &platform.cli(&[
            "run",
            "--model",
            "bert-base",
            "--gpus",
            "1",
            "--tag",
            "team=nlp",
            "--",
            "true",
        ]),
        5,
        &[
            "this run alone takes at least 81920 MiB",
            "--gpu-memory 30720M",
        ],
    );
    platform.cli(&["stop", &first, "--yes"]).expect(0);
    let ended = platform.wait_for_end(&second);
    assert_eq!(ended["state"], "succeeded", "{ended:#}");
}
