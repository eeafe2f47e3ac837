//! Detects lost SQLite commits with a counter in a separate file.
//!
//! SQLite recovery stops at the first invalid WAL page, so a truncated, deleted or corrupt WAL would silently lose
//! acknowledged data. Each transaction therefore increments `user_version`, and the value is copied to a file after the
//! commit. Syncing that file would double the commit cost, so after power loss it is only a lower bound.

use crate::error::TrackingError;
use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{AssertSqlSafe, ConnectOptions as _, Connection as _, SqliteConnection};
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

const FILE: &str = "tracking.commits";

/// The counter file, or `None` if it could not be created, which disables the check.
pub(crate) struct CommitCounter(Option<File>);

impl CommitCounter {
    pub(crate) fn open(folder: &Path) -> Self {
        let mut options = File::options();
        let options = options.write(true).create(true).truncate(false);
        Self(options.open(folder.join(FILE)).ok())
    }

    /// Records that transaction `number` has committed.
    pub(crate) fn record(&self, number: i32) {
        if let Some(file) = &self.0 {
            // Overwrite in place at a fixed width: that works on a full disk, and a killed process leaves no partial
            // value.
            let _ = file.write_all_at(format!("{number:011}\n").as_bytes(), 0);
        }
    }
}

/// Increments the counter within the current transaction and returns the new value.
pub(super) async fn increment(transaction: &mut SqliteConnection) -> Result<i32, sqlx::Error> {
    let number = read_counter(transaction).await?.wrapping_add(1);
    let statement = sqlx::raw_sql(AssertSqlSafe(format!("PRAGMA user_version = {number}")));
    statement.execute(transaction).await?;
    Ok(number)
}

async fn read_counter(connection: &mut SqliteConnection) -> Result<i32, sqlx::Error> {
    let query = sqlx::query_scalar("PRAGMA user_version");
    query.fetch_one(connection).await
}

/// Fails if the database has fewer transactions than the counter file records.
pub(super) async fn check(folder: &Path, database: &Path) -> Result<(), TrackingError> {
    let expected = fs::read_to_string(folder.join(FILE)).unwrap_or_default();
    let Ok(expected) = expected.trim().parse::<i32>() else {
        return Ok(());
    };
    if !database.exists() {
        tracing::warn!(database = %database.display(), "tracking database was deleted and its data is lost; creating an empty one");
        // Remove the old counter file, because the new database counts its commits from zero.
        let _ = fs::remove_file(folder.join(FILE));
        return Ok(());
    }
    // Open read-only: a writer would truncate the unreadable part of the WAL, which an operator may want to recover.
    let options = SqliteConnectOptions::new().filename(database);
    let mut connection = options.read_only(true).connect().await?;
    let actual = read_counter(&mut connection).await?;
    connection.close().await?;
    // Use wrapping subtraction, because the counter wraps around on overflow.
    let missing = expected.wrapping_sub(actual);
    if missing <= 0 {
        return Ok(());
    }
    Err(TrackingError::Unusable(format!(
        "the last {missing} of its acknowledged transactions are missing: {database}-wal is damaged, \
         truncated or deleted, or {database} is truncated or outdated; restore the folder from a backup, or \
         remove {file} to continue without them",
        database = database.display(),
        file = folder.join(FILE).display(),
    )))
}
