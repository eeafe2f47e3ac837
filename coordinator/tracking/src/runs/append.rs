//! One call's journal records stored: the watermark of their writer first, then each record above it.

use super::{details, outputs, visibility};
use crate::database::{Transaction, column};
use crate::error::TrackingError;
use crate::journal::{Body, Readings, Record};
use crate::metrics::series::{self, OpenSeries};
use crate::registry::{Version, store_version};
use crate::views::{Appended, Author, Past};
use crate::{MAX_KEYS_PER_RUN, checkpoints};
use platform_spec::tracking::Artifact;
use serde_json::json;
use std::collections::{BTreeMap, HashMap};

/// Answers what an attempt recorded when its devices were not its own any more.
const LATE: &str = "recorded after its attempt had lost its node";

/// Stores what lies above the writer's watermark, and moves it.
pub(crate) async fn store(
    transaction: &mut Transaction<'_>,
    run: &str,
    author: &Author,
    writer: &str,
    records: Vec<Record>,
    past: Past,
) -> Result<Result<Appended, TrackingError>, sqlx::Error> {
    let mut target = Target {
        transaction,
        run_id: 0,
        run,
        tenant: &author.tenant,
        writer,
        until_us: past.until_us,
        // A run that an attempt has nested in its own is no other attempt's.
        is_superseded: past.is_superseded && !run.contains('.'),
        results: Vec::new(),
    };
    target.append(author, records).await
}

/// One call being stored: where to, and what its records answered.
struct Target<'a, 'c> {
    transaction: &'a mut Transaction<'c>,
    run_id: i64,
    run: &'a str,
    tenant: &'a str,
    writer: &'a str,
    until_us: Option<u64>,
    is_superseded: bool,
    results: Vec<String>,
}

impl Target<'_, '_> {
    async fn append(
        &mut self,
        author: &Author,
        records: Vec<Record>,
    ) -> Result<Result<Appended, TrackingError>, sqlx::Error> {
        let known: Option<(i64,)> = self
            .transaction
            .query("SELECT id FROM tracked_run WHERE run = $1")
            .bind(self.run)
            .fetch_optional()
            .await?;
        let (stored,): (i64,) = match known {
            Some((run_id,)) => self
                .transaction
                .query("SELECT watermark FROM journal_writer WHERE run_id = $1 AND writer = $2")
                .bind(run_id)
                .bind(self.writer)
                .fetch_optional()
                .await?
                .unwrap_or_default(),
            None => (0,),
        };
        let before = stored as u64;
        let watermark = match follow(before, &records) {
            Ok(watermark) => watermark,
            Err(given) => {
                return Ok(Err(TrackingError::Gap {
                    writer: self.writer.to_owned(),
                    given,
                    watermark: before,
                }));
            }
        };
        if let Some((run_id,)) = known {
            self.run_id = run_id;
            self.answer_again(before, &records).await?;
        }
        if watermark > before {
            if known.is_none() {
                (self.run_id,) = self
                    .transaction
                    .query(
                        "INSERT INTO tracked_run (run, user_name, tenant) VALUES ($1, $2, $3) \
                         RETURNING id",
                    )
                    .bind(self.run)
                    .bind(&author.user)
                    .bind(&author.tenant)
                    .fetch_one()
                    .await?;
            }
            self.store(before, records).await?;
            self.transaction
                .query(
                    "INSERT INTO journal_writer (run_id, writer, watermark) VALUES ($1, $2, $3) \
                 ON CONFLICT (run_id, writer) DO UPDATE SET watermark = excluded.watermark",
                )
                .bind(self.run_id)
                .bind(self.writer)
                .bind(watermark as i64)
                .execute()
                .await?;
        }
        Ok(Ok(Appended {
            watermark,
            results: std::mem::take(&mut self.results),
        }))
    }

    /// Answers that records at or below the watermark were given when they were stored.
    async fn answer_again(&mut self, before: u64, records: &[Record]) -> Result<(), sqlx::Error> {
        let again = records
            .iter()
            .map(|record| record.sequence)
            .filter(|&sequence| sequence <= before);
        let (Some(first), Some(last)) = (again.clone().min(), again.max()) else {
            return Ok(());
        };
        let results: Vec<(String,)> = self
            .transaction
            .query(
                "SELECT result FROM journal_result \
             WHERE run_id = $1 AND writer = $2 AND sequence BETWEEN $3 AND $4 ORDER BY sequence",
            )
            .bind(self.run_id)
            .bind(self.writer)
            .bind(first as i64)
            .bind(last as i64)
            .fetch_all()
            .await?;
        self.results = results.into_iter().map(|(result,)| result).collect();
        Ok(())
    }

