//! How many transactions an SQLite has surely committed, written down beside it.
//!
//! After a crash SQLite reads its write-ahead log up to the first page that is not whole, and takes the rest for a
//! write that was never finished. A log that was cut, removed or damaged would so cost what was acknowledged, without
//! a word. So each transaction counts itself in the database (`user_version`, a number in its header), and once it is
//! synced its number goes into a file. That file is not synced itself, which would cost as much as the commit: after a
//! power cut it may say fewer, never more.

use crate::error::TrackingError;
use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{AssertSqlSafe, ConnectOptions as _, Connection as _, SqliteConnection};
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

const FILE: &str = "tracking.commits";

/// The file, or none where the disk does not let it be made: then less is checked.
pub(crate) struct CommitCounter(Option<File>);

impl CommitCounter {
    pub(crate) fn open(folder: &Path) -> Self {
        let mut options = File::options();
        let options = options.write(true).create(true).truncate(false);
        Self(options.open(folder.join(FILE)).ok())
    }

    /// Writes down that this transaction, by its number, is committed.
    pub(crate) fn record(&self, number: i32) {
        if let Some(file) = &self.0 {
            // In place and of one length: it needs no room on a full disk, and a kill leaves it whole.
            let _ = file.write_all_at(format!("{number:011}\n").as_bytes(), 0);
        }
    }
}

/// Counts the transaction that is under way, and answers its number.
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

/// Refuses a database that has fewer transactions than it had committed.
pub(super) async fn check(folder: &Path, database: &Path) -> Result<(), TrackingError> {
    let expected = fs::read_to_string(folder.join(FILE)).unwrap_or_default();
    let Ok(expected) = expected.trim().parse::<i32>() else {
        return Ok(());
    };
    if !database.exists() {
        tracing::warn!(database = %database.display(), "tracking database was deleted and its data is lost; creating an empty one");
        // The next one counts from the beginning.
        let _ = fs::remove_file(folder.join(FILE));
        return Ok(());
    }
    // Only to read: whoever may write cuts off what it cannot read, and a person may still want it.
    let options = SqliteConnectOptions::new().filename(database);
    let mut connection = options.read_only(true).connect().await?;
    let actual = read_counter(&mut connection).await?;
    connection.close().await?;
    // The number begins again past its largest.
    let missing = expected.wrapping_sub(actual);
    if missing <= 0 {
        return Ok(());
    }
    Err(TrackingError::Unusable(format!(
        "the last {missing} of its acknowledged transactions are missing: {database}-wal is corrupt, \
         truncated or deleted, or {database} is truncated or outdated; restore the folder from a backup, or \
         remove {file} to continue without them",
        database = database.display(),
        file = folder.join(FILE).display(),
    )))
}
