//! Attempt folders: the agent's persistent state and outbox.
//!
//! Each step is recorded before it is taken, so that a restarted agent can recover. There is no fsync: the page cache
//! survives an agent crash, and a machine crash ends every workload and changes the boot id.

use crate::attempt::exit::{ContainerEnd, STARTED, read_container_end, read_exit};
use crate::attempt::{Attempt, logs, secrets, socket, state};
use agent_core::{Assignment, Exit, Key, Observation, StopCause};
use agent_host::beneath;
use agent_host::disk::replace;
use cap_std::fs::DirEntry;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use std::{fs, io};

/// Subfolder of the agent's folder that holds one folder per rank.
pub const FOLDER: &str = "attempts";
const ASSIGNMENT: &str = "assignment.json";
const STOP: &str = "stop.json";
const HOST_SIGTERM: &str = "host-sigterm";
const WARNED: &str = "warned";
const TIME_LIMIT: &str = "time-limit.json";
const NOTICE: &str = "notice";
/// Marks an attempt that the coordinator no longer needs. Its folder stays until journals and log are uploaded.
pub const RETIRED: &str = "retired";
/// Version of `assignment.json`.
const VERSION: u32 = 1;

#[derive(serde::Serialize, serde::Deserialize)]
struct AssignmentRecord {
    version: u32,
    boot_id: String,
    assignment: Assignment,
}

#[derive(serde::Deserialize)]
struct VersionHeader {
    version: u32,
}

/// The attempts found on disk when the agent starts.
#[derive(Debug, Default)]
pub struct RecoveredAttempts {
    /// Attempts from this boot or with a recorded exit, whose state the process or Docker runtime can recover.
    pub adoptable: Vec<Arc<Attempt>>,
    /// Attempts interrupted by a reboot, each with how it ended (`None` if it had not started).
    pub interrupted: Vec<(Arc<Attempt>, Option<Observation>)>,
    /// Attempts that the coordinator no longer needs, but whose journals or logs are not uploaded yet.
    pub retired: Vec<Arc<Attempt>>,
}

/// Creates the attempt's folder and persists its assignment. Idempotent.
pub fn record(attempt: &Attempt, boot_id: &str) -> io::Result<()> {
    fs::create_dir_all(attempt.spool())?;
    let record = AssignmentRecord {
        version: VERSION,
        boot_id: boot_id.to_owned(),
        assignment: attempt.assignment.clone(),
    };
    replace(&attempt.folder, ASSIGNMENT, &serde_json::to_vec(&record)?)
}

/// Saves why the attempt is being stopped, unless that cause is already on disk. Call before sending the signal.
pub fn record_stop(attempt: &Attempt, cause: &StopCause) -> io::Result<()> {
    let cause = serde_json::to_vec(cause)?;
    if fs::read(attempt.folder.join(STOP)).is_ok_and(|stored| stored == cause) {
        return Ok(());
    }
    replace(&attempt.folder, STOP, &cause)
}

/// Records the time limit warning before it is sent. Returns false if it was already recorded.
pub fn record_warning(attempt: &Attempt) -> io::Result<bool> {
    let _crash_point = agent_host::crash_points::around("persist", WARNED);
    match fs::File::create_new(attempt.folder.join(WARNED)) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
        Err(error) => Err(error),
    }
}

/// Saves a changed time limit for the next agent. The assignment's file stays as it is, because its modification time
/// says when the attempt arrived.
pub fn record_time_limit(attempt: &Attempt, limit_ms: u64, warns_again: bool) -> io::Result<()> {
    state::save(attempt, TIME_LIMIT, &limit_ms)?;

    let warned = attempt.folder.join(WARNED);
    if warns_again && warned.exists() {
        fs::remove_file(warned)?;
    }
    Ok(())
}

/// Appends a notice to the log, unless it repeats the previous notice, as happens after an agent restart.
pub fn record_notice(attempt: &Attempt, notice: &str) -> io::Result<()> {
    let last = fs::read(attempt.folder.join(NOTICE)).unwrap_or_default();
    if last == notice.as_bytes() {
        return Ok(());
    }
    logs::append_notice(&attempt.log(), notice)?;
    replace(&attempt.folder, NOTICE, notice.as_bytes())
}