    async fn store(&mut self, before: u64, records: Vec<Record>) -> Result<(), sqlx::Error> {
        // Points of the whole call are gathered by metric, so that each series is touched once.
        let mut gathered = Gathered::default();
        let mut taken = before;
        let mut is_late = self.until_us.is_some() && self.was_late(before).await?;
        for Record {
            sequence,
            through,
            body,
        } in records
        {
            if through <= taken {
                continue;
            }
            // Only what tells of lost records can begin below: the rest of it is new.
            let sequence = sequence.max(taken + 1);
            taken = through;
            let body = match self.until_us {
                Some(until_us) => body.and_then(|body| body.until(until_us, &mut is_late)),
                None => body,
            };
            match body {
                Err(error) => self.answer(sequence, json!({ "error": error })).await?,
                Ok(Body::Points(readings)) => {
                    if let Some(error) = self.gather(&mut gathered, readings).await? {
                        self.answer(sequence, json!({ "error": error })).await?;
                    }
                }
                Ok(body) => self.store_body(sequence, body).await?,
            }
        }
        series::append(self.transaction, self.run_id, gathered.open).await
    }

    /// Whether the last record that was stored came too late: a record without a time is as late as the one before it.
    async fn was_late(&mut self, sequence: u64) -> Result<bool, sqlx::Error> {
        let result: Option<(String,)> = self
            .transaction
            .query(
                "SELECT result FROM journal_result \
             WHERE run_id = $1 AND writer = $2 AND sequence = $3",
            )
            .bind(self.run_id)
            .bind(self.writer)
            .bind(sequence as i64)
            .fetch_optional()
            .await?;
        Ok(result.is_some_and(|(result,)| result.contains(LATE)))
    }

    /// Puts points beside others of their metric; a new metric past the limit is left out and told of.
    async fn gather(
        &mut self,
        gathered: &mut Gathered,
        readings: Readings,
    ) -> Result<Option<String>, sqlx::Error> {
        let mut error = readings.error;
        let keys = readings.keys.iter().flatten();
        let new = keys.filter(|key| !gathered.places.contains_key(*key));
        let mut known = series::find(self.transaction, self.run_id, new).await?;
        // For each name of the record, where its points go.
        let mut places: Vec<Option<usize>> = Vec::with_capacity(readings.keys.len());
        for key in readings.keys {
            let Some(key) = key else {
                places.push(None);
                continue;
            };
            if let Some(&place) = gathered.places.get(&key) {
                places.push(place);
                continue;
            }
            let stored = known.remove(&key);
            let fits = stored.is_some() || self.take_name(gathered).await?;
            let place = fits.then_some(gathered.open.len());
            if fits {
                gathered.open.push(OpenSeries {
                    name: key.clone(),
                    stored,
                    points: Vec::new(),
                    latest: None,
                });
            }
            gathered.places.insert(key, place);
            places.push(place);
        }
        let mut left_out = 0_u64;
        for (key, point) in readings.points {
            match places.get(key as usize).copied().flatten() {
                Some(place) => gathered.open[place].points.push(point),
                None => left_out += 1,
            }
        }
        if left_out > 0 && error.is_none() {
            error = Some(format!(
                "{left_out} points are of metrics past the {MAX_KEYS_PER_RUN} names a run may have, and were not stored"
            ));
        }
        Ok(error)
    }

    /// Whether the run may have one more metric.
    async fn take_name(&mut self, gathered: &mut Gathered) -> Result<bool, sqlx::Error> {
        let held = match gathered.names_held {
            Some(held) => held,
            None => {
                let (held,): (i64,) = self
                    .transaction
                    .query("SELECT COUNT(*) FROM series WHERE run_id = $1")
                    .bind(self.run_id)
                    .fetch_one()
                    .await?;
                held as usize
            }
        };
        let fits = held < MAX_KEYS_PER_RUN;
        gathered.names_held = Some(held + usize::from(fits));
        Ok(fits)
    }

    /// Remembers an answer, for this call and for the same record sent again.
    async fn answer(
        &mut self,
        sequence: u64,
        mut result: serde_json::Value,
    ) -> Result<(), sqlx::Error> {
        result["sequence"] = sequence.into();
        let result = result.to_string();
        self.transaction.query(
            "INSERT INTO journal_result (run_id, writer, sequence, result) VALUES ($1, $2, $3, $4)",
        )
        .bind(self.run_id)
        .bind(self.writer)
        .bind(sequence as i64)
        .bind(&result)
        .execute()
        .await?;
        self.results.push(result);
        Ok(())
    }

