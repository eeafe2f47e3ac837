//! Where the store keeps what it keeps: an embedded SQLite, or a PostgreSQL that several coordinators
//! share.
//!
//! Both databases take every statement of this crate as it is written, so each stands once, where it is
//! needed. What differs is in this folder alone: how a connection is made, what a transaction must say when
//! others write beside it, the placeholders of many rows, and what a text may hold. sqlx's own `Any` would
//! hide these differences too well: it opens SQLite by a URL, which has no word for the settings that
//! make an acknowledged write durable, and prints that URL with its password.

mod commit_counter;
mod migrations;
mod query;
mod timeouts;

pub(crate) use commit_counter::CommitCounter;
pub(crate) use migrations::{SCHEMA_VERSION, tables};
pub(crate) use query::{Query, Value, column, placeholders, record};

use crate::error::TrackingError;
use commit_counter::{check, increment};
use sha2::{Digest, Sha256};
use sqlx::migrate::{Migrate, MigrateError, Migrator};
use sqlx::postgres::{PgConnectOptions, PgPool, PgPoolOptions};
use sqlx::sqlite::{
    SqliteConnectOptions, SqliteJournalMode, SqlitePool, SqlitePoolOptions, SqliteSynchronous,
};
use sqlx::{
    ConnectOptions, Connection as _, Executor as _, PgConnection, Postgres, Sqlite,
    SqliteConnection,
};
use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;
use timeouts::{timeout_after, timeout_error, with_timeout};

const SQLITE_FILE: &str = "tracking.sqlite";
/// Connections that read. SQLite reads do not block each other, nor the writer; of a PostgreSQL's usual
/// hundred connections three coordinators then take fifteen.
const MAX_READERS: u32 = 4;
/// How long a read waits for a connection, and a PostgreSQL may take to accept one.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A change of the schema may have to rewrite years of books.
const MIGRATION_TIMEOUT: Duration = Duration::from_secs(3600);
/// What a URL may say behind its `?`. sqlx would only log others, values included, and a mistyped
/// `sslmode` would mean no TLS.
const URL_PARAMETERS: &[&str] = &[
    "sslmode",
    "sslrootcert",
    "sslcert",
    "sslkey",
    "host",
    "port",
    "dbname",
    "user",
    "password",
    "application_name",
    "options",
];

/// Where the store keeps what it keeps. Shown without user and password.
#[derive(Clone)]
pub struct Database(Backend);

#[derive(Clone)]
enum Backend {
    Sqlite(PathBuf),
    Postgres(Box<PgConnectOptions>),
}

impl Database {
    /// An SQLite of this process alone, in a folder.
    pub fn sqlite(folder: &Path) -> Self {
        Self(Backend::Sqlite(folder.to_owned()))
    }

    /// A PostgreSQL, by a URL such as `postgres://USER:PASSWORD@HOST/NAME`.
    ///
    /// No error repeats what was given, for it may hold a password.
    pub fn postgres(url: &str) -> Result<Self, TrackingError> {
        let invalid = |reason: String| {
            TrackingError::Invalid(format!(
                "invalid database URL: {reason}; expected postgres://USER:PASSWORD@HOST:PORT/NAME, with %XX for \
                 special characters"
            ))
        };
        if !(url.starts_with("postgres://") || url.starts_with("postgresql://")) {
            return Err(invalid("the scheme must be postgres://".to_owned()));
        }
        let parameters = url.split_once('?').map_or("", |(_, parameters)| parameters);
        let unknown = parameters
            .split('&')
            .filter_map(|parameter| parameter.split('=').next())
            .find(|name| !name.is_empty() && !URL_PARAMETERS.contains(name));
        if unknown.is_some() {
            return Err(invalid(format!(
                "unknown parameter (supported: {})",
                URL_PARAMETERS.join(", ")
            )));
        }
        // The library's own words repeat the value that is wrong.
        let options = PgConnectOptions::from_str(url)
            .map_err(|_| invalid("invalid port or parameter value".to_owned()))?;
        // A `/` in the password ends the host, and what follows would be shown as the name.
        if options
            .get_database()
            .is_none_or(|name| name.is_empty() || name.contains('@'))
        {
            return Err(invalid("missing database name".to_owned()));
        }
        let options = match options.get_application_name() {
            Some(_) => options,
            None => options.application_name("platform coordinator"),
        };
        Ok(Self(Backend::Postgres(Box::new(
            options.disable_statement_logging(),
        ))))
    }

