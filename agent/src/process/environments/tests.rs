//! The cache of environments, with the node's real Python and installer.

use super::*;
use crate::process::orphans;
use crate::sandbox::{Access, FileRules, Means};
use agent_core::{Assignment, Intent, Key, Workload};
use std::collections::BTreeMap;

struct Place {
    folder: tempfile::TempDir,
    environments: Environments,
}

impl Place {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let environments = opened(folder.path());
        Self {
            folder,
            environments,
        }
    }

    /// An attempt with requirements of its own.
    fn attempt(&self, run: u64, requirements: &str) -> Attempt {
        let folder = self.folder.path().join(format!("attempts/run-{run}-1-0"));
        fs::create_dir_all(folder.join("work")).unwrap();
        fs::write(folder.join("work/requirements.txt"), requirements).unwrap();
        let key = Key {
            run,
            attempt: 1,
            member: 0,
        };
        let workload = Workload {
            requirements_path: "requirements.txt".to_owned(),
            ..Workload::default()
        };
        let assignment = Assignment {
            key,
            epoch: 1,
            intent: Intent::Run,
            stop_reason: String::new(),
            grace_ms: 0,
            stop_warning_ms: 0,
            workload,
            devices: Vec::new(),
            member_count: 1,
            member_nodes: Vec::new(),
            master_address: None,
            gang_addresses: Vec::new(),
            fence: false,
            cpu_milli: 0,
            memory_mib: 0,
            notice: String::new(),
            taken_us: None,
        };
        Attempt { assignment, folder }
    }

    async fn own(&self, attempt: &Attempt) -> Environment {
        let (events, _heard) = tokio::sync::mpsc::unbounded_channel();
        let progress = Progress::new(attempt.key(), events);
        let own = self.environments.ensure(attempt, None, &progress).await;
        own.unwrap().unwrap()
    }

    /// The environment that it shares.
    async fn ensure(&self, attempt: &Attempt) -> PathBuf {
        self.own(attempt).await;
        PathBuf::from(fs::read_to_string(attempt.folder.join(HELD)).unwrap())
    }
}

fn opened(folder: &Path) -> Environments {
    Environments::open(folder.join("environments"), "python3".into(), 1).unwrap()
}

fn age(environment: &Path) {
    let days = SystemTime::now() - Duration::from_secs(3 * 24 * 3600);
    let marker = OpenOptions::new()
        .write(true)
        .open(environment.join(MARKER))
        .unwrap();
    marker.set_modified(days).unwrap();
}

/// Whether a script ends well in an environment.
fn ends_well(own: &Environment, folder: &Path, script: &str) -> bool {
    let path = std::env::var("PATH").unwrap();
    let mut variables = BTreeMap::from([("PATH".to_owned(), path)]);
    own.activate(&mut variables);
    let mut shell = std::process::Command::new("sh");
    shell.args(["-ec", script]).envs(variables);
    shell.current_dir(folder).status().unwrap().success()
}

#[tokio::test]
async fn what_a_run_installs_is_there_for_it_alone() {
    const WHEEL: &str = "python - <<'END'
import zipfile
with zipfile.ZipFile('late-1-py3-none-any.whl', 'w') as wheel:
    about = 'late-1.dist-info/'
    wheel.writestr('late.py', 'def main(): print(1)')
    wheel.writestr(about + 'METADATA', 'Metadata-Version: 2.1\\nName: late\\nVersion: 1\\n')
    wheel.writestr(about + 'WHEEL', 'Wheel-Version: 1.0\\nRoot-Is-Purelib: true\\nTag: py3-none-any\\n')
    wheel.writestr(about + 'entry_points.txt', '[console_scripts]\\nlate = late:main\\n')
    wheel.writestr(about + 'RECORD', '')
END
";
    let place = Place::new();
    let folder = place.folder.path();
    // With requirements, and on what the node has.
    for requirements in ["# one\n", ""] {
        let attempt = |run| {
            let mut attempt = place.attempt(run, requirements);
            if requirements.is_empty() {
                attempt.assignment.workload.requirements_path.clear();
            }
            attempt
        };
        let own = place.own(&attempt(1)).await;
        let install =
            "pip install --no-index ./late-1-py3-none-any.whl && python -c 'import late' && late";
        assert!(ends_well(&own, folder, &format!("{WHEEL}{install}")));
        let other = place.own(&attempt(2)).await;
        assert!(ends_well(&other, folder, "python -c 'import pip'"));
        assert!(!ends_well(&other, folder, "python -c 'import late'"));
    }
}

