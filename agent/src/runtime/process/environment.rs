//! Cached virtual environments: built once for equal requirements, shared by every run that asks.
//!
//! The key is the content: requirements with all that they refer to, what the command needs beside them, and the
//! node's Python. A marker file says that one is complete; without it the folder is rubbish of an interrupted build.
//! Nothing else is ever installed there: each run has an environment of its own on top.

use super::build::{self, Builder, MARKER, Order};
use super::held::Held;
use super::installers::{Python, find_program};
use super::own::{Environment, Shared};
use super::pythons::Pythons;
use crate::attempt::exit::read_exit;
use crate::attempt::storage_failure;
use crate::file_lock::FileLock;
use crate::machine::disk::replace;
use crate::runtime::indexes::{self, Indexes};
use crate::runtime::requirements::references::{self, OfProjects};
use crate::runtime::requirements::{self, Requirements};
use crate::runtime::turns::Turns;
use crate::runtime::{Attempt, LaunchFailure, Progress};
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use tokio::sync::OnceCell;

/// In an attempt's folder: the environment that it lives in. It stands until the attempt has ended, also
/// when the agent that wrote it is long gone.
const HELD: &str = "environment";
/// Files of the locks on environments: who builds or removes one holds it alone, who takes one into use
/// beside others.
const LOCKS: &str = "locks";
/// How often a lock that another process holds is asked for.
const ASK_AGAIN: Duration = Duration::from_millis(100);
/// An environment on its way out, beside those that are there.
const EVICTED: &str = "evicted-";
/// The folder of environments with pip alone, one for each Python.
const PIP: &str = "pip";
/// The folder of programs that the node's own Python has.
const NODE: &str = "node";
/// The folder of what the node's Pythons say of themselves.
const PYTHONS: &str = "pythons";

/// The cache of environments.
#[derive(Debug)]
pub struct Environments {
    folder: PathBuf,
    programs: PathBuf,
    limit: usize,
    builder: Builder,
    /// What runs without requirements have beneath their own environment.
    node: OnceCell<Shared>,
    pip: OnceCell<Shared>,
    turns: Turns,
}

/// The right to one environment, also among processes: two `platform run --dev` share a cache. It ends
/// with the process that holds it; an installer does not inherit it.
#[derive(Debug)]
struct Lock {
    _held: FileLock,
}

/// [`FileLock::try_shared`] or [`FileLock::try_exclusive`].
type TryLock = fn(&File) -> io::Result<Option<FileLock>>;

impl Environments {
    /// Opens the cache; `limit` environments are kept, the least recently used go first.
    pub fn open(folder: PathBuf, interpreter: PathBuf, limit: usize) -> io::Result<Self> {
        let programs = folder.join("programs");
        fs::create_dir_all(&programs)?;
        fs::create_dir_all(folder.join(LOCKS))?;
        // What an agent before us had no time to remove.
        for entry in fs::read_dir(&folder)?.flatten() {
            if entry.file_name().to_string_lossy().starts_with(EVICTED) {
                let _ = fs::remove_dir_all(entry.path());
            }
        }
        if let Some(path) = find_program(&interpreter) {
            let link = programs.join("python");
            let _ = fs::remove_file(&link);
            std::os::unix::fs::symlink(path, link)?;
        }
        Ok(Self {
            builder: Builder::new(
                interpreter,
                folder.join(PIP),
                Pythons::new(folder.join(PYTHONS)),
            ),
            folder,
            programs,
            limit,
            node: OnceCell::new(),
            pip: OnceCell::new(),
            turns: Turns::default(),
        })
    }

    /// A folder with `python`, for the end of PATH on machines that only have `python3`.
    pub fn fallback_programs(&self) -> &Path {
        &self.programs
    }

