//! Stores and queries the audit log. Reads do not verify the hash chain; the caller must do that.

use crate::database::{Transaction, Value, column};
use crate::error::TrackingError;
use crate::store::Tracking;
use platform_spec::{AuditEntry, OutboxRecord};
use sqlx::AssertSqlSafe;

/// The numbers of rows that one INSERT may have, from largest down to 1. Batching saves database round trips.
const BATCH_SIZES: [usize; 3] = [64, 8, 1];

/// A filter on audit entries. An entry must match every field that is set.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuditFilter {
    /// Exclusive lower bound on the sequence number. If set, results are oldest first instead of newest first.
    pub after: Option<u64>,
    /// Exclusive upper bound on the sequence number.
    pub before: Option<u64>,
    /// Actors to match, such as `user:ana@nlp`, `agent:node-1` or `leader`. An empty list matches all.
    pub actors: Vec<String>,
    /// Action to match, such as `run.submit`.
    pub action: Option<String>,
    /// Subject to match, such as `run-17`.
    pub subject: Option<String>,
    /// Start of the time range, inclusive.
    pub since_us: Option<u64>,
    /// End of the time range, exclusive.
    pub until_us: Option<u64>,
}

impl AuditFilter {
    pub fn matches(&self, entry: &AuditEntry) -> bool {
        let field_matches = |filter: &Option<String>, value: &str| {
            filter.as_deref().is_none_or(|filter| filter == value)
        };
        self.after.is_none_or(|after| entry.sequence > after)
            && self.before.is_none_or(|before| entry.sequence < before)
            && (self.actors.is_empty() || self.actors.contains(&entry.actor))
            && field_matches(&self.action, &entry.action)
            && field_matches(&self.subject, &entry.subject)
            && self.since_us.is_none_or(|since_us| entry.at_us >= since_us)
            && self.until_us.is_none_or(|until_us| entry.at_us < until_us)
    }

    /// Returns the filter as SQL conditions, each with the values for its `?` placeholders.
    fn conditions(&self) -> Vec<(String, Vec<Value<'_>>)> {
        fn number(number: Option<u64>) -> Option<Value<'static>> {
            number.map(|number| column(number).into())
        }
        fn text(text: &Option<String>) -> Option<Value<'_>> {
            text.as_ref().map(Value::from)
        }
        // Treat 0 as unbounded, so that tampered rows with a sequence number below 1 are returned too.
        let after = self.after.filter(|after| *after > 0);
        let actors = self.actors.iter().map(Value::from).collect::<Vec<_>>();
        // Use `=` for one actor, so that the index returns the entries in order. Several actors require a sort.
        let actor_sql = match actors.len() {
            1 => "actor = ?".to_owned(),
            count => format!("actor IN ({})", vec!["?"; count].join(", ")),
        };
        let by_actor = (!actors.is_empty()).then_some((actor_sql, actors));
        let others = [
            ("entry_sequence > ?", number(after)),
            ("entry_sequence < ?", number(self.before)),
            ("action = ?", text(&self.action)),
            ("subject = ?", text(&self.subject)),
            // Timestamps grow with sequence numbers, so convert the time range to a sequence range to avoid a scan.
            (
                "entry_sequence >= (SELECT entry_sequence FROM audit WHERE at_us >= ? \
                 ORDER BY at_us, entry_sequence LIMIT 1)",
                number(self.since_us),
            ),
            (
                "entry_sequence <= (SELECT entry_sequence FROM audit WHERE at_us < ? \
                 ORDER BY at_us DESC, entry_sequence DESC LIMIT 1)",
                number(self.until_us),
            ),
        ];
        let others = others
            .into_iter()
            .filter_map(|(condition, value)| Some((condition.to_owned(), vec![value?])));
        by_actor.into_iter().chain(others).collect()
    }
}

/// Inserts entries using the largest batch sizes that fit.
pub(crate) async fn store(
    transaction: &mut Transaction<'_>,
    mut entries: &[(&OutboxRecord, &AuditEntry)],
) -> Result<(), sqlx::Error> {
    for batch_size in BATCH_SIZES {
        while let Some((batch, rest)) = entries.split_at_checked(batch_size) {
            let sql = insert_sql(transaction, batch_size);
            let mut statement = transaction.query(AssertSqlSafe(sql));
            for (record, entry) in batch {
                statement = statement
                    .bind(column(record.sequence))
                    .bind(column(entry.sequence))
                    .bind(column(entry.at_us))
                    .bind(&entry.actor)
                    .bind(&entry.action)
                    .bind(&entry.subject)
                    .bind(&entry.detail)
                    .bind(&entry.previous)
                    .bind(&entry.hash);
            }
            statement.execute().await?;
            entries = rest;
        }
    }
    Ok(())
}

fn insert_sql(transaction: &Transaction<'_>, count: usize) -> String {
    const COLUMNS: usize = 9;
    format!(
        "INSERT INTO audit (sequence, entry_sequence, at_us, actor, action, subject, detail, \
         previous, hash) VALUES {}",
        transaction.rows(count, COLUMNS)
    )
}

impl Tracking {
    /// Returns up to `limit` audit entries: oldest first if [`AuditFilter::after`] is set, otherwise newest first.
    pub async fn audit(
        &self,
        filter: &AuditFilter,
        limit: u32,
    ) -> Result<Vec<AuditEntry>, TrackingError> {
        type Row = (i64, i64, String, String, String, String, String, String);
        let conditions = filter.conditions();
        let mut statement =
            "SELECT entry_sequence, at_us, actor, action, subject, detail, previous, \
                             hash FROM audit WHERE TRUE"
                .to_owned();
        let mut number = 0;
        for (condition, values) in &conditions {
            let mut condition = condition.clone();
            for _ in values {
                number += 1;
                condition = condition.replacen('?', &format!("${number}"), 1);
            }
            statement.push_str(" AND ");
            statement.push_str(&condition);
        }
        // Break ties by outbox sequence, so that duplicate entry numbers have a stable order.
        let order = match filter.after {
            Some(_) => "ORDER BY entry_sequence, sequence",
            None => "ORDER BY entry_sequence DESC, sequence DESC",
        };
        statement.push_str(&format!(" {order} LIMIT ${}", number + 1));
        let mut snapshot = self.read().await?;
        let values = conditions.into_iter().flat_map(|(_, values)| values);
        let query = values.fold(snapshot.query(AssertSqlSafe(statement)), |query, value| {
            query.bind(value)
        });
        let rows: Vec<Row> = query.bind(i64::from(limit)).fetch_all().await?;
        let entry =
            |(sequence, at_us, actor, action, subject, detail, previous, hash): Row| AuditEntry {
                sequence: sequence as u64,
                at_us: at_us as u64,
                actor,
                action,
                subject,
                detail,
                previous,
                hash,
            };
        Ok(rows.into_iter().map(entry).collect())
    }
}
