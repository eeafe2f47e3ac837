//! Test databases, for running the same tests on SQLite and PostgreSQL.

use coordinator_tracking::{Database, Tracking};
use platform_e2e::Postgres;
use sqlx::{Connection as _, PgConnection, SqliteConnection};
use std::path::PathBuf;
use tempfile::TempDir;

/// An isolated database for one test.
pub enum TestDatabase {
    Sqlite(TempDir),
    Postgres(String),
}

impl TestDatabase {
    pub fn sqlite() -> Option<Self> {
        Some(Self::Sqlite(tempfile::tempdir().unwrap()))
    }

    /// Returns `None` if PostgreSQL is unavailable, which skips the test. A calling test must have `on_postgres` in its
    /// name, because `scripts/test` selects the PostgreSQL tests by name.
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

    pub fn file(&self) -> Option<PathBuf> {
        match self {
            Self::Sqlite(folder) => Some(folder.path().join("tracking.sqlite")),
            Self::Postgres(_) => None,
        }
    }

    /// Opens a connection that is independent of the store.
    pub async fn session(&self) -> Session {
        match self {
            Self::Sqlite(_) => {
                let url = format!("sqlite://{}", self.file().unwrap().display());
                Session::Sqlite(SqliteConnection::connect(&url).await.unwrap())
            }
            Self::Postgres(url) => Session::Postgres(PgConnection::connect(url).await.unwrap()),
        }
    }

    /// Executes statements directly, bypassing the store.
    pub async fn execute(&self, statements: impl sqlx::SqlSafeStr) {
        let mut session = self.session().await;
        session.execute(statements).await;
        session.close().await;
    }

    /// Queries a single integer directly, bypassing the store.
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

/// A connection that is independent of the store.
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

/// Generates an SQLite test and a PostgreSQL test for each function that takes a [`TestDatabase`].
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