    /// The environment of an attempt: its own, on top of what it requires, which is built if nobody has. None where the
    /// node has no Python and nothing is required. Installers are held to what `held` says.
    pub async fn ensure(
        &self,
        attempt: &Attempt,
        held: Option<&Held>,
        progress: &Progress,
    ) -> Result<Option<Environment>, LaunchFailure> {
        let own = Environment::place(&attempt.folder);
        let indexes = &attempt.assignment.workload.package_indexes;
        let Some(requirements) = Requirements::of(attempt)? else {
            let Some((python, shared)) = self.node().await else {
                return Ok(None);
            };
            return make(own, python, shared.clone(), indexes).await.map(Some);
        };
        let python = self.builder.python().await.map_err(|error| {
            LaunchFailure::node(format!("requirements need Python, and {error}"))
        })?;
        let pip = match self.builder.uv_for(attempt).await {
            // It leaves pip out of what it makes.
            Some(_) => self.pip(python, attempt, progress).await,
            None => Shared::default(),
        };
        let order = Order {
            attempt,
            requirements: &requirements,
            held,
        };
        let environment = self.shared(python, order, progress).await?;
        let shared = Shared::environment(&environment, python).over(pip);
        if own.exists() {
            build::end_leftovers(&own).await?;
        }
        let own = make(own, python, shared, indexes).await?;
        let projects = build::projects(&environment);
        if !projects.is_empty() {
            progress.report("installing the projects of the folder");
            self.builder
                .install_projects(own.folder(), &projects, order)
                .await?;
        }
        Ok(Some(own))
    }

    /// The node's Python and what it has. The first run waits for it unless it was asked for before.
    pub async fn warm_up(&self) {
        self.node().await;
    }

    async fn node(&self) -> Option<(&Python, &Shared)> {
        let python = self.builder.python().await.ok()?;
        let look = || async {
            // On some machines `python` is another one.
            let named = find_program(Path::new("python"));
            let is_same = match named {
                Some(named) => self
                    .builder
                    .pythons
                    .ask(&named)
                    .await
                    .is_ok_and(|other| other.prefix == python.prefix),
                None => true,
            };
            let (of, folder) = (python.clone(), self.folder.join(NODE));
            let shared = aside(move || Shared::node(&of, is_same, &folder)).await;
            shared
                .inspect_err(|error| tracing::warn!(%error, "runs install into the node's Python"))
        };
        let shared = self.node.get_or_try_init(look).await.ok()?;
        Some((python, shared))
    }

    /// An environment with what is required, for all who require the same.
    async fn shared(
        &self,
        python: &Python,
        order: Order<'_>,
        progress: &Progress,
    ) -> Result<PathBuf, LaunchFailure> {
        let attempt = order.attempt;
        let key = key(python, order)?;
        let environment = self.folder.join(&key[..32]);
        if self.take_if_free(&environment, attempt)? {
            return Ok(environment);
        }
        let turn = self.turns.take(&key, progress).await;
        if self.take_if_free(&environment, attempt)? {
            return Ok(environment);
        }
        let lock = self.lock(&environment, progress).await?;
        if lock.take(&environment, attempt)? {
            return Ok(environment);
        }
        progress.report("installing requirements");
        let built = self.builder.build(python, &environment, order).await;
        drop(turn);
        built?;
        // Held before anything is chosen to go, so that this one is not.
        let taken = lock.take(&environment, attempt)?;
        drop(lock);
        self.evict(&attempt.folder);
        if taken {
            Ok(environment)
        } else {
            Err(LaunchFailure::node(format!(
                "the environment {} was removed while it was built",
                environment.display()
            )))
        }
    }

    /// pip, for environments without one. A run that never calls it does without.
    async fn pip(&self, python: &Python, attempt: &Attempt, progress: &Progress) -> Shared {
        let built = async {
            let folder = self.builder.pip_folder(python);
            let _lock = self.lock(&folder, progress).await?;
            if !folder.join(MARKER).exists() {
                self.builder.make_pip(python, &folder, attempt).await?;
            }
            Ok::<_, LaunchFailure>(Shared::environment(&folder, python))
        };
        let made = self.pip.get_or_init(|| async {
            built.await.unwrap_or_else(|failure| {
                tracing::warn!(%failure, "runs have no pip in their environments");
                Shared::default()
            })
        });
        made.await.clone()
    }

