//! `platform cluster backup` and `platform cluster restore`.
//!
//! To be consistent, a live backup saves the Raft snapshot, then the database, then the files that both reference.
//! Ledger and audit rows leave the Raft state only once they are in the database, so this order misses none.

use super::backup_folder::{
    BackupSummary, FORMAT, Manifest, PARTS, blob_path, intact_size, part_path, sync,
};
use super::data_folder::coordinator_folder;
use super::gc_pause::without_gc;
use crate::lock;
use crate::startup::parse_database;
use agent_host::file_lock::FileLock;
use clap::{Args, Subcommand};
use cli_client::{Client, Global, config};
use cli_output::failure::{Failure, Outcome, exit, on_path};
use cli_output::tables::pairs;
use cli_output::{Printer, amounts};
use coordinator::Database;
use coordinator::backup::{self, RestoredFiles};
use coordinator_services::credentials::keys::Keys;
use futures::StreamExt as _;
use http_body_util::BodyExt as _;
use indicatif::ProgressBar;
use platform_proto::http::BackupContents;
use platform_spec::BucketUrl;
use sha2::{Digest as _, Sha256};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

const CONCURRENT_DOWNLOADS: usize = 4;
/// Download attempts per file. A download aborts if the coordinator's copy is corrupt; a retry uses another copy.
const MAX_DOWNLOAD_ATTEMPTS: usize = 3;
/// Lock file that prevents concurrent backups. It also identifies a backup folder, even after an interrupted backup.
const LOCK_FILE: &str = "backup.lock";

/// `platform cluster backup`.
#[derive(Debug, Subcommand)]
pub enum Backup {
    /// Save the state, the database and all files of a running platform
    ///
    /// If the folder has a backup already, it is updated, and only new files are downloaded. The update fails
    /// if the platform is another installation, or has lost records that the backup has.
    Create(BackupArgs),
    /// Check every byte of a backup, without a cluster
    Verify(BackupArgs),
}

/// Arguments of `backup create` and `backup verify`.
#[derive(Debug, Args)]
pub struct BackupArgs {
    /// The backup folder
    #[arg(value_name = "DIR")]
    folder: PathBuf,
    /// Succeed even if the cluster had already lost some files
    #[arg(long)]
    allow_missing: bool,
}

/// `platform cluster restore`.
#[derive(Debug, Args)]
pub struct Restore {
    /// A backup folder, or a snapshot file
    #[arg(value_name = "BACKUP")]
    file: PathBuf,
    /// Folder of the new first coordinator [default: $PLATFORM_HOME/data/coordinator]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Address to advertise to other coordinators, agents and clients
    #[arg(long, value_name = "HOST:PORT", required_unless_present = "standalone", value_parser = backup::parse_address)]
    address: Option<String>,
    /// Restore for `platform up`, or for a coordinator without a cluster
    #[arg(long, conflicts_with = "address")]
    standalone: bool,
    /// Keep the secrets and the CA: an old coordinator's data folder, or a copy of its member/keys.json or secrets.key
    #[arg(long, value_name = "PATH")]
    key: Option<PathBuf>,
    /// An empty PostgreSQL database to restore into [default: SQLite in the data folder]
    #[arg(
        long,
        value_name = "URL",
        env = "PLATFORM_DATABASE",
        hide_env_values = true
    )]
    database: Option<String>,
    /// Bucket for the files, such as s3://BUCKET/PREFIX [default: the data folder; for a snapshot file, the bucket that
    /// it names]
    #[arg(
        long,
        value_name = "URL",
        env = "PLATFORM_FILES",
        hide_env_values = true
    )]
    files: Option<BucketUrl>,
    /// Restore even if some files are missing or damaged
    #[arg(long)]
    allow_missing: bool,
}

fn to_failure(error: impl ToString) -> Failure {
    Failure::error(error.to_string())
}

