//! Reads and writes the rows of any table as JSON arrays, in a form that SQLite and PostgreSQL share.

use crate::database::{Transaction, Value};
use serde_json::Value as Json;
use sqlx::AssertSqlSafe;

pub(crate) const ROWS_PER_INSERT: usize = 200;

pub(crate) struct Column {
    pub(crate) name: String,
    pub(crate) sql_type: String,
    is_identity: bool,
}

impl Column {
    fn select(&self) -> String {
        let name = &self.name;
        match self.sql_type.as_str() {
            "blob" => format!("hex(\"{name}\")"),
            "bytea" => format!("encode(\"{name}\", 'hex')"),
            _ => format!("\"{name}\""),
        }
    }

    pub(crate) fn parse(&self, value: Json) -> Option<Value<'static>> {
        Some(match (self.sql_type.as_str(), value) {
            ("text", Json::Null) => Value::Text(None),
            ("text", Json::String(text)) => Value::Text(Some(text.into())),
            ("bigint" | "integer", Json::Null) => Value::Integer(None),
            ("bigint" | "integer", number) => number.as_i64()?.into(),
            ("boolean", Json::Bool(flag)) => flag.into(),
            ("boolean", number) => (number.as_i64()? != 0).into(),
            ("blob" | "bytea", Json::String(digits)) => hex::decode(digits).ok()?.into(),
            _ => return None,
        })
    }
}

/// Returns a table's columns, or none if the table does not exist in this schema version.
pub(crate) async fn columns_of(
    transaction: &mut Transaction<'_>,
    table: &str,
) -> Result<Vec<Column>, sqlx::Error> {
    let sql = match transaction {
        Transaction::Sqlite(_) => {
            "SELECT name, lower(type), 'NO' FROM pragma_table_info($1) ORDER BY cid"
        }
        Transaction::Postgres(_) => {
            "SELECT attname::text, format_type(atttypid, NULL), CASE attidentity WHEN '' THEN 'NO' ELSE 'YES' END \
             FROM pg_attribute WHERE attrelid = to_regclass($1) AND attnum > 0 AND NOT attisdropped ORDER BY attnum"
        }
    };
    let rows: Vec<(String, String, String)> =
        transaction.query(sql).bind(table).fetch_all().await?;
    let columns = rows.into_iter().map(|(name, sql_type, identity)| Column {
        name,
        sql_type,
        is_identity: identity == "YES",
    });
    Ok(columns.collect())
}

/// Returns a query that yields each row as one JSON array.
pub(crate) fn select_as_json(
    transaction: &Transaction<'_>,
    table: &str,
    columns: &[Column],
) -> String {
    let values = columns
        .iter()
        .map(Column::select)
        .collect::<Vec<_>>()
        .join(", ");
    match transaction {
        Transaction::Sqlite(_) => format!("SELECT json_array({values}) FROM {table}"),
        Transaction::Postgres(_) => format!("SELECT json_build_array({values})::text FROM {table}"),
    }
}

/// Makes PostgreSQL generate ids above those that were inserted explicitly.
pub(crate) async fn advance_identities(
    transaction: &mut Transaction<'_>,
    table: &str,
    columns: &[Column],
) -> Result<(), sqlx::Error> {
    for Column { name, .. } in columns.iter().filter(|column| column.is_identity) {
        let sql = format!(
            "SELECT setval(pg_get_serial_sequence('{table}', '{name}'), MAX({name})) FROM {table}"
        );
        transaction.query(AssertSqlSafe(sql)).execute().await?;
    }
    Ok(())
}

pub(crate) async fn insert(
    transaction: &mut Transaction<'_>,
    table: &str,
    names: &[String],
    values: Vec<Value<'static>>,
) -> Result<(), sqlx::Error> {
    if values.is_empty() {
        return Ok(());
    }
    let keep_ids = match transaction {
        Transaction::Sqlite(_) => "",
        Transaction::Postgres(_) => "OVERRIDING SYSTEM VALUE",
    };
    let rows = transaction.rows(values.len() / names.len(), names.len());
    let names = names.join("\", \"");
    let query = transaction.query(AssertSqlSafe(format!(
        "INSERT INTO {table} (\"{names}\") {keep_ids} VALUES {rows}"
    )));
    values
        .into_iter()
        .fold(query, |query, value| query.bind(value))
        .execute()
        .await
}