/// Returns whether the attempt must stop at lease expiry. True if its record is unreadable: a needless stop only costs
/// a retry, but two live attempts can corrupt their output.
pub fn is_fenced(folder: &Path) -> bool {
    read_assignment(folder).is_none_or(|assignment| assignment.fence)
}

/// Returns the attempt's grace period if its record is readable.
pub fn grace(folder: &Path) -> Option<Duration> {
    Some(Duration::from_millis(read_assignment(folder)?.grace_ms))
}

fn read_assignment(folder: &Path) -> Option<Assignment> {
    let record = fs::read(folder.join(ASSIGNMENT)).ok()?;
    let record: AssignmentRecord = serde_json::from_slice(&record).ok()?;
    Some(record.assignment)
}

/// Returns the recorded stop cause, if any.
pub fn stop_cause(attempt: &Attempt) -> Option<StopCause> {
    serde_json::from_slice(&fs::read(attempt.folder.join(STOP)).ok()?).ok()
}

/// Records that the host cluster has sent SIGTERM, so that what the workload saves from now on counts as its response.
pub fn record_host_sigterm(folder: &Path) -> io::Result<()> {
    fs::File::create_new(folder.join(HOST_SIGTERM)).map(drop)
}

/// Returns the time at which the attempt was sent SIGTERM, if it was.
pub fn terminated_at(attempt: &Attempt) -> Option<SystemTime> {
    if let Ok(record) = fs::metadata(attempt.folder.join(HOST_SIGTERM)) {
        return record.modified().ok();
    }
    match stop_cause(attempt)? {
        StopCause::Desired {
            save_until_us: 1.., ..
        }
        | StopCause::Evicted {
            save_until_us: 1.., ..
        } => None,
        _ => fs::metadata(attempt.folder.join(STOP))
            .ok()?
            .modified()
            .ok(),
    }
}

/// Loads all attempt folders. An unreadable one is an error, because its workload may still be running.
pub fn find(attempts: &Path, boot_id: &str) -> io::Result<RecoveredAttempts> {
    let mut found = RecoveredAttempts::default();
    for entry in fs::read_dir(attempts)? {
        let entry = entry?;
        let folder = entry.path();
        let Some(key) = entry
            .file_name()
            .to_str()
            .and_then(|name| name.parse::<Key>().ok())
        else {
            continue;
        };
        let Some((assignment, boot)) = read(&folder, key)? else {
            // A machine crash lost the assignment, which uploads need. Keep the data for manual recovery.
            if has_orphaned_data(&folder) {
                tracing::warn!(folder = %folder.display(), "attempt record is lost; keeping its journal and log");
                continue;
            }
            // The agent died before writing the assignment or while removing the folder, so nothing is running.
            if let Err(error) = remove(&folder) {
                // Only warn: a leftover folder merely wastes disk space and must not block start-up.
                tracing::warn!(folder = %folder.display(), %error, "cannot remove an attempt");
            }
            continue;
        };
        let container = !assignment.workload.image.is_empty();
        let mut attempt = Attempt { assignment, folder };
        if let Some(limit_ms) = state::load(&attempt, TIME_LIMIT) {
            attempt.assignment.workload.time_limit_ms = limit_ms;
        }
        let is_gone = boot != boot_id && !has_ended(&attempt.folder);
        let mut at = agent_host::clock::now();
        if is_gone {
            // CLOCK_BOOTTIME resets on reboot, so estimate the duration from file times.
            let duration_us = estimate_duration_us(&attempt);
            attempt.assignment.taken_us = duration_us.map(|_| 0);
            at.boottime_us = duration_us.unwrap_or(0);
        } else if boot != boot_id
            && read_exit(&attempt.folder).is_none_or(|exit| exit.boottime_us.is_none())
        {
            // The attempt ended before the reboot, and only its wall-clock exit time is known.
            attempt.assignment.taken_us = None;
        }
        let attempt = Arc::new(attempt);
        if attempt.folder.join(RETIRED).exists() {
            found.retired.push(attempt);
        } else if !is_gone {
            found.adoptable.push(attempt);
        } else if container || attempt.folder.join(STARTED).exists() {
            let gone = Observation::Ended {
                exit: Exit::Lost {
                    message: "the node was rebooted".to_owned(),
                },
                at,
            };
            found.interrupted.push((attempt, Some(gone)));
        } else {
            found.interrupted.push((attempt, None));
        }
    }
    Ok(found)
}