pub async fn run(global: &Global, printer: &Printer, subcommand: Backup) -> Outcome {
    let (contents, target) = match subcommand {
        Backup::Create(target) => {
            let client = global.client()?;
            let contents = without_gc(&client, Box::pin(create(&client, printer, &target))).await?;
            (contents, target)
        }
        Backup::Verify(target) => (
            Manifest::read(&target.folder)?.verify(&target.folder, printer)?,
            target,
        ),
    };
    print(printer, &contents, false)?;
    check_undamaged(&contents).map_err(|failure| {
        failure.hint("repair the backup with: platform cluster backup create DIR")
    })?;
    if !target.allow_missing {
        check_complete(&contents)?;
    }
    printer.note(&format!(
        "the backup in {} is verified",
        target.folder.display()
    ));
    Ok(exit::DONE)
}

/// Prints what a backup contains. `has_key` is whether the user supplied the key, which no backup includes.
fn print(printer: &Printer, contents: &BackupSummary, has_key: bool) -> Result<(), Failure> {
    let mut fields = vec![
        ("as of", amounts::utc(contents.state.time_us)),
        ("runs", contents.state.runs.to_string()),
        ("database rows", contents.database_rows.to_string()),
        (
            "files",
            format!(
                "{} ({})",
                contents.files,
                amounts::bytes(contents.file_bytes)
            ),
        ),
    ];
    for (name, files) in [
        ("missing files", &contents.unavailable),
        ("damaged files", &contents.damaged),
    ] {
        if !files.is_empty() {
            fields.push((name, format!("{} (--json lists them)", files.len())));
        }
    }
    if !has_key {
        fields.push((
            "not included",
            "the key that decrypts secrets: member/keys.json or secrets.key in the data folder"
                .to_owned(),
        ));
    }
    printer.result(contents, |_| pairs(&fields))?;
    if contents.partial_database {
        printer.stderr_line(
            "warning: the coordinators share no database, so the backup has only the leader's experiments, models, costs and audit log\n  \
             hint: start every coordinator with the same --database",
        );
    }
    Ok(())
}

fn check_undamaged(contents: &BackupSummary) -> Result<(), Failure> {
    let Some(first) = contents.damaged.first() else {
        return Ok(());
    };
    let (count, path) = (contents.damaged.len(), blob_path(Path::new(""), first)?);
    Err(to_failure(format!(
        "the backup is damaged: {count} of its files changed or cannot be read, such as {}",
        path.display()
    )))
}

fn check_complete(contents: &BackupSummary) -> Result<(), Failure> {
    match contents.unavailable.len() {
        0 => Ok(()),
        count => Err(to_failure(format!(
            "the backup is incomplete: {count} of the files could not be found on any reachable coordinator"
        ))
        .hint(
            "start all coordinators and rerun the backup, or skip those files with --allow-missing",
        )),
    }
}

fn create_parent(path: &Path) -> Result<(), Failure> {
    let parent = path.parent().unwrap_or(path);
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(parent)
        .map_err(on_path("create", parent))
}

/// Downloads `route` to a file that only the current user can read, and returns the file's SHA-256.
pub async fn download(
    client: &Client,
    route: &str,
    path: &Path,
    bar: &ProgressBar,
) -> Result<String, Failure> {
    let mut body = client.stream(route).await?;
    let opened = File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path);
    let mut file = opened.map_err(on_path("write", path))?;
    let mut hasher = Sha256::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| {
            Failure::unavailable(format!(
                "backup download from {route} was interrupted: {error}"
            ))
        })?;
        if let Ok(chunk) = frame.into_data() {
            hasher.update(&chunk);
            file.write_all(&chunk).map_err(on_path("write", path))?;
            bar.inc(chunk.len() as u64);
        }
    }
    file.sync_all().map_err(on_path("write", path))?;
    Ok(hex::encode(hasher.finalize()))
}

