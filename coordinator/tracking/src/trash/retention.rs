//! Finds and deletes the files that a retention rule covers.
//!
//! A rule is applied to a run once, and a marker records that. So a file that its owner restores is not deleted again.

use super::entry::TrashEntry;
use super::operations;
use crate::database::column;
use crate::error::TrackingError;
use crate::names::check_not_log;
use crate::runs::outputs;
use crate::store::Tracking;
use crate::{checkpoints, documents};
use platform_spec::tracking::Artifact;
use platform_spec::{RetentionRule, RunId};

/// The kind of the markers, whose ids are `RULE/RUN`.
const APPLIED: &str = "retention-applied";
/// The tag by which the SDK marks the run of a step that has stored its result.
const STEP_RESULT_TAG: &str = "step.result";

/// Whether a path is in `result/` or, for a later attempt, in `result-N/`.
fn is_step_result(path: &str) -> bool {
    let folder = path.split_once('/').unwrap_or_default().0;
    let attempt = folder.strip_prefix("result-");
    folder == "result" || attempt.is_some_and(|number| number.parse::<u32>().is_ok())
}

impl Tracking {
    /// Returns up to `limit` runs after `after` that were last billed before `before_us` and have no marker for `rule`.
    pub async fn retention_candidates(
        &self,
        rule: RetentionRule,
        before_us: u64,
        after: RunId,
        limit: usize,
    ) -> Result<Vec<RunId>, TrackingError> {
        let sql = "SELECT l.run FROM ledger l WHERE l.run > $1 GROUP BY l.run HAVING MAX(l.end_us) < $2 AND NOT EXISTS \
                   (SELECT 1 FROM document WHERE kind = $3 AND id = $4 || '/run-' || CAST(l.run AS TEXT)) \
                   ORDER BY l.run LIMIT $5";
        let mut snapshot = self.read().await?;
        let query = snapshot
            .query(sql)
            .bind(column(after.0))
            .bind(column(before_us));
        let query = query.bind(APPLIED).bind(rule.as_str()).bind(limit as i64);
        let runs: Vec<(i64,)> = query.fetch_all().await?;
        Ok(runs.into_iter().map(|(run,)| RunId(run as u64)).collect())
    }

    /// Returns the files of a run that `rule` covers.
    pub async fn covered_files(
        &self,
        rule: RetentionRule,
        run: &str,
    ) -> Result<Vec<Artifact>, TrackingError> {
        let Some(tracked) = self.run(run).await? else {
            return Ok(Vec::new());
        };
        let snapshot = &mut self.read().await?;
        let mut files = tracked.artifacts;
        match rule {
            RetentionRule::Logs => files.retain(|file| check_not_log(run, &file.path).is_err()),
            RetentionRule::Checkpoints => {
                files = checkpoints::load(snapshot, run).await?.drop_superseded()
            }
            RetentionRule::Outputs => outputs::retain_outputs(snapshot, run, &mut files).await?,
            RetentionRule::StepResults => {
                let is_step = tracked.summary.tags.contains_key(STEP_RESULT_TAG);
                files.retain(|file| is_step && is_step_result(&file.path));
            }
        }
        Ok(files)
    }

    /// Moves `entries` to the trash and sets the run's marker. The rule for checkpoints drops them from the catalog.
    pub async fn apply_retention(
        &self,
        rule: RetentionRule,
        run: &str,
        entries: Vec<TrashEntry>,
    ) -> Result<(), TrackingError> {
        let run = run.to_owned();
        self.change_unreserved(run.clone(), move |transaction| {
            Box::pin(async move {
                match rule {
                    RetentionRule::Checkpoints => {
                        checkpoints::drop_superseded(transaction, &run).await?
                    }
                    _ => drop(operations::delete(transaction, entries).await?),
                }
                let id = format!("{}/{run}", rule.as_str());
                documents::save(transaction, APPLIED, &id, &true)
                    .await
                    .map(Ok)
            })
        })
        .await
    }
}