    fn lock_path(&self, environment: &Path) -> PathBuf {
        let name = environment.file_name().unwrap_or_default();
        self.folder.join(LOCKS).join(name)
    }

    /// Takes it if it is complete. One that another builds or removes just now is not.
    fn take_if_free(&self, environment: &Path, attempt: &Attempt) -> Result<bool, LaunchFailure> {
        let path = self.lock_path(environment);
        match Lock::try_open(&path, FileLock::try_shared) {
            Ok(Some(lock)) => lock.take(environment, attempt),
            Ok(None) => Ok(false),
            Err(error) => Err(storage_failure(&path, &error)),
        }
    }

    /// Waits for the right to build it.
    async fn lock(&self, environment: &Path, progress: &Progress) -> Result<Lock, LaunchFailure> {
        let path = self.lock_path(environment);
        let mut told = false;
        loop {
            let lock = Lock::try_open(&path, FileLock::try_exclusive)
                .map_err(|error| storage_failure(&path, &error))?;
            if let Some(lock) = lock {
                return Ok(lock);
            }
            if !std::mem::replace(&mut told, true) {
                progress.report("waiting for another run to install the same requirements");
            }
            tokio::time::sleep(ASK_AGAIN).await;
        }
    }

    /// Removes the least recently used environments past the limit.
    fn evict(&self, attempt: &Path) {
        let (Some(attempts), Ok(entries)) = (attempt.parent(), fs::read_dir(&self.folder)) else {
            return;
        };
        let mut kept: Vec<(SystemTime, PathBuf)> = entries
            .flatten()
            .filter_map(|entry| Some((used(&entry.path())?, entry.path())))
            .collect();
        kept.sort();
        let surplus = kept.len().saturating_sub(self.limit);
        for (_, path) in kept.into_iter().take(surplus) {
            if let Some(away) = self.put_away(&path, attempts) {
                let _ = fs::remove_dir_all(away);
            }
        }
    }

    /// Moves an environment out of the way of those who look for it, if it may go. One that a live
    /// attempt holds stays, however long ago it was taken into use; so does one used within a day, which
    /// is likely to be wanted again. Both are looked at under the lock: nobody takes it in between.
    fn put_away(&self, path: &Path, attempts: &Path) -> Option<PathBuf> {
        let lock = Lock::try_open(&self.lock_path(path), FileLock::try_exclusive);
        let _lock = lock.ok()??;
        let day = Duration::from_secs(24 * 3600);
        let old = used(path)?.elapsed().is_ok_and(|age| age > day);
        // Who cannot tell what is held removes nothing.
        if !old || held(attempts).ok()?.contains(path) {
            return None;
        }
        // The marker first: half an environment must not look whole. Moved, so that one built anew
        // meanwhile is not what is removed.
        let _ = fs::remove_file(path.join(MARKER));
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let away = path.with_file_name(format!("{EVICTED}{name}"));
        fs::rename(path, &away).ok()?;
        Some(away)
    }
}

impl Lock {
    /// The lock, unless another holds one that it cannot stand beside.
    fn try_open(path: &Path, try_lock: TryLock) -> io::Result<Option<Self>> {
        let file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(path)?;
        Ok(try_lock(&file)?.map(|held| Self { _held: held }))
    }

    /// Whether the environment is complete; then the attempt holds it from now on, and it counts as used.
    fn take(&self, environment: &Path, attempt: &Attempt) -> Result<bool, LaunchFailure> {
        let marker = OpenOptions::new()
            .write(true)
            .open(environment.join(MARKER));
        let Ok(marker) = marker else {
            return Ok(false);
        };
        let _ = marker.set_modified(SystemTime::now());
        replace(
            &attempt.folder,
            HELD,
            environment.as_os_str().as_encoded_bytes(),
        )
        .map_err(|error| storage_failure(&attempt.folder, &error))?;
        Ok(true)
    }
}

