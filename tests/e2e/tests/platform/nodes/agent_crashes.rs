//! The agent killed at every place where something of it can be seen from outside: before and after each thing that it
//! writes, sends, or asks of the container engine. The next agent makes up for it every time.

use super::devices::{MPS_CONTROL, board, driver, make_program};
use super::docker::{IMAGE as PYTHON, Registry};
use super::gpu_containers::make_toolkit;
use crate::access::secrets::set_by_pipe;
use fake_nvml::Driver;
use platform_e2e::docker_daemon::path_with;
use platform_e2e::platform::finish;
use platform_e2e::wait::eventually;
use platform_e2e::{Engine, Options, Platform, preconditions, require_docker, skip_part};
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
/// Nodes that are tried at once: each waits most of the time.
const NODES: usize = 8;
/// What an agent does last is seen before it has done it.
const LAST_DEED: Duration = Duration::from_secs(2);

/// Until the agent has added how busy its GPU is to what it tracks itself.
const IS_CHARTED: &str = "grep -q system/gpu $PLATFORM_SPOOL/$PLATFORM_RUN_ID/w-*/0*.ndjson";

/// Deeds in the midst of which other tests kill the agent: gangs' networks, the cluster's certificates, old images, parts
/// of GPUs, containers that have to be killed, checkpoints.
const ELSEWHERE: [&str; 8] = [
    "a certificate",
    "a restored file",
    "a snapshot file",
    "create a network",
    "membership",
    "remove a network",
    "remove an image",
    "signal",
];

/// How often an agent is sent to a place before that counts as missed.
const TIMES: u32 = 4;

/// As the SDK does it.
const TRACK: &str = r#"writer=$PLATFORM_SPOOL/$PLATFORM_RUN_ID/w-0000000000000001; mkdir -p $writer
echo '{"s":1,"k":"tags","tags":{"a":"b"}}' > $writer/00000001.ndjson"#;

/// What a node's agents have to see through, with a container and without.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Work {
    /// A run that ends by itself.
    Runs,
    /// One that is warned, and then has to be ended.
    Stops,
    /// One that is laid out first, with its package and a secret.
    Preparations,
    /// One that requires packages, for which an environment is made.
    Installs,
    /// The same in a container, for which an image is built.
    Builds,
    /// One that waits for somebody to go into it.
    Visits,
    /// One with a part of a GPU, to which MPS holds it, and whose readings are added to its journal.
    Shares,
    /// One whose image the node has to pull, and one whose image it has, and asks its registry about.
    Pulls,
    /// One that an agent before it has begun.
    Adopts,
}

/// A run and what becomes of it, whoever dies meanwhile.
struct Run {
    id: String,
    /// The file in which it leaves its marks; in a container its log has them.
    marks: PathBuf,
    state: &'static str,
    says: &'static str,
    /// An installer may have said something before.
    is_installed: bool,
    /// Goes into it, again and again until that has worked.
    visitor: Option<Killed>,
}

impl Run {
    fn to_its_end(id: String, marks: PathBuf) -> Self {
        Self {
            id,
            marks,
            state: "succeeded",
            says: "begun\ndone\n",
            is_installed: false,
            visitor: None,
        }
    }
}

/// What every node has of NVIDIA's.
struct Gpu {
    driver: Driver,
    programs: TempDir,
}

impl Gpu {
    fn new() -> Self {
        let programs = tempfile::tempdir().expect("a folder");
        make_program(programs.path(), "nvidia-cuda-mps-control", MPS_CONTROL);
        // One that could hold control groups itself would.
        let driver = driver(&["nvmlDeviceSetMemoryLimits_v1"], &[board(1)]);
        Self { driver, programs }
    }
}

/// A node whose agent can be started again and again.
struct Node<'a> {
    platform: &'a Platform,
    gpu: &'a Gpu,
    name: String,
    token: String,
    registry: Option<&'a Registry>,
    /// Of its own; absent: this machine's.
    engine: Option<&'a Engine>,
}