/// Returns whether the launcher recorded an exit. Docker keeps a container's exit status across reboots.
fn has_ended(attempt: &Path) -> bool {
    read_exit(attempt).is_some() || read_container_end(attempt) == Some(ContainerEnd::Ended)
}

/// Returns whether an attempt's folder has lost its assignment record but still holds a log or journal.
fn has_orphaned_data(folder: &Path) -> bool {
    let is_empty = |path: &Path| fs::read(path).is_ok_and(|bytes| is_blank(&bytes));
    let has_log = fs::metadata(folder.join("log")).is_ok_and(|metadata| metadata.len() > 0);
    let has_journal =
        fs::read_dir(folder.join("spool")).is_ok_and(|mut runs| runs.next().is_some());
    is_empty(&folder.join(ASSIGNMENT)) && (has_log || has_journal)
}

/// Returns whether a file's data never reached the disk. Some file systems then show it as zeros.
fn is_blank(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}

/// Estimates an attempt's duration from the modification times of its files.
fn estimate_duration_us(attempt: &Attempt) -> Option<u64> {
    let modified = |path: &Path| fs::symlink_metadata(path).ok()?.modified().ok();
    let taken = modified(&attempt.folder.join(ASSIGNMENT))?;
    let traces = [
        modified(&attempt.folder.join(STARTED)),
        modified(&attempt.log()),
        devices_last_read(attempt),
    ];
    let duration = traces.into_iter().flatten().max()?.duration_since(taken);
    u64::try_from(duration.ok()?.as_micros()).ok()
}

/// Returns the time of the last write to the device metrics journal.
fn devices_last_read(attempt: &Attempt) -> Option<SystemTime> {
    let spool = beneath::root(&attempt.spool()).ok()??;
    let segments = spool
        .open_dir(attempt.device_journal())
        .ok()?
        .entries()
        .ok()?;
    let written = |segment: DirEntry| segment.metadata().ok()?.modified().ok();
    let newest = segments.flatten().filter_map(written).max()?;
    Some(newest.into_std())
}

pub fn remove(attempt: &Path) -> io::Result<()> {
    let _crash_point = agent_host::crash_points::around("remove", "an attempt");
    socket::remove(attempt)?;
    secrets::remove(attempt)?;
    secrets::remove_copy(attempt)?;
    beneath::remove_folder(&state::folder(attempt))?;
    beneath::remove_folder(attempt)
}

fn read(folder: &Path, key: Key) -> io::Result<Option<(Assignment, String)>> {
    let path: PathBuf = folder.join(ASSIGNMENT);
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    // Treat a blank file as missing. Writes are atomic, so it implies a machine crash, which ended the workload.
    if is_blank(&bytes) {
        return Ok(None);
    }
    let damaged = |reason: String| {
        let reason = format!(
            "{} is damaged ({reason}). The agent cannot start without it, because {key} may still be running. \
             Stop the processes running in {folder}, move that folder away, and start the agent, which \
             restarts {key}. Any unsent data of {key} remains in the moved folder",
            path.display(),
            folder = folder.display(),
        );
        io::Error::new(io::ErrorKind::InvalidData, reason)
    };
    let header: VersionHeader =
        serde_json::from_slice(&bytes).map_err(|error| damaged(error.to_string()))?;
    if header.version != VERSION {
        return Err(io::Error::other(format!(
            "{} has version {}, and this agent reads version {VERSION}: start the newer agent that wrote it",
            path.display(),
            header.version
        )));
    }
    let record: AssignmentRecord =
        serde_json::from_slice(&bytes).map_err(|error| damaged(error.to_string()))?;
    if record.assignment.key != key {
        return Err(damaged(format!(
            "the record belongs to {}",
            record.assignment.key
        )));
    }
    Ok(Some((record.assignment, record.boot_id)))
}