    /// Whether this failure to connect may pass by itself, so that the platform goes on without.
    pub(crate) fn is_transient(&self, error: &TrackingError) -> bool {
        matches!(self.0, Backend::Postgres(_)) && !matches!(error, TrackingError::Unusable(_))
    }

    /// The connection that writes, its schema made or brought up to date.
    pub(crate) async fn connect(&self) -> Result<Connection, TrackingError> {
        self.connect_at(i64::MAX).await
    }

    /// The connection that writes, with the schema migrated no further than `version`.
    pub(crate) async fn connect_at(&self, version: i64) -> Result<Connection, TrackingError> {
        match &self.0 {
            Backend::Sqlite(folder) => {
                tokio::fs::create_dir_all(folder).await.map_err(|error| {
                    TrackingError::Unavailable(format!(
                        "failed to create {}: {error}",
                        folder.display()
                    ))
                })?;
                let options = sqlite_options(folder)
                    .create_if_missing(true)
                    .page_size(8192);
                let connecting = async {
                    check(folder, &folder.join(SQLITE_FILE)).await?;
                    let mut connection = options.connect().await?;
                    migrate(
                        migrations::up_to(version, migrations::sqlite()),
                        &mut connection,
                    )
                    .await?;
                    Ok(Connection::Sqlite(connection, CommitCounter::open(folder)))
                };
                connecting
                    .await
                    .map_err(|error: TrackingError| error.with_database(self))
            }
            Backend::Postgres(options) => {
                let mut connection = timeout_after(CONNECT_TIMEOUT, options.connect())
                    .await
                    .map_err(|error| TrackingError::from(error).with_database(self))?;
                // A coordinator that stands still in a transaction keeps the others from writing: the
                // database ends it, and nothing of it is stored.
                with_timeout(connection.execute("SET idle_in_transaction_session_timeout = '10s'"))
                    .await?;
                let migrating = migrate(
                    migrations::up_to(version, migrations::postgres()),
                    &mut connection,
                );
                tokio::time::timeout(MIGRATION_TIMEOUT, migrating)
                    .await
                    .map_err(|_| TrackingError::from(timeout_error(MIGRATION_TIMEOUT)))?
                    .map_err(|error| TrackingError::from(error).with_database(self))?;
                Ok(Connection::Postgres(connection))
            }
        }
    }

    /// Connections that read, made when they are needed.
    pub(crate) fn readers(&self) -> ReadPool {
        match &self.0 {
            Backend::Sqlite(folder) => ReadPool::Sqlite(
                SqlitePoolOptions::new()
                    .min_connections(0)
                    .max_connections(MAX_READERS)
                    .idle_timeout(Duration::from_secs(60))
                    .after_release(|connection, _| Box::pin(has_no_transaction(connection)))
                    .connect_lazy_with(sqlite_options(folder).read_only(true)),
            ),
            Backend::Postgres(options) => ReadPool::Postgres(
                PgPoolOptions::new()
                    .min_connections(0)
                    .max_connections(MAX_READERS)
                    .acquire_timeout(CONNECT_TIMEOUT)
                    .idle_timeout(Duration::from_secs(60))
                    .connect_lazy_with((**options).clone()),
            ),
        }
    }
}

/// By the way that sqlx keeps for futures that must be `Send`: its `run` is not general enough for them.
async fn migrate(migrations: Migrator, connection: &mut impl Migrate) -> Result<(), MigrateError> {
    migrations.run_direct(None, connection, false).await
}

/// Whether a connection that has been returned may be used again.
///
/// SQLite ends a transaction by itself after some errors (a full disk, failed I/O). The `ROLLBACK` that sqlx
/// sends then fails, and sqlx goes on counting an open transaction: the next `begin` would only set a
/// savepoint, and what follows would read one old snapshot for ever.
async fn has_no_transaction(connection: &mut SqliteConnection) -> Result<bool, sqlx::Error> {
    // Answered after the rollback that was queued when the transaction was dropped.
    connection.ping().await?;
    Ok(!connection.is_in_transaction())
}

/// Durability: the write-ahead log is synced at each commit (`synchronous=FULL`), so what was
/// acknowledged survives power loss as well as a kill. `NORMAL` would lose the newest transactions on
/// power loss after the sender had deleted its own copy. Commits are shared by all that wait, so the sync
/// is paid once for many calls.
fn sqlite_options(folder: &Path) -> SqliteConnectOptions {
    SqliteConnectOptions::new()
        .filename(folder.join(SQLITE_FILE))
        .journal_mode(SqliteJournalMode::Wal)
        .synchronous(SqliteSynchronous::Full)
        .foreign_keys(true)
        .busy_timeout(Duration::from_secs(5))
        // The log is cut back to this after a checkpoint; a burst does not keep its disk for ever.
        .pragma("journal_size_limit", "67108864")
        .disable_statement_logging()
}

