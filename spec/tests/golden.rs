//! Pins the stored and wire encodings of the shared types.
//!
//! Each file in `golden/` has `input:` lines, each followed by what the code makes of it. `UPDATE_GOLDEN=1` rewrites the
//! files. A changed `json:` or `msgpack:` line breaks released data or clients.

use platform_spec::estimates::StartEstimate;
use platform_spec::tracking::{ModelVersion, Point, Progress};
use platform_spec::*;
use schemars::transform::{RecursiveTransform, Transform};
use schemars::{JsonSchema, Schema};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt::Debug;

fn path(name: &str) -> String {
    format!("tests/golden/{name}.txt")
}

fn inputs(name: &str) -> Vec<String> {
    let text = std::fs::read_to_string(path(name)).unwrap();
    let inputs = text.lines().filter_map(|line| line.strip_prefix("input: "));
    inputs.map(str::to_owned).collect()
}

fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap()
}

fn check<T: DeserializeOwned>(name: &str, header: &str, output: impl Fn(T) -> String) {
    let case = |input: &String| match serde_json::from_str(input) {
        Ok(value) => format!("input: {input}\n{}\n", output(value)),
        Err(error) => format!("input: {input}\nerror: {error}\n"),
    };
    let cases: Vec<String> = inputs(name).iter().map(case).collect();
    let actual = format!("{header}{}", cases.join("\n"));
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(path(name), &actual).unwrap();
    }
    assert_eq!(
        actual,
        std::fs::read_to_string(path(name)).unwrap(),
        "{name}"
    );
}

fn wire<T: Serialize + DeserializeOwned + JsonSchema>(name: &str) {
    // Field descriptions are not compared here, because docs/reference/http.md already pins them.
    let mut schema = schemars::schema_for!(T);
    RecursiveTransform(|part: &mut Schema| drop(part.remove("description"))).transform(&mut schema);
    let header = format!("schema: {}\n\n", json(&schema));
    check(&format!("wire/{name}"), &header, |value: T| {
        format!("json: {}", json(&value))
    });
}

/// Checks a type's MessagePack (log, snapshots, state hashes) and JSON (audit entries) against its golden file.
fn stored<T: Serialize + DeserializeOwned + PartialEq + Debug>(name: &str) {
    check(&format!("stored/{name}"), "", |value: T| {
        let bytes = rmp_serde::to_vec_named(&value).unwrap();
        assert_eq!(rmp_serde::from_slice::<T>(&bytes).unwrap(), value);
        format!("json: {}\nmsgpack: {}", json(&value), bytes.escape_ascii())
    });
}

#[test]
fn api_types_serialize_as_in_the_golden_files() {
    wire::<RunSpec>("run_spec");
    wire::<PolicyView>("policy");
    wire::<SignOnPolicy>("sso");
    wire::<Justification>("justification");
    wire::<Override>("override");
    wire::<Buddy>("buddy");
    wire::<Vec<NoteKind>>("note_kind");
    wire::<ModelVersion>("model_version");
    wire::<Point>("point");
    wire::<Progress>("progress");
    wire::<OffPlatformTotal>("off_platform");
    wire::<AllocationPeriod>("history_attempt");
    wire::<StartEstimate>("start_estimate");
}

#[test]
fn stored_types_serialize_as_in_the_golden_files() {
    stored::<WorkloadSpec>("run_spec");
    stored::<Policy>("policy");
    stored::<SignOnSettings>("sso");
    stored::<Justification>("justification");
    stored::<Override>("override");
    stored::<Buddy>("buddy");
    stored::<Vec<NoteKind>>("note_kind");
    stored::<Vec<RankPhase>>("member_phase");
}

/// Audit entries of earlier releases hash the policy's `Debug` output, so its type and field names must not change.
#[test]
fn debug_text_of_the_policy_is_unchanged() {
    check("stored/policy_debug", "", |policy: Policy| {
        format!("debug: {policy:?}")
    });
}

/// Parses the second input of a golden file, which sets every field and has the same values in `wire/` and `stored/`.
fn full<T: DeserializeOwned>(name: &str) -> T {
    serde_json::from_str(&inputs(name)[1]).unwrap()
}

fn minimal<T: DeserializeOwned>(name: &str) -> T {
    serde_json::from_str(&inputs(name)[0]).unwrap()
}

fn read_policy(wire: PolicyView, before: &Policy) -> Result<Policy, InvalidValue> {
    Policy::from_wire(wire, before, |name| {
        Ok(Zone {
            name: name.to_owned(),
            offsets: vec![(0, 32_400)],
        })
    })
}

#[test]
fn converting_between_api_and_stored_types_preserves_every_field() {
    let (mut wire, stored): (RunSpec, WorkloadSpec) =
        (full("wire/run_spec"), full("stored/run_spec"));
    assert_eq!(WorkloadSpec::from_wire(wire.clone()).unwrap(), stored);
    // Responses include a dependency's default condition, `:ok`, even if the request omitted it.
    wire.after[0].push_str(":ok");
    assert_eq!(RunSpec::from(&stored), wire);

    let (wire, stored): (_, Policy) = (full("wire/policy"), full("stored/policy"));
    assert_eq!(PolicyView::from(&stored), wire);
    assert_eq!(read_policy(wire, &Policy::default()), Ok(stored));

    let (wire, stored): (_, SignOnSettings) = (full("wire/sso"), full("stored/sso"));
    assert_eq!(SignOnPolicy::from(&stored), wire);
    assert_eq!(SignOnSettings::from_wire(wire), Ok(stored));
}

#[test]
fn converting_between_api_and_stored_types_preserves_defaults() {
    let spec = WorkloadSpec::from_wire(minimal("wire/run_spec"));
    assert_eq!(spec, Ok(minimal("stored/run_spec")));
    let response = include_str!("golden/wire/default_policy.json");
    assert_eq!(json(&PolicyView::from(&Policy::default())), response.trim());
}

#[test]
fn policy_update_keeps_optional_settings_that_it_omits() {
    let before: Policy = full("stored/policy");
    let request = PolicyView {
        gpu_memory_reserve_mib: None,
        priority_classes: None,
        serving: None,
        fault_responses: None,
        default_image: None,
        package_indexes: None,
        runs: None,
        time_zone: None,
        finance: None,
        ..(&before).into()
    };
    assert_eq!(read_policy(request, &before), Ok(before));
}

#[test]
fn error_messages_for_invalid_values_match_the_golden_files() {
    let text = |error: InvalidValue| {
        let allowed = error.allowed.as_deref().unwrap_or("-");
        format!("error: {error}\nallowed: {allowed}")
    };
    check("invalid/run_spec", "", |spec| {
        text(WorkloadSpec::from_wire(spec).unwrap_err())
    });
    check("invalid/policy", "", |policy| {
        text(read_policy(policy, &Policy::default()).unwrap_err())
    });
}