/// Returns when this node received the attempt.
pub fn assigned_at(attempt: &Attempt) -> Option<std::time::SystemTime> {
    fs::metadata(attempt.folder.join(ASSIGNMENT))
        .ok()?
        .modified()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A version 1 record as written by released agents.
    const GOLDEN: &str = r#"{"version":1,"boot_id":"b","assignment":{"key":{"run":17,"attempt":1,"member":0},"epoch":3,"intent":"run","grace_ms":10000,"workload":{"name":"n","command":["true"]},"member_count":1,"fence":false}}"#;

    #[test]
    fn reads_assignment_file_of_version_1_and_rejects_newer_version() {
        let root = tempfile::tempdir().unwrap();
        let folder = root.path().join("run-17-1-0");
        fs::create_dir(&folder).unwrap();
        fs::write(folder.join(ASSIGNMENT), GOLDEN).unwrap();
        let found = find(root.path(), "b").unwrap();
        assert_eq!(found.adoptable.len(), 1);
        assert_eq!(found.adoptable[0].assignment.epoch, 3);
        let newer = GOLDEN.replace("\"version\":1,\"boot_id\"", "\"version\":2,\"boot\"");
        fs::write(folder.join(ASSIGNMENT), newer).unwrap();
        let error = find(root.path(), "b").unwrap_err().to_string();
        assert!(error.contains("newer agent"), "{error}");
    }

    #[test]
    fn next_agent_finds_a_changed_time_limit_and_warns_again() {
        let root = tempfile::tempdir().unwrap();
        let folder = root.path().join("run-17-1-0");
        fs::create_dir(&folder).unwrap();
        fs::write(folder.join(ASSIGNMENT), GOLDEN).unwrap();
        let recover = || find(root.path(), "b").unwrap().adoptable.remove(0);

        assert!(record_warning(&recover()).unwrap());
        record_time_limit(&recover(), 9000, true).unwrap();
        assert_eq!(recover().assignment.workload.time_limit_ms, 9000);
        assert!(record_warning(&recover()).unwrap());
    }

    #[test]
    fn corrupt_record_fails_with_recovery_instructions() {
        let root = tempfile::tempdir().unwrap();
        let folder = root.path().join("run-17-1-0");
        fs::create_dir(&folder).unwrap();
        let other = GOLDEN.replace("\"run\":17", "\"run\":18");
        for damaged in [&GOLDEN[..40], &GOLDEN[1..], other.as_str(), "\u{0}\u{0}x"] {
            fs::write(folder.join(ASSIGNMENT), damaged).unwrap();
            let error = find(root.path(), "b").unwrap_err().to_string();
            let file = folder.join(ASSIGNMENT).display().to_string();
            assert!(
                error.starts_with(&file) && error.contains("move that folder away"),
                "{error}"
            );
        }
    }

    #[test]
    fn record_blanked_by_machine_crash_does_not_block_startup() {
        let root = tempfile::tempdir().unwrap();
        let folder = root.path().join("run-17-1-0");
        for left in [0, 300] {
            fs::create_dir_all(folder.join("work")).unwrap();
            fs::write(folder.join(ASSIGNMENT), vec![0; left]).unwrap();
            let found = find(root.path(), "b").unwrap();
            assert!(found.adoptable.is_empty() && found.interrupted.is_empty());
            assert!(!folder.exists());
        }
    }

    #[test]
    fn reboot_marks_only_started_attempts_as_lost() {
        let root = tempfile::tempdir().unwrap();
        let folder = root.path().join("run-17-1-0");
        fs::create_dir(&folder).unwrap();
        fs::write(folder.join(ASSIGNMENT), GOLDEN).unwrap();
        let found = find(root.path(), "another boot").unwrap();
        assert_eq!(found.interrupted[0].1, None);
        fs::write(folder.join(STARTED), "").unwrap();
        let assigned = fs::File::open(folder.join(ASSIGNMENT)).unwrap();
        let log = fs::File::create(found.interrupted[0].0.log()).unwrap();
        let written = log.metadata().unwrap().modified().unwrap();
        let duration = Duration::from_secs(7200);
        assigned.set_modified(written - duration).unwrap();
        let found = find(root.path(), "another boot").unwrap();
        let (attempt, Some(Observation::Ended { exit, at })) = &found.interrupted[0] else {
            panic!("{found:?}");
        };
        assert!(matches!(exit, Exit::Lost { .. }));
        let held_us = at.boottime_us - attempt.assignment.taken_us.unwrap();
        assert_eq!(held_us, 7_200_000_000, "downtime is not counted");
    }
}
