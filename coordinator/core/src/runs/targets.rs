//! Selects the runs that an update, a hold or a release applies to.

use super::rules::{absent_run, already_ended};
use super::run::Run;
use crate::state::{Event, State};
use coordinator_admission::{Rejection, RejectionKind, ensure};
use platform_spec::Submission;

impl State {
    /// Returns a run, or the runs of an array that have not ended. The result is never empty.
    pub(super) fn changeable_runs(&self, target: Submission) -> Result<Vec<&Run>, Rejection> {
        match target {
            Submission::Run(id) => {
                let run = self.runs.get(&id).ok_or_else(|| absent_run(self, id))?;
                ensure(!run.is_ended(), || already_ended(id))?;
                ensure(run.spec.serving.is_none(), || {
                    Rejection::refused(format!("{id} is managed by a deployment"))
                        .allowed("runs that a user, a pipeline or a schedule submitted")
                        .hint("change the deployment instead: platform deployments --help")
                })?;
                Ok(vec![run])
            }
            Submission::Array(id) => {
                let array = self.arrays.get(&id).into_iter();
                let elements = array.flat_map(|array| self.elements(array));
                let live: Vec<&Run> = elements.filter(|run| !run.is_ended()).collect();
                ensure(!live.is_empty(), || {
                    Rejection::new(
                        RejectionKind::Conflict,
                        format!("{id} has no waiting or active runs"),
                    )
                    .hint(format!(
                        "see the results with: platform runs list --array {id}"
                    ))
                })?;
                Ok(live)
            }
        }
    }
}

pub(super) fn changed_event(target: Submission) -> Event {
    match target {
        Submission::Run(run) => Event::RunUpdated { run },
        Submission::Array(array) => Event::ArrayChanged { array },
    }
}
