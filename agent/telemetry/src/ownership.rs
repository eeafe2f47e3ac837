//! Attributes GPU processes to runs by ancestry, process group or environment, and resolves OS user names.
//!
//! A process that is missing from `/proc`, because it exited or is in another pid namespace, is not reported.

use agent_host::processes::variables_now;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::time::{Duration, Instant};
use std::{fs, thread};

/// Process attributes from `/proc`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Process {
    pub parent: u32,
    pub group: u32,
    /// Real user id.
    pub user_id: u32,
    /// Short command name (the kernel's `comm`).
    pub command: String,
}

pub trait ProcessSource {
    /// Looks up a running process by pid.
    fn process(&self, process: u32) -> Option<Process>;

    /// Returns the process's run marker: the environment variables that identify its run.
    fn run_marker(&self, process: u32) -> Option<Vec<u8>>;
}

/// Caches process lookups, because a run's GPU processes share most of their ancestors.
pub struct ProcessCache<'a> {
    processes: &'a dyn ProcessSource,
    found: RefCell<BTreeMap<u32, Option<Process>>>,
    markers: RefCell<BTreeMap<u32, Option<Vec<u8>>>>,
}

impl<'a> ProcessCache<'a> {
    /// Creates a cache, which should be used for only one scan.
    pub fn new(processes: &'a dyn ProcessSource) -> Self {
        Self {
            processes,
            found: RefCell::default(),
            markers: RefCell::default(),
        }
    }
}

impl ProcessSource for ProcessCache<'_> {
    fn process(&self, process: u32) -> Option<Process> {
        let mut found = self.found.borrow_mut();
        let lookup = || self.processes.process(process);
        found.entry(process).or_insert_with(lookup).clone()
    }

    fn run_marker(&self, process: u32) -> Option<Vec<u8>> {
        let mut markers = self.markers.borrow_mut();
        let lookup = || self.processes.run_marker(process);
        markers.entry(process).or_insert_with(lookup).clone()
    }
}

/// Bounds the ancestor walk, because processes can change during the scan and appear to form a cycle.
const MAX_ANCESTORS: usize = 256;
const MARKER_READ_TIMEOUT: Duration = Duration::from_millis(100);

/// Returns which of the runs' root processes is an ancestor or the group leader of `process`. A daemonized process must
/// instead match a root's run marker and user, because the marker alone could be forged.
pub fn owner(process: u32, roots: &BTreeSet<u32>, processes: &dyn ProcessSource) -> Option<u32> {
    if roots.is_empty() {
        return None;
    }
    ancestor(process, roots, processes).or_else(|| {
        let user = |process| Some(processes.process(process)?.user_id);
        let (run_marker, user_id) = (processes.run_marker(process)?, user(process)?);
        let matches_root = |root: &u32| {
            user(*root) == Some(user_id)
                && processes.run_marker(*root).as_ref() == Some(&run_marker)
        };
        roots.iter().copied().find(matches_root)
    })
}

fn ancestor(process: u32, roots: &BTreeSet<u32>, processes: &dyn ProcessSource) -> Option<u32> {
    let mut current = process;
    for _ in 0..MAX_ANCESTORS {
        if roots.contains(&current) {
            return Some(current);
        }
        let found = processes.process(current)?;
        // Also match by process group, because orphaned descendants stay in the group of the run's root process.
        if roots.contains(&found.group) {
            return Some(found.group);
        }
        if found.parent <= 1 {
            return None;
        }
        current = found.parent;
    }
    None
}

/// A [`ProcessSource`] backed by `/proc`.
#[derive(Debug, Default)]
pub struct ProcFs;

impl ProcessSource for ProcFs {
    fn process(&self, process: u32) -> Option<Process> {
        let stat = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
        let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
        parse(&stat, &status)
    }

    fn run_marker(&self, process: u32) -> Option<Vec<u8>> {
        static READER: Mutex<Option<MarkerReader>> = Mutex::new(None);
        let mut reader = READER.lock().unwrap_or_else(PoisonError::into_inner);
        reader.get_or_insert_with(MarkerReader::start).read(process)
    }
}

