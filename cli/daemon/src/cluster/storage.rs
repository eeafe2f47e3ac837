//! Formats file replication and disk space for `platform cluster status`.

use cli_output::amounts::bytes;
use platform_proto::http::{CoordinatorDisk, StorageView};

fn free_space(disk: &CoordinatorDisk) -> String {
    match disk.state.as_str() {
        "ok" => bytes(disk.free_bytes),
        state => format!("{} ({state})", bytes(disk.free_bytes)),
    }
}

fn disks(storage: &StorageView) -> impl Iterator<Item = (u64, &CoordinatorDisk)> {
    storage
        .coordinators
        .iter()
        .filter_map(|store| Some((store.id, store.disk.as_ref()?)))
}

/// Returns the "files missing" and "disk free" cells for one coordinator.
pub fn cells(storage: &StorageView, id: u64) -> [String; 2] {
    let store = storage.coordinators.iter().find(|store| store.id == id);
    let missing = store.map(|store| store.missing_files.to_string());
    let free = store.and_then(|store| store.disk.as_ref()).map(free_space);
    [missing, free].map(|cell| cell.unwrap_or_else(|| "?".to_owned()))
}

/// Describes where the files are, if a bucket is set.
fn bucket_files(storage: &StorageView) -> Option<String> {
    let bucket = storage.bucket.as_ref()?;
    let count = bucket
        .files
        .map_or("?".to_owned(), |count| count.to_string());
    Some(
        match storage
            .files
            .saturating_sub(bucket.files.unwrap_or(0) + storage.unavailable)
        {
            0 => format!("{count} in {}", bucket.url),
            waiting => format!("{count} in {}, {waiting} waiting on disk", bucket.url),
        },
    )
}

pub fn standalone_fields(storage: &StorageView) -> Vec<(&'static str, String)> {
    let files = bucket_files(storage).unwrap_or_else(|| storage.files.to_string());
    let mut fields = vec![("files", files)];
    for (_, disk) in disks(storage) {
        fields.push(("disk free", free_space(disk)));
        fields.push(("reserved for the log", bytes(disk.reserve_bytes)));
    }
    fields
}

pub fn files(storage: &StorageView) -> String {
    let counts = [
        (storage.under_replicated, "under-replicated"),
        (
            storage.single_copy.min(storage.under_replicated),
            "with a single copy",
        ),
        (storage.unavailable, "unavailable"),
    ];
    let problems = counts.iter().filter(|(count, _)| *count > 0);
    let problems: Vec<String> = problems
        .map(|(count, label)| format!("{count} {label}"))
        .collect();
    match (bucket_files(storage), problems.is_empty()) {
        (Some(files), true) => files,
        (Some(files), false) => format!("{files}; {}", problems.join(", ")),
        (None, true) => format!("{}, fully replicated", storage.files),
        (None, false) => format!("{}: {}", storage.files, problems.join(", ")),
    }
}

/// Describes how many coordinators can fail without losing files. Assumes that Raft survives at least one failure.
pub fn fault_tolerance(storage: &StorageView, voters: usize) -> String {
    let cause = match storage.may_fail {
        0 if storage.single_copy > 0 => "some files are stored on only one coordinator",
        0 if disks(storage).any(|(_, disk)| disk.state == "full") => "a disk is full",
        0 => "some coordinators did not report their stored files",
        count => return format!("{count} of {voters}"),
    };
    format!("none: {cause}")
}

/// Formats a warning for each problem that needs operator action.
pub fn warnings(storage: &StorageView) -> String {
    let mut text = String::new();
    for (id, disk) in disks(storage) {
        let problem = match disk.state.as_str() {
            "full" => "full, so it accepts no files",
            "low" => "nearly full",
            _ => continue,
        };
        text += &format!(
            "\nwarning: the disk of coordinator {id} is {problem}\n  hint: add space; {} is free, and {} is reserved for the log\n",
            bytes(disk.free_bytes),
            bytes(disk.reserve_bytes)
        );
    }
    if let Some(problem) = storage
        .bucket
        .as_ref()
        .and_then(|bucket| bucket.problem.as_ref())
    {
        text += &format!("\nwarning: cannot store files in the bucket: {problem}\n");
    }
    if storage.unavailable > 0 {
        text += &format!(
            "\nwarning: {} of the files cannot be found on any reachable coordinator (--json lists them)\n  \
             hint: start all coordinators, or copy `blobs` from a backup into a coordinator's data folder\n",
            storage.unavailable
        );
    }
    text
}
