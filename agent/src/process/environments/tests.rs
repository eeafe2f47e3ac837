//! Tests of the environment cache, using the machine's real Python and installer.

use super::*;
use crate::process::orphans;
use crate::sandbox::{Access, FileRules, SandboxSupport};
use agent_core::{Assignment, Intent, Key, Workload};
use std::collections::BTreeMap;

struct Fixture {
    folder: tempfile::TempDir,
    environments: Environments,
}

impl Fixture {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let environments = open_cache(folder.path());
        Self {
            folder,
            environments,
        }
    }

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

    async fn overlay(&self, attempt: &Attempt) -> Environment {
        let (events, _receiver) = tokio::sync::mpsc::unbounded_channel();
        let progress = Progress::new(attempt.key(), events);
        let overlay = self.environments.ensure(attempt, None, &progress).await;
        overlay.unwrap().unwrap()
    }

    /// Prepares the attempt and returns the path of its shared environment.
    async fn ensure(&self, attempt: &Attempt) -> PathBuf {
        self.overlay(attempt).await;
        PathBuf::from(fs::read_to_string(attempt.folder.join(PIN_FILE)).unwrap())
    }
}

fn open_cache(folder: &Path) -> Environments {
    Environments::open(folder.join("environments"), "python3".into(), 1).unwrap()
}

fn backdate(environment: &Path) {
    let days = SystemTime::now() - Duration::from_secs(3 * 24 * 3600);
    let marker = OpenOptions::new()
        .write(true)
        .open(environment.join(COMPLETE_MARKER))
        .unwrap();
    marker.set_modified(days).unwrap();
}

fn script_succeeds(overlay: &Environment, folder: &Path, script: &str) -> bool {
    let path = std::env::var("PATH").unwrap();
    let mut variables = BTreeMap::from([("PATH".to_owned(), path)]);
    overlay.activate(&mut variables);
    let mut shell = std::process::Command::new("sh");
    shell.args(["-ec", script]).envs(variables);
    shell.current_dir(folder).status().unwrap().success()
}

#[tokio::test]
async fn packages_installed_by_one_run_are_invisible_to_others() {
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
    let fixture = Fixture::new();
    let folder = fixture.folder.path();
    // Test both with requirements and with the node's packages.
    for requirements in ["# one\n", ""] {
        let attempt = |run| {
            let mut attempt = fixture.attempt(run, requirements);
            if requirements.is_empty() {
                attempt.assignment.workload.requirements_path.clear();
            }
            attempt
        };
        let overlay = fixture.overlay(&attempt(1)).await;
        let install =
            "pip install --no-index ./late-1-py3-none-any.whl && python -c 'import late' && late";
        assert!(script_succeeds(
            &overlay,
            folder,
            &format!("{WHEEL}{install}")
        ));
        let other = fixture.overlay(&attempt(2)).await;
        assert!(script_succeeds(&other, folder, "python -c 'import pip'"));
        assert!(!script_succeeds(&other, folder, "python -c 'import late'"));
    }
}

#[tokio::test]
async fn package_restricted_to_an_index_always_comes_from_there() {
    let fixture = Fixture::new();
    let folder = fixture.folder.path();
    let [inside, outside] = platform_e2e::two_indexes(folder);
    let bound = |run, requirements: &str| {
        let mut attempt = fixture.attempt(run, requirements);
        let workload = &mut attempt.assignment.workload;
        workload.package_indexes = [("acme-*".to_owned(), inside.clone())].into();
        attempt
    };
    let is_inside = "python -c 'import acme_core; assert acme_core.VERSION == 1'";
    let requires = format!("--index-url {outside}\napp\n");
    let overlay = fixture.overlay(&bound(1, &requires)).await;
    assert!(script_succeeds(&overlay, folder, is_inside));
    // The index restriction also applies to packages that the run installs itself, even without requirements.
    let mut attempt = bound(2, "");
    attempt.assignment.workload.requirements_path.clear();
    let overlay = fixture.overlay(&attempt).await;
    let install = format!("pip install --no-cache-dir --index-url {outside}");
    assert!(script_succeeds(
        &overlay,
        folder,
        &format!("{install} app && {is_inside}")
    ));
    assert!(!script_succeeds(
        &overlay,
        folder,
        &format!("{install} acme-core==99")
    ));
}

