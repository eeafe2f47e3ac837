//! Runs with a rare value of a tag or a parameter, in SQLite.
//!
//! No index leads from a value to its runs. SQLite goes through the runs, newest first, and looks the value up for each
//! until the page is full. That is quick for a common value. For a rare one it is quicker to read the table of values once
//! from end to end, and SQLite keeps no statistics by which it could choose. So the newest rows are taken as a sample. A
//! wrong guess costs time and changes no result.

use crate::database::{Query, Transaction, placeholders};
use sqlx::AssertSqlSafe;

/// Rows that tell how common a value is.
const SAMPLE_ROWS: i64 = 1_000;
/// A value that more runs have is not rare.
const MAX_MATCHING_RUNS: usize = 1_000;
/// Rows that are read in a row in the time that it takes to look up the value of one run.
const ROWS_PER_LOOKUP: f64 = 20.0;
/// Comparisons of a filter that are tried.
const MAX_SAMPLED_EQUALITIES: usize = 4;

/// A tag or a parameter that has to be stored as one of some texts.
#[derive(Debug)]
pub(super) struct Equality {
    pub table: &'static str,
    pub name: String,
    pub texts: Vec<String>,
}

impl Equality {
    /// The value comes first: it tells most rows apart.
    fn condition(&self) -> String {
        let texts = placeholders(2, 1, self.texts.len());
        format!("value IN {texts} AND name = $1")
    }

    fn query<'c>(&self, snapshot: &'c mut Transaction<'_>, sql: String) -> Query<'c> {
        let query = snapshot.query(AssertSqlSafe(sql)).bind(&self.name);
        self.texts.iter().fold(query, Query::bind)
    }
}

/// All runs that meet one of the equalities, if they are few and it pays to find them first. `wanted` of about `runs` runs
/// end the search.
pub(super) async fn prefilter_runs(
    snapshot: &mut Transaction<'_>,
    equalities: &[Equality],
    runs: i64,
    wanted: usize,
) -> Result<Option<Vec<i64>>, sqlx::Error> {
    if snapshot.has_statistics() {
        return Ok(None);
    }
    for equality in equalities.iter().take(MAX_SAMPLED_EQUALITIES) {
        let (table, condition) = (equality.table, equality.condition());
        let last = format!("(SELECT COALESCE(MAX(rowid), 0) FROM {table})");
        let sample = format!(
            "SELECT {last}, COUNT(*) FROM {table} WHERE rowid > {last} - {SAMPLE_ROWS} AND {condition}"
        );
        let (rows, hits) = equality.query(snapshot, sample).fetch_one().await?;
        if !is_scan_cheaper(rows, hits, runs, wanted) {
            continue;
        }
        let all = format!(
            "SELECT json_group_array(run_id) FROM (SELECT run_id FROM {table} WHERE {condition} LIMIT {})",
            MAX_MATCHING_RUNS + 1
        );
        let (ids,): (String,) = equality.query(snapshot, all).fetch_one().await?;
        let ids: Vec<i64> =
            serde_json::from_str(&ids).map_err(|error| sqlx::Error::Decode(error.into()))?;
        if ids.len() <= MAX_MATCHING_RUNS {
            return Ok(Some(ids));
        }
    }
    Ok(None)
}

/// Whether it is quicker to read all `rows` of a table, of whose sample `hits` have the value.
fn is_scan_cheaper(rows: i64, hits: i64, runs: i64, wanted: usize) -> bool {
    // One more than were seen: a sample without any says little about a large table.
    let matching = (hits + 1) as f64 * (rows as f64 / SAMPLE_ROWS as f64).max(1.0);
    let lookups = runs as f64 * (wanted as f64 / matching).min(1.0);
    matching <= MAX_MATCHING_RUNS as f64 && rows as f64 / ROWS_PER_LOOKUP + matching < lookups
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scans_table_only_for_rare_values() {
        assert!(is_scan_cheaper(20_000, 5, 10_000, 101));
        assert!(is_scan_cheaper(20_000, 0, 10_000, 101));
        // A quarter of all runs have it.
        assert!(!is_scan_cheaper(20_000, 125, 10_000, 101));
        // One run is wanted, and it is soon found.
        assert!(!is_scan_cheaper(20_000, 5, 10_000, 2));
        assert!(!is_scan_cheaper(10_000_000, 0, 1_000_000, 101));
    }
}
