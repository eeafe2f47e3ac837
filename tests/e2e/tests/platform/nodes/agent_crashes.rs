//! Kills the agent before and after each externally visible operation (file write, message or Docker request), and
//! checks that the restarted agent recovers.

use super::devices::{MPS_CONTROL, board, driver, write_executable};
use super::docker::{IMAGE as PYTHON, Registry};
use super::gpu_containers::make_toolkit;
use crate::access::secrets::set_secret_from_stdin;
use fake_nvml::Driver;
use platform_e2e::docker_daemon::path_with;
use platform_e2e::platform::finish;
use platform_e2e::wait::eventually;
use platform_e2e::{DockerDaemon, Options, Platform, preconditions, require_docker, skip_part};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};
use tempfile::TempDir;

const IMAGE: &str = "platform-test/busybox:1";
/// Number of nodes tested in parallel. Each is idle most of the time.
const NODES: usize = 8;
/// Time to keep waiting for an injected crash, which can come after the agent's last operation has visibly finished.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// Shell condition: the agent has written GPU utilization to the run's journal.
const HAS_GPU_METRICS: &str = "grep -q system/gpu $PLATFORM_SPOOL/$PLATFORM_RUN_ID/w-*/0*.ndjson";

/// Crash points that other tests cover: gang networks, certificates, image cleanup, fractional GPUs, killing
/// containers, and checkpoints.
const COVERED_ELSEWHERE: [&str; 8] = [
    "a certificate",
    "a restored file",
    "a snapshot file",
    "create a network",
    "membership",
    "remove a network",
    "remove an image",
    "signal",
];

/// Maximum tries to make the agent crash at a given operation, before that crash point counts as missed.
const MAX_TRIES: u32 = 4;

/// Shell commands that write a tracking record to the run's journal, as the SDK does.
const TRACK: &str = r#"writer=$PLATFORM_SPOOL/$PLATFORM_RUN_ID/w-0000000000000001; mkdir -p $writer
echo '{"s":1,"k":"tags","tags":{"a":"b"}}' > $writer/00000001.ndjson"#;

/// A workload, run as a process or in a container, that makes the agent perform the operations to crash it at.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Scenario {
    Exit,
    /// A run that is warned and then stopped at its time limit.
    Timeout,
    /// A run that needs a source package and a secret.
    Prepare,
    /// A run whose requirements need a new Python environment.
    Install,
    /// A container run whose requirements need an image build.
    Build,
    Exec,
    /// A run on a fractional GPU under MPS, with GPU metrics in its journal.
    Share,
    /// One run whose image must be pulled, and one whose cached image is checked against the registry.
    Pull,
    /// A run started by the previous agent process.
    Adopt,
}

/// A run and the outcome that it must have even if the agent crashes.
struct Run {
    id: String,
    /// File to which the run writes progress markers. A container writes them to its log instead.
    markers: PathBuf,
    state: &'static str,
    expected_output: &'static str,
    /// Whether the package installer's output may precede the progress markers that the run prints.
    is_installed: bool,
    /// A process that retries `platform exec` until it succeeds.
    exec_client: Option<KillOnDrop>,
}

impl Run {
    fn expecting_success(id: String, markers: PathBuf) -> Self {
        Self {
            id,
            markers,
            state: "succeeded",
            expected_output: "begun\ndone\n",
            is_installed: false,
            exec_client: None,
        }
    }
}

/// The fake NVIDIA driver and tools that all nodes share.
struct FakeGpu {
    driver: Driver,
    programs: TempDir,
}

impl FakeGpu {
    fn new() -> Self {
        let programs = tempfile::tempdir().expect("failed to create a folder");
        write_executable(programs.path(), "nvidia-cuda-mps-control", MPS_CONTROL);
        // Omit the driver's function for cgroup memory limits, so that the agent falls back to MPS.
        let driver = driver(&["nvmlDeviceSetMemoryLimits_v1"], &[board(1)]);
        Self { driver, programs }
    }
}

