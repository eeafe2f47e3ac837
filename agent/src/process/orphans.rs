//! Finds and kills processes that outlived who started them: an attempt's, when its launcher has died,
//! and an installer's, when its agent has.
//!
//! The kernel kills the launcher's own children with it, but not what those started.

use agent_host::processes;
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// The variable that names the folder an installer writes into.
pub(super) const INSTALL_TARGET_VARIABLE: &str = "PLATFORM_INSTALLS_INTO";
/// Between two looks at all processes, which take some milliseconds each: hundreds of runs may end in a second.
const MIN_SWEEP_INTERVAL: Duration = Duration::from_millis(500);
/// The variable that names an attempt's spool.
const SPOOL_VARIABLE: &str = "PLATFORM_SPOOL";
/// How long killed processes may take to be gone: one in the midst of a write to a slow disk is not
/// gone at once.
const KILL_TIMEOUT: Duration = Duration::from_secs(30);

/// Kills what has left the process group of an attempt that ended, as daemons do, whenever it is told of one.
///
/// One look at all processes serves every attempt that ended meanwhile.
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

/// Kills every process whose environment names this attempt's spool; how many there were.
pub(super) fn kill(spool: &Path) -> usize {
    kill_marked(SPOOL_VARIABLE, |marked| marked == spool)
}

/// Kills every installer that still writes into this folder, and waits until none does.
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

/// Kills every process in whose environment this variable names such a folder; how many there were.
fn kill_marked(variable: &str, matches: impl Fn(&Path) -> bool) -> usize {
    processes::signal(Signal::KILL, |process| {
        processes::variable(process, variable)
            .is_some_and(|value| matches(Path::new(OsStr::from_bytes(&value))))
    })
}
