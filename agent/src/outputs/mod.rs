//! Uploads the files that an attempt wrote as artifacts, and reports those that were skipped.

mod file;
mod parent;
mod retained;
mod select;
mod upload;

pub(crate) use retained::RetainedOutputs;
pub(crate) use select::record_baseline;

use crate::ephemeral::UPLOAD_ALL_OUTPUTS;
use crate::session::progress::with_progress;
use crate::session::transfer::{TransferClient, TransferError};
use agent_host::tree::blocking;
use agent_runtime::attempt::{Attempt, secrets, state, uploads};
use file::Output;
use platform_spec::outputs::{OutputGroup, OutputReport, OutputStatus};
use retained::{expiry_us, retain};
use serde::{Deserialize, Serialize};
use std::io;
use std::sync::Arc;
use upload::Uploader;

const STATE: &str = "outputs.json";

/// The outputs of an attempt that has ended.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Outputs {
    files: Vec<Output>,
    /// Set once the files are uploaded. The working directory may be gone from then on.
    report: Option<OutputReport>,
}

/// Finds the files that an attempt wrote, or loads the list that was saved before the agent restarted.
pub(crate) async fn collect(
    attempt: &Arc<Attempt>,
    secrets: Option<secrets::SecretValues>,
) -> io::Result<Outputs> {
    let attempt = Arc::clone(attempt);
    blocking(move || {
        if let Some(saved) = state::load(&attempt, STATE) {
            return Ok(saved);
        }
        let outputs = Outputs {
            files: select::outputs(&attempt, secrets.as_ref())?,
            report: None,
        };
        if !outputs.files.is_empty() {
            state::save_or_warn(&attempt, STATE, &outputs);
        }
        Ok(outputs)
    })
    .await
}

impl Outputs {
    /// Uploads files up to the output size limit, keeps the rest on the node, and reports both groups. Idempotent.
    pub(crate) async fn store(
        &mut self,
        attempt: &Arc<Attempt>,
        transfer: &TransferClient,
    ) -> Result<(), TransferError> {
        if self.files.is_empty() {
            return Ok(());
        }
        let (key, assignment) = (attempt.key(), &attempt.assignment);
        let uploader = Uploader {
            transfer,
            key,
            epoch: assignment.epoch,
        };
        if self.report.is_none()
            && let Some(work) = attempt.open_work()?
        {
            let (work, owner, mut files) =
                (Arc::new(work), Arc::clone(attempt), self.files.clone());
            let folder = Arc::clone(&work);
            self.files = blocking(move || {
                select::match_uploads(&folder, &mut files, uploads::list(&owner));
                Ok(files)
            })
            .await?;
            let limit_bytes = assignment.workload.outputs_limit_bytes.unwrap_or(0);
            let can_retain = limit_bytes != UPLOAD_ALL_OUTPUTS;
            if can_retain {
                select::apply_limit(&mut self.files, limit_bytes);
            } else if self
                .files
                .iter()
                .any(|file| file.is_excluded && file.status == OutputStatus::Stored)
            {
                attempt.log_notice(
                    "outputs named by .platformignore are uploaded, because a node of a provisioned pool cannot keep files",
                );
            }
            let upload = uploader.upload(&work, &mut self.files);
            with_progress(attempt, "uploading outputs", upload).await?;
            let groups = file::groups(&self.files);
            if !can_retain {
                for notice in groups.iter().filter_map(loss_notice) {
                    attempt.log_notice(&notice);
                }
            }
            self.report = Some(OutputReport {
                attempt: key.attempt,
                member: key.member,
                node: assignment
                    .member_nodes
                    .get(key.member as usize)
                    .cloned()
                    .unwrap_or_default(),
                groups,
                held_until_us: (can_retain && self.files.iter().any(Output::is_retained))
                    .then(expiry_us),
                error: None,
            });
            state::save_or_warn(attempt, STATE, self);
        }
        let Some(report) = &self.report else {
            return Ok(());
        };
        if report.held_until_us.is_some() {
            let (attempt, files, report) =
                (Arc::clone(attempt), self.files.clone(), report.clone());
            blocking(move || retain(&attempt, files, report)).await?;
        }
        uploader.report(report).await
    }
}

/// Describes files that a permanent node would retain, and that an ephemeral node loses.
fn loss_notice(group: &OutputGroup) -> Option<String> {
    let cause = match group.status {
        OutputStatus::Secret => "may contain a secret of the run",
        OutputStatus::Failed => "could not be uploaded",
        _ => return None,
    };
    let mut names = group.largest.join(", ");
    let unnamed = group.count - group.largest.len() as u64;
    if unnamed > 0 {
        names += &format!(" and {unnamed} more");
    }
    Some(format!(
        "output lost: {names} {cause}, and a node of a provisioned pool cannot keep files"
    ))
}