/// A node with a restartable agent.
struct Node<'a> {
    platform: &'a Platform,
    gpu: &'a FakeGpu,
    name: String,
    token: String,
    registry: Option<&'a Registry>,
    /// A dedicated Docker daemon, or `None` to use the host's.
    daemon: Option<&'a DockerDaemon>,
}

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Drop for Node<'_> {
    fn drop(&mut self) {
        for container in self.containers().lines() {
            finish(self.docker().args(["rm", "--force", container]));
        }
        // Remove the MPS daemon's pipe folder, which outlives the agent.
        if let Ok(pipes) = fs::read_to_string(self.pipes()) {
            let parent = Path::new(pipes.trim()).parent();
            let _ = parent.map(fs::remove_dir_all);
        }
    }
}

impl<'a> Node<'a> {
    fn new(
        platform: &'a Platform,
        gpu: &'a FakeGpu,
        number: usize,
        registry: Option<&'a Registry>,
        daemon: Option<&'a DockerDaemon>,
    ) -> Self {
        // Include the process id: containers are identified by node name, and earlier tests may have left some.
        let name = format!("rig-{}-{number}", std::process::id());
        let create = [
            "tokens", "create", "--user", &name, "--role", "agent", "--json",
        ];
        let created = platform.cli(&create).json();
        let node = Self {
            platform,
            gpu,
            token: created["secret"]
                .as_str()
                .expect("missing token secret")
                .to_owned(),
            name,
            registry,
            daemon,
        };
        // Register the node once, because runs for an unknown pool are rejected.
        let known = node.start(None);
        eventually("the node is registered", || {
            let nodes = platform.http().get("/v1/nodes").to_string();
            nodes.contains(&format!("\"{}\"", node.name)).then_some(())
        });
        drop(known);
        node
    }

    /// Returns the file that records the MPS daemon's pipe folder.
    fn pipes(&self) -> PathBuf {
        self.platform.folder().join(format!("{}.pipes", self.name))
    }

    fn data(&self) -> PathBuf {
        self.platform.folder().join(&self.name)
    }

