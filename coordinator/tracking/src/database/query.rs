//! A query builder that works with both SQLite and PostgreSQL.

use super::with_timeout;
use futures::stream::BoxStream;
use sqlx::postgres::PgRow;
use sqlx::sqlite::SqliteRow;
use sqlx::{Database, Error, FromRow, PgConnection, Postgres, Sqlite, SqliteConnection};
use std::borrow::Cow;

type Statement<D> = sqlx::query::Query<'static, D, <D as Database>::Arguments>;

/// A statement and the connection that will execute it.
#[must_use = "a statement does nothing until it is executed or fetched from"]
pub(crate) enum Query<'c> {
    Sqlite(&'c mut SqliteConnection, Statement<Sqlite>),
    Postgres(&'c mut PgConnection, Statement<Postgres>),
}

/// A tuple or struct that can be decoded from a row of either database.
pub(crate) trait Record:
    for<'r> FromRow<'r, SqliteRow> + for<'r> FromRow<'r, PgRow> + Send + Unpin
{
}

impl<T> Record for T where
    T: for<'r> FromRow<'r, SqliteRow> + for<'r> FromRow<'r, PgRow> + Send + Unpin
{
}

/// Defines a struct that is decoded from a row by column name. sqlx's derive macro is avoided, because it would compile
/// both database drivers a second time.
macro_rules! record {
    ($(#[$attribute:meta])* $visible:vis struct $name:ident { $($public:vis $column:ident: $type:ty,)* }) => {
        $(#[$attribute])*
        $visible struct $name { $($public $column: $type,)* }

        impl<'r, R: sqlx::Row> sqlx::FromRow<'r, R> for $name
        where
            &'static str: sqlx::ColumnIndex<R>,
            $($type: sqlx::Decode<'r, R::Database> + sqlx::Type<R::Database>,)*
        {
            fn from_row(row: &'r R) -> Result<Self, sqlx::Error> {
                Ok(Self { $($column: row.try_get(stringify!($column))?,)* })
            }
        }
    };
}

pub(crate) use record;

impl<'c> Query<'c> {
    pub(crate) fn bind<'v>(self, value: impl Into<Value<'v>>) -> Self {
        match self {
            Self::Sqlite(connection, statement) => Self::Sqlite(
                connection,
                match value.into() {
                    Value::Integer(value) => statement.bind(value),
                    Value::Bool(value) => statement.bind(value),
                    Value::Text(value) => statement.bind(value),
                    Value::Bytes(value) => statement.bind(value),
                },
            ),
            Self::Postgres(connection, statement) => Self::Postgres(
                connection,
                match value.into() {
                    Value::Integer(value) => statement.bind(value),
                    Value::Bool(value) => statement.bind(value),
                    Value::Text(value) => statement.bind(value.map(without_nul)),
                    Value::Bytes(value) => statement.bind(value),
                },
            ),
        }
    }

    /// Skips the prepared statement cache, for SQL that is unlikely to be reused.
    pub(crate) fn uncached(self) -> Self {
        match self {
            Self::Sqlite(connection, statement) => {
                Self::Sqlite(connection, statement.persistent(false))
            }
            Self::Postgres(connection, statement) => {
                Self::Postgres(connection, statement.persistent(false))
            }
        }
    }

    pub(crate) async fn execute(self) -> Result<(), Error> {
        match self {
            Self::Sqlite(connection, statement) => statement.execute(connection).await.map(drop),
            Self::Postgres(connection, statement) => {
                with_timeout(statement.execute(connection)).await.map(drop)
            }
        }
    }

    pub(crate) async fn fetch_optional<T: Record>(self) -> Result<Option<T>, Error> {
        match self {
            Self::Sqlite(connection, statement) => {
                let row = statement.fetch_optional(connection).await?;
                row.as_ref().map(T::from_row).transpose()
            }
            Self::Postgres(connection, statement) => {
                let row = with_timeout(statement.fetch_optional(connection)).await?;
                row.as_ref().map(T::from_row).transpose()
            }
        }
    }

    pub(crate) async fn fetch_one<T: Record>(self) -> Result<T, Error> {
        self.fetch_optional().await?.ok_or(Error::RowNotFound)
    }

    pub(crate) async fn fetch_all<T: Record>(self) -> Result<Vec<T>, Error> {
        match self {
            Self::Sqlite(connection, statement) => {
                let rows = statement.fetch_all(connection).await?;
                rows.iter().map(T::from_row).collect()
            }
            Self::Postgres(connection, statement) => {
                let rows = with_timeout(statement.fetch_all(connection)).await?;
                rows.iter().map(T::from_row).collect()
            }
        }
    }

    /// Streams the rows, for results of unbounded size.
    pub(crate) fn fetch<T: Record + 'c>(self) -> BoxStream<'c, Result<T, Error>> {
        match self {
            Self::Sqlite(connection, statement) => {
                statement.try_map(|row| T::from_row(&row)).fetch(connection)
            }
            Self::Postgres(connection, statement) => {
                statement.try_map(|row| T::from_row(&row)).fetch(connection)
            }
        }
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Value<'v> {
    Integer(Option<i64>),
    Bool(bool),
    Text(Option<Cow<'v, str>>),
    Bytes(Vec<u8>),
}

/// Returns placeholders for `rows` rows of `values` columns, starting at `$first`: `($3, $4), ($5, $6)`.
pub(crate) fn placeholders(first: usize, rows: usize, values: usize) -> String {
    let row = |row: usize| {
        let numbers = (0..values).map(|value| format!("${}", first + row * values + value));
        format!("({})", numbers.collect::<Vec<_>>().join(", "))
    };
    (0..rows).map(row).collect::<Vec<_>>().join(", ")
}

/// Converts to a signed column value, saturating at `i64::MAX`.
pub(crate) fn column(amount: u64) -> i64 {
    i64::try_from(amount).unwrap_or(i64::MAX)
}

/// Replaces NUL characters, which PostgreSQL rejects. Otherwise a NUL in a traceback would block all later records.
fn without_nul(text: Cow<'_, str>) -> Cow<'_, str> {
    if text.contains('\0') {
        text.replace('\0', "\u{fffd}").into()
    } else {
        text
    }
}

impl From<i64> for Value<'_> {
    fn from(value: i64) -> Self {
        Self::Integer(Some(value))
    }
}

impl From<Option<i64>> for Value<'_> {
    fn from(value: Option<i64>) -> Self {
        Self::Integer(value)
    }
}

impl From<bool> for Value<'_> {
    fn from(value: bool) -> Self {
        Self::Bool(value)
    }
}

impl From<Vec<u8>> for Value<'_> {
    fn from(value: Vec<u8>) -> Self {
        Self::Bytes(value)
    }
}

impl<'v> From<&'v str> for Value<'v> {
    fn from(value: &'v str) -> Self {
        Self::Text(Some(value.into()))
    }
}

impl<'v> From<&'v String> for Value<'v> {
    fn from(value: &'v String) -> Self {
        Self::Text(Some(value.into()))
    }
}

impl<'v> From<Option<&'v str>> for Value<'v> {
    fn from(value: Option<&'v str>) -> Self {
        Self::Text(value.map(Cow::from))
    }
}