struct Killed(Child);

impl Drop for Killed {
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
        // A daemon of MPS stays with its node.
        if let Ok(pipes) = fs::read_to_string(self.pipes()) {
            let of_all = Path::new(pipes.trim()).parent();
            let _ = of_all.map(fs::remove_dir_all);
        }
    }
}

impl<'a> Node<'a> {
    fn new(
        platform: &'a Platform,
        gpu: &'a Gpu,
        number: usize,
        registry: Option<&'a Registry>,
        engine: Option<&'a Engine>,
    ) -> Self {
        // Containers are told apart by it, and another test run may have left some.
        let name = format!("rig-{}-{number}", std::process::id());
        let create = [
            "tokens", "create", "--user", &name, "--role", "agent", "--json",
        ];
        let created = platform.cli(&create).json();
        let node = Self {
            platform,
            gpu,
            token: created["secret"].as_str().expect("a secret").to_owned(),
            name,
            registry,
            engine,
        };
        // Nobody can ask for a pool that no node has ever been in.
        let known = node.start(None);
        eventually("the node is known", || {
            let nodes = platform.http().get("/v1/nodes").to_string();
            nodes.contains(&format!("\"{}\"", node.name)).then_some(())
        });
        drop(known);
        node
    }

    /// A file that says where the daemon of MPS listens.
    fn pipes(&self) -> PathBuf {
        self.platform.folder().join(format!("{}.pipes", self.name))
    }

    fn data(&self) -> PathBuf {
        self.platform.folder().join(&self.name)
    }

