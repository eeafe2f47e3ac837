//! Stores whether a run tracked outside the platform is private or shared with its tenant. The API checks access.

use super::reads::{PRIVATE, TENANT};
use crate::database::Transaction;
use crate::error::TrackingError;
use crate::store::Tracking;

/// The pseudo-tag that clients, including MLflow's, use to set the visibility. It is not stored as a tag.
pub(crate) const TAG: &str = "platform.visibility";

/// Sets a run's visibility from the value of [`TAG`]. An unknown value means private, so a typo exposes nothing.
pub(crate) async fn set(
    transaction: &mut Transaction<'_>,
    id: i64,
    value: &str,
) -> Result<(), sqlx::Error> {
    let value = if value == TENANT { TENANT } else { PRIVATE };
    let statement = transaction.query("UPDATE tracked_run SET visibility = $2 WHERE id = $1");
    statement.bind(id).bind(value).execute().await
}

/// Shares a new run with its tenant, unless its parent run is private.
pub(crate) async fn set_default(
    transaction: &mut Transaction<'_>,
    id: i64,
    parent: Option<&str>,
) -> Result<(), sqlx::Error> {
    let parent = match parent.filter(|parent| !parent.starts_with("run-")) {
        Some(parent) => super::reads::summary(transaction, parent).await?,
        None => None,
    };
    let is_shared = parent.is_none_or(|(_, parent)| parent.is_shared);
    let statement = transaction
        .query("UPDATE tracked_run SET visibility = $2 WHERE id = $1 AND visibility IS NULL");
    statement
        .bind(id)
        .bind(if is_shared { TENANT } else { PRIVATE })
        .execute()
        .await
}

impl Tracking {
    /// Sets the visibility of a run and of its nested runs with the same owner, and returns their ids. Runs stored
    /// without a tenant are assigned `tenant`.
    pub async fn set_visibility(
        &self,
        run: &str,
        tenant: &str,
        is_private: bool,
    ) -> Result<Vec<String>, TrackingError> {
        let (name, tenant) = (run.to_owned(), tenant.to_owned());
        self.change(run, move |transaction| {
            Box::pin(async move {
                let statement = transaction.query(
                    "WITH RECURSIVE family (run, user_name) AS (\
                     SELECT run, user_name FROM tracked_run WHERE run = $1 UNION \
                     SELECT r.run, r.user_name FROM tracked_run r JOIN family f \
                     ON r.parent = f.run AND r.user_name = f.user_name \
                     WHERE r.tenant IN ('', $2) AND r.run NOT LIKE 'run-%') \
                     UPDATE tracked_run SET visibility = $3, tenant = CASE WHEN tenant = '' THEN $2 ELSE tenant END \
                     WHERE run IN (SELECT run FROM family) RETURNING run",
                );
                let statement = statement.bind(&name).bind(&tenant);
                let value = if is_private { PRIVATE } else { TENANT };
                let mut changed: Vec<(String,)> = statement.bind(value).fetch_all().await?;
                changed.sort();
                Ok(Ok(changed.into_iter().map(|(run,)| run).collect()))
            })
        })
        .await
    }
}