/// Names the environment that a run shares: whatever would make another one changes it.
fn key(python: &Python, order: Order<'_>) -> Result<String, LaunchFailure> {
    let Order {
        attempt,
        requirements,
        held,
    } = order;
    let references = &requirements.references;
    let folder = requirements::folder(attempt)?;
    let paths = references
        .paths(&folder, OfProjects::Dependencies)
        .map_err(|error| storage_failure(&attempt.work(), &error))?;
    let mut parts = vec![
        requirements.extras.join(" ").into_bytes(),
        python.identity().into_bytes(),
        requirements.text.clone().into_bytes(),
        references::digest(&folder, &paths).to_vec(),
    ];
    let workload = &attempt.assignment.workload;
    if !references.projects.is_empty() {
        // Building one runs code that is not all looked at here.
        parts.push(workload.tenant.clone().into_bytes());
    }
    if held.is_some() {
        // The installer's cache and settings lie in the user's home, where their runs can write whatever they like.
        parts.push(format!("{}/{}", workload.tenant, workload.user).into_bytes());
    }
    if attempt.is_of_pipeline() {
        parts.push(b"with bytecode".to_vec());
    }
    let indexes = &workload.package_indexes;
    let hook = indexes::files(indexes).into_iter();
    parts.extend(hook.map(|(_, content)| content.into_bytes()));
    parts.extend(
        references
            .outside
            .iter()
            .map(|path| of_machine(path, attempt)),
    );
    let mut hasher = Sha256::new();
    for part in parts {
        hasher.update((part.len() as u64).to_le_bytes());
        hasher.update(part);
    }
    Ok(hex::encode(hasher.finalize()))
}

/// What is known of a file outside the run's folder. A whole folder may change in any part: nobody shares that.
fn of_machine(path: &str, attempt: &Attempt) -> Vec<u8> {
    let path = path.strip_prefix("file://").unwrap_or(path);
    let file = fs::metadata(path).ok().filter(fs::Metadata::is_file);
    match file.and_then(|file| Some((file.len(), file.modified().ok()?))) {
        Some(file) => format!("{path} {file:?}").into_bytes(),
        None => format!("{path} {}", attempt.folder.display()).into_bytes(),
    }
}

/// The environment of one run.
async fn make(
    folder: PathBuf,
    python: &Python,
    shared: Shared,
    indexes: &Indexes,
) -> Result<Environment, LaunchFailure> {
    let (place, python, indexes) = (folder.clone(), python.clone(), indexes.clone());
    let made = aside(move || {
        let packages = place.join(&python.packages);
        let made = Environment::make(place, &python, shared)?;
        indexes::bind(&packages, &indexes)?;
        Ok(made)
    });
    made.await.map_err(|error| storage_failure(&folder, &error))
}

/// Does what may take long where it keeps nobody else waiting.
pub(super) async fn aside<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|error| Err(io::Error::other(error)))
}

/// When an environment was last taken into use; none when it is not complete.
fn used(environment: &Path) -> Option<SystemTime> {
    fs::metadata(environment.join(MARKER)).ok()?.modified().ok()
}

/// The environments that attempts in this folder hold: those whose end is not on the disk.
fn held(attempts: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let mut held = BTreeSet::new();
    for entry in fs::read_dir(attempts)? {
        let folder = entry?.path();
        if read_exit(&folder).is_some() {
            continue;
        }
        match fs::read(folder.join(HELD)) {
            Ok(path) => {
                held.insert(PathBuf::from(OsString::from_vec(path)));
            }
            // It needs none, or its folder is going just now.
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
                ) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(held)
}

#[cfg(test)]
mod tests {
    use super::super::leftovers;
    use super::*;
    use crate::confinement::{Access, FileRules, Means};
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
            let install = "pip install --no-index ./late-1-py3-none-any.whl && python -c 'import late' && late";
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
        let [inside, outside] = indexes::tests::two_indexes(folder);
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
        use platform_e2e::{host, skip};
        if !host::has_landlock() && !host::can_mount() {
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
            .env(leftovers::INSTALLS_INTO, environment)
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
        leftovers::kill_installers(&place.folder.path().join("elsewhere")).unwrap();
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
}