    fn start(&self, variable: Option<(&str, &str)>) -> KillOnDrop {
        let arguments = ["agent", "--mps", "--node", &self.name, "--pool", &self.name];
        let log = self.platform.folder().join(format!("{}.log", self.name));
        let log = fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(log)
            .expect("failed to open the log");
        let mut command = self.platform.command(&arguments);
        command
            .arg("--data")
            .arg(self.data())
            .env("PLATFORM_URL", self.platform.url())
            .env("PLATFORM_TOKEN", &self.token)
            .env("LD_LIBRARY_PATH", self.gpu.driver.folder())
            .env("PATH", path_with(self.gpu.programs.path()))
            // Disable system metrics: their unpredictable journal writes would change the numbering of crash points.
            .env("PLATFORM_SYSTEM_METRICS", "off")
            .envs(variable)
            .envs(
                self.registry
                    .map(|one| ("PLATFORM_REGISTRY", format!("{}/team", one.address))),
            )
            .envs(self.daemon.map(|own| ("DOCKER_HOST", own.address())))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log);
        KillOnDrop(command.spawn().expect("failed to spawn the process"))
    }

    /// Starts an agent with an extra environment variable and submits the scenario's runs.
    fn start_scenario(
        &self,
        what: &str,
        scenario: Scenario,
        variable: (&str, &str),
    ) -> (KillOnDrop, Vec<Run>) {
        if scenario != Scenario::Adopt {
            let agent = self.start(Some(variable));
            return (agent, self.submit(what, scenario));
        }
        let before = self.start(None);
        let mut runs = self.submit(what, scenario);
        for run in &runs {
            self.wait_for_markers(run, "before it is adopted");
        }
        drop(before);
        let agent = self.start(Some(variable));
        for run in &mut runs {
            run.exec_client = Some(self.spawn_exec(&run.id));
        }
        (agent, runs)
    }

    fn submit(&self, what: &str, scenario: Scenario) -> Vec<Run> {
        let kinds = match scenario {
            // The host's Docker daemon has no GPU support.
            Scenario::Share | Scenario::Install => &["process"][..],
            Scenario::Build => &["container"],
            Scenario::Pull => &["new", "known"],
            _ if self.registry.is_none() => &["process"],
            _ => &["process", "container"],
        };
        kinds
            .iter()
            .map(|kind| {
                let name = format!("{}-{kind}-{what}", self.name);
                match scenario {
                    Scenario::Exit => self.run(&name, kind),
                    Scenario::Timeout => self.run_past_time_limit(&name, kind),
                    Scenario::Prepare => self.run_prepared(&name, kind, None),
                    Scenario::Exec => {
                        let run = self.run_until_exec(&name, kind);
                        let exec_client = Some(self.spawn_exec(&run.id));
                        Run { exec_client, ..run }
                    }
                    Scenario::Adopt => self.run_until_exec(&name, kind),
                    Scenario::Share => self.run_fractional(&name),
                    Scenario::Pull => self.run_pulled(&name, *kind == "known"),
                    // A unique comment in the requirements forces a cache miss.
                    Scenario::Install | Scenario::Build => {
                        self.run_prepared(&name, kind, Some(&format!("# {name}\n")))
                    }
                }
            })
            .collect()
    }

    /// Returns the marker file and a shell redirection to it. Containers cannot write there and use their log.
    fn markers(&self, name: &str, kind: &str) -> (PathBuf, String) {
        let markers = self.platform.folder().join("marks").join(name);
        let redirect = match kind {
            "process" => format!(" >> {}", markers.display()),
            _ => String::new(),
        };
        (markers, redirect)
    }

    fn spec(&self, name: &str, kind: &str, script: &str) -> Value {
        let mut spec = json!({
            "name": name, "command": ["sh", "-c", script], "pool": self.name, "gpus": 0,
            "tags": {"team": "nlp"},
        });
        if kind == "container" {
            spec["image"] = IMAGE.into();
        }
        spec
    }

    fn run(&self, name: &str, kind: &str) -> Run {
        let (markers, redirect) = self.markers(name, kind);
        let script = format!("{TRACK}; echo begun{redirect}; sleep 0.2; echo done{redirect}");
        let mut spec = self.spec(name, kind, &script);
        spec["memory_mib"] = 256.into();
        Run::expecting_success(self.platform.submit(name, &spec), markers)
    }

    fn run_fractional(&self, name: &str) -> Run {
        let (markers, redirect) = self.markers(name, "process");
        let script = format!(
            "echo begun{redirect}; echo $CUDA_MPS_PIPE_DIRECTORY > {}; until {HAS_GPU_METRICS}; do sleep 0.1; done; echo done{redirect}",
            self.pipes().display()
        );
        let mut spec = self.spec(name, "process", &script);
        request_fractional_gpu(&mut spec);
        Run::expecting_success(self.platform.submit(name, &spec), markers)
    }

    /// Submits a container run on a fractional GPU. Requires a Docker daemon with GPU support.
    fn run_fractional_in_container(&self, name: &str) -> Run {
        let (markers, _) = self.markers(name, "container");
        let mut spec = self.spec(name, "container", "echo begun; sleep 0.2; echo done");
        request_fractional_gpu(&mut spec);
        Run::expecting_success(self.platform.submit(name, &spec), markers)
    }

    /// Submits a run whose image is in the registry and, if `is_cached`, also on the node.
    fn run_pulled(&self, name: &str, is_cached: bool) -> Run {
        let registry = &self
            .registry
            .expect("this scenario needs a registry")
            .address;
        let image = format!("{registry}/team/{name}:latest");
        let docker = |args: &[&str]| finish(self.docker().args(args)).expect(0).to_owned();
        docker(&["tag", IMAGE, &image]);
        docker(&["push", &image]);
        if !is_cached {
            docker(&["rmi", &image]);
        }
        let mut spec = self.spec(name, "container", "echo begun; sleep 0.2; echo done");
        spec["image"] = image.into();
        let (markers, _) = self.markers(name, "container");
        Run::expecting_success(self.platform.submit(name, &spec), markers)
    }

    fn run_until_exec(&self, name: &str, kind: &str) -> Run {
        let (markers, redirect) = self.markers(name, kind);
        let script = format!(
            "echo begun{redirect}; until [ -e visited ]; do sleep 0.05; done; echo done{redirect}"
        );
        let id = self.platform.submit(name, &self.spec(name, kind, &script));
        Run::expecting_success(id, markers)
    }

    fn spawn_exec(&self, run: &str) -> KillOnDrop {
        let exec = ["exec", run, "--", "touch", "visited"];
        let exec = self.platform.command(&exec);
        let mut exec_client = Command::new("sh");
        exec_client
            .args(["-c", r#"until "$@"; do sleep 0.1; done"#, "sh"])
            .arg(exec.get_program())
            .args(exec.get_args())
            .envs(
                exec.get_envs()
                    .filter_map(|(name, value)| Some((name, value?))),
            )
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        KillOnDrop(exec_client.spawn().expect("failed to spawn the process"))
    }

    fn run_past_time_limit(&self, name: &str, kind: &str) -> Run {
        let (markers, redirect) = self.markers(name, kind);
        let script = format!("trap '' USR1; echo begun{redirect}; while :; do sleep 0.1; done");
        let mut spec = self.spec(name, kind, &script);
        // Long enough for the run to start on a busy machine.
        spec["time_limit_ms"] = 3_000.into();
        spec["warning"] = json!({"before_ms": 2_400});
        Run {
            id: self.platform.submit(name, &spec),
            markers,
            state: "failed",
            expected_output: "begun\n",
            is_installed: false,
            exec_client: None,
        }
    }

    fn run_prepared(&self, name: &str, kind: &str, requirements: Option<&str>) -> Run {
        let (markers, redirect) = self.markers(name, kind);
        let script = format!("cat package/word{redirect}; sleep 0.2; echo done{redirect}");
        let required = requirements.map(|text| ("requirements.txt", text));
        // The unique name forces a package cache miss.
        let files = [("package/word", "begun\n"), ("package/name", name)];
        let files: Vec<_> = files.into_iter().chain(required).collect();
        let folder = self.platform.code(name, &files);
        let mut run = vec!["run", "--detach", "--json", "--tag", "team=nlp"];
        run.extend(["--name", name, "--pool", &self.name, "--secret", "HF_TOKEN"]);
        run.extend(["--gpus", "0"]);
        let image = if required.is_some() { PYTHON } else { IMAGE };
        if kind == "container" {
            run.extend(["--image", image]);
        }
        run.extend(["--", "sh", "-c", &script]);
        let submitted = self.platform.cli_in(&folder, &run).json();
        Run {
            id: submitted["run"]["id"]
                .as_str()
                .expect("missing id")
                .to_owned(),
            markers,
            state: "succeeded",
            expected_output: "begun\ndone\n",
            is_installed: required.is_some(),
            exec_client: None,
        }
    }

    /// Asserts that each run started once, ended as expected and was cleaned up.
    fn check(&self, at: &str, runs: &[Run]) {
        for run in runs {
            let id = &run.id;
            let ended = self.platform.wait_for_end(id);
            assert_eq!(ended["state"], run.state, "{at}: {ended:#}");
            assert_eq!(
                ended["attempts"].as_array().map(Vec::len),
                Some(1),
                "{at}: {ended:#}"
            );
            let output = self.wait_for_markers(run, at);
            let own = match output.find("begun") {
                Some(begins) if run.is_installed => &output[begins..],
                _ => output.as_str(),
            };
            // Ignore the "Terminated" line that the shell of a stopped run may print.
            let own = own.strip_suffix("Terminated\n").unwrap_or(own);
            assert_eq!(own, run.expected_output, "{at}: {id}: {output}");
        }
        eventually(&format!("{at}: the runs are cleaned up"), || {
            (self.is_cleaned_up() && !self.has_processes()).then_some(())
        });
    }

    /// Waits for a run's first progress marker and returns all its markers. If a container exited while the agent was
    /// down, its log is available only after the agent has reconnected.
    fn wait_for_markers(&self, run: &Run, at: &str) -> String {
        eventually(&format!("{at}: {} has written its markers", run.id), || {
            let output = match fs::read_to_string(&run.markers) {
                Ok(markers) => markers,
                Err(_) => self.platform.cli(&["logs", &run.id]).stdout,
            };
            output.contains("begun").then_some(output)
        })
    }

    fn is_cleaned_up(&self) -> bool {
        let attempts = fs::read_dir(self.data().join("attempts"));
        attempts.is_ok_and(|attempts| attempts.count() == 0) && self.containers().is_empty()
    }

    /// Whether any process has a `PLATFORM_SPOOL` in this node's data folder.
    fn has_processes(&self) -> bool {
        let spool = format!("PLATFORM_SPOOL={}", self.data().display());
        let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
        let mut environments =
            processes.filter_map(|entry| fs::read(entry.path().join("environ")).ok());
        environments.any(|variables| {
            let mut variables = variables.split(|byte| *byte == 0);
            variables.any(|variable| variable.starts_with(spool.as_bytes()))
        })
    }

    fn docker(&self) -> Command {
        let mut docker = Command::new("docker");
        docker.envs(self.daemon.map(|own| ("DOCKER_HOST", own.address())));
        docker
    }

    /// Returns the ids of this node's containers, one per line.
    fn containers(&self) -> String {
        if self.registry.is_none() && self.daemon.is_none() {
            return String::new();
        }
        let label = format!("label=platform.node={}", self.name);
        let listed = finish(
            self.docker()
                .args(["ps", "--all", "--quiet", "--filter", &label]),
        );
        listed.expect(0).to_owned()
    }
}

/// Extracts from the agent's source code the names of the operations at which a crash can be injected.
fn operations() -> BTreeSet<String> {
    let agent = concat!(env!("CARGO_MANIFEST_DIR"), "/../../agent");
    let mut folders = vec![PathBuf::from(agent)];
    let mut operations = BTreeSet::new();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder)
            .expect("failed to list the agent's sources")
            .flatten()
        {
            if entry.path().is_dir() {
                folders.push(entry.path());
                continue;
            }
            if entry.path().extension().is_none_or(|ending| ending != "rs") {
                continue;
            }
            let code = fs::read_to_string(entry.path()).expect("failed to read the source file");
            let calls = code.split("around(").skip(1);
            let arguments = calls.filter_map(|call| Some(call.split_once(')')?.0));
            // Skip crash points whose name is built at run time from a file name or message type.
            let named =
                arguments.filter_map(|arguments| arguments.strip_suffix('"')?.rsplit('"').next());
            operations.extend(named.map(str::to_owned));
        }
    }
    operations
}