    fn start(&self, variable: Option<(&str, &str)>) -> Killed {
        let arguments = ["agent", "--mps", "--node", &self.name, "--pool", &self.name];
        let log = self.platform.folder().join(format!("{}.log", self.name));
        let log = fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(log)
            .expect("a log");
        let mut command = self.platform.command(&arguments);
        command
            .arg("--data")
            .arg(self.data())
            .env("PLATFORM_URL", self.platform.url())
            .env("PLATFORM_TOKEN", &self.token)
            .env("LD_LIBRARY_PATH", self.gpu.driver.folder())
            .env("PATH", path_with(self.gpu.programs.path()))
            // Sampling appends to the journal at times that the crash points cannot count on.
            .env("PLATFORM_SYSTEM_METRICS", "off")
            .envs(variable)
            .envs(
                self.registry
                    .map(|one| ("PLATFORM_REGISTRY", format!("{}/team", one.address))),
            )
            .envs(self.engine.map(|own| ("DOCKER_HOST", own.address())))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log);
        Killed(command.spawn().expect("started"))
    }

    /// Starts an agent with this variable, and has it do the work.
    fn begin(&self, what: &str, work: Work, variable: (&str, &str)) -> (Killed, Vec<Run>) {
        if work != Work::Adopts {
            let agent = self.start(Some(variable));
            return (agent, self.submit(what, work));
        }
        let before = self.start(None);
        let mut runs = self.submit(what, work);
        for run in &runs {
            self.marks_of(run, "before it is adopted");
        }
        drop(before);
        let agent = self.start(Some(variable));
        for run in &mut runs {
            run.visitor = Some(self.visit(&run.id));
        }
        (agent, runs)
    }

    /// Submits what the node is to run.
    fn submit(&self, what: &str, work: Work) -> Vec<Run> {
        let kinds = match work {
            // This machine's engine has no GPUs to give.
            Work::Shares | Work::Installs => &["process"][..],
            Work::Builds => &["container"],
            Work::Pulls => &["new", "known"],
            _ if self.registry.is_none() => &["process"],
            _ => &["process", "container"],
        };
        kinds
            .iter()
            .map(|kind| {
                let name = format!("{}-{kind}-{what}", self.name);
                match work {
                    Work::Runs => self.run(&name, kind),
                    Work::Stops => self.run_past_its_time(&name, kind),
                    Work::Preparations => self.run_prepared(&name, kind, None),
                    Work::Visits => {
                        let run = self.run_until_visited(&name, kind);
                        let visitor = Some(self.visit(&run.id));
                        Run { visitor, ..run }
                    }
                    Work::Adopts => self.run_until_visited(&name, kind),
                    Work::Shares => self.run_on_part(&name),
                    Work::Pulls => self.run_pulled(&name, *kind == "known"),
                    // A comment that nobody has written before: what is made for it is its own.
                    Work::Installs | Work::Builds => {
                        self.run_prepared(&name, kind, Some(&format!("# {name}\n")))
                    }
                }
            })
            .collect()
    }

    /// Its own folder is all that a container can write to: its log has the marks.
    fn marks(&self, name: &str, kind: &str) -> (PathBuf, String) {
        let marks = self.platform.folder().join("marks").join(name);
        let into = match kind {
            "process" => format!(" >> {}", marks.display()),
            _ => String::new(),
        };
        (marks, into)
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
        let (marks, into) = self.marks(name, kind);
        let script = format!("{TRACK}; echo begun{into}; sleep 0.2; echo done{into}");
        let mut spec = self.spec(name, kind, &script);
        spec["memory_mib"] = 256.into();
        Run::to_its_end(self.platform.submit(name, &spec), marks)
    }

    fn run_on_part(&self, name: &str) -> Run {
        let (marks, into) = self.marks(name, "process");
        let script = format!(
            "echo begun{into}; echo $CUDA_MPS_PIPE_DIRECTORY > {}; until {IS_CHARTED}; do sleep 0.1; done; echo done{into}",
            self.pipes().display()
        );
        let mut spec = self.spec(name, "process", &script);
        on_part(&mut spec);
        Run::to_its_end(self.platform.submit(name, &spec), marks)
    }

    /// Only an engine that has GPUs to give takes it.
    fn run_on_part_in_container(&self, name: &str) -> Run {
        let (marks, _) = self.marks(name, "container");
        let mut spec = self.spec(name, "container", "echo begun; sleep 0.2; echo done");
        on_part(&mut spec);
        Run::to_its_end(self.platform.submit(name, &spec), marks)
    }

    /// Of an image that has been pushed to the registry, and may still be here.
    fn run_pulled(&self, name: &str, is_here: bool) -> Run {
        let registry = &self.registry.expect("a registry").address;
        let image = format!("{registry}/team/{name}:latest");
        let docker = |ask: &[&str]| finish(self.docker().args(ask)).expect(0).to_owned();
        docker(&["tag", IMAGE, &image]);
        docker(&["push", &image]);
        if !is_here {
            docker(&["rmi", &image]);
        }
        let mut spec = self.spec(name, "container", "echo begun; sleep 0.2; echo done");
        spec["image"] = image.into();
        let (marks, _) = self.marks(name, "container");
        Run::to_its_end(self.platform.submit(name, &spec), marks)
    }

    fn run_until_visited(&self, name: &str, kind: &str) -> Run {
        let (marks, into) = self.marks(name, kind);
        let script =
            format!("echo begun{into}; until [ -e visited ]; do sleep 0.05; done; echo done{into}");
        let id = self.platform.submit(name, &self.spec(name, kind, &script));
        Run::to_its_end(id, marks)
    }

    fn visit(&self, run: &str) -> Killed {
        let ask = ["exec", run, "--", "touch", "visited"];
        let ask = self.platform.command(&ask);
        let mut visitor = Command::new("sh");
        visitor
            .args(["-c", r#"until "$@"; do sleep 0.1; done"#, "sh"])
            .arg(ask.get_program())
            .args(ask.get_args())
            .envs(
                ask.get_envs()
                    .filter_map(|(name, value)| Some((name, value?))),
            )
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        Killed(visitor.spawn().expect("a visitor"))
    }

    fn run_past_its_time(&self, name: &str, kind: &str) -> Run {
        let (marks, into) = self.marks(name, kind);
        let script = format!("trap '' USR1; echo begun{into}; while :; do sleep 0.1; done");
        let mut spec = self.spec(name, kind, &script);
        // Long enough for a busy machine to begin it.
        spec["time_limit_ms"] = 3_000.into();
        spec["warning"] = json!({"before_ms": 2_400});
        Run {
            id: self.platform.submit(name, &spec),
            marks,
            state: "failed",
            says: "begun\n",
            is_installed: false,
            visitor: None,
        }
    }

    fn run_prepared(&self, name: &str, kind: &str, requirements: Option<&str>) -> Run {
        let (marks, into) = self.marks(name, kind);
        let script = format!("cat package/word{into}; sleep 0.2; echo done{into}");
        let required = requirements.map(|text| ("requirements.txt", text));
        // The name makes it a package that no node has yet.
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
            id: submitted["run"]["id"].as_str().expect("an id").to_owned(),
            marks,
            state: "succeeded",
            says: "begun\ndone\n",
            is_installed: required.is_some(),
            visitor: None,
        }
    }

    /// Every run has ended as it had to, was begun once, and nothing of it is left on the node.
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
            let left = self.marks_of(run, at);
            let own = match left.find("begun") {
                Some(begins) if run.is_installed => &left[begins..],
                _ => left.as_str(),
            };
            // The shell of a run that is stopped names what was stopped with it.
            let own = own.strip_suffix("Terminated\n").unwrap_or(own);
            assert_eq!(own, run.says, "{at}: {id}: {left}");
        }
        eventually(&format!("{at}: nothing is left of the runs"), || {
            (self.has_nothing_left() && !self.has_processes()).then_some(())
        });
    }

    /// What a run has left, once it has begun to. The log of a container that ended as the agent died is there when the
    /// next agent has joined.
    fn marks_of(&self, run: &Run, at: &str) -> String {
        eventually(&format!("{at}: {} has left its marks", run.id), || {
            let left = match fs::read_to_string(&run.marks) {
                Ok(marks) => marks,
                Err(_) => self.platform.cli(&["logs", &run.id]).stdout,
            };
            left.contains("begun").then_some(left)
        })
    }

    fn has_nothing_left(&self) -> bool {
        let attempts = fs::read_dir(self.data().join("attempts"));
        attempts.is_ok_and(|attempts| attempts.count() == 0) && self.containers().is_empty()
    }

    /// Whether something lives that was told to track in this node's folder.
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
        docker.envs(self.engine.map(|own| ("DOCKER_HOST", own.address())));
        docker
    }

    /// Names of containers that this node's agents have made.
    fn containers(&self) -> String {
        if self.registry.is_none() && self.engine.is_none() {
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

/// What the agent's code names where it may die, in the order of the alphabet.
fn deeds() -> BTreeSet<String> {
    let agent = concat!(env!("CARGO_MANIFEST_DIR"), "/../../agent");
    let mut folders = vec![PathBuf::from(agent)];
    let mut deeds = BTreeSet::new();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).expect("the agent's code").flatten() {
            if entry.path().is_dir() {
                folders.push(entry.path());
                continue;
            }
            if entry.path().extension().is_none_or(|ending| ending != "rs") {
                continue;
            }
            let code = fs::read_to_string(entry.path()).expect("code");
            let calls = code.split("around(").skip(1);
            let told = calls.filter_map(|call| Some(call.split_once(')')?.0));
            // Others are named by what they write or send.
            let named = told.filter_map(|told| told.strip_suffix('"')?.rsplit('"').next());
            deeds.extend(named.map(str::to_owned));
        }
    }
    deeds
}