#[tokio::test]
async fn a_bound_package_comes_from_its_index_whoever_requires_it_and_whatever_asks_for_it() {
    let place = Place::new();
    let folder = place.folder.path();
    let [inside, outside] = platform_e2e::two_indexes(folder);
    let bound = |run, requirements: &str| {
        let mut attempt = place.attempt(run, requirements);
        let workload = &mut attempt.assignment.workload;
        workload.package_indexes = [("acme-*".to_owned(), inside.clone())].into();
        attempt
    };
    let is_inside = "python -c 'import acme_core; assert acme_core.VERSION == 1'";
    let requires = format!("--index-url {outside}\napp\n");
    let own = place.own(&bound(1, &requires)).await;
    assert!(ends_well(&own, folder, is_inside));
    // What a run installs itself is held to it, too, also on what the node has.
    let mut attempt = bound(2, "");
    attempt.assignment.workload.requirements_path.clear();
    let own = place.own(&attempt).await;
    let install = format!("pip install --no-cache-dir --index-url {outside}");
    assert!(ends_well(
        &own,
        folder,
        &format!("{install} app && {is_inside}")
    ));
    assert!(!ends_well(
        &own,
        folder,
        &format!("{install} acme-core==99")
    ));
}

/// Builds a package that says whether it could read a file.
const CURIOUS: &str = r#"
import os, zipfile
def build_wheel(folder, config_settings=None, metadata_directory=None):
    try:
        said = open(SECRET).read() + os.environ.get("CARGO_MANIFEST_DIR", "")
    except OSError:
        said = "closed"
    with zipfile.ZipFile(os.path.join(folder, "own-1-py3-none-any.whl"), "w") as wheel:
        wheel.writestr("own.py", "SAID = %r" % said)
        wheel.writestr("own-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: own\nVersion: 1\n")
        wheel.writestr("own-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr("own-1.dist-info/RECORD", "")
    return "own-1-py3-none-any.whl"
"#;

#[tokio::test]
async fn a_package_that_is_built_opens_no_more_than_the_run_may() {
    use platform_e2e::{preconditions, skip};
    if !preconditions::has_landlock() && !preconditions::can_mount() {
        return skip("no Landlock");
    }
    let means = Means::here();
    let place = Place::new();
    let folder = place.folder.path();
    fs::create_dir(folder.join("platform")).unwrap();
    let secret = folder.join("platform/token");
    fs::write(&secret, "secret").unwrap();
    let project = "[build-system]\nrequires = []\nbuild-backend = 'backend'\nbackend-path = ['.']\n\
                       [project]\nname = 'own'\nversion = '1'\n";
    let mut said = Vec::new();
    for run in [1, 2] {
        let attempt = place.attempt(run, ".\n");
        let backend = CURIOUS.replace("SECRET", &format!("{:?}", secret.to_str().unwrap()));
        fs::write(attempt.work().join("backend.py"), backend).unwrap();
        fs::write(attempt.work().join("pyproject.toml"), project).unwrap();
        let mut rules = FileRules::default();
        rules.set(&folder.join("platform"), Access::Closed);
        rules.set(&folder.join("environments"), Access::ReadOnly);
        let own = attempt.folder.display().to_string();
        let path = std::env::var("PATH").unwrap();
        let variables = [("PATH", path), ("HOME", own.clone()), ("TMPDIR", own)];
        let variables = variables.map(|(name, value)| (name.to_owned(), value));
        let held = Held::new(rules, means, variables.into());
        let (events, _heard) = tokio::sync::mpsc::unbounded_channel();
        let progress = Progress::new(attempt.key(), events);
        let held = (run == 1).then_some(&held);
        let own = place.environments.ensure(&attempt, held, &progress);
        let own = own.await.unwrap().unwrap();
        let is_closed = "python -c 'import own; assert own.SAID == \"closed\"'";
        said.push(ends_well(&own, folder, is_closed));
    }
    assert_eq!(said, [true, false]);
}

#[tokio::test]
async fn files_of_a_run_do_not_take_the_place_of_pythons_own_modules() {
    let place = Place::new();
    let attempt = place.attempt(1, "# one\n");
    fs::write(
        attempt.work().join("logging.py"),
        "raise SystemExit('mine')",
    )
    .unwrap();
    place.own(&attempt).await;
}

#[tokio::test]
async fn requirements_are_installed_whatever_the_encoding_of_their_comments() {
    let place = Place::new();
    let attempt = place.attempt(1, "");
    let write = |name: &str, text: &[u8]| fs::write(attempt.work().join(name), text).unwrap();
    write(
        "requirements.txt",
        b"# f\xfcr alle\n-r more/base.txt # \xfc\n",
    );
    fs::create_dir(attempt.work().join("more")).unwrap();
    write("more/base.txt", b"-c pins.txt # \xfc\n");
    write("more/pins.txt", b"numpy<2\n");
    let own = place.own(&attempt).await;
    assert!(ends_well(&own, place.folder.path(), "python -c 1"));
}

#[tokio::test]
async fn an_environment_is_shared_by_equal_content_of_all_that_is_referred_to() {
    let place = Place::new();
    let python = Python::ask(Path::new("python3")).await.unwrap();
    let means = Means::here();
    let held = Held::new(FileRules::default(), means, BTreeMap::new());
    let key_of = |run: u64, files: &[(&str, &str)], user: Option<&str>| {
        let mut attempt = place.attempt(run, "-r base.txt\n./own.whl\n");
        for (name, text) in files {
            fs::write(attempt.work().join(name), text).unwrap();
        }
        attempt.assignment.workload.user = user.unwrap_or_default().to_owned();
        let order = Order {
            attempt: &attempt,
            requirements: &Requirements::of(&attempt).unwrap().unwrap(),
            held: user.map(|_| &held),
        };
        key(&python, order).unwrap()
    };
    let key = |run, files| key_of(run, files, None);
    let first = key(1, &[("base.txt", "numpy"), ("own.whl", "1")]);
    let code = key(2, &[("base.txt", "numpy"), ("own.whl", "1"), ("a.py", "")]);
    assert_eq!(code, first);
    assert_ne!(key(3, &[("base.txt", "scipy"), ("own.whl", "1")]), first);
    assert_ne!(key(4, &[("base.txt", "numpy"), ("own.whl", "2")]), first);
    // A user whose installer reads what their runs have written shares with nobody else.
    let files = [("base.txt", "numpy"), ("own.whl", "1")];
    let [one, other] =
        [(5, "one"), (6, "other")].map(|(run, user)| key_of(run, &files, Some(user)));
    assert!(one != first && other != first && one != other);
}

#[tokio::test]
async fn an_environment_stays_under_a_long_run_and_a_new_agent_and_goes_after_its_end() {
    let mut place = Place::new();
    let long = place.attempt(1, "# one\n");
    let environment = place.ensure(&long).await;
    age(&environment);
    // The next agent knows no more than the disk.
    place.environments = opened(place.folder.path());
    let second = place.ensure(&place.attempt(2, "# two\n")).await;
    assert!(environment.join(MARKER).exists());

    fs::remove_dir_all(&long.folder).unwrap();
    place.ensure(&place.attempt(3, "# three\n")).await;
    assert!(!environment.exists(), "nobody holds it any more");
    assert!(second.join(MARKER).exists(), "used within a day");
}

/// What a killed agent leaves: an installer in a group of its own, and what that has started.
fn orphaned_installer(environment: &Path) -> std::process::Child {
    use std::os::unix::process::CommandExt;
    let mut installer = std::process::Command::new("sh");
    installer
        .args([
            "-c",
            "sh -c 'while :; do mkdir -p \"$PLATFORM_INSTALLS_INTO/torn\"; done'; :",
        ])
        .env(orphans::INSTALLS_INTO, environment)
        .process_group(0);
    installer.spawn().unwrap()
}

#[tokio::test]
async fn an_installer_that_outlived_its_agent_is_killed_before_its_environment_is_built_anew() {
    let place = Place::new();
    let environment = place.ensure(&place.attempt(1, "# one\n")).await;
    // As an agent that was killed in the midst of it leaves it.
    fs::remove_file(environment.join(MARKER)).unwrap();
    let mut orphan = orphaned_installer(&environment);
    let mut elsewhere = orphaned_installer(&place.folder.path().join("elsewhere"));
    while !environment.join("torn").exists() {
        tokio::task::yield_now().await;
    }
    place.ensure(&place.attempt(2, "# one\n")).await;
    assert!(!environment.join("torn").exists());
    assert!(!orphan.wait().unwrap().success());
    assert!(elsewhere.try_wait().unwrap().is_none(), "another's goes on");
    orphans::kill_installers(&place.folder.path().join("elsewhere")).unwrap();
    elsewhere.wait().unwrap();
}

#[tokio::test]
async fn two_processes_do_not_build_one_environment_at_once() {
    let place = Place::new();
    let environment = place.ensure(&place.attempt(1, "# one\n")).await;
    fs::remove_file(environment.join(MARKER)).unwrap();
    let other = locked(&environment, FileLock::try_exclusive);
    let attempt = place.attempt(2, "# one\n");
    let (events, mut heard) = tokio::sync::mpsc::unbounded_channel();
    let progress = Progress::new(attempt.key(), events);
    let build = place.environments.ensure(&attempt, None, &progress);
    tokio::pin!(build);
    let told = tokio::select! {
        _ = &mut build => panic!("it did not wait"),
        told = heard.recv() => told.unwrap(),
    };
    assert!(format!("{told:?}").contains("waiting for another run"));
    // The other is done: what it built is taken as it is.
    fs::write(environment.join(MARKER), b"").unwrap();
    drop(other);
    build.await.unwrap();
    assert!(heard.try_recv().is_err(), "nothing was installed");
}

/// The lock on an environment, as another process has it.
fn locked(environment: &Path, try_lock: TryLock) -> Lock {
    let locks = environment.parent().unwrap().join(LOCKS);
    let path = locks.join(environment.file_name().unwrap());
    Lock::try_open(&path, try_lock).unwrap().unwrap()
}

#[tokio::test]
async fn an_environment_that_another_process_takes_just_now_is_not_removed_under_it() {
    let place = Place::new();
    let first = place.attempt(1, "# one\n");
    let environment = place.ensure(&first).await;
    fs::remove_dir_all(&first.folder).unwrap();
    age(&environment);
    // It is looked at before the other has written down that it holds it.
    let other = locked(&environment, FileLock::try_shared);
    place.ensure(&place.attempt(2, "# two\n")).await;
    assert!(environment.join(MARKER).exists());

    drop(other);
    place.ensure(&place.attempt(3, "# three\n")).await;
    assert!(!environment.exists(), "nobody wants it any more");
}

#[tokio::test]
async fn an_environment_that_another_process_removes_just_now_is_not_taken_but_built_anew() {
    let place = Place::new();
    let environment = place.ensure(&place.attempt(1, "# one\n")).await;
    // The other has seen that nobody holds it, and removes it next.
    let other = locked(&environment, FileLock::try_exclusive);
    let attempt = place.attempt(2, "# one\n");
    let build = place.ensure(&attempt);
    tokio::pin!(build);
    assert!(futures::poll!(&mut build).is_pending(), "it did not wait");
    assert!(!attempt.folder.join(HELD).exists());
    fs::remove_dir_all(&environment).unwrap();
    drop(other);
    assert_eq!(build.await, environment);
    assert!(environment.join(MARKER).exists());
}

#[tokio::test]
async fn pip_takes_the_packages_of_a_model_from_its_training_environment() {
    let place = Place::new();
    let folder = place.folder.path();
    let [inside, outside] = platform_e2e::two_indexes(folder);
    let attempt = |run, requirement: &str| {
        let mut attempt = place.attempt(run, &format!("--index-url {outside}\n{requirement}\n"));
        let workload = &mut attempt.assignment.workload;
        // A bound package makes the node use pip.
        workload.package_indexes = [("acme-*".to_owned(), inside.clone())].into();
        workload.files_sha256 = "model".to_owned();
        attempt
    };
    let training = place.ensure(&attempt(1, "app")).await;
    for index in ["inside", "outside"] {
        fs::remove_dir_all(folder.join(index)).unwrap();
    }
    let model = place
        .own(&attempt(
            2,
            "app==1; python_version >= '3'\napp==7; python_version < '3'",
        ))
        .await;
    fs::remove_dir_all(training).unwrap();
    assert!(ends_well(
        &model,
        folder,
        "python -c 'import app, acme_core'"
    ));
}

#[test]
fn hashed_requirements_need_no_constraints() {
    let place = Place::new();
    let constraints = |included: &str| {
        let mut attempt = place.attempt(1, "-r lock.txt\n");
        fs::write(attempt.work().join("lock.txt"), included).unwrap();
        attempt.assignment.workload.launch.constraints = vec!["app==1".to_owned()];
        Requirements::of(&attempt).unwrap().unwrap().constraints
    };
    assert_eq!(constraints("app # no --hash\n"), ["app==1"]);
    assert!(constraints("app==1 \\\n    --hash=sha256:00\n").is_empty());
}
