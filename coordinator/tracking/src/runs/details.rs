//! Run details: provenance, first failure, checkpoints and outputs.

use super::outputs;
use crate::database::Transaction;
use crate::error::TrackingError;
use crate::store::Tracking;
use crate::{checkpoints, documents};
use platform_spec::checkpoints::{CheckpointView, ResumeView};
use platform_spec::outputs::OutputReport;
use platform_spec::provenance::{Provenance, RankFailure};
use std::cmp::Reverse;

const PROVENANCE: &str = "provenance";
const FIRST_FAILURE: &str = "first-failure";

/// Details that are loaded for a single run, but not for listings.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct RunDetails {
    /// Complete checkpoints, newest first.
    pub checkpoints: Vec<CheckpointView>,
    /// The checkpoint that each later attempt resumed from.
    pub resumes: Vec<ResumeView>,
    /// Outputs by attempt and node.
    pub outputs: Vec<OutputReport>,
    /// Git revision and packages.
    pub provenance: Option<Provenance>,
    /// The first error among the ranks.
    pub first_failure: Option<RankFailure>,
}

impl Tracking {
    /// Returns a run's details, which are empty if none were recorded.
    pub async fn details(&self, run: &str) -> Result<RunDetails, TrackingError> {
        let snapshot = &mut self.read().await?;
        let catalog = checkpoints::load(snapshot, run).await?;
        Ok(RunDetails {
            checkpoints: catalog.views(),
            resumes: catalog.resumes,
            outputs: outputs::reports(snapshot, run).await?,
            provenance: documents::load(snapshot, PROVENANCE, run).await?,
            first_failure: documents::load(snapshot, FIRST_FAILURE, run).await?,
        })
    }
}

/// Merges a run's provenance (Git revision, packages) from the node or the SDK. Stored values take precedence.
pub(crate) async fn add_provenance(
    transaction: &mut Transaction<'_>,
    run: &str,
    mut new: Provenance,
) -> Result<(), sqlx::Error> {
    let stored: Provenance = documents::load(transaction, PROVENANCE, run).await?;
    new.git = stored.git.or(new.git);
    new.packages.extend(stored.packages);
    if !stored.pins.is_empty() {
        new.pins = stored.pins;
    }
    documents::save(transaction, PROVENANCE, run, &new).await
}

pub(crate) async fn add_failure(
    transaction: &mut Transaction<'_>,
    run: &str,
    new: RankFailure,
) -> Result<(), sqlx::Error> {
    let stored: Option<RankFailure> = documents::load(transaction, FIRST_FAILURE, run).await?;
    // Order a root cause before its secondary failures, regardless of the nodes' clocks.
    let order =
        |failure: &RankFailure| (Reverse(failure.attempt), failure.secondary, failure.at_us);
    let first = stored.into_iter().chain([new]).min_by_key(order);
    documents::save(transaction, FIRST_FAILURE, run, &first).await
}
