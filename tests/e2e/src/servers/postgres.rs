//! A temporary PostgreSQL server on a Unix socket. It is removed when the test process exits or is killed.

use crate::platform::{CommandOutput, finish};
use crate::skip::skip;
use crate::wait::eventually;
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};

/// The user that runs PostgreSQL when the tests run as root, because PostgreSQL refuses to run as root.
const UNPRIVILEGED_USER: &str = "nobody";
/// Runs `initdb`, executes `start` and `stop` commands from stdin, and cleans up when the pipe closes, which also
/// happens if the test is killed. `QUIT` stops the server without a checkpoint, like a power loss. `fsync` is off
/// because the data is temporary.
const SUPERVISOR_SCRIPT: &str = r#"
programs=$1 folder=$2 server=
"$programs/initdb" --pgdata "$folder/data" --username=postgres --auth=trust --no-sync \
  --encoding=UTF8 --no-locale >"$folder/log" 2>&1 || cat "$folder/log" >&2
printf 'local all postgres trust\nlocal all all scram-sha-256\n' >"$folder/data/pg_hba.conf"
while read -r word; do
  case $word in
    start)
      "$programs/postgres" -D "$folder/data" -k "$folder" \
        -c listen_addresses= -c max_connections=300 -c fsync=off 2>>"$folder/log" &
      server=$!
      ;;
    stop) kill -QUIT "$server"; wait "$server" ;;
  esac
done
[ -z "$server" ] || kill -QUIT "$server"
wait
rm -rf "$folder"
"#;
/// Creates the database user. As in docs/install.md, it will own one schema and have no other rights.
const PREPARE: &str = "CREATE ROLE platform LOGIN PASSWORD 'p/4ss'";
const PREPARE_TEMPLATE: &str = "CREATE SCHEMA platform AUTHORIZATION platform";
const TEMPLATE: &str = "prepared";

/// A running server, which stops when dropped.
pub struct Postgres {
    folder: PathBuf,
    programs: PathBuf,
    supervisor: Child,
    control: Mutex<Option<ChildStdin>>,
    databases: AtomicU32,
}

impl Postgres {
    pub fn is_installed() -> bool {
        programs().is_some()
    }

    /// Whether PostgreSQL is installed. If not, reports the current test as skipped.
    pub fn require() -> bool {
        let is_installed = Self::is_installed();
        if !is_installed {
            skip("no PostgreSQL");
        }
        is_installed
    }

