//! A run in a container, end to end. The images are built by `tests/images/build`, never pulled.

use crate::runs::retries::SAVES_WHEN_WARNED;
use platform_e2e::platform::finish;
use platform_e2e::{Engine, Options, Platform, eventually, require_docker};
use serde_json::json;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

pub const IMAGE: &str = "platform-test/python:2";

/// `tests/images/registry`, which ends with the pipe to it.
pub struct Registry {
    _serving: Child,
    pub address: String,
}

impl Registry {
    /// With `USER:PASSWORD` it serves nobody else.
    pub fn start(login: Option<&str>) -> Self {
        let program = concat!(env!("CARGO_MANIFEST_DIR"), "/../images/registry");
        let mut command = Command::new(program);
        command.args(login);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut serving = command.spawn().expect("a registry");
        let output = serving.stdout.take().expect("a pipe");
        let mut address = String::new();
        let read = BufReader::new(output).read_line(&mut address);
        read.expect("its address");
        Self {
            _serving: serving,
            address: address.trim().to_owned(),
        }
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        let reference = format!("reference={}/*/*", self.address);
        let mut docker = Command::new("docker");
        let name = "{{.Repository}}:{{.Tag}}";
        let listed = finish(docker.args(["images", "--format", name, "--filter", &reference]));
        for image in listed.stdout.lines() {
            finish(Command::new("docker").args(["rmi", "--force", image]));
        }
    }
}

/// A platform whose node runs containers, and the image to run. `None`: the test is skipped.
pub fn with_engine() -> Option<Platform> {
    with_engine_and(&[])
}

/// The same, with more arguments of `platform up`.
fn with_engine_and(arguments: &[&str]) -> Option<Platform> {
    if !require_docker() {
        return None;
    }
    let platform = Platform::start_with(Options {
        arguments: arguments.iter().map(|one| (*one).to_owned()).collect(),
        ..Options::default()
    });
    let node = platform.http().get("/v1/nodes");
    let runtimes = node["nodes"][0]["runtimes"].as_array().unwrap().clone();
    assert!(runtimes.contains(&json!("docker")), "{node:#}");
    Some(platform)
}

/// Where the engine has no bridge, containers find a package index by their node's network alone.
pub fn let_fetch_packages(platform: &Platform) {
    if !Path::new("/sys/class/net/docker0").exists() {
        let allow = ["tenants", "allow", "default", "host-network"];
        let reason = ["--reason", "packages are fetched from an index"];
        platform.cli(&[&allow[..], &reason].concat()).expect(0);
    }
}

#[test]
fn a_node_that_takes_containers_alone_wants_an_image_until_there_is_one_for_all() {
    let Some(platform) = with_engine_and(&["--containers-only"]) else {
        return;
    };
    let run = |more: &[&str]| {
        let asked = ["run", "--tag", "team=nlp"];
        let is_in_container = ["--", "test", "-e", "/.dockerenv"];
        platform.cli(&[&asked[..], more, &is_in_container].concat())
    };
    let for_all = |image: &str| {
        let set = platform.cli(&["policy", "set", "--default-image", image]);
        set.expect(0);
    };
    let refused = run(&[]);
    assert_ne!(refused.code, 0, "{refused:?}");
    for words in ["--image IMAGE", "platform policy set --default-image IMAGE"] {
        assert!(refused.stderr.contains(words), "{refused:?}");
    }
    run(&["--image", IMAGE]).expect(0);
    for_all(IMAGE);
    let taken = run(&[]);
    taken.expect(0);
    let is_told = taken.stderr.contains(&format!("{IMAGE} (default)"));
    assert!(is_told, "{taken:?}");
    for_all("");
    assert_ne!(run(&[]).code, 0);
}

#[test]
fn a_container_that_asked_for_it_is_warned_before_its_time_limit_and_saves() {
    let Some(platform) = with_engine() else {
        return;
    };
    let folder = platform.code("warned", &[("train.py", SAVES_WHEN_WARNED)]);
    let run = platform.cli_in(
        &folder,
        &[
            "run",
            "--tag",
            "team=nlp",
            "--image",
            IMAGE,
            "--time-limit",
            "600s",
            "--warn-before",
            "590s:usr2",
            "train.py",
        ],
    );
    assert!(run.expect(0).contains("warned by SIGUSR2"), "{run:?}");
}

#[test]
fn what_a_run_in_a_container_requires_is_installed_on_its_image() {
    let Some(platform) = with_engine() else {
        return;
    };
    let_fetch_packages(&platform);
    let script = "import platformdirs, sys\nprint('found in', sys.prefix)\n";
    let files = [("train.py", script), ("requirements.txt", "platformdirs\n")];
    let folder = platform.code("requiring", &files);
    let run = |more: &[&str]| {
        let asked = ["run", "--tag", "team=nlp", "--image", IMAGE];
        platform.cli_in(&folder, &[&asked[..], more, &["train.py"]].concat())
    };
    let first = run(&[]);
    assert!(
        first
            .expect(0)
            .contains("found in /opt/platform/environment"),
        "{first:?}"
    );
    let second = run(&[]);
    let text = format!("{}{}", second.expect(0), second.stderr);
    assert!(!text.contains("Collecting"), "it was there: {text}");
    assert_ne!(run(&["--no-requirements"]).code, 0);
}