/// A build backend that records whether it could read a secret file.
const PROBING_BACKEND: &str = r#"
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
async fn package_build_runs_in_sandbox() {
    use platform_e2e::{preconditions, skip};
    if !preconditions::has_landlock() && !preconditions::can_mount() {
        return skip("no Landlock");
    }
    let support = SandboxSupport::detect();
    let fixture = Fixture::new();
    let folder = fixture.folder.path();
    fs::create_dir(folder.join("platform")).unwrap();
    let secret = folder.join("platform/token");
    fs::write(&secret, "secret").unwrap();
    let project = "[build-system]\nrequires = []\nbuild-backend = 'backend'\nbackend-path = ['.']\n\
                       [project]\nname = 'own'\nversion = '1'\n";
    let mut denied = Vec::new();
    for run in [1, 2] {
        let attempt = fixture.attempt(run, ".\n");
        let backend = PROBING_BACKEND.replace("SECRET", &format!("{:?}", secret.to_str().unwrap()));
        fs::write(attempt.work().join("backend.py"), backend).unwrap();
        fs::write(attempt.work().join("pyproject.toml"), project).unwrap();
        let mut rules = FileRules::default();
        rules.set(&folder.join("platform"), Access::Closed);
        rules.set(&folder.join("environments"), Access::ReadOnly);
        let overlay = attempt.folder.display().to_string();
        let path = std::env::var("PATH").unwrap();
        let variables = [
            ("PATH", path),
            ("HOME", overlay.clone()),
            ("TMPDIR", overlay),
        ];
        let variables = variables.map(|(name, value)| (name.to_owned(), value));
        let sandbox = InstallSandbox::new(rules, support, variables.into());
        let (events, _receiver) = tokio::sync::mpsc::unbounded_channel();
        let progress = Progress::new(attempt.key(), events);
        let sandbox = (run == 1).then_some(&sandbox);
        let overlay = fixture.environments.ensure(&attempt, sandbox, &progress);
        let overlay = overlay.await.unwrap().unwrap();
        let is_closed = "python -c 'import own; assert own.SAID == \"closed\"'";
        denied.push(script_succeeds(&overlay, folder, is_closed));
    }
    assert_eq!(denied, [true, false]);
}

#[tokio::test]
async fn run_files_do_not_shadow_standard_library() {
    let fixture = Fixture::new();
    let attempt = fixture.attempt(1, "# one\n");
    fs::write(
        attempt.work().join("logging.py"),
        "raise SystemExit('mine')",
    )
    .unwrap();
    fixture.overlay(&attempt).await;
}

#[tokio::test]
async fn installs_requirements_with_non_utf8_comments() {
    let fixture = Fixture::new();
    let attempt = fixture.attempt(1, "");
    let write = |name: &str, text: &[u8]| fs::write(attempt.work().join(name), text).unwrap();
    write(
        "requirements.txt",
        b"# f\xfcr alle\n-r more/base.txt # \xfc\n",
    );
    fs::create_dir(attempt.work().join("more")).unwrap();
    write("more/base.txt", b"-c pins.txt # \xfc\n");
    write("more/pins.txt", b"numpy<2\n");
    let overlay = fixture.overlay(&attempt).await;
    assert!(script_succeeds(
        &overlay,
        fixture.folder.path(),
        "python -c 1"
    ));
}

