//! Dumps the database for backups, without database tools or separate credentials. A SQLite dump can be restored into
//! PostgreSQL, and vice versa.
//!
//! The format is JSON Lines: the schema version; for each table its name and columns, then one array per row; and
//! finally the row count, whose absence reveals a truncated dump. Binary values are hexadecimal.

use crate::database::{Database, SCHEMA_VERSION, Transaction, column, tables};
use crate::error::TrackingError;
use crate::store::Tracking;
use crate::store::handle::closed;
use crate::table_rows::{ROWS_PER_INSERT, advance_identities, columns_of, insert, select_as_json};
use bytes::Bytes;
use futures::future::LocalBoxFuture;
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use serde::Deserialize;
use serde_json::{Value as Json, json};
use sqlx::AssertSqlSafe;
use std::io::BufRead;
use tokio::sync::mpsc;

const CHUNK_BYTES: usize = 256 << 10;

#[derive(Deserialize)]
#[serde(untagged)]
enum DumpLine {
    Row(Vec<Json>),
    Table { table: String, columns: Vec<String> },
    Start { schema: i64 },
    End { rows: u64 },
}

pub(crate) async fn text_columns(
    transaction: &mut Transaction<'_>,
    table: &str,
) -> Result<Vec<String>, sqlx::Error> {
    let columns = columns_of(transaction, table).await?.into_iter();
    Ok(columns
        .filter(|column| column.sql_type == "text")
        .map(|column| column.name)
        .collect())
}

fn invalid(cause: impl std::fmt::Display) -> TrackingError {
    TrackingError::Invalid(format!("invalid database dump: {cause}"))
}

impl Tracking {
    /// Streams a consistent dump. Writes continue meanwhile.
    pub async fn dump(
        &self,
    ) -> Result<BoxStream<'static, Result<Bytes, TrackingError>>, TrackingError> {
        Ok(spawn_dump(self.read().await?))
    }
}

fn spawn_dump(snapshot: Transaction<'static>) -> BoxStream<'static, Result<Bytes, TrackingError>> {
    let (sender, mut chunks) = mpsc::channel(4);
    tokio::spawn(async move {
        let last = write_dump(snapshot, &sender).await;
        // Ignore a send error, which only means that the reader has disconnected.
        let _ = sender.send(last).await;
    });
    futures::stream::poll_fn(move |context| chunks.poll_recv(context)).boxed()
}

/// Sends the dump in chunks, except for the last chunk, which is returned.
async fn write_dump(
    mut snapshot: Transaction<'static>,
    sender: &mpsc::Sender<Result<Bytes, TrackingError>>,
) -> Result<Bytes, TrackingError> {
    // Read the version from the database, because a newer coordinator may have migrated it.
    let (schema,): (i64,) = snapshot
        .query("SELECT MAX(version) FROM _sqlx_migrations")
        .fetch_one()
        .await?;
    check_schema(schema)?;
    let mut chunk = format!("{}\n", json!({ "schema": schema }));
    let mut count = 0_u64;
    let tables: Vec<&str> = tables().collect();
    for table in tables {
        let columns = columns_of(&mut snapshot, table).await?;
        let names: Vec<&String> = columns.iter().map(|column| &column.name).collect();
        chunk += &format!("{}\n", json!({"table": table, "columns": names}));
        let sql = select_as_json(&snapshot, table, &columns);
        let mut rows = snapshot.query(AssertSqlSafe(sql)).fetch::<(String,)>();
        while let Some((row,)) = rows.try_next().await? {
            count += 1;
            chunk += &row;
            chunk.push('\n');
            if chunk.len() >= CHUNK_BYTES {
                let full = std::mem::take(&mut chunk).into();
                sender.send(Ok(full)).await.map_err(|_| closed())?;
            }
        }
    }
    Ok(format!("{chunk}{}\n", json!({ "rows": count })).into())
}

pub(crate) fn check_schema(schema: i64) -> Result<(), TrackingError> {
    if schema <= SCHEMA_VERSION {
        return Ok(());
    }
    Err(TrackingError::Invalid(format!(
        "the database has schema version {schema}, but this program supports up to {SCHEMA_VERSION}; upgrade \
         the program"
    )))
}

/// Reads a dump and checks its structure.
struct DumpReader<'a> {
    lines: std::io::Lines<&'a mut dyn BufRead>,
    columns: usize,
    rows: u64,
}

impl<'a> DumpReader<'a> {
    /// Reads the header, and returns the reader and the schema version.
    fn open(dump: &'a mut dyn BufRead) -> Result<(Self, i64), TrackingError> {
        let mut reader = Self {
            lines: dump.lines(),
            columns: 0,
            rows: 0,
        };
        let DumpLine::Start { schema } = reader.read()? else {
            return Err(invalid("missing schema version header"));
        };
        check_schema(schema)?;
        Ok((reader, schema))
    }

