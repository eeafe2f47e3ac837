//! Asks nodes to upload a run's output files that were held back for exceeding the size limit.

use crate::server::params::run_id;
use crate::server::{ApiError, Call};
use axum::Json;
use axum::extract::Path;
use coordinator_services::agents::convert::key_to_proto;
use platform_proto::agent::{UploadOutputs, coordinator_message};
use platform_proto::http::{HeldOutputs, OutputReport};
use platform_spec::{RankKey, Role, utc_text};

/// POST /v1/runs/{run}/outputs. Asks nodes to upload the output files that exceeded the size limit. The request is not
/// persisted, so the client repeats it until all uploads finish.
pub async fn upload(
    Call { app, identity }: Call,
    Path(run): Path<String>,
) -> Result<Json<HeldOutputs>, ApiError> {
    identity.require(Role::Member)?;
    let id = run_id(&run)?;
    let run = app.owned_run(&identity, id).await?;
    let request = |report: &OutputReport| {
        let attempt = run.attempt(report.attempt)?;
        let key = RankKey {
            run: id,
            attempt: report.attempt,
            member: report.member,
        };
        let message = UploadOutputs {
            key: Some(key_to_proto(key)),
            epoch: attempt.epoch.0,
        };
        let node = &attempt.members.get(report.member as usize)?.node;
        app.agent_sessions
            .send(node, coordinator_message::Message::UploadOutputs(message))
            .then_some(())
    };
    let mut reports = app.tracking.details(&id.to_string()).await?.outputs;
    reports.retain(OutputReport::has_files_over_limit);
    for report in reports.iter_mut().filter(|report| report.error.is_none()) {
        report.error = match report
            .held_until_us
            .filter(|until_us| *until_us < coordinator_driver::now_us())
        {
            Some(until_us) => Some(format!("the files expired at {}", utc_text(until_us))),
            None => request(report)
                .is_none()
                .then(|| "the node is not connected".to_owned()),
        };
    }
    let (uploading, unavailable) = reports
        .into_iter()
        .partition(|report| report.error.is_none());
    Ok(Json(HeldOutputs {
        uploading,
        unavailable,
    }))
}
