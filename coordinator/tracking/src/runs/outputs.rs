//! Adds a run's output files to its artifacts, without overwriting an existing artifact.
//!
//! On a path conflict, an explicitly logged artifact wins, then the output of the latest attempt. The other file is
//! stored under `attempt-N/`.

use crate::database::{Transaction, column};
use crate::documents;
use platform_spec::outputs::OutputReport;
use platform_spec::tracking::Artifact;
use std::collections::BTreeMap;

const REPORTS: &str = "output-reports";
/// The document that maps each output's path to its attempt and hash, to tell outputs from logged artifacts.
pub(crate) const ORIGINS: &str = "output-origins";

pub(crate) async fn reports(
    transaction: &mut Transaction<'_>,
    run: &str,
) -> Result<Vec<OutputReport>, sqlx::Error> {
    documents::load(transaction, REPORTS, run).await
}

/// Replaces a node's report on an attempt's output files. A new report that lists no files only updates `error`.
pub(crate) async fn set_report(
    transaction: &mut Transaction<'_>,
    run: &str,
    report: OutputReport,
) -> Result<(), sqlx::Error> {
    let mut all = reports(transaction, run).await?;
    match all.binary_search_by_key(&(report.attempt, report.member), |existing| {
        (existing.attempt, existing.member)
    }) {
        Ok(index) if report.groups.is_empty() => {
            all[index].error = report.error.filter(|_| all[index].has_files_over_limit())
        }
        Ok(index) => all[index] = report,
        Err(index) => all.insert(index, report),
    }
    documents::save(transaction, REPORTS, run, &all).await
}

pub(crate) async fn add(
    transaction: &mut Transaction<'_>,
    (run_id, run): (i64, &str),
    attempt: u32,
    files: Vec<Artifact>,
) -> Result<(), sqlx::Error> {
    let mut origins: BTreeMap<String, (u32, String)> =
        documents::load(transaction, ORIGINS, run).await?;
    for file in files {
        let query = transaction
            .query("SELECT sha256, size_bytes FROM artifact WHERE run_id = $1 AND path = $2");
        let existing: Option<(String, i64)> =
            query.bind(run_id).bind(&file.path).fetch_optional().await?;
        if let Some((sha256, size_bytes)) = existing {
            let attempt_path = |attempt: u32| format!("attempt-{attempt}/{}", file.path);
            match origins.get(&file.path) {
                _ if sha256 == file.sha256 => continue,
                Some((earlier, output)) if *earlier < attempt && *output == sha256 => {
                    let old = Artifact {
                        path: attempt_path(*earlier),
                        sha256,
                        size_bytes: size_bytes as u64,
                    };
                    put(transaction, run_id, &old).await?;
                }
                _ => {
                    put(
                        transaction,
                        run_id,
                        &Artifact {
                            path: attempt_path(attempt),
                            ..file
                        },
                    )
                    .await?;
                    continue;
                }
            }
        }
        put(transaction, run_id, &file).await?;
        origins.insert(file.path, (attempt, file.sha256));
    }
    documents::save(transaction, ORIGINS, run, &origins).await
}

/// Keeps only those of a run's artifacts that are outputs, including the outputs of earlier attempts.
pub(crate) async fn retain_outputs(
    transaction: &mut Transaction<'_>,
    run: &str,
    files: &mut Vec<Artifact>,
) -> Result<(), sqlx::Error> {
    let origins: BTreeMap<String, (u32, String)> =
        documents::load(transaction, ORIGINS, run).await?;
    let is_earlier = |path: &str| {
        let (attempt, path) = path.strip_prefix("attempt-")?.split_once('/')?;
        Some(attempt.parse::<u32>().ok()? < origins.get(path)?.0)
    };
    files.retain(|file| match origins.get(&file.path) {
        Some((_, sha256)) => *sha256 == file.sha256,
        None => is_earlier(&file.path) == Some(true),
    });
    Ok(())
}

async fn put(
    transaction: &mut Transaction<'_>,
    run_id: i64,
    file: &Artifact,
) -> Result<(), sqlx::Error> {
    let query = transaction.query(
        "INSERT INTO artifact (run_id, path, sha256, size_bytes) VALUES ($1, $2, $3, $4) \
         ON CONFLICT (run_id, path) DO UPDATE SET sha256 = excluded.sha256, size_bytes = excluded.size_bytes",
    );
    let query = query.bind(run_id).bind(&file.path).bind(&file.sha256);
    query.bind(column(file.size_bytes)).execute().await?;
    Ok(())
}
