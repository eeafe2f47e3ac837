//! One statement with its values, sent to whichever database there is.

use super::with_timeout;
use futures::stream::BoxStream;
use sqlx::postgres::PgRow;
use sqlx::sqlite::SqliteRow;
use sqlx::{Database, Error, FromRow, PgConnection, Postgres, Sqlite, SqliteConnection};
use std::borrow::Cow;

type Statement<D> = sqlx::query::Query<'static, D, <D as Database>::Arguments>;

/// A statement on its way to a connection.
#[must_use = "a statement does nothing until it is executed or fetched from"]
pub(crate) enum Query<'c> {
    Sqlite(&'c mut SqliteConnection, Statement<Sqlite>),
    Postgres(&'c mut PgConnection, Statement<Postgres>),
}

/// What a row is read as: a tuple, or a struct with the names of its columns.
pub(crate) trait Record:
    for<'r> FromRow<'r, SqliteRow> + for<'r> FromRow<'r, PgRow> + Send + Unpin
{
}

impl<T> Record for T where
    T: for<'r> FromRow<'r, SqliteRow> + for<'r> FromRow<'r, PgRow> + Send + Unpin
{
}

/// Defines a struct that is read from a row by the names of its columns, of either database. sqlx's own
/// derive would have every build compile both databases' drivers a second time, for the compiler.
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
    /// Binds the next value.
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

    /// Does not keep the statement prepared: its text is unlikely to come again.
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

    /// Rows as they stream by, for answers of any length.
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

/// What a column holds.
pub(crate) enum Value<'v> {
    Integer(Option<i64>),
    Bool(bool),
    Text(Option<Cow<'v, str>>),
    Bytes(Vec<u8>),
}

/// Placeholders for rows of so many values, from `$first` on: `($3, $4), ($5, $6)`.
pub(crate) fn placeholders(first: usize, rows: usize, values: usize) -> String {
    let row = |row: usize| {
        let numbers = (0..values).map(|value| format!("${}", first + row * values + value));
        format!("({})", numbers.collect::<Vec<_>>().join(", "))
    };
    (0..rows).map(row).collect::<Vec<_>>().join(", ")
}

/// An unsigned amount as a signed column holds it; one past the range is as good as its end.
pub(crate) fn column(amount: u64) -> i64 {
    i64::try_from(amount).unwrap_or(i64::MAX)
}

/// PostgreSQL's text holds every character but NUL. A traceback or an argument may have one, and a
/// record that can never be stored would hold up all behind it.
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