impl fmt::Display for Database {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Backend::Sqlite(folder) => write!(formatter, "SQLite in {}", folder.display()),
            Backend::Postgres(options) => write!(
                formatter,
                "postgres://{}:{}/{}",
                options
                    .get_socket()
                    .map_or(options.get_host().into(), |socket| socket.to_string_lossy()),
                options.get_port(),
                options.get_database().unwrap_or_default()
            ),
        }
    }
}

/// Without the password that the options hold.
impl fmt::Debug for Database {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Database({self})")
    }
}

/// The connection that writes.
pub(crate) enum Connection {
    Sqlite(SqliteConnection, CommitCounter),
    Postgres(PgConnection),
}

impl Connection {
    /// Begins to write. `keys` name what the transaction reads to write it again: no other coordinator
    /// writes any of it until the transaction ends, and all that was committed before is seen.
    ///
    /// Locks of the whole, not of rows: a row that is not there yet cannot be locked. They are taken at
    /// once and in one order, so that no two coordinators ever wait for each other.
    pub(crate) async fn begin(
        &mut self,
        keys: impl Iterator<Item = &str>,
    ) -> Result<Transaction<'_>, sqlx::Error> {
        match self {
            // No keys: there is one writer. sqlx refuses a statement of one's own inside a transaction, where
            // its plain `begin` would set a savepoint, whose "commit" stores nothing. `IMMEDIATE` waits for
            // the lock of a program beside (a backup, `sqlite3`) here, not after half of the statements.
            Self::Sqlite(connection, _) => Ok(Transaction::Sqlite(
                connection.begin_with("BEGIN IMMEDIATE").await?,
            )),
            Self::Postgres(connection) => {
                // Whatever the database's default is: each statement must see what was committed while
                // the locks were waited for.
                let begin = "BEGIN ISOLATION LEVEL READ COMMITTED";
                let mut transaction = with_timeout(connection.begin_with(begin)).await?;
                let keys: BTreeSet<i64> = keys.map(lock_key).collect();
                let lock = sqlx::query("SELECT pg_advisory_xact_lock(key) FROM UNNEST($1) AS key")
                    .bind(keys.into_iter().collect::<Vec<i64>>());
                with_timeout(lock.execute(&mut *transaction)).await?;
                Ok(Transaction::Postgres(transaction))
            }
        }
    }

    /// Hears that a transaction was committed, by what [`Transaction::count`] said of it.
    pub(crate) fn record_commit(&self, number: Option<i32>) {
        if let (Self::Sqlite(_, commits), Some(number)) = (self, number) {
            commits.record(number);
        }
    }

    pub(crate) async fn close(self) -> Result<(), sqlx::Error> {
        match self {
            Self::Sqlite(connection, _) => connection.close().await,
            Self::Postgres(connection) => with_timeout(connection.close()).await,
        }
    }
}

/// The same in every version of this program: coordinators of two versions may write side by side.
fn lock_key(name: &str) -> i64 {
    let [a, b, c, d, e, f, g, h, ..] = <[u8; 32]>::from(Sha256::digest(name));
    i64::from_le_bytes([a, b, c, d, e, f, g, h])
}

/// Connections that read.
#[derive(Clone)]
pub(crate) enum ReadPool {
    Sqlite(SqlitePool),
    Postgres(PgPool),
}

impl ReadPool {
    /// Begins to read: every statement sees the same moment. Ends by being dropped.
    pub(crate) async fn begin(&self) -> Result<Transaction<'static>, sqlx::Error> {
        match self {
            Self::Sqlite(pool) => Ok(Transaction::Sqlite(Box::pin(pool.begin()).await?)),
            Self::Postgres(pool) => {
                let begin = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY";
                Ok(Transaction::Postgres(
                    with_timeout(pool.begin_with(begin)).await?,
                ))
            }
        }
    }

    pub(crate) async fn close(&self) {
        match self {
            Self::Sqlite(pool) => pool.close().await,
            Self::Postgres(pool) => pool.close().await,
        }
    }
}

