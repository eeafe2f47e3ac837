//! Makes a PostgreSQL table equal to its SQLite original, by merging both in primary key order.
//!
//! Only rows that differ are written, and no progress is stored. So the same code does the first copy, resumes an
//! interrupted one, and catches up with later changes.

use crate::database::{Connection, Transaction, Value, placeholders, timeout_after};
use crate::error::TrackingError;
use crate::table_rows::{
    Column, ROWS_PER_INSERT, advance_identities, columns_of, insert, select_as_json,
};
use futures::TryStreamExt as _;
use futures::stream::BoxStream;
use platform_spec::database_move::DatabaseMove;
use serde_json::Value as Json;
use sqlx::AssertSqlSafe;
use std::cmp::Ordering;
use std::time::Duration;
use tokio::sync::watch;

/// Keeps a lost connection from pausing writes forever. Long, because the first row may wait for a large sort.
const ROW_TIMEOUT: Duration = Duration::from_secs(300);

/// A row's values, with those of the primary key first.
type Row = Vec<Value<'static>>;

struct Table {
    name: &'static str,
    /// The target's columns, with those of the primary key first.
    columns: Vec<Column>,
    key_len: usize,
}

/// Changes that have not been written to the target yet.
#[derive(Default)]
struct Changes {
    delete: Vec<Row>,
    insert: Vec<Row>,
}

/// Synchronizes one table. `target` must be a snapshot taken after the tables that this one references were
/// synchronized, because replacing a row there deletes the rows that refer to it.
pub(super) async fn sync_table(
    name: &'static str,
    source: &mut Transaction<'static>,
    mut target: Transaction<'static>,
    writer: &mut Connection,
    progress: &watch::Sender<DatabaseMove>,
) -> Result<(), TrackingError> {
    let keys = source.query("SELECT name FROM pragma_table_info($1) WHERE pk > 0 ORDER BY pk");
    let keys: Vec<(String,)> = keys.bind(name).fetch_all().await?;
    let (_, source_sql) = ordered_select(source, name, &keys).await?;
    let (columns, target_sql) = ordered_select(&mut target, name, &keys).await?;
    let table = Table {
        name,
        columns,
        key_len: keys.len(),
    };
    let mut source_rows = source.query(AssertSqlSafe(source_sql)).fetch();
    let mut target_rows = target.query(AssertSqlSafe(target_sql)).fetch();
    let mut wanted = table.next_row(&mut source_rows).await?;
    let mut stored = table.next_row(&mut target_rows).await?;
    let mut changes = Changes::default();
    loop {
        let order = match (&wanted, &stored) {
            (None, None) => break,
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(wanted), Some(stored)) => wanted[..table.key_len].cmp(&stored[..table.key_len]),
        };
        let differs = wanted != stored;
        if order.is_le() {
            changes.insert.extend(wanted.filter(|_| differs));
            wanted = table.next_row(&mut source_rows).await?;
            progress.send_modify(|progress| {
                progress.rows_done += 1;
                progress.rows_written += u64::from(differs);
            });
        }
        if order.is_ge() {
            changes.delete.extend(stored.filter(|_| differs));
            stored = table.next_row(&mut target_rows).await?;
        }
        if changes.insert.len().max(changes.delete.len()) >= ROWS_PER_INSERT {
            table.write(writer, std::mem::take(&mut changes)).await?;
        }
    }
    Ok(table.write(writer, changes).await?)
}

/// Returns a table's columns and a query for its rows. Both are in the same order on either database.
async fn ordered_select(
    transaction: &mut Transaction<'static>,
    table: &str,
    keys: &[(String,)],
) -> Result<(Vec<Column>, String), sqlx::Error> {
    let mut columns = columns_of(transaction, table).await?;
    columns.sort_by_key(|column| {
        let position = keys.iter().position(|(key,)| *key == column.name);
        (position.unwrap_or(usize::MAX), column.name.clone())
    });
    let order = columns
        .iter()
        .take(keys.len())
        .map(|column| match column.sql_type.as_str() {
            "text" => format!("\"{}\"{}", column.name, transaction.bytewise()),
            _ => format!("\"{}\"", column.name),
        });
    let order = order.collect::<Vec<_>>().join(", ");
    let select = select_as_json(transaction, table, &columns);
    Ok((columns, format!("{select} ORDER BY {order}")))
}

impl Table {
    async fn next_row(
        &self,
        rows: &mut BoxStream<'_, Result<(String,), sqlx::Error>>,
    ) -> Result<Option<Row>, TrackingError> {
        let Some((text,)) = timeout_after(ROW_TIMEOUT, rows.try_next()).await? else {
            return Ok(None);
        };
        let values: Vec<Json> = serde_json::from_str(&text).unwrap_or_default();
        let is_complete = values.len() == self.columns.len();
        let row: Option<Row> = self
            .columns
            .iter()
            .zip(values)
            .map(|(column, value)| column.parse(value))
            .collect();
        match row {
            Some(row) if is_complete => Ok(Some(row)),
            _ => Err(TrackingError::Damaged(format!(
                "a row of table {} does not match the table's columns: {text:.200}",
                self.name
            ))),
        }
    }

    async fn write(&self, writer: &mut Connection, changes: Changes) -> Result<(), sqlx::Error> {
        let names: Vec<String> = self
            .columns
            .iter()
            .map(|column| column.name.clone())
            .collect();
        let mut transaction = writer.begin(std::iter::empty()).await?;
        if !changes.delete.is_empty() {
            let mut query = transaction.query(AssertSqlSafe(format!(
                "DELETE FROM {} WHERE (\"{}\") IN (VALUES {})",
                self.name,
                names[..self.key_len].join("\", \""),
                placeholders(1, changes.delete.len(), self.key_len)
            )));
            for row in changes.delete {
                query = row
                    .into_iter()
                    .take(self.key_len)
                    .fold(query, |query, value| query.bind(value));
            }
            query.execute().await?;
        }
        let values = changes.insert.into_iter().flatten().collect();
        insert(&mut transaction, self.name, &names, values).await?;
        advance_identities(&mut transaction, self.name, &self.columns).await?;
        transaction.commit().await
    }
}