    fn read(&mut self) -> Result<DumpLine, TrackingError> {
        let text = self
            .lines
            .next()
            .ok_or_else(|| invalid("the file is truncated"))?;
        let line = serde_json::from_str(&text.map_err(invalid)?).map_err(invalid)?;
        match &line {
            DumpLine::Table { table, columns } if tables().any(|known| known == table) => {
                self.columns = columns.len()
            }
            DumpLine::Table { table, .. } => {
                return Err(invalid(format!("unknown table {table:?}")));
            }
            DumpLine::Row(values) if values.len() == self.columns => self.rows += 1,
            DumpLine::Row(_) => return Err(invalid("a row has the wrong number of columns")),
            DumpLine::End { rows } if *rows != self.rows => {
                return Err(invalid(format!(
                    "found {} rows, expected {rows}",
                    self.rows
                )));
            }
            DumpLine::Start { .. } | DumpLine::End { .. } => {}
        }
        Ok(line)
    }
}

/// Checks that a dump is complete, and returns its number of rows.
pub fn check_dump(dump: &mut dyn BufRead) -> Result<u64, TrackingError> {
    let (mut reader, _) = DumpReader::open(dump)?;
    while !matches!(reader.read()?, DumpLine::End { .. }) {}
    Ok(reader.rows)
}

/// Calls `visit` with the number and the hash of each audit entry in a dump, in no particular order.
pub fn visit_audit_hashes(
    dump: &mut dyn BufRead,
    visit: &mut dyn FnMut(u64, &str),
) -> Result<(), TrackingError> {
    let (mut reader, _) = DumpReader::open(dump)?;
    let columns = loop {
        match reader.read()? {
            DumpLine::Table { table, columns } if table == "audit" => break columns,
            DumpLine::End { .. } => return Ok(()),
            _ => {}
        }
    };

    while let DumpLine::Row(row) = reader.read()? {
        let value = |name: &str| row.get(columns.iter().position(|column| column == name)?);
        let number = value("entry_sequence").and_then(Json::as_u64);
        let hash = value("hash").and_then(Json::as_str);
        let (number, hash) = number
            .zip(hash)
            .ok_or_else(|| invalid("an audit entry has no number or hash"))?;
        visit(number, hash);
    }
    Ok(())
}

impl Database {
    /// Loads a dump into an empty database, in one transaction. Skips outbox records after `outbox_sequence`, because
    /// the cluster state is restored from an earlier snapshot and will reuse those sequence numbers.
    pub fn restore<'a>(
        &'a self,
        dump: &'a mut dyn BufRead,
        outbox_sequence: u64,
    ) -> LocalBoxFuture<'a, Result<(), TrackingError>> {
        Box::pin(async move {
            let (mut reader, schema) = DumpReader::open(dump)?;
            // Migrate only up to the dump's schema version. Later migrations run when the store is opened.
            let mut connection = self.connect_at(schema).await?;
            let mut transaction = connection.begin(std::iter::empty()).await?;
            transaction
                .query("DELETE FROM outbox_watermark")
                .execute()
                .await?;
            let mut line = reader.read()?;
            while let DumpLine::Table { table, columns } = line {
                let any_row =
                    transaction.query(AssertSqlSafe(format!("SELECT 1 FROM {table} LIMIT 1")));
                if any_row.fetch_optional::<()>().await?.is_some() {
                    return Err(TrackingError::Exists(format!(
                        "{self} is not empty: table {table} has rows; restore into a new database"
                    )));
                }
                line = load_table(&mut transaction, &mut reader, &table, &columns).await?;
            }
            if !matches!(line, DumpLine::End { .. }) {
                return Err(invalid("expected a table header or the end marker"));
            }
            for sql in [
                "DELETE FROM ledger WHERE sequence > $1",
                "DELETE FROM audit WHERE sequence > $1",
                "DELETE FROM decision WHERE sequence > $1",
                "DELETE FROM traffic WHERE sequence > $1",
                "DELETE FROM books_gap WHERE first_sequence > $1",
                "UPDATE outbox_watermark SET sequence = $1 WHERE sequence > $1",
            ] {
                transaction
                    .query(sql)
                    .bind(column(outbox_sequence))
                    .execute()
                    .await?;
            }
            transaction.commit().await?;
            Ok(connection.close().await?)
        })
    }
}

/// Inserts the rows of one table, and returns the line after them.
async fn load_table(
    transaction: &mut Transaction<'_>,
    reader: &mut DumpReader<'_>,
    table: &str,
    names: &[String],
) -> Result<DumpLine, TrackingError> {
    let known = columns_of(transaction, table).await?;
    let find = |name: &String| {
        let found = known.iter().find(|column| column.name == *name);
        found.ok_or_else(|| invalid(format!("table {table} has no column {name:?}")))
    };
    let columns = names.iter().map(find).collect::<Result<Vec<_>, _>>()?;
    let mut values = Vec::new();
    let next = loop {
        let row = match reader.read()? {
            DumpLine::Row(row) => row,
            next => break next,
        };
        for (column, value) in columns.iter().zip(row) {
            let type_error = || {
                invalid(format!(
                    "a value in {table}.{} is not a valid {}",
                    column.name, column.sql_type
                ))
            };
            values.push(column.parse(value).ok_or_else(type_error)?);
        }
        if values.len() >= ROWS_PER_INSERT * names.len() {
            insert(transaction, table, names, std::mem::take(&mut values)).await?;
        }
    };
    insert(transaction, table, names, values).await?;
    advance_identities(transaction, table, &known).await?;
    Ok(next)
}