/// Statements that hold together. Dropped, it leaves nothing behind.
pub(crate) enum Transaction<'c> {
    Sqlite(sqlx::Transaction<'c, Sqlite>),
    Postgres(sqlx::Transaction<'c, Postgres>),
}

impl Transaction<'_> {
    /// One statement, its values not bound yet.
    pub(crate) fn query(&mut self, sql: impl sqlx::SqlSafeStr) -> Query<'_> {
        match self {
            Self::Sqlite(transaction) => Query::Sqlite(transaction, sqlx::query(sql)),
            Self::Postgres(transaction) => Query::Postgres(transaction, sqlx::query(sql)),
        }
    }

    /// Placeholders for rows of so many values, in a statement that has no others. SQLite's are not numbered: it finds a
    /// numbered one by a linear search, so that binding all of them takes quadratic time.
    pub(crate) fn rows(&self, rows: usize, values: usize) -> String {
        match self {
            Self::Sqlite(_) => vec![format!("({})", vec!["?"; values].join(", ")); rows].join(", "),
            Self::Postgres(_) => placeholders(1, rows, values),
        }
    }

    /// Whether other coordinators may write to this database.
    pub(crate) fn is_shared(&self) -> bool {
        matches!(self, Self::Postgres(_))
    }

    /// What makes this database compare a text by its bytes, written behind it.
    pub(crate) fn bytewise(&self) -> &'static str {
        match self {
            Self::Sqlite(_) => "",
            Self::Postgres(_) => " COLLATE \"C\"",
        }
    }

    /// An aggregate that makes one text of rows: a JSON list with a list of these columns for each. Of no rows it may be
    /// null.
    pub(crate) fn as_json(&self, columns: &str) -> String {
        match self {
            Self::Sqlite(_) => format!("json_group_array(json_array({columns}))"),
            Self::Postgres(_) => format!("json_agg(json_build_array({columns}))::text"),
        }
    }

    /// Whether the database knows how common values are, and plans a statement by that.
    pub(crate) fn has_statistics(&self) -> bool {
        matches!(self, Self::Postgres(_))
    }

    /// Counts the transaction in an SQLite, which forgets some after a crash when its log is damaged. A server
    /// looks after its own.
    pub(crate) async fn increment_counter(&mut self) -> Result<Option<i32>, sqlx::Error> {
        match self {
            Self::Sqlite(transaction) => increment(transaction).await.map(Some),
            Self::Postgres(_) => Ok(None),
        }
    }

    pub(crate) async fn commit(self) -> Result<(), sqlx::Error> {
        match self {
            Self::Sqlite(transaction) => transaction.commit().await,
            Self::Postgres(transaction) => with_timeout(transaction.commit()).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reader_sees_new_commits_after_automatic_rollback() {
        let folder = tempfile::tempdir().unwrap();
        let database = Database::sqlite(folder.path());
        let mut writer = database.connect().await.unwrap();
        let readers = database.readers();
        let mut aborted = readers.begin().await.unwrap();
        // What SQLite does by itself when a read fails.
        aborted.query("ROLLBACK").execute().await.unwrap();
        drop(aborted);
        for now in 1..5_i64 {
            let mut transaction = writer.begin(std::iter::empty()).await.unwrap();
            let update = transaction.query("UPDATE outbox_watermark SET sequence = $1");
            update.bind(now).execute().await.unwrap();
            transaction.commit().await.unwrap();
            let mut reader = readers.begin().await.unwrap();
            let read = reader.query("SELECT sequence FROM outbox_watermark");
            assert_eq!(read.fetch_one::<(i64,)>().await.unwrap(), (now,));
        }
    }

    #[test]
    fn password_is_never_displayed() {
        let database =
            Database::postgres("postgres://ana:s3cret@books.corp:5433/platform").unwrap();
        assert_eq!(database.to_string(), "postgres://books.corp:5433/platform");
        assert_eq!(
            format!("{database:?}"),
            "Database(postgres://books.corp:5433/platform)"
        );
        for url in [
            "mysql://ana:s3cret@books/platform",
            "postgres://ana:s3cret@books",
            "postgres://ana:s3cret@books:port/platform",
            "postgres://ana:5432/s3cret@books/platform",
            "postgres://ana:x@books/platform?s3cret",
            "postgres://ana:s3cret@books/platform?sslmode=s3cret",
            "s3cret",
        ] {
            let error = Database::postgres(url).unwrap_err().to_string();
            assert!(error.contains("postgres://USER:PASSWORD@"), "{error}");
            assert!(!error.contains("s3cret"), "{error}");
        }
    }
}