/// Asks for a part of a GPU.
fn on_part(spec: &mut Value) {
    spec.as_object_mut().expect("a spec").remove("gpus");
    spec["gpu_share_milli"] = 250.into();
    spec["gpu_memory_mib"] = 1_000.into();
}

/// One in how many places is tried. All of them take ten minutes: `CRASH_SEED=all`.
const ONE_IN: u64 = 5;

fn sample() -> (u64, u64) {
    let seed = std::env::var("CRASH_SEED").unwrap_or_default();
    match seed.as_str() {
        "all" => (0, 1),
        seed => (seed.parse().unwrap_or(0), ONE_IN),
    }
}

/// A number that depends on the place and the seed alone, so that each seed chooses other places.
fn of(place: &str, seed: u64) -> u64 {
    let mut hasher = DefaultHasher::new();
    (place, seed).hash(&mut hasher);
    hasher.finish()
}

#[test]
fn an_agent_that_dies_anywhere_leaves_every_run_to_end_exactly_once() {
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
    fs::create_dir(platform.folder().join("marks")).expect("a folder");
    set_by_pipe(&platform, "HF_TOKEN");
    let gpu = Gpu::new();
    let first = Node::new(&platform, &gpu, 0, registry, None);
    // Each with the work in which an agent first comes to it.
    let mut places = Vec::<(String, Work)>::new();
    let works = [
        Work::Runs,
        Work::Stops,
        Work::Preparations,
        Work::Installs,
        Work::Builds,
        Work::Visits,
        Work::Shares,
        Work::Pulls,
        Work::Adopts,
    ];
    let is_possible =
        |work: &Work| !matches!(work, Work::Builds | Work::Pulls) || registry.is_some();
    for work in works.into_iter().filter(is_possible) {
        let list = platform.folder().join(format!("{work:?}"));
        let variable = ("PLATFORM_CRASH_LIST", &*list.display().to_string());
        let (agent, runs) = first.begin(&format!("{work:?}").to_lowercase(), work, variable);
        first.check("nowhere", &runs);
        drop(agent);
        let list = fs::read_to_string(&list).expect("an agent with assertions built in");
        let deed = |place: &str| place.split_once('#').map(|(deed, _)| deed.to_owned());
        let known: BTreeSet<_> = places.iter().map(|(place, _)| deed(place)).collect();
        // The log is sent to whoever reads it, which is no part of a run. A short run reports no activity.
        let is_by_chance =
            |place: &str| place.contains(" send log#") || place.contains(" send activity#");
        let new = list.lines().filter(|place| {
            let counts = work == Work::Runs || place.ends_with("#1");
            // Who dies as it takes over is another matter, wherever that is.
            let is_new = work == Work::Adopts || !known.contains(&deed(place));
            counts && is_new && !is_by_chance(place)
        });
        places.extend(new.map(|place| (place.to_owned(), work)));
    }
    // Who may not make control groups comes to fewer.
    if registry.is_some() && preconditions::is_root() {
        let reached = |deed: &String| {
            let ending = format!(" {deed}#1");
            places.iter().any(|(place, _)| place.ends_with(&ending))
        };
        let unreached = deeds().into_iter().filter(|deed| !reached(deed));
        assert_eq!(unreached.collect::<Vec<_>>(), ELSEWHERE);
    }

    let (seed, one_in) = sample();
    places.retain(|(place, _)| of(place, seed).is_multiple_of(one_in));
    let waiting = places.iter().enumerate().map(|one| (one, 1));
    let waiting = Mutex::new(waiting.collect::<Vec<_>>());
    let missed = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for number in 1..=NODES {
            let (platform, gpu, waiting, missed) = (&platform, &gpu, &waiting, &missed);
            scope.spawn(move || {
                let node = Node::new(platform, gpu, number, registry, None);
                loop {
                    let next = waiting.lock().expect("no node has failed").pop();
                    let Some((one, time)) = next else {
                        return;
                    };
                    let (at, (place, work)) = one;
                    let variable = ("PLATFORM_CRASH_AT", place.as_str());
                    let (mut dying, runs) = node.begin(&format!("{at}-{time}"), *work, variable);
                    let mut over_since = None::<Instant>;
                    let ended = eventually("the agent dies, or has nothing left to do", || {
                        let ended = dying.0.try_wait().ok()?;
                        let has_ended = |run: &Run| platform.run(&run.id)["state"] == run.state;
                        let is_over = ended.is_none()
                            && runs.iter().all(has_ended)
                            && node.has_nothing_left()
                            && over_since.get_or_insert_with(Instant::now).elapsed() > LAST_DEED;
                        (ended.is_some() || is_over).then_some(ended)
                    });
                    match ended {
                        Some(status) => assert_eq!(status.signal(), Some(9), "{place}"),
                        // How often it does something may be another number each time.
                        None if time < TIMES => {
                            let again = (one, time + 1);
                            waiting.lock().expect("no node has failed").push(again);
                        }
                        None => missed
                            .lock()
                            .expect("no node has failed")
                            .push(place.clone()),
                    }
                    drop(dying);
                    let next = node.start(None);
                    node.check(place, &runs);
                    drop(next);
                }
            });
        }
    });
    let missed = missed.into_inner().expect("no node has failed");
    println!(
        "{} places, {} not come to again in {TIMES} times: {missed:?}",
        places.len(),
        missed.len()
    );
    assert!(missed.len() <= 1 + places.len() / 50, "{missed:?}");
    // That it does something at all is no matter of chance.
    let is_first = |place: &String| place.ends_with("#1");
    assert!(!missed.iter().any(is_first), "{missed:?}");
}