#[tokio::test]
async fn cache_key_depends_on_referenced_files_and_user() {
    let fixture = Fixture::new();
    let python = Python::query(Path::new("python3")).await.unwrap();
    let support = SandboxSupport::detect();
    let sandbox = InstallSandbox::new(FileRules::default(), support, BTreeMap::new());
    let key_of = |run: u64, files: &[(&str, &str)], user: Option<&str>| {
        let mut attempt = fixture.attempt(run, "-r base.txt\n./own.whl\n");
        for (name, text) in files {
            fs::write(attempt.work().join(name), text).unwrap();
        }
        attempt.assignment.workload.user = user.unwrap_or_default().to_owned();
        let request = InstallRequest {
            attempt: &attempt,
            requirements: &Requirements::load(&attempt).unwrap().unwrap(),
            sandbox: user.map(|_| &sandbox),
        };
        key(&python, request).unwrap()
    };
    let key = |run, files| key_of(run, files, None);
    let first = key(1, &[("base.txt", "numpy"), ("own.whl", "1")]);
    let code = key(2, &[("base.txt", "numpy"), ("own.whl", "1"), ("a.py", "")]);
    assert_eq!(code, first);
    assert_ne!(key(3, &[("base.txt", "scipy"), ("own.whl", "1")]), first);
    assert_ne!(key(4, &[("base.txt", "numpy"), ("own.whl", "2")]), first);
    // Sandboxed users never share an environment, because their runs can influence the installer.
    let files = [("base.txt", "numpy"), ("own.whl", "1")];
    let [one, other] =
        [(5, "one"), (6, "other")].map(|(run, user)| key_of(run, &files, Some(user)));
    assert!(one != first && other != first && one != other);
}

#[tokio::test]
async fn environment_in_use_is_kept_across_agent_restart_until_run_ends() {
    let mut fixture = Fixture::new();
    let long = fixture.attempt(1, "# one\n");
    let environment = fixture.ensure(&long).await;
    backdate(&environment);
    // Simulate an agent restart.
    fixture.environments = open_cache(fixture.folder.path());
    let second = fixture.ensure(&fixture.attempt(2, "# two\n")).await;
    assert!(environment.join(COMPLETE_MARKER).exists());

    fs::remove_dir_all(&long.folder).unwrap();
    fixture.ensure(&fixture.attempt(3, "# three\n")).await;
    assert!(
        !environment.exists(),
        "unpinned environment should be evicted"
    );
    assert!(second.join(COMPLETE_MARKER).exists(), "used within a day");
}

/// Spawns a fake installer with a child process, as left behind by a killed agent.
fn orphaned_installer(environment: &Path) -> std::process::Child {
    use std::os::unix::process::CommandExt;
    let mut installer = std::process::Command::new("sh");
    installer
        .args([
            "-c",
            "sh -c 'while :; do mkdir -p \"$PLATFORM_INSTALLS_INTO/torn\"; done'; :",
        ])
        .env(orphans::INSTALL_TARGET_VARIABLE, environment)
        .process_group(0);
    installer.spawn().unwrap()
}

#[tokio::test]
async fn orphaned_installer_is_killed_before_rebuild() {
    let fixture = Fixture::new();
    let environment = fixture.ensure(&fixture.attempt(1, "# one\n")).await;
    // Simulate an agent killed during the build.
    fs::remove_file(environment.join(COMPLETE_MARKER)).unwrap();
    let mut orphan = orphaned_installer(&environment);
    let mut unrelated = orphaned_installer(&fixture.folder.path().join("elsewhere"));
    while !environment.join("torn").exists() {
        tokio::task::yield_now().await;
    }
    fixture.ensure(&fixture.attempt(2, "# one\n")).await;
    assert!(!environment.join("torn").exists());
    assert!(!orphan.wait().unwrap().success());
    assert!(
        unrelated.try_wait().unwrap().is_none(),
        "unrelated installer should survive"
    );
    orphans::kill_installers(&fixture.folder.path().join("elsewhere")).unwrap();
    unrelated.wait().unwrap();
}

#[tokio::test]
async fn build_waits_for_other_process_holding_lock() {
    let fixture = Fixture::new();
    let environment = fixture.ensure(&fixture.attempt(1, "# one\n")).await;
    fs::remove_file(environment.join(COMPLETE_MARKER)).unwrap();
    let other = acquire_lock(&environment, FileLock::try_exclusive);
    let attempt = fixture.attempt(2, "# one\n");
    let (events, mut receiver) = tokio::sync::mpsc::unbounded_channel();
    let progress = Progress::new(attempt.key(), events);
    let build = fixture.environments.ensure(&attempt, None, &progress);
    tokio::pin!(build);
    let event = tokio::select! {
        _ = &mut build => panic!("the build should wait for the lock"),
        event = receiver.recv() => event.unwrap(),
    };
    assert!(format!("{event:?}").contains("waiting for another run"));
    // The other process finishes, and its environment is reused.
    fs::write(environment.join(COMPLETE_MARKER), b"").unwrap();
    drop(other);
    build.await.unwrap();
    assert!(receiver.try_recv().is_err(), "nothing should be installed");
}

