//! Where a test's store stands: the same tests hold on SQLite and on PostgreSQL.

use coordinator_tracking::{Database, Tracking};
use platform_e2e::Postgres;
use sqlx::{Connection as _, PgConnection, SqliteConnection};
use std::path::PathBuf;
use tempfile::TempDir;

/// A database that one test has to itself.
pub enum TestDatabase {
    Sqlite(TempDir),
    Postgres(String),
}

impl TestDatabase {
    pub fn sqlite() -> Option<Self> {
        Some(Self::Sqlite(tempfile::tempdir().unwrap()))
    }

    /// None where there is no PostgreSQL: the test is skipped. Tests that call this have `on_postgres` in
    /// their names, by which `scripts/test` selects them.
    pub fn postgres() -> Option<Self> {
        let server = Postgres::shared()?;
        Some(Self::Postgres(server.database()))
    }

    pub fn database(&self) -> Database {
        match self {
            Self::Sqlite(folder) => Database::sqlite(folder.path()),
            Self::Postgres(url) => Database::postgres(url).unwrap(),
        }
    }

    pub async fn open(&self) -> Tracking {
        Tracking::open(&self.database()).await.unwrap()
    }

    /// The file of an SQLite.
    pub fn file(&self) -> Option<PathBuf> {
        match self {
            Self::Sqlite(folder) => Some(folder.path().join("tracking.sqlite")),
            Self::Postgres(_) => None,
        }
    }

    /// A connection of somebody else.
    pub async fn session(&self) -> Session {
        match self {
            Self::Sqlite(_) => {
                let url = format!("sqlite://{}", self.file().unwrap().display());
                Session::Sqlite(SqliteConnection::connect(&url).await.unwrap())
            }
            Self::Postgres(url) => Session::Postgres(PgConnection::connect(url).await.unwrap()),
        }
    }

    /// Runs statements behind the store's back.
    pub async fn execute(&self, statements: impl sqlx::SqlSafeStr) {
        let mut session = self.session().await;
        session.execute(statements).await;
        session.close().await;
    }

    /// One number, asked for behind the store's back.
    pub async fn query_scalar(&self, statement: &'static str) -> i64 {
        match self {
            Self::Sqlite(_) => {
                let url = format!("sqlite://{}", self.file().unwrap().display());
                let mut connection = SqliteConnection::connect(&url).await.unwrap();
                let number = sqlx::query_scalar(statement).fetch_one(&mut connection);
                number.await.unwrap()
            }
            Self::Postgres(url) => {
                let mut connection = PgConnection::connect(url).await.unwrap();
                let number = sqlx::query_scalar(statement).fetch_one(&mut connection);
                number.await.unwrap()
            }
        }
    }
}

/// A connection beside the store's own.
pub enum Session {
    Sqlite(SqliteConnection),
    Postgres(PgConnection),
}

impl Session {
    pub async fn execute(&mut self, statements: impl sqlx::SqlSafeStr) {
        let statements = sqlx::raw_sql(statements);
        match self {
            Self::Sqlite(connection) => drop(statements.execute(connection).await.unwrap()),
            Self::Postgres(connection) => drop(statements.execute(connection).await.unwrap()),
        }
    }

    pub async fn close(self) {
        match self {
            Self::Sqlite(connection) => connection.close().await.unwrap(),
            Self::Postgres(connection) => connection.close().await.unwrap(),
        }
    }
}

impl Drop for TestDatabase {
    fn drop(&mut self) {
        if let Self::Postgres(url) = self
            && let Some(server) = Postgres::shared()
        {
            server.remove(url);
        }
    }
}

/// Makes tests of functions that take a [`Place`]: one on each database.
macro_rules! on_each_database {
    ($($test:ident),+ $(,)?) => {
        mod on_sqlite {
            $(#[tokio::test]
            async fn $test() {
                if let Some(place) = crate::backends::TestDatabase::sqlite() {
                    super::$test(place).await;
                }
            })+
        }
        mod on_postgres {
            $(#[tokio::test]
            async fn $test() {
                if let Some(place) = crate::backends::TestDatabase::postgres() {
                    super::$test(place).await;
                }
            })+
        }
    };
}
pub(crate) use on_each_database;
