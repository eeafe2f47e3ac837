//! Speeds up SQLite searches for a rare tag or parameter value.
//!
//! Values are not indexed, so SQLite walks the runs, newest first, and looks up each value until the page is full. For
//! a rare value, one scan of the value table is faster. SQLite has no statistics to choose by, so this module estimates
//! selectivity from the newest rows. A wrong estimate only affects speed.

use crate::database::{Query, Transaction, placeholders};
use sqlx::AssertSqlSafe;

/// Number of newest rows sampled to estimate how common a tag or parameter value is.
const SAMPLE_ROWS: i64 = 1_000;
/// Maximum number of matching runs for a value to count as rare.
const MAX_MATCHING_RUNS: usize = 1_000;
/// Looking up one run's tag or parameter takes about as long as scanning this many rows sequentially.
const ROWS_PER_LOOKUP: f64 = 20.0;
const MAX_SAMPLED_EQUALITIES: usize = 4;

/// A condition that a tag or parameter equals one of several strings.
#[derive(Debug)]
pub(super) struct Equality {
    pub table: &'static str,
    pub name: String,
    pub texts: Vec<String>,
}

impl Equality {
    /// Builds the SQL condition. The value is tested first because it is more selective than the name.
    fn condition(&self) -> String {
        let texts = placeholders(2, 1, self.texts.len());
        format!("value IN {texts} AND name = $1")
    }

    fn query<'c>(&self, snapshot: &'c mut Transaction<'_>, sql: String) -> Query<'c> {
        let query = snapshot.query(AssertSqlSafe(sql)).bind(&self.name);
        self.texts.iter().fold(query, Query::bind)
    }
}

/// If the filter requires a rare value, returns the ids of the runs that have it. `None` if that would save no time.
/// `runs` is the approximate number of stored runs, and `wanted` the number of results that the search needs.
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

/// Estimates whether scanning all `rows` beats per-run lookups, given `hits` matches in the sample.
fn is_scan_cheaper(rows: i64, hits: i64, runs: i64, wanted: usize) -> bool {
    // Count one extra hit, because a large table may have matches even if the sample has none.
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
        // A quarter of all runs match.
        assert!(!is_scan_cheaper(20_000, 125, 10_000, 101));
        // With a small limit, per-run lookups finish early.
        assert!(!is_scan_cheaper(20_000, 5, 10_000, 2));
        assert!(!is_scan_cheaper(10_000_000, 0, 1_000_000, 101));
    }
}