fn acquire_lock(environment: &Path, try_lock: TryLock) -> EnvironmentLock {
    let locks = environment.parent().unwrap().join(LOCKS);
    let path = locks.join(environment.file_name().unwrap());
    EnvironmentLock::try_open(&path, try_lock).unwrap().unwrap()
}

#[tokio::test]
async fn eviction_skips_environment_that_another_process_is_about_to_use() {
    let fixture = Fixture::new();
    let first = fixture.attempt(1, "# one\n");
    let environment = fixture.ensure(&first).await;
    fs::remove_dir_all(&first.folder).unwrap();
    backdate(&environment);
    // Simulate another process that has locked the environment but not yet marked it as in use.
    let other = acquire_lock(&environment, FileLock::try_shared);
    fixture.ensure(&fixture.attempt(2, "# two\n")).await;
    assert!(environment.join(COMPLETE_MARKER).exists());

    drop(other);
    fixture.ensure(&fixture.attempt(3, "# three\n")).await;
    assert!(
        !environment.exists(),
        "unlocked environment should be evicted"
    );
}

#[tokio::test]
async fn environment_being_evicted_is_rebuilt() {
    let fixture = Fixture::new();
    let environment = fixture.ensure(&fixture.attempt(1, "# one\n")).await;
    // Another process is about to evict the environment.
    let other = acquire_lock(&environment, FileLock::try_exclusive);
    let attempt = fixture.attempt(2, "# one\n");
    let build = fixture.ensure(&attempt);
    tokio::pin!(build);
    assert!(
        futures::poll!(&mut build).is_pending(),
        "the build should wait for the lock"
    );
    assert!(!attempt.folder.join(PIN_FILE).exists());
    fs::remove_dir_all(&environment).unwrap();
    drop(other);
    assert_eq!(build.await, environment);
    assert!(environment.join(COMPLETE_MARKER).exists());
}

#[tokio::test]
async fn model_environment_reuses_training_packages_with_pip() {
    let fixture = Fixture::new();
    let folder = fixture.folder.path();
    let [inside, outside] = platform_e2e::two_indexes(folder);
    let attempt = |run, requirement: &str| {
        let mut attempt = fixture.attempt(run, &format!("--index-url {outside}\n{requirement}\n"));
        let workload = &mut attempt.assignment.workload;
        // Restricting a package to an index makes the node use pip instead of uv.
        workload.package_indexes = [("acme-*".to_owned(), inside.clone())].into();
        workload.files_sha256 = "model".to_owned();
        attempt
    };
    let training = fixture.ensure(&attempt(1, "app")).await;
    for index in ["inside", "outside"] {
        fs::remove_dir_all(folder.join(index)).unwrap();
    }
    let model = fixture
        .overlay(&attempt(
            2,
            "app==1; python_version >= '3'\napp==7; python_version < '3'",
        ))
        .await;
    fs::remove_dir_all(training).unwrap();
    assert!(script_succeeds(
        &model,
        folder,
        "python -c 'import app, acme_core'"
    ));
}

#[test]
fn hashed_requirements_need_no_constraints() {
    let fixture = Fixture::new();
    let constraints = |included: &str| {
        let mut attempt = fixture.attempt(1, "-r lock.txt\n");
        fs::write(attempt.work().join("lock.txt"), included).unwrap();
        attempt.assignment.workload.launch.constraints = vec!["app==1".to_owned()];
        Requirements::load(&attempt).unwrap().unwrap().constraints
    };
    assert_eq!(constraints("app # no --hash\n"), ["app==1"]);
    assert!(constraints("app==1 \\\n    --hash=sha256:00\n").is_empty());
}
