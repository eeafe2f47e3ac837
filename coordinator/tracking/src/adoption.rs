//! Queries for the adoption report: logins, deployments, tracked runs and off-platform GPU use.

use crate::database::column;
use crate::error::TrackingError;
use crate::store::Tracking;
use futures::TryStreamExt as _;
use platform_spec::without_tenant;
use std::collections::{BTreeMap, BTreeSet};

/// Selects runs opened by a script, excluding nested and imported runs.
const LOGGED: &str = "FROM tracked_run r WHERE parent IS NULL AND status <> 'unknown' AND NOT EXISTS \
    (SELECT 1 FROM run_tag t WHERE t.run_id = r.id AND t.name = 'platform.import.origin')";

/// Logins and deployments since the platform was installed, each as user and time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Milestones {
    pub logins: Vec<(String, u64)>,
    /// User and time of each request to deploy a model.
    pub requests: Vec<(String, u64)>,
    /// Time at which each model version first served requests, with the user who last requested its deployment.
    pub deployments: Vec<(String, u64)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoggedRun {
    pub run: String,
    pub user: String,
    pub started_us: u64,
}

/// GPU time by operating-system user, command and node, and then by the start of the hour.
pub type OffPlatformHours = BTreeMap<(String, String, String), BTreeMap<u64, u64>>;

impl Tracking {
    /// Reads logins and deployments from the audit log. The replicated state has only a version's latest deployment.
    pub async fn milestones(&self) -> Result<Milestones, TrackingError> {
        let rows: Vec<(i64, String, String, String)> = self
            .read()
            .await?
            .query(
                // The second pattern matches the `detail` format of earlier releases.
                "SELECT at_us, actor, action, subject FROM audit \
                 WHERE action IN ('user.login', 'deployment.deploy') OR (action = 'release.step' \
                 AND (detail LIKE '{\"phase\":\"staged\"%' OR detail LIKE 'phase=staged%')) ORDER BY sequence",
            )
            .fetch_all()
            .await?;
        let mut result = Milestones::default();
        let (mut requested_by, mut served) = (BTreeMap::new(), BTreeSet::new());
        for (at_us, actor, action, subject) in rows {
            let at_us = at_us as u64;
            match action.as_str() {
                "user.login" => result.logins.push((subject, at_us)),
                "deployment.deploy" => {
                    let user = without_tenant(&actor).trim_start_matches("user:");
                    result.requests.push((user.to_owned(), at_us));
                    requested_by.insert(subject, user.to_owned());
                }
                _ => {
                    if let Some(user) = requested_by.get(&subject)
                        && served.insert(subject)
                    {
                        result.deployments.push((user.clone(), at_us));
                    }
                }
            }
        }
        Ok(result)
    }

    /// Returns the runs started since `since_us`, and each user's last off-platform run before that, with an empty id.
    pub async fn logged_runs(&self, since_us: u64) -> Result<Vec<LoggedRun>, TrackingError> {
        let statement = format!(
            "SELECT run, user_name, started_us {LOGGED} AND started_us >= $1 UNION ALL \
             SELECT '', user_name, MAX(started_us) {LOGGED} AND started_us < $1 AND run NOT LIKE 'run-%' \
             GROUP BY user_name"
        );
        let rows: Vec<(String, String, i64)> = self
            .read()
            .await?
            .query(sqlx::AssertSqlSafe(statement))
            .bind(column(since_us))
            .fetch_all()
            .await?;
        let logged = |(run, user, started_us): (String, String, i64)| LoggedRun {
            run,
            user,
            started_us: started_us as u64,
        };
        Ok(rows.into_iter().map(logged).collect())
    }

    /// GPU use outside the platform in the hours that began within a window.
    pub async fn off_platform_hours(
        &self,
        since_us: u64,
        until_us: u64,
    ) -> Result<OffPlatformHours, TrackingError> {
        let mut snapshot = self.read().await?;
        let mut rows = snapshot
            .query(
                "SELECT user_name, command, node, hour_us, gpu_us FROM off_platform \
                 WHERE hour_us >= $1 AND hour_us < $2",
            )
            .bind(column(since_us))
            .bind(column(until_us))
            .fetch::<(String, String, String, i64, i64)>();
        let mut hours = OffPlatformHours::new();
        while let Some((user, command, node, hour_us, gpu_us)) = rows.try_next().await? {
            let series = hours.entry((user, command, node)).or_default();
            // Add the rows up, because an agent that restarts mid-hour starts a second counter for that hour.
            *series.entry(hour_us as u64).or_default() += gpu_us as u64;
        }
        Ok(hours)
    }
}