/// Reads the environment variables that identify a process's run. Uses a separate thread, because the read needs the
/// process's memory lock, which a process stuck in a driver may hold indefinitely.
#[derive(Debug)]
struct MarkerReader {
    requests: mpsc::Sender<u32>,
    read: mpsc::Receiver<Option<Vec<u8>>>,
    /// Number of timed-out requests whose responses must be discarded.
    overdue: usize,
}

impl MarkerReader {
    fn start() -> Self {
        let (requests, request_receiver) = mpsc::channel();
        let (response_sender, read) = mpsc::channel();
        thread::spawn(move || {
            for process in request_receiver {
                if response_sender.send(read_run_marker(process)).is_err() {
                    return;
                }
            }
        });
        Self {
            requests,
            read,
            overdue: 0,
        }
    }

    fn read(&mut self, process: u32) -> Option<Vec<u8>> {
        while self.overdue > 0 {
            self.read.try_recv().ok()?;
            self.overdue -= 1;
        }
        self.requests.send(process).ok()?;
        let response = self.read.recv_timeout(MARKER_READ_TIMEOUT);
        self.overdue += usize::from(response.is_err());
        response.ok()?
    }
}

fn read_run_marker(process: u32) -> Option<Vec<u8>> {
    let folder = format!("/proc/{process}");
    // `PLATFORM_SPOOL` is the same in all containers, so the run id is needed to tell runs apart.
    let names = ["PLATFORM_SPOOL", "PLATFORM_RUN_ID"];
    let [spool, run] = variables_now(Path::new(&folder), names)?;
    Some([spool?, run?].concat())
}

/// Parses `/proc/PID/stat` and `/proc/PID/status`.
fn parse(stat: &str, status: &str) -> Option<Process> {
    // Split at the last `)`, because the command in parentheses may itself contain parentheses and spaces.
    let (front, rest) = stat.rsplit_once(')')?;
    let (_, command) = front.split_once('(')?;
    let mut fields = rest.split_ascii_whitespace();
    let _state = fields.next()?;
    let parent = fields.next()?.parse().ok()?;
    // Fall back to 0: the id of a process group in another pid namespace is negative or 0.
    let group = fields.next()?.parse().unwrap_or(0);
    let user_id = status
        .lines()
        .find_map(|line| line.strip_prefix("Uid:"))?
        .split_ascii_whitespace()
        .next()?
        .parse()
        .ok()?;
    Some(Process {
        parent,
        group,
        user_id,
        command: command.to_owned(),
    })
}

/// How long to wait for a user name lookup, e.g. in LDAP. The user's processes are not reported meanwhile.
const USER_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
const USER_LOOKUP_RETRY_DELAY: Duration = Duration::from_secs(600);

#[derive(Debug, Clone, PartialEq, Eq)]
enum UserLookup {
    Resolved(String),
    RequestedAt(Instant),
}

/// Cache of user names by uid, filled from `/etc/passwd` and the name service.
#[derive(Debug, Default)]
pub struct UserNames {
    names: Arc<Mutex<BTreeMap<u32, UserLookup>>>,
}

impl UserNames {
    /// Reads `/etc/passwd`.
    pub fn read() -> Self {
        let passwd = fs::read_to_string("/etc/passwd").unwrap_or_default();
        let names = parse_users(&passwd).into_iter();
        let names = names
            .map(|(id, name)| (id, UserLookup::Resolved(name)))
            .collect();
        Self {
            names: Arc::new(Mutex::new(names)),
        }
    }

    /// Returns the user's name, "uid 1000" if it is unknown, or `None` while the lookup is pending. Never blocks.
    pub fn name(&self, user_id: u32) -> Option<String> {
        let mut names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
        match names.get(&user_id) {
            Some(UserLookup::Resolved(name)) => return Some(name.clone()),
            Some(UserLookup::RequestedAt(at)) if at.elapsed() < USER_LOOKUP_TIMEOUT => return None,
            Some(UserLookup::RequestedAt(at)) if at.elapsed() < USER_LOOKUP_RETRY_DELAY => {
                return Some(format!("uid {user_id}"));
            }
            Some(UserLookup::RequestedAt(_)) | None => {}
        }
        names.insert(user_id, UserLookup::RequestedAt(Instant::now()));
        let names = Arc::clone(&self.names);
        thread::spawn(move || {
            let output = Command::new("getent")
                .args(["passwd", &user_id.to_string()])
                .output();
            let stdout =
                output.map(|response| String::from_utf8_lossy(&response.stdout).into_owned());
            if let Some(name) = parse_users(&stdout.unwrap_or_default()).remove(&user_id) {
                let mut names = names.lock().unwrap_or_else(PoisonError::into_inner);
                names.insert(user_id, UserLookup::Resolved(name));
            }
        });
        None
    }
}

