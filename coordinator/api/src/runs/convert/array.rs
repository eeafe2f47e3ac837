//! Converts arrays between their HTTP and stored forms.

use super::spec::redacted_spec;
use crate::costs::report::milli_to_gpu_us;
use crate::server::{ApiError, Identity};
use coordinator_core::arrays::{Array, ArrayProgress};
use coordinator_core::costs::run_ledger_rows;
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use coordinator_services::agents::convert::parameters_to_json;
use platform_proto::http::{ArrayView, ElementCount, ElementView, SweepRequest};
use platform_spec::{ArrayRequest, LedgerRow, SweepParameter};
use serde_json::Value;

/// Exit code of `platform run` if any run of the array failed, whatever that run's own exit code was.
const EXIT_FAILED: i32 = 1;
const PREVIEW_PARAMETER_SETS: usize = 3;
/// Exit code of `platform run` for a cancelled array: 128 + SIGTERM, the same as for a cancelled run.
const EXIT_CANCELLED: i32 = 143;

/// Parses a submission's array or sweep, if it has one.
pub fn array_request(
    array: Option<&str>,
    sweep: Option<SweepRequest>,
) -> Result<Option<ArrayRequest>, ApiError> {
    match (array, sweep) {
        (None, None) => Ok(None),
        (Some(text), None) => Ok(Some(text.parse::<ArrayRequest>()?)),
        (None, Some(sweep)) => Ok(Some(ArrayRequest {
            indexes: Vec::new(),
            most_alive: sweep.most_alive,
            objective: sweep.objective,
            parameters: (0_usize..)
                .zip(sweep.parameters)
                .map(|(index, set)| {
                    set.into_iter()
                        .map(|(name, value)| {
                            let value = parameter(index, &name, value)?;
                            Ok((name, value))
                        })
                        .collect()
                })
                .collect::<Result<_, ApiError>>()?,
        })),
        (Some(_), Some(_)) => Err(ApiError::invalid(
            "an array cannot be combined with sweep options",
        )
        .allowed("one of --array INDEXES and --sweep NAME=VALUES")
        .hint(
            "a sweep is already an array; limit the concurrency of an array with --array 0-99%8",
        )),
    }
}

fn parameter(element: usize, name: &str, value: Value) -> Result<SweepParameter, ApiError> {
    match value {
        Value::String(text) => Ok(SweepParameter::Text(text)),
        Value::Number(number) => Ok(SweepParameter::Number(number.to_string())),
        Value::Bool(flag) => Ok(SweepParameter::Flag(flag)),
        Value::Null | Value::Array(_) | Value::Object(_) => Err(ApiError::invalid(format!(
            "parameter {name:?} of element {element} has unsupported value {value}"
        ))
        .allowed("text, a number, true or false")),
    }
}

/// Summarizes the runs that an array or sweep submission creates. Returns `None` for a single run.
pub fn element_count(size: Option<usize>, request: Option<&ArrayRequest>) -> Option<ElementCount> {
    let request = request?;
    Some(ElementCount {
        size: u32::try_from(size?).unwrap_or(u32::MAX),
        most_alive: request.most_alive,
        objective: request.objective.clone(),
        first_parameters: request
            .parameters
            .iter()
            .take(PREVIEW_PARAMETER_SETS)
            .map(parameters_to_json)
            .collect(),
    })
}

/// Returns a run's index and parameters, if it is an array element.
pub fn element_view(state: &State, run: &Run) -> Option<ElementView> {
    let element = run.element.as_ref()?;
    Some(ElementView {
        array: element.array.to_string(),
        index: element.index,
        size: state.arrays().get(&element.array)?.size,
        parameters: parameters_to_json(&element.parameters),
        stopped_early: run.was_stopped_early(),
    })
}

/// Builds an array's HTTP view. Devices still in use are charged up to `now_us`.
pub fn array_view(state: &State, identity: &Identity, array: &Array, now_us: u64) -> ArrayView {
    let empty = ArrayProgress::default();
    let progress = state.array_progress(array.id).unwrap_or(&empty);
    let (mut alive, mut cost_micro, mut gpu_milli_us) =
        (0, progress.cost_micro(), progress.gpu_milli_us());
    for run in state.active_elements(array) {
        alive += 1;
        // Add the cost of devices that the last attempt still holds. The array's totals already cover released
        // devices.
        let open = run_ledger_rows(run, now_us.max(state.time_us()))
            .into_iter()
            .filter(|row| {
                run.last_attempt().is_some_and(|attempt| {
                    attempt.number == row.attempt
                        && attempt
                            .members
                            .get(row.member as usize)
                            .is_some_and(|member| member.released_us.is_none())
                })
            });
        for row in open {
            cost_micro += LedgerRow::cost_micro(&row);
            gpu_milli_us += row.gpu_milli_us();
        }
    }
    let first = state.runs().get(&array.id.first_run());
    let unsuccessful = (
        progress.failed(),
        progress.cancelled() - progress.stopped_early(),
    );
    let early_stop = array.objective.as_ref().and_then(|one| one.early_stop);
    let status = if progress.is_finished() {
        match unsuccessful {
            (0, 0) => "succeeded",
            (0, _) => "cancelled",
            _ => "failed",
        }
    } else if alive > 0 {
        "running"
    } else if progress.released() > 0 {
        "queued"
    } else {
        "held"
    };
    // An update does not change the runs that have ended.
    let first_live = state
        .live()
        .range(array.runs())
        .next()
        .and_then(|id| state.runs().get(id));
    let (spec, hidden_environment) = first_live
        .or(first)
        .map(|run| redacted_spec(identity, run))
        .unwrap_or_default();
    ArrayView {
        id: array.id.to_string(),
        spec,
        hidden_environment,
        tenant: array.tenant.to_string(),
        user: array.user.to_string(),
        state: status.to_owned(),
        size: array.size,
        most_alive: array.most_alive,
        held: u32::try_from(progress.held().len()).unwrap_or(u32::MAX),
        queued: progress.released().saturating_sub(alive),
        alive,
        succeeded: progress.succeeded(),
        failed: progress.failed(),
        cancelled: progress.cancelled(),
        stopped_early: early_stop.map(|_| progress.stopped_early()),
        objective: array.objective.clone(),
        best: None,
        notice: None,
        submitted_us: first.map_or(0, |run| run.submitted_us),
        ended_us: progress.is_finished().then(|| progress.last_end_us()),
        client_exit_code: progress.is_finished().then_some(match unsuccessful {
            (0, 0) => 0,
            (0, _) => EXIT_CANCELLED,
            _ => EXIT_FAILED,
        }),
        cost_micro,
        gpu_us: milli_to_gpu_us(gpu_milli_us),
        currency: state.policy().currency.clone(),
    }
}
