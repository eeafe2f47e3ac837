//! Kills orphaned processes: those of an attempt whose launcher died, and of an installer whose agent died.
//!
//! PDEATHSIG only covers the launcher's direct children, not their descendants.

use agent_host::processes;
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// Environment variable that tags installer processes with the folder that they install into.
pub(super) const INSTALL_TARGET_VARIABLE: &str = "PLATFORM_INSTALLS_INTO";
/// Minimum time between process scans. Each takes milliseconds, and hundreds of runs may end per second.
const MIN_SWEEP_INTERVAL: Duration = Duration::from_millis(500);
const SPOOL_VARIABLE: &str = "PLATFORM_SPOOL";
/// How long to wait for a killed process to exit. That can take a while if it is blocked on a slow disk.
const KILL_TIMEOUT: Duration = Duration::from_secs(30);

/// Kills processes that left an ended attempt's process group. One scan covers all attempts waiting in `ended`.
pub(super) fn sweep(ended: &mpsc::Receiver<PathBuf>) {
    while let Ok(first) = ended.recv() {
        let spools: BTreeSet<PathBuf> = std::iter::once(first).chain(ended.try_iter()).collect();
        let killed = kill_marked(SPOOL_VARIABLE, |spool| spools.contains(spool));
        if killed > 0 {
            tracing::info!(killed, "killed orphaned processes of ended runs");
        }
        std::thread::sleep(MIN_SWEEP_INTERVAL);
    }
}

/// Kills all processes whose environment names this spool folder, and returns how many there were.
pub(super) fn kill(spool: &Path) -> usize {
    kill_marked(SPOOL_VARIABLE, |marked| marked == spool)
}

/// Kills all installers that target this folder, and waits for them to exit.
pub(super) fn kill_installers(folder: &Path) -> io::Result<()> {
    let started = Instant::now();
    while kill_marked(INSTALL_TARGET_VARIABLE, |marked| marked == folder) > 0 {
        if started.elapsed() > KILL_TIMEOUT {
            return Err(io::Error::other(
                "timed out killing an installer left by a previous agent",
            ));
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    Ok(())
}

/// Kills all processes whose `variable` holds a matching path, and returns their number.
fn kill_marked(variable: &str, matches: impl Fn(&Path) -> bool) -> usize {
    processes::signal(Signal::KILL, |process| {
        processes::variable(process, variable)
            .is_some_and(|value| matches(Path::new(OsStr::from_bytes(&value))))
    })
}