/// Parses `/etc/passwd` or the output of `getent passwd`.
fn parse_users(passwd: &str) -> BTreeMap<u32, String> {
    let entry = |line: &str| {
        let mut fields = line.split(':');
        let name = fields.next()?.to_owned();
        let id = fields.nth(1)?.parse().ok()?;
        Some((id, name))
    };
    let mut names = BTreeMap::new();
    for (id, name) in passwd.lines().filter_map(entry) {
        // The first entry for a uid wins, as in libc.
        names.entry(id).or_insert(name);
    }
    names
}

pub fn belongs_to_run(process: u32, roots: &BTreeSet<u32>) -> bool {
    owner(process, roots, &ProcFs).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Table(BTreeMap<u32, Process>);

    impl ProcessSource for Table {
        fn process(&self, process: u32) -> Option<Process> {
            self.0.get(&process).cloned()
        }

        fn run_marker(&self, process: u32) -> Option<Vec<u8>> {
            let is_of_run = matches!(process, 100 | 104);
            is_of_run.then(|| b"run-1".to_vec())
        }
    }

    fn table(rows: &[(u32, u32, u32)]) -> Table {
        let row = |(process, parent, group): &(u32, u32, u32)| {
            let found = Process {
                parent: *parent,
                group: *group,
                user_id: 0,
                command: "python".to_owned(),
            };
            (*process, found)
        };
        Table(rows.iter().map(row).collect())
    }

    #[test]
    fn attributes_descendants_orphans_and_daemons_to_run() {
        let roots = BTreeSet::from([100]);
        let processes = table(&[
            (100, 50, 100),
            (101, 100, 100),
            (102, 101, 102), // its own group, but a grandchild
            (103, 1, 100),   // an orphan, matched by process group
            (104, 1, 104),   // a daemon, which was started with the run's variables
            (200, 1, 200),
            (201, 200, 200),
        ]);
        let owner = |process| owner(process, &roots, &processes);
        assert_eq!([100, 101, 102, 103, 104].map(owner), [Some(100); 5]);
        assert_eq!([200, 201, 999].map(owner), [None; 3]);
    }

    #[test]
    fn search_for_owning_run_ends_when_parent_pids_form_a_cycle() {
        let processes = table(&[(7, 8, 7), (8, 7, 8)]);
        assert_eq!(owner(7, &BTreeSet::from([100]), &processes), None);
    }

    #[test]
    fn parses_command_with_parentheses_and_spaces() {
        let stat = "42 (my (odd) tool) S 7 42 42 0 -1 4194560";
        let status = "Name:\tmy\nUid:\t1000\t1000\t1000\t1000\n";
        let expected = Process {
            parent: 7,
            group: 42,
            user_id: 1000,
            command: "my (odd) tool".to_owned(),
        };
        assert_eq!(parse(stat, status), Some(expected));
        assert_eq!(parse("garbage", status), None);
    }

    #[test]
    fn main_process_of_run_is_attributed_to_that_run() {
        let own = std::process::id();
        assert!(ProcFs.process(own).is_some());
        assert_eq!(owner(own, &BTreeSet::from([own]), &ProcFs), Some(own));
    }

    #[test]
    fn resolves_user_names_and_falls_back_to_uid() {
        let passwd = "root:x:0:0::/root:/bin/sh\nada:x:1000:1000::/:\nalias:x:1000:1::/:\nbad";
        assert_eq!(parse_users(passwd)[&1000], "ada");
        // Start with an empty cache to force name service lookups.
        let users = UserNames::default();
        let resolve = |user_id| loop {
            if let Some(name) = users.name(user_id) {
                return name;
            }
            thread::yield_now();
        };
        assert_eq!(resolve(0), "root");
        assert_eq!(resolve(4_000_000_001), "uid 4000000001");
    }
}