fn request_fractional_gpu(spec: &mut Value) {
    spec.as_object_mut()
        .expect("spec should be an object")
        .remove("gpus");
    spec["gpu_share_milli"] = 250.into();
    spec["gpu_memory_mib"] = 1_000.into();
}

/// By default, one in this many crash points is tested. `CRASH_SEED=all` tests every point, which takes ten minutes.
const SAMPLE_ONE_IN: u64 = 5;

fn sample() -> (u64, u64) {
    let seed = std::env::var("CRASH_SEED").unwrap_or_default();
    match seed.as_str() {
        "all" => (0, 1),
        seed => (seed.parse().unwrap_or(0), SAMPLE_ONE_IN),
    }
}

/// Hashes a crash point with the seed, so that each seed selects a different sample.
fn sample_hash(point: &str, seed: u64) -> u64 {
    let mut hasher = DefaultHasher::new();
    (point, seed).hash(&mut hasher);
    hasher.finish()
}

#[test]
fn runs_complete_exactly_once_at_every_agent_crash_point() {
    let has_docker = preconditions::has_docker() && require_docker();
    if !has_docker {
        skip_part("the container crash points", "no Docker daemon");
    } else if !preconditions::is_root() {
        skip_part("the crash point coverage check", "needs root");
    }
    let registry = has_docker.then(|| Registry::start(None));
    let registry = registry.as_ref();
    let platform = Platform::start_with(Options {
        devices: vec!["none".to_owned()],
        ..Options::default()
    });
    fs::create_dir(platform.folder().join("marks")).expect("failed to create a folder");
    set_secret_from_stdin(&platform, "HF_TOKEN");
    let gpu = FakeGpu::new();
    let first = Node::new(&platform, &gpu, 0, registry, None);
    // Each crash point, with the first scenario that reaches it.
    let mut points = Vec::<(String, Scenario)>::new();
    let scenarios = [
        Scenario::Exit,
        Scenario::Timeout,
        Scenario::Prepare,
        Scenario::Install,
        Scenario::Build,
        Scenario::Exec,
        Scenario::Share,
        Scenario::Pull,
        Scenario::Adopt,
    ];
    let is_possible = |scenario: &Scenario| {
        !matches!(scenario, Scenario::Build | Scenario::Pull) || registry.is_some()
    };
    for scenario in scenarios.into_iter().filter(is_possible) {
        let list = platform.folder().join(format!("{scenario:?}"));
        let variable = ("PLATFORM_CRASH_LIST", &*list.display().to_string());
        let (agent, runs) =
            first.start_scenario(&format!("{scenario:?}").to_lowercase(), scenario, variable);
        first.check("nowhere", &runs);
        drop(agent);
        let list = fs::read_to_string(&list)
            .expect("no crash point list: build the agent with debug assertions");
        let operation = |point: &str| {
            point
                .split_once('#')
                .map(|(operation, _)| operation.to_owned())
        };
        let known: BTreeSet<_> = points.iter().map(|(point, _)| operation(point)).collect();
        // Skip crash points that may not recur: logs are sent only on request, and short runs report no activity.
        let is_nondeterministic =
            |point: &str| point.contains(" send log#") || point.contains(" send activity#");
        let new = list.lines().filter(|point| {
            let counts = scenario == Scenario::Exit || point.ends_with("#1");
            // Test known crash points again when the agent takes over a run from its previous process.
            let is_new = scenario == Scenario::Adopt || !known.contains(&operation(point));
            counts && is_new && !is_nondeterministic(point)
        });
        points.extend(new.map(|point| (point.to_owned(), scenario)));
    }
    // Require full coverage of crash points only as root, because the cgroup ones are unreachable otherwise.
    if registry.is_some() && preconditions::is_root() {
        let reached = |operation: &String| {
            let ending = format!(" {operation}#1");
            points.iter().any(|(point, _)| point.ends_with(&ending))
        };
        let unreached = operations()
            .into_iter()
            .filter(|operation| !reached(operation));
        assert_eq!(unreached.collect::<Vec<_>>(), COVERED_ELSEWHERE);
    }

    let (seed, one_in) = sample();
    points.retain(|(point, _)| sample_hash(point, seed).is_multiple_of(one_in));
    let waiting = points.iter().enumerate().map(|one| (one, 1));
    let waiting = Mutex::new(waiting.collect::<Vec<_>>());
    let missed = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for number in 1..=NODES {
            let (platform, gpu, waiting, missed) = (&platform, &gpu, &waiting, &missed);
            scope.spawn(move || {
                let node = Node::new(platform, gpu, number, registry, None);
                loop {
                    let next = waiting.lock().expect("mutex poisoned").pop();
                    let Some((one, tries)) = next else {
                        return;
                    };
                    let (at, (point, scenario)) = one;
                    let variable = ("PLATFORM_CRASH_AT", point.as_str());
                    let (mut dying, runs) =
                        node.start_scenario(&format!("{at}-{tries}"), *scenario, variable);
                    let mut over_since = None::<Instant>;
                    let ended = eventually("the agent crashes or finishes its work", || {
                        let ended = dying.0.try_wait().ok()?;
                        let has_ended = |run: &Run| platform.run(&run.id)["state"] == run.state;
                        let is_over = ended.is_none()
                            && runs.iter().all(has_ended)
                            && node.is_cleaned_up()
                            && over_since.get_or_insert_with(Instant::now).elapsed() > SETTLE_TIME;
                        (ended.is_some() || is_over).then_some(ended)
                    });
                    match ended {
                        Some(status) => assert_eq!(status.signal(), Some(9), "{point}"),
                        // Retry a crash point that was not reached: how often an operation occurs can vary.
                        None if tries < MAX_TRIES => {
                            let again = (one, tries + 1);
                            waiting.lock().expect("mutex poisoned").push(again);
                        }
                        None => missed.lock().expect("mutex poisoned").push(point.clone()),
                    }
                    drop(dying);
                    let next = node.start(None);
                    node.check(point, &runs);
                    drop(next);
                }
            });
        }
    });
    let missed = missed.into_inner().expect("mutex poisoned");
    println!(
        "{} crash points, {} not reached in {MAX_TRIES} tries: {missed:?}",
        points.len(),
        missed.len()
    );
    assert!(missed.len() <= 1 + points.len() / 50, "{missed:?}");
    // The first occurrence of each operation must always be reached.
    let is_first = |point: &String| point.ends_with("#1");
    assert!(!missed.iter().any(is_first), "{missed:?}");
}

