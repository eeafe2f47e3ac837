//! The audit in the books: each entry stored once, and read by its number, by who did it, what, to what
//! and when.
//!
//! A read answers what the database holds, whatever that is. Whether the chain of hashes is whole is for
//! the reader to judge.

use crate::database::{Transaction, Value, column};
use crate::error::TrackingError;
use crate::store::Tracking;
use platform_spec::{AuditEntry, OutboxRecord};
use sqlx::AssertSqlSafe;

/// Entries that one statement stores, the most first: there is one for each command, and the way of a statement to
/// the database and back takes longer than what it does there. The last must be one.
const BATCH_SIZES: [usize; 3] = [64, 8, 1];

/// Which entries of the audit are meant: those that are as all says that is given.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuditFilter {
    /// Numbered higher, and in order; without it the newest come first.
    pub after: Option<u64>,
    /// Numbered lower.
    pub before: Option<u64>,
    /// Who, any of these: `user:ana@nlp`, `agent:node-1`, `leader`. Empty: anybody.
    pub actors: Vec<String>,
    /// What: `run.submit`.
    pub action: Option<String>,
    /// To what: `run-17`.
    pub subject: Option<String>,
    /// From this moment on.
    pub since_us: Option<u64>,
    /// Before this moment.
    pub until_us: Option<u64>,
}

impl AuditFilter {
    /// Whether an entry is meant.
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

    /// The same for the database: conditions, each with the values that stand for its `?`s.
    fn conditions(&self) -> Vec<(String, Vec<Value<'_>>)> {
        fn number(number: Option<u64>) -> Option<Value<'static>> {
            number.map(|number| column(number).into())
        }
        fn text(text: &Option<String>) -> Option<Value<'_>> {
            text.as_ref().map(Value::from)
        }
        // Numbers begin at 1, but whoever tampers may write others: from the first is from whatever is.
        let after = self.after.filter(|after| *after > 0);
        let actors = self.actors.iter().map(Value::from).collect::<Vec<_>>();
        // The index has the entries of one actor in order; those of several are sorted for each answer.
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
            // The log's time never goes back, so a period is a stretch of the chain. Its ends are looked up,
            // where the time of each entry outside it would have to be read.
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

/// Stores entries by as few statements as there are sizes for.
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
    /// Entries of the audit, at most `limit`: with [`AuditFilter::after`] the next ones in order, else the
    /// newest, newest first.
    pub async fn audit(
        &self,
        filter: &AuditFilter,
        limit: u32,
    ) -> Result<Vec<AuditEntry>, TrackingError> {
        /// Sequence, time, actor, action, subject, detail, previous, hash.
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
        // By both numbers, so that two entries with one number have an order too.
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
