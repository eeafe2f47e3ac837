//! Pins the stored and wire encodings of the shared types.
//!
//! Each file in `golden/` has `input:` lines, each followed by what the code makes of it. `UPDATE_GOLDEN=1` rewrites the
//! files. A changed `json:` or `msgpack:` line breaks released data or clients.

use coordinator_admission::DeviceWiring;
use coordinator_admission::policy::{Justification, Policy};
use coordinator_admission::releases::Override;
use coordinator_admission::workload::WorkloadSpec;
use coordinator_core::people::NoteKind;
use coordinator_core::runs::MemberPhase;
use coordinator_core::sso::SignOnSettings;
use coordinator_core::support::Buddy;
use schemars::transform::{RecursiveTransform, Transform};
use schemars::{JsonSchema, Schema};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt::Debug;

#[allow(unused)]
#[path = "../../proto/src/http/mod.rs"]
mod http;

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
    // docs/reference/http.md pins the descriptions.
    let mut schema = schemars::schema_for!(T);
    RecursiveTransform(|part: &mut Schema| drop(part.remove("description"))).transform(&mut schema);
    let header = format!("schema: {}\n\n", json(&schema));
    check(&format!("wire/{name}"), &header, |value: T| {
        format!("json: {}", json(&value))
    });
}

/// The log, snapshots and state hashes use MessagePack. Audit entries use JSON.
fn stored<T: Serialize + DeserializeOwned + PartialEq + Debug>(name: &str) {
    check(&format!("stored/{name}"), "", |value: T| {
        let bytes = rmp_serde::to_vec_named(&value).unwrap();
        assert_eq!(rmp_serde::from_slice::<T>(&bytes).unwrap(), value);
        format!("json: {}\nmsgpack: {}", json(&value), bytes.escape_ascii())
    });
}

#[test]
fn wire_encodings_are_unchanged() {
    wire::<http::RunSpec>("run_spec");
    wire::<http::PolicyView>("policy");
    wire::<http::SignOnPolicy>("sso");
    wire::<http::JustificationView>("justification");
    wire::<http::OverrideView>("override");
    wire::<http::BuddyView>("buddy");
    wire::<Vec<http::NoteSubject>>("note_kind");
    wire::<http::ModelVersionView>("model_version");
    wire::<http::MetricPoint>("point");
    wire::<http::Progress>("progress");
    wire::<http::OffPlatformTotal>("off_platform");
    wire::<http::HistorySpell>("history_attempt");
    wire::<http::OutlookView>("start_estimate");
}

#[test]
fn stored_encodings_are_unchanged() {
    stored::<WorkloadSpec>("run_spec");
    stored::<Policy>("policy");
    stored::<SignOnSettings>("sso");
    stored::<Justification>("justification");
    stored::<Override>("override");
    stored::<Buddy>("buddy");
    stored::<Vec<NoteKind>>("note_kind");
    stored::<DeviceWiring>("topology");
    stored::<Vec<MemberPhase>>("member_phase");
}

/// Audit entries of earlier releases hash this text, so the names of these types and fields are stored data.
#[test]
fn debug_text_of_the_policy_is_unchanged() {
    check("stored/policy_debug", "", |policy: Policy| {
        format!("debug: {policy:?}")
    });
}