async fn create(
    client: &Client,
    printer: &Printer,
    target: &BackupArgs,
) -> Result<BackupSummary, Failure> {
    let folder = target.folder.as_path();
    let lock_path = folder.join(LOCK_FILE);
    create_parent(&lock_path)?;
    let mut entries = fs::read_dir(folder)
        .map_err(on_path("read", folder))?
        .flatten();
    if !lock_path.exists() && entries.any(|entry| entry.file_name() != "lost+found") {
        return Err(Failure::usage(format!(
            "{} is not empty and is not a backup folder",
            folder.display()
        ))
        .allowed("a new or empty folder, or an earlier backup"));
    }
    let lock_file = File::create(&lock_path).map_err(on_path("write", &lock_path))?;
    let locked = FileLock::take_over(&lock_file).map_err(on_path("lock", &lock_path))?;
    let _lock = locked
        .ok_or_else(|| to_failure(format!("another backup is writing to {}", folder.display())))?;

    let previous = Manifest::read_previous(folder)?;
    let bar = printer.bar(0, "saving {msg} {bytes} {bytes_per_sec}");
    let snapshot = save_part(client, folder, "snapshot", &bar).await?;
    let database = save_part(client, folder, "database", &bar).await?;
    let mut listed: BackupContents = client.get("/v1/cluster/files").await?;
    let mut manifest = Manifest {
        format: FORMAT,
        snapshot,
        database,
        partial_database: listed.partial_database,
        files: Vec::new(),
        unavailable: Vec::new(),
    };

    if let Some(previous) = &previous {
        if let Err(failure) = manifest.check_continues(previous, folder, printer) {
            bar.finish_and_clear();
            previous
                .remove_other_parts(folder)
                .map_err(on_path("write", folder))?;
            return Err(failure);
        }
        add_lost_files(&mut listed, previous, folder, printer);
    }

    let unavailable = BTreeSet::from_iter(&listed.unavailable);
    let mut downloads = futures::stream::iter(&listed.files)
        .map(|sha256| save_file(client, folder, sha256, !unavailable.contains(sha256), &bar))
        .buffered(CONCURRENT_DOWNLOADS)
        .zip(futures::stream::iter(&listed.files));
    let mut file_bytes = 0;
    while let Some((saved, sha256)) = downloads.next().await {
        match saved? {
            Some(size_bytes) => {
                file_bytes += size_bytes;
                manifest.files.push(sha256.clone());
            }
            None => manifest.unavailable.push(sha256.clone()),
        }
        bar.set_message(format!(
            "{}/{} files",
            manifest.files.len(),
            listed.files.len()
        ));
    }
    bar.finish_and_clear();
    let contents = manifest.verify_parts(folder)?;

    let is_acceptable = manifest.unavailable.is_empty() || target.allow_missing;
    match previous {
        Some(previous) if !is_acceptable && previous.unavailable.is_empty() => {
            previous
                .remove_other_parts(folder)
                .map_err(on_path("write", folder))?;
            printer.stderr_line(
                "warning: the previous backup was not replaced, because the new one is incomplete",
            );
        }
        _ => manifest.commit(folder)?,
    }
    Ok(BackupSummary {
        file_bytes,
        ..contents
    })
}

/// Adds all files of the previous backup if the platform has lost any of them. The platform cannot list everything that
/// it lacks, because a lost file, such as a data set's manifest, may name further files.
fn add_lost_files(
    listed: &mut BackupContents,
    previous: &Manifest,
    folder: &Path,
    printer: &Printer,
) {
    let saved = BTreeSet::from_iter(&previous.files);
    if !listed.unavailable.iter().any(|file| saved.contains(file)) {
        return;
    }
    printer.stderr_line(&format!(
        "warning: the platform lacks files that the backup has, so the backup retains all its earlier files\n  \
         hint: copy {} into the data folder of a coordinator",
        folder.join("blobs").display()
    ));

    let known = BTreeSet::from_iter(&listed.files);
    let unlisted: Vec<String> = saved.difference(&known).copied().cloned().collect();
    listed.files.extend(unlisted.iter().cloned());
    listed.unavailable.extend(unlisted);
}

async fn save_part(
    client: &Client,
    folder: &Path,
    part: &'static str,
    bar: &ProgressBar,
) -> Result<String, Failure> {
    bar.set_message(part);
    let partial = folder.join(PARTS).join(part);
    create_parent(&partial)?;
    let saved = download(client, &format!("/v1/cluster/{part}"), &partial, bar).await;
    let sha256 = saved.map_err(|failure| match failure.body.code.as_str() {
        "not-found" => failure.hint("the coordinator is older than this command: see \"Back up with other tools\" in docs/maintain.md"),
        _ => failure,
    })?;
    fs::rename(&partial, part_path(folder, &sha256)).map_err(on_path("write", folder))?;
    Ok(sha256)
}