#[test]
fn an_agent_that_dies_as_somebody_reads_a_log_costs_neither_the_run_nor_a_word() {
    let gpu = Gpu::new();
    let platform = Platform::start_with(Options {
        devices: vec!["none".to_owned()],
        ..Options::default()
    });
    fs::create_dir(platform.folder().join("marks")).expect("a folder");
    let node = Node::new(&platform, &gpu, 0, None, None);
    for when in ["before", "after"] {
        let place = format!("{when} send log#1");
        let mut dying = node.start(Some(("PLATFORM_CRASH_AT", &place)));
        let run = node.run_until_visited(when, "log");
        let mut follow = platform.command(&["logs", "--follow", &run.id]);
        let reader = follow.stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
        let reader = reader.expect("a reader");
        eventually(&format!("the agent dies {place}"), || {
            dying.0.try_wait().ok()?
        });
        let next = node.start(None);
        let visitor = node.visit(&run.id);
        let read = reader.wait_with_output().expect("it ends with the run");
        assert_eq!(String::from_utf8_lossy(&read.stdout), run.says, "{place}");
        node.check(&place, &[run]);
        drop((next, visitor));
    }
}

#[test]
fn an_agent_that_dies_as_a_container_gets_its_part_of_a_gpu_leaves_it_to_end_exactly_once() {
    let gpu = Gpu::new();
    make_toolkit(gpu.programs.path());
    let Some(engine) = Engine::start_with(gpu.programs.path()) else {
        return;
    };
    let platform = Platform::start_with(Options {
        devices: vec!["none".to_owned()],
        ..Options::default()
    });
    fs::create_dir(platform.folder().join("marks")).expect("a folder");
    let node = Node::new(&platform, &gpu, 0, None, Some(&engine));
    for when in ["before", "after"] {
        let place = format!("{when} ask the engine to look into#1");
        let mut dying = node.start(Some(("PLATFORM_CRASH_AT", &place)));
        let runs = [node.run_on_part_in_container(when)];
        eventually(&format!("the agent dies {place}"), || {
            dying.0.try_wait().ok()?
        });
        let next = node.start(None);
        node.check(&place, &runs);
        drop(next);
    }
}