    /// Returns the server shared by all tests in this process, or `None` if the test is skipped.
    pub fn shared() -> Option<&'static Postgres> {
        static SHARED: OnceLock<Postgres> = OnceLock::new();
        Self::require().then(|| SHARED.get_or_init(|| Self::start_in(&std::env::temp_dir())))
    }

    /// Starts a dedicated server that the test can stop and restart. Returns `None` if the test is skipped.
    pub fn start() -> Option<Postgres> {
        Self::require().then(|| Self::start_in(&std::env::temp_dir()))
    }

    /// Starts a server with its files under `parent`. Call [`Self::require`] first.
    pub fn start_in(parent: &Path) -> Postgres {
        let programs = programs().expect("PostgreSQL should be installed");
        let folder = tempfile::Builder::new()
            .prefix("platform-postgres-")
            .tempdir_in(parent)
            .unwrap_or_else(|error| panic!("failed to create a temporary folder: {error}"))
            .keep();
        let user = unprivileged(&folder);
        if let Some((user, group)) = user {
            chown(&folder, Some(user), Some(group))
                .unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
        }
        let mut supervisor = Command::new("sh");
        supervisor
            .args(["-c", SUPERVISOR_SCRIPT, "keeper"])
            .arg(&programs)
            .arg(&folder)
            .stdin(Stdio::piped())
            .stdout(Stdio::null());
        let mut supervisor = run_as(&mut supervisor, user)
            .spawn()
            .unwrap_or_else(|error| panic!("cannot start sh: {error}"));
        let postgres = Postgres {
            folder,
            programs,
            control: Mutex::new(supervisor.stdin.take()),
            supervisor,
            databases: AtomicU32::new(0),
        };
        postgres.resume();
        postgres.sql("postgres", PREPARE).expect(0);
        let template = format!("CREATE DATABASE {TEMPLATE}");
        postgres.sql("postgres", &template).expect(0);
        postgres.sql(TEMPLATE, PREPARE_TEMPLATE).expect(0);
        postgres
    }

    /// Creates a database and returns a URL that connects to it as the unprivileged database user.
    pub fn database(&self) -> String {
        let name = format!("test_{}", self.databases.fetch_add(1, Ordering::Relaxed));
        let statement = format!("CREATE DATABASE {name} TEMPLATE {TEMPLATE}");
        self.sql("postgres", &statement).expect(0);
        format!(
            "postgres://platform:p%2F4ss@localhost/{name}?host={}",
            self.folder.display()
        )
    }

    /// Starts PgBouncer with its default pool settings. Add `&port=6432` to a database's URL to connect through it.
    pub fn start_pgbouncer(&self) -> PgBouncer {
        let folder = self.folder.display();
        let mut settings = format!(
            "[databases]\n* = host={folder}\n[pgbouncer]\nunix_socket_dir = {folder}\nauth_file = {folder}/users\n"
        );
        if rustix::process::geteuid().is_root() {
            settings += &format!("user = {UNPRIVILEGED_USER}\n");
        }
        let file = self.folder.join("pgbouncer.ini");
        let child = fs::write(self.folder.join("users"), "\"platform\" \"p/4ss\"\n")
            .and_then(|()| fs::write(&file, settings))
            .and_then(|()| Command::new("pgbouncer").arg("--quiet").arg(&file).spawn());
        let pooler =
            PgBouncer(child.unwrap_or_else(|error| panic!("cannot start PgBouncer: {error}")));
        eventually("PgBouncer listens", || {
            self.folder.join(".s.PGSQL.6432").exists().then_some(())
        });
        pooler
    }

    /// Drops a database. Each takes 8 MB, and property tests create many.
    pub fn remove(&self, url: &str) {
        let name = url.split(['/', '?']).nth(3).unwrap_or_default();
        let statement = format!("DROP DATABASE {name} WITH (FORCE)");
        self.sql("postgres", &statement).expect(0);
    }

    /// Runs SQL. `database` is either a URL, or a database name to connect to as the superuser.
    pub fn sql(&self, database: &str, statements: &str) -> CommandOutput {
        let mut psql = Command::new(self.programs.join("psql"));
        psql.args(["--no-psqlrc", "--quiet", "--tuples-only", "--no-align"])
            .args(["--set=ON_ERROR_STOP=1", "--username=postgres"])
            .args(["--dbname", database, "--command", statements])
            .arg("--host")
            .arg(&self.folder);
        finish(&mut psql)
    }

    /// Flushes PostgreSQL's buffers to disk with a checkpoint, and returns the path of a table's data file.
    pub fn table_file(&self, url: &str, table: &str) -> PathBuf {
        let path = format!("SELECT pg_relation_filepath('{table}')");
        let path = self.sql(url, &path);
        self.sql("postgres", "CHECKPOINT").expect(0);
        self.folder.join("data").join(path.expect(0).trim())
    }

    /// Stops the server immediately, simulating a crash.
    pub fn stop(&self) {
        self.send_command("stop");
        eventually("PostgreSQL has stopped", || {
            (!self.is_ready()).then_some(())
        });
    }

    /// Starts the server and waits until it accepts connections.
    pub fn resume(&self) {
        self.send_command("start");
        eventually("PostgreSQL accepts connections", || {
            self.is_ready().then_some(())
        });
    }

    fn send_command(&self, command: &str) {
        let mut control = self.control.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(control) = control.as_mut() {
            writeln!(control, "{command}")
                .unwrap_or_else(|error| panic!("failed to write to the supervisor: {error}"));
        }
    }

    fn is_ready(&self) -> bool {
        let mut ready = Command::new(self.programs.join("pg_isready"));
        finish(ready.arg("--quiet").arg("--host").arg(&self.folder)).code == 0
    }
}

/// A running connection pooler, which stops when dropped.
pub struct PgBouncer(Child);

impl Drop for PgBouncer {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        let control = self
            .control
            .get_mut()
            .unwrap_or_else(PoisonError::into_inner);
        drop(control.take());
        let _ = self.supervisor.wait();
    }
}

/// Finds the PostgreSQL binaries: the newest version in Debian's layout, or else on the `PATH`.
fn programs() -> Option<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").ok();
    let newest = versions
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok())
        .max()
        .map(|version| PathBuf::from(format!("/usr/lib/postgresql/{version}/bin")));
    let paths = std::env::var_os("PATH").unwrap_or_default();
    newest
        .into_iter()
        .chain(std::env::split_paths(&paths))
        .find(|folder| {
            ["initdb", "postgres", "psql"]
                .iter()
                .all(|program| folder.join(program).is_file())
        })
}

/// Returns the UID and GID to run the server as, or `None` if this process is not root.
fn unprivileged(own_folder: &Path) -> Option<(u32, u32)> {
    let owner = fs::metadata(own_folder).ok()?.uid();
    if owner != 0 {
        return None;
    }
    let users = fs::read_to_string("/etc/passwd").unwrap_or_default();
    let user = users.lines().find_map(|line| {
        let mut fields = line.split(':');
        let (name, _, user, group) = (
            fields.next()?,
            fields.next(),
            fields.next()?,
            fields.next()?,
        );
        (name == UNPRIVILEGED_USER).then(|| Some((user.parse().ok()?, group.parse().ok()?)))?
    });
    Some(user.unwrap_or_else(|| panic!("no user {UNPRIVILEGED_USER} to run PostgreSQL as")))
}

fn run_as(command: &mut Command, user: Option<(u32, u32)>) -> &mut Command {
    if let Some((user, group)) = user {
        command.uid(user).gid(group);
    }
    // Run in `/`, because the unprivileged user may be unable to read the test's working folder.
    command.current_dir("/")
}