#[test]
fn agent_crash_during_log_streaming_loses_no_output() {
    let gpu = FakeGpu::new();
    let platform = Platform::start_with(Options {
        devices: vec!["none".to_owned()],
        ..Options::default()
    });
    fs::create_dir(platform.folder().join("marks")).expect("failed to create a folder");
    let node = Node::new(&platform, &gpu, 0, None, None);
    for when in ["before", "after"] {
        let point = format!("{when} send log#1");
        let mut dying = node.start(Some(("PLATFORM_CRASH_AT", &point)));
        let run = node.run_until_exec(when, "log");
        let mut follow = platform.command(&["logs", "--follow", &run.id]);
        let reader = follow.stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
        let reader = reader.expect("failed to spawn the process");
        eventually(&format!("the agent dies {point}"), || {
            dying.0.try_wait().ok()?
        });
        let next = node.start(None);
        let exec_client = node.spawn_exec(&run.id);
        let read = reader
            .wait_with_output()
            .expect("failed to wait for the process");
        assert_eq!(
            String::from_utf8_lossy(&read.stdout),
            run.expected_output,
            "{point}"
        );
        node.check(&point, &[run]);
        drop((next, exec_client));
    }
}

#[test]
fn fractional_gpu_container_runs_once_despite_agent_crash() {
    let gpu = FakeGpu::new();
    make_toolkit(gpu.programs.path());
    let Some(daemon) = DockerDaemon::start_with(gpu.programs.path()) else {
        return;
    };
    let platform = Platform::start_with(Options {
        devices: vec!["none".to_owned()],
        ..Options::default()
    });
    fs::create_dir(platform.folder().join("marks")).expect("failed to create a folder");
    let node = Node::new(&platform, &gpu, 0, None, Some(&daemon));
    for when in ["before", "after"] {
        let point = format!("{when} call Docker to check for a file#1");
        let mut dying = node.start(Some(("PLATFORM_CRASH_AT", &point)));
        let runs = [node.run_fractional_in_container(when)];
        eventually(&format!("the agent dies {point}"), || {
            dying.0.try_wait().ok()?
        });
        let next = node.start(None);
        node.check(&point, &runs);
        drop(next);
    }
}