#[test]
fn a_run_with_an_image_is_logged_tracked_and_exits_as_a_process_does() {
    let Some(platform) = with_engine() else {
        return;
    };
    let script = r#"
import os
import engineersofai_platform as platform
with platform.training_run() as run:
    run.log_metrics({"loss": 0.25})
print("inside", os.environ["PLATFORM_RUN_ID"], os.path.exists("/.dockerenv"))
raise SystemExit(9)
"#;
    let folder = platform.code("contained", &[("train.py", script)]);
    let run = platform.cli_in(
        &folder,
        &["run", "--tag", "team=nlp", "--image", IMAGE, "train.py"],
    );
    assert_eq!(run.code, 9, "{run:?}");
    assert!(run.stdout.contains("inside run-1 True"), "{run:?}");
    let tracked = platform_e2e::eventually("tracking is complete", || {
        let tracked = platform.http().get("/v1/tracking/run-1");
        (tracked["status"] != "running").then_some(tracked)
    });
    assert_eq!(tracked["metrics"]["loss"]["value"], 0.25, "{tracked:#}");
    let stopped = platform.cli(&[
        "run",
        "--tag",
        "team=nlp",
        "--image",
        IMAGE,
        "--time-limit",
        "2s",
        "--",
        "sleep",
        "100",
    ]);
    assert_eq!(stopped.code, 124, "{stopped:?}");
    let missing = platform.cli(&[
        "run",
        "--tag",
        "team=nlp",
        "--image",
        "platform-test/none:9",
        "--",
        "true",
    ]);
    assert_ne!(missing.code, 0, "{missing:?}");
    assert!(
        missing.stderr.contains("platform-test/none:9"),
        "{missing:?}"
    );
}

#[test]
fn an_image_that_cannot_be_had_says_whether_it_is_missing_or_refused_or_its_registry_is_away() {
    let Some(platform) = with_engine() else {
        return;
    };
    let (open, private) = (Registry::start(None), Registry::start(Some("nlp:s3cret")));
    // Nobody listens at the first port.
    for (registry, why) in [
        (open.address.as_str(), "the registry has no such image"),
        (private.address.as_str(), "the registry refuses access"),
        ("127.0.0.1:1", "its registry cannot be reached"),
    ] {
        let image = format!("{registry}/team/train:7");
        let run = ["run", "--tag", "team=nlp", "--image", &image, "--", "true"];
        let run = platform.cli(&run);
        assert!(run.code != 0 && run.stderr.contains(&image), "{run:?}");
        assert!(run.stderr.contains(why), "{run:?}");
    }
    let node = platform.http().get("/v1/nodes")["nodes"][0].clone();
    assert_eq!(node["state"], "ready", "no fault of the node's: {node:#}");
}

#[test]
fn a_run_whose_engine_is_restarted_is_tried_again_and_not_taken_for_done() {
    let Some(mut engine) = Engine::start() else {
        return;
    };
    let mut platform = Platform::start_with(Options {
        environment: vec![("DOCKER_HOST".to_owned(), engine.address())],
        ..Options::default()
    });
    // It saves when it is told to end, and ends well.
    let script = "trap 'exit 0' TERM; while :; do sleep 0.1; done";
    let spec = json!({
        "name": "train", "command": ["sh", "-c", script], "image": "platform-test/busybox:1",
        "tags": {"team": "nlp"},
    });
    let run = platform.submit("train", &spec);
    platform.wait_for(&run, &["running"]);
    for (restarts, agent_is_there) in [(1, true), (2, false)] {
        if !agent_is_there {
            platform.kill();
        }
        engine.stop();
        engine.begin();
        if !agent_is_there {
            platform.launch();
            platform.ready();
        }
        let again = eventually("it runs again", || {
            let run = platform.run(&run);
            let attempts = run["attempts"].as_array()?.len();
            (attempts > restarts && run["state"] == "running").then_some(run)
        });
        let end = again["attempts"][restarts - 1].to_string();
        assert!(end.contains("the container engine was stopped"), "{end}");
    }
    platform.cli(&["stop", &run, "--yes"]).expect(0);
    platform.wait_for_end(&run);

    // One that is done before both are restarted stays done.
    let spec = json!({
        "name": "short", "command": ["sh", "-c", "sleep 0.5"], "image": "platform-test/busybox:1",
        "tags": {"team": "nlp"},
    });
    let run = platform.submit("short", &spec);
    platform.wait_for(&run, &["running"]);
    platform.kill();
    engine.wait_until_idle();
    engine.stop();
    engine.begin();
    platform.launch();
    platform.ready();
    let done = platform.wait_for_end(&run);
    assert_eq!(done["state"], "succeeded", "{done:#}");
    assert_eq!(done["attempts"].as_array().map(Vec::len), Some(1));
}