    async fn store_body(&mut self, sequence: u64, body: Body) -> Result<(), sqlx::Error> {
        let opens = matches!(body, Body::Open { .. });
        let opens_again = opens && self.is_superseded && self.is_opened().await?;
        match body {
            Body::Open { tags, .. } if opens_again => self.store_tags(tags).await,
            // Where the run stands is for the later attempt to say.
            Body::Close { .. } | Body::Progress { .. } if self.is_superseded => Ok(()),
            Body::Open {
                name,
                tags,
                parent,
                started_us,
                context,
                provenance,
            } => {
                if let Some(provenance) = provenance {
                    details::add_provenance(self.transaction, self.run, *provenance).await?;
                }
                if !self.is_opened().await? {
                    visibility::set_default(self.transaction, self.run_id, parent.as_deref())
                        .await?;
                }
                // Opened again (another member, another attempt, resumed): it runs, and it began when
                // it first did.
                self.transaction
                    .query(
                        "UPDATE tracked_run SET \
                     name = CASE WHEN $2 = '' THEN name ELSE $2 END, \
                     parent = COALESCE($3, parent), \
                     started_us = CASE WHEN status = 'unknown' THEN $4 ELSE started_us END, \
                     context = $5, status = 'running', ended_us = NULL, error = NULL WHERE id = $1",
                    )
                    .bind(self.run_id)
                    .bind(&name)
                    .bind(parent.as_deref())
                    .bind(column(started_us))
                    .bind(&context)
                    .execute()
                    .await?;
                self.store_tags(tags).await
            }
            Body::Close {
                failed,
                error,
                ended_us,
            } => {
                // One member's good end does not hide that another failed.
                self.transaction
                    .query(
                        "UPDATE tracked_run SET \
                     status = CASE WHEN status = 'failed' THEN status ELSE $2 END, \
                     error = COALESCE(error, $3), ended_us = $4 WHERE id = $1",
                    )
                    .bind(self.run_id)
                    .bind(if failed { "failed" } else { "finished" })
                    .bind(error.as_deref())
                    .bind(column(ended_us))
                    .execute()
                    .await?;
                Ok(())
            }
            Body::Params(params) => {
                let statement = if self.is_superseded {
                    "INSERT INTO run_param (run_id, name, value) VALUES ($1, $2, $3) \
                     ON CONFLICT (run_id, name) DO NOTHING"
                } else {
                    "INSERT INTO run_param (run_id, name, value) VALUES ($1, $2, $3) \
                     ON CONFLICT (run_id, name) DO UPDATE SET value = excluded.value"
                };
                self.store_pairs(statement, params).await
            }
            Body::Tags(tags) => self.store_tags(tags).await,
            Body::Progress { done, total } => {
                self.transaction.query(
                    "UPDATE tracked_run SET progress_done = $2, progress_total = $3 WHERE id = $1",
                )
                .bind(self.run_id)
                .bind(column(done))
                .bind(column(total))
                .execute()
                .await?;
                Ok(())
            }
            Body::Checkpoint => Ok(()),
            Body::Shard { shard, .. } => checkpoints::add(self.transaction, self.run, *shard).await,
            Body::Outputs { attempt, files } => {
                outputs::add(self.transaction, (self.run_id, self.run), attempt, files).await
            }
            Body::OutputReport(report) => {
                outputs::set_report(self.transaction, self.run, *report).await
            }
            Body::Provenance(provenance) => {
                details::add_provenance(self.transaction, self.run, *provenance).await
            }
            Body::Failure(failure) => {
                details::add_failure(self.transaction, self.run, *failure).await
            }
            Body::Artifact(artifact) => {
                let statement = if self.is_superseded {
                    "INSERT INTO artifact (run_id, path, sha256, size_bytes) VALUES ($1, $2, $3, $4) \
                     ON CONFLICT (run_id, path) DO NOTHING"
                } else {
                    "INSERT INTO artifact (run_id, path, sha256, size_bytes) VALUES ($1, $2, $3, $4) \
                     ON CONFLICT (run_id, path) DO UPDATE SET \
                     sha256 = excluded.sha256, size_bytes = excluded.size_bytes"
                };
                self.transaction
                    .query(statement)
                    .bind(self.run_id)
                    .bind(&artifact.path)
                    .bind(&artifact.sha256)
                    .bind(column(artifact.size_bytes))
                    .execute()
                    .await?;
                Ok(())
            }
            Body::Model {
                name,
                framework,
                manifest,
                files,
                version,
            } => {
                self.register(sequence, &name, framework, manifest, &files, version)
                    .await
            }
            // Gathered by the caller.
            Body::Points(_) => Ok(()),
        }
    }