/// Downloads a file unless the backup has an intact copy. Returns the size, or `None` if the cluster lacks the file.
async fn save_file(
    client: &Client,
    folder: &Path,
    sha256: &str,
    is_available: bool,
    bar: &ProgressBar,
) -> Result<Option<u64>, Failure> {
    let path = blob_path(folder, sha256)?;
    if let Some(size_bytes) = intact_size(&path, sha256) {
        return Ok(Some(size_bytes));
    }
    if !is_available {
        return Ok(None);
    }
    let partial = part_path(folder, sha256).with_extension("partial");
    let mut last_failure = to_failure(format!("checksum mismatch in downloaded file {sha256}"));
    for _ in 0..MAX_DOWNLOAD_ATTEMPTS {
        match download(client, &format!("/v1/blobs/{sha256}"), &partial, bar).await {
            Ok(actual) if actual == sha256 => {
                create_parent(&path)?;
                let moved = fs::rename(&partial, &path).and_then(|()| path.metadata());
                return Ok(Some(moved.map_err(on_path("write", &path))?.len()));
            }
            Ok(_) => {}
            Err(failure) if failure.body.code == "not-found" => return Ok(None),
            Err(failure) => last_failure = failure,
        }
    }
    Err(last_failure.hint("run the command again; saved files are not downloaded twice"))
}

pub async fn restore(printer: &Printer, args: Restore) -> Outcome {
    let data = config::data_folder(args.data.clone(), "coordinator")?;
    coordinator_services::credentials::member::check_unused(&data)
        .map_err(|error| to_failure(error).hint("restore into an empty folder: --data DIR"))?;
    let keys = read_keys(printer, &args)?;
    let keeps_ca = keys.as_ref().is_some_and(|keys| keys.ca.is_some());
    let _lock = lock::acquire(&data)?;
    if args.file.is_dir() {
        let contents = restore_folder(printer, &args, &data, keys).await?;
        print(printer, &contents, args.key.is_some())?;
    } else {
        let files = match backup::inspect(&args.file).map_err(to_failure)?.bucket {
            Some(original) => {
                let url = args.files.clone().unwrap_or(original);
                printer.note(&format!("the restored installation only reads {url}. If it replaces the original one, start it and run: \
                     platform storage migrate --files {url} --take-over"));
                RestoredFiles::InBucket(url)
            }
            None => RestoredFiles::OnDisk(args.files.clone()),
        };
        let state = backup::restore(&args.file, &data, args.address.as_deref(), files, keys)
            .map_err(to_failure)?;
        printer.result(&state, |_| summary_text(&state))?;
        printer.note(
            "a snapshot contains only cluster state: restore the database and the files separately",
        );
    }
    let with_database = args.database.map_or("", |_| " --database URL");
    let start = match data.parent() {
        Some(parent)
            if args.standalone && with_database.is_empty() && data.ends_with("coordinator") =>
        {
            format!(
                "platform up --data {}",
                Path::new(".").join(parent).display()
            )
        }
        _ => format!(
            "platform coordinator --data {}{with_database}",
            data.display()
        ),
    };
    let secrets = match args.key {
        Some(_) => "secrets use the given key",
        None => {
            "without --key, secrets, notification channels and the SSO client secret must be set again"
        }
    };
    printer.note(&format!(
        "restored; start the coordinator with: {start}\nusers' tokens stay valid; {secrets}"
    ));
    if args.standalone {
        printer.note("a node whose agent data folder is gone stays `lost`; to let it rejoin, wait a minute after the \
         coordinator starts and run: platform nodes give-up NODE");
    } else if keeps_ca {
        printer.note("the CA is unchanged, so nodes and logins keep working; other coordinators must join again: platform cluster token");
    } else {
        printer.note("the CA is new, so coordinators and agents must join again: platform cluster token\nusers must log in again \
         with the fingerprint from: platform cluster status");
    }
    note_gc_is_off(printer);
    Ok(exit::DONE)
}

