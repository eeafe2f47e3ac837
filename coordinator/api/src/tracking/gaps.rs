//! Whether the books are whole, for every report that reads them.

use crate::server::{ApiError, App};
use axum::Json;
use platform_proto::http::{MissingRecords, ReportWithGaps};

impl App {
    /// A report about the time since `since_us`, with what the books lack of it.
    pub(crate) async fn with_gaps<T>(
        &self,
        since_us: u64,
        report: T,
    ) -> Result<Json<ReportWithGaps<T>>, ApiError> {
        let missing = self.missing_records(since_us).await?;
        Ok(Json(ReportWithGaps { report, missing }))
    }

    /// An error that says that something is not in the database, with the reason it may not be there.
    pub(crate) async fn with_gap_hint(&self, error: ApiError) -> ApiError {
        match self.missing_records(0).await {
            Ok(Some(missing)) if missing.other_coordinators => error.hint(
                "it may be in the database of another coordinator: configure a shared one with --database",
            ),
            Ok(Some(_)) => error.hint("it may have been lost: the database lacks older records"),
            _ => error,
        }
    }

    async fn missing_records(&self, since_us: u64) -> Result<Option<MissingRecords>, ApiError> {
        // The state first: what it has forgotten by then, the books have had.
        let acknowledged = self.driver.read(|state| {
            let waiting = state.outbox().len() as u64;
            state.outbox_sequence().saturating_sub(waiting)
        });
        let database = &self.tracking;
        let gap = database.accounting_gap(since_us, acknowledged, coordinator_driver::now_us());
        Ok(gap.await?.map(|gap| MissingRecords {
            records: gap.records,
            since_us: gap.since_us,
            until_us: gap.until_us,
            other_coordinators: database.is_partial(),
        }))
    }
}