    async fn store_tags(&mut self, mut tags: BTreeMap<String, String>) -> Result<(), sqlx::Error> {
        if let Some(value) = tags.remove(visibility::TAG) {
            visibility::set(self.transaction, self.run_id, &value).await?;
        }
        let statement = if self.is_superseded {
            "INSERT INTO run_tag (run_id, name, value) VALUES ($1, $2, $3) \
             ON CONFLICT (run_id, name) DO NOTHING"
        } else {
            "INSERT INTO run_tag (run_id, name, value) VALUES ($1, $2, $3) \
             ON CONFLICT (run_id, name) DO UPDATE SET value = excluded.value"
        };
        self.store_pairs(statement, tags).await
    }

    /// Whether an SDK has opened the run.
    async fn is_opened(&mut self) -> Result<bool, sqlx::Error> {
        let (status,): (String,) = self
            .transaction
            .query("SELECT status FROM tracked_run WHERE id = $1")
            .bind(self.run_id)
            .fetch_one()
            .await?;
        Ok(status != "unknown")
    }

    /// Names with their values, by a statement that takes the run, a name and a value.
    async fn store_pairs(
        &mut self,
        statement: &'static str,
        pairs: BTreeMap<String, String>,
    ) -> Result<(), sqlx::Error> {
        for (name, value) in pairs {
            self.transaction
                .query(statement)
                .bind(self.run_id)
                .bind(&name)
                .bind(&value)
                .execute()
                .await?;
        }
        Ok(())
    }

    /// Registers a new version of a model, under the number that the platform has given it or the next one.
    async fn register(
        &mut self,
        sequence: u64,
        name: &str,
        framework: String,
        manifest: String,
        files: &[Artifact],
        version: Option<u64>,
    ) -> Result<(), sqlx::Error> {
        let new = Version {
            run_id: self.run_id,
            tenant: self.tenant,
            name,
            framework: &framework,
            manifest: &manifest,
            files,
            number: version,
            above: 0,
        };
        match store_version(self.transaction, new).await? {
            Ok(version) => {
                self.answer(sequence, json!({ "model": name, "version": version }))
                    .await
            }
            Err(error) => self.answer(sequence, json!({ "error": error })).await,
        }
    }
}

impl Body {
    /// What of it was recorded until then, by the times in it. One without any time is taken as long as nothing before
    /// it `is_late`.
    fn until(self, until_us: u64, is_late: &mut bool) -> Result<Self, String> {
        if *is_late {
            return Err(LATE.to_owned());
        }
        match self {
            Self::Points(mut readings) => {
                let before = readings.points.len();
                readings
                    .points
                    .retain(|(_, point)| point.time_us <= until_us);
                if readings.points.len() < before {
                    *is_late = true;
                    // Beside what else is wrong with it: the next call looks for these words.
                    readings.error = Some(match readings.error.take() {
                        Some(error) => format!("{error}; {LATE}"),
                        None => LATE.to_owned(),
                    });
                }
                Ok(Self::Points(readings))
            }
            Self::Open { started_us: at, .. } | Self::Close { ended_us: at, .. }
                if at > until_us =>
            {
                *is_late = true;
                Err(LATE.to_owned())
            }
            Self::Shard { shard, .. } if shard.saved_us > until_us => {
                *is_late = true;
                Err(LATE.to_owned())
            }
            other => Ok(other),
        }
    }
}

/// The watermark after these records, or the first sequence that does not follow.
fn follow(before: u64, records: &[Record]) -> Result<u64, u64> {
    let mut watermark = before;
    for record in records {
        if record.sequence > watermark + 1 {
            return Err(record.sequence);
        }
        watermark = watermark.max(record.through);
    }
    Ok(watermark)
}

/// Points of one call, by metric.
#[derive(Default)]
struct Gathered {
    open: Vec<OpenSeries>,
    /// Where each name's points go; `None` for one past the limit.
    places: HashMap<String, Option<usize>>,
    /// Names the run has, those of this call included; asked for at the first new one.
    names_held: Option<usize>,
}