/// Explains how to resume garbage collection after a restore or a recovery.
pub(super) fn note_gc_is_off(printer: &Printer) {
    printer.note(
        "garbage collection is off, because a newer backup may refer to more files; if you need no newer backup, \
         turn it on with: platform storage gc --accept-lost-records",
    );
}

/// Reads `--key` and checks it against the backup, before anything is written.
fn read_keys(printer: &Printer, args: &Restore) -> Result<Option<Keys>, Failure> {
    let Some(path) = &args.key else {
        return Ok(None);
    };
    let allowed = "the data folder of a coordinator that was backed up, its member/keys.json, or the secrets.key of `platform up`";
    let mut keys = Keys::read(&coordinator_folder(path.clone()))
        .map_err(|error| Failure::usage(format!("invalid --key: {error}")).allowed(allowed))?;
    let snapshot = match args.file.is_dir() {
        true => part_path(&args.file, &Manifest::read(&args.file)?.snapshot),
        false => args.file.clone(),
    };
    let unreadable = backup::match_keys(&snapshot, &mut keys).map_err(|error| match error {
        backup::BackupError::Rejected(message) => Failure::usage(message).allowed(allowed),
        error => to_failure(error),
    })?;
    if !unreadable.is_empty() {
        let names = unreadable.join(", ");
        printer.stderr_line(&format!(
            "warning: these secrets have another key, and must be set again: {names}"
        ));
    }
    Ok(Some(keys))
}

async fn restore_folder(
    printer: &Printer,
    args: &Restore,
    data: &Path,
    keys: Option<Keys>,
) -> Result<BackupSummary, Failure> {
    let folder = &args.file;
    if folder.canonicalize().ok() == data.canonicalize().ok() {
        return Err(
            Failure::usage("--data must not be the backup folder").allowed("an empty folder")
        );
    }
    let target = parse_database(args.database.as_deref())?
        .unwrap_or_else(|| Database::sqlite(&data.join("tracking")));
    let manifest = Manifest::read(folder)?;
    let contents = manifest.verify(folder, printer)?;
    if !args.allow_missing {
        let checked = check_undamaged(&contents).and_then(|()| check_complete(&contents));
        checked.map_err(|failure| {
            failure
                .hint("use another backup, or restore only the intact files with --allow-missing")
        })?;
    }
    let damaged = BTreeSet::from_iter(&contents.damaged);
    let bar = printer.byte_bar(contents.file_bytes, "restoring");
    for sha256 in manifest.files.iter().filter(|file| !damaged.contains(file)) {
        let (from, to) = (blob_path(folder, sha256)?, blob_path(data, sha256)?);
        create_parent(&to)?;
        // Skip intact files. `to` may be a link into the backup, and copying a file onto itself would empty it.
        let size_bytes = intact_size(&to, sha256).map_or_else(|| fs::copy(from, &to), Ok);
        bar.inc(size_bytes.map_err(on_path("write", &to))?);
    }
    bar.finish_and_clear();
    sync(data)?;
    printer.note(&format!("restoring the database: {target}"));
    let mut dump = manifest.open_dump(folder)?;
    target
        .restore(&mut dump, contents.state.outbox_sequence)
        .await
        .map_err(to_failure)?;
    // Restore the Raft state last, so that an interrupted restore never looks complete.
    backup::restore(
        &part_path(folder, &manifest.snapshot),
        data,
        args.address.as_deref(),
        RestoredFiles::OnDisk(args.files.clone()),
        keys,
    )
    .map_err(to_failure)?;
    Ok(contents)
}

pub(crate) fn summary_text(summary: &backup::Summary) -> String {
    pairs(&[
        ("log index", summary.index.to_string()),
        ("as of", amounts::utc(summary.time_us)),
        (
            "runs",
            format!("{} ({} active)", summary.runs, summary.live_runs),
        ),
        ("nodes", summary.nodes.to_string()),
        ("tenants", summary.tenants.to_string()),
        ("tokens", summary.tokens.to_string()),
        ("pending database records", summary.outbox.to_string()),
    ])
}