#[test]
fn a_node_whose_engine_was_away_takes_runs_again_by_itself_also_when_it_was_cordoned_for_that() {
    let Some(mut engine) = Engine::start() else {
        return;
    };
    let platform = Platform::start_with(Options {
        environment: vec![("DOCKER_HOST".to_owned(), engine.address())],
        ..Options::default()
    });
    engine.stop();
    let spec = json!({
        "name": "train", "command": ["true"], "image": "platform-test/busybox:1", "tags": {"team": "nlp"},
    });
    let run = platform.submit("train", &spec);
    let node = || platform.http().get("/v1/nodes")["nodes"][0].clone();
    eventually("it is left alone", || {
        node()
            .to_string()
            .contains("it takes nothing new")
            .then_some(())
    });
    // As the platform does when three fail together.
    let name = node()["name"].as_str().expect("a name").to_owned();
    let why = "3 launches in a row failed by the node's own fault, the last: no engine";
    platform
        .cli(&["nodes", "cordon", &name, "--reason", why])
        .expect(0);
    engine.begin();
    assert_eq!(platform.wait_for_end(&run)["state"], "succeeded");
    assert_eq!(node()["state"], "ready");
}

#[test]
fn an_engine_that_comes_after_the_agent_is_found_without_a_restart() {
    let Some(mut engine) = Engine::start() else {
        return;
    };
    engine.stop();
    let platform = Platform::start_with(Options {
        environment: vec![("DOCKER_HOST".to_owned(), engine.address())],
        ..Options::default()
    });
    let runtimes = || platform.http().get("/v1/nodes")["nodes"][0]["runtimes"].clone();
    assert_eq!(runtimes(), json!(["process"]));
    let spec = json!({
        "name": "hello", "command": ["true"], "image": "platform-test/busybox:1", "tags": {"team": "nlp"},
    });
    engine.begin();
    eventually("the node runs containers", || {
        (runtimes() == json!(["docker", "process"])).then_some(())
    });
    let run = platform.submit("hello", &spec);
    assert_eq!(platform.wait_for_end(&run)["state"], "succeeded");
}

/// Images as agents have built them years ago, one more than a node keeps, as the engine takes them.
const OLD_IMAGES: &str = r#"
import io, json, sys, tarfile
images, files = [], {}
for number in range(21):
    config = {"architecture": "amd64", "os": "linux", "created": f"2020-01-{number + 1:02}T00:00:00Z",
              "config": {"Labels": {"platform.bill_of_materials": "old"}},
              "rootfs": {"type": "layers", "diff_ids": []}}
    files[f"{number}.json"] = config
    images.append({"Config": f"{number}.json", "RepoTags": [f"platform/environments:old-{number}"], "Layers": []})
files["manifest.json"] = images
with tarfile.open(fileobj=sys.stdout.buffer, mode="w|") as archive:
    for name, content in files.items():
        content = json.dumps(content).encode()
        entry = tarfile.TarInfo(name)
        entry.size = len(content)
        archive.addfile(entry, io.BytesIO(content))
"#;

#[test]
fn an_agent_that_dies_while_it_removes_old_images_costs_no_run_and_the_next_removes_them() {
    let Some(engine) = Engine::start() else {
        return;
    };
    let address = engine.address();
    let host = ("DOCKER_HOST", address.as_str());
    let docker = |script: &str| {
        let mut command = Command::new("sh");
        finish(command.args(["-c", script, OLD_IMAGES]).env(host.0, host.1))
    };
    let mut platform = Platform::start_with(Options {
        environment: vec![(host.0.to_owned(), host.1.to_owned())],
        ..Options::default()
    });
    // A comment that nobody has written before: an image of its own is built, and then old ones go.
    let build = |platform: &Platform, what: &str| {
        let files = [("requirements.txt", format!("# {what}\n"))];
        let files = files.each_ref().map(|(name, text)| (*name, text.as_str()));
        let folder = platform.code(what, &files);
        let ask = [
            "run", "--detach", "--json", "--tag", "team=nlp", "--image", IMAGE,
        ];
        let submitted = platform.cli_in(&folder, &[&ask[..], &["--", "true"]].concat());
        let run = submitted.json()["run"]["id"].clone();
        run.as_str().expect("a run's id").to_owned()
    };
    for when in ["before", "after"] {
        docker("python3 -c \"$0\" | docker load").expect(0);
        platform.kill();
        let place = format!("{when} ask the engine to remove an image#1");
        platform.set_environment(&[host, ("PLATFORM_CRASH_AT", &place)]);
        platform.launch();
        platform.ready();
        let run = build(&platform, when);
        eventually(&format!("it dies {when} it removes one"), || {
            platform.ended()
        });
        platform.kill();
        platform.set_environment(&[host]);
        platform.launch();
        platform.ready();
        let ended = platform.wait_for_end(&run);
        let attempts = ended["attempts"].as_array().map(Vec::len);
        assert_eq!((&ended["state"], attempts), (&json!("succeeded"), Some(1)));
    }
    let last = build(&platform, "last");
    assert_eq!(platform.wait_for_end(&last)["state"], "succeeded");
    let kept = docker("docker images --quiet --filter label=platform.bill_of_materials");
    assert_eq!(kept.expect(0).lines().count(), 20);
}
