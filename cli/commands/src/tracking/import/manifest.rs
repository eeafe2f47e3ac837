//! Builds the manifest of an imported model, with the same fields that the SDK writes.

use cli_project::detect::{Candidate, LoadPlan};
use serde_json::{Map, Value, json};

pub const FILE: &str = "manifest.json";

/// Manifest fields that identify one registration of a model version, rather than describe its files.
#[derive(Debug, Clone)]
pub struct Registration {
    pub name: String,
    pub run: String,
    /// Unique ID, which differs even between registrations of identical files.
    pub id: String,
    pub created_us: u64,
}

pub fn generate(
    chosen: &Candidate,
    plan: &LoadPlan,
    requirements: Vec<String>,
) -> Map<String, Value> {
    let mut manifest = fields(json!({
        "manifest_version": 1,
        "framework": chosen.framework.name(),
        "class": plan.class,
        "format": plan.format,
        "path": plan.path,
        "loads_code": plan.loads_code,
        "python": null,
        "versions": plan.versions,
        "requirements": requirements,
        "signature": null,
        "example": null,
        "sdk": env!("CARGO_PKG_VERSION"),
    }));
    if let Some(module) = &plan.module {
        manifest.insert("module".to_owned(), json!(module));
    }
    if let Some(pipeline) = plan.pipeline {
        manifest.insert("pipeline".to_owned(), json!(pipeline));
    }
    if !plan.sources.is_empty() {
        let source = |(module, path): &(String, String)| json!({"module": module, "path": path});
        let sources: Vec<Value> = plan.sources.iter().map(source).collect();
        manifest.insert("sources".to_owned(), json!(sources));
    }
    manifest
}

/// Parses a manifest written by the SDK. Returns `None` for any other content.
pub fn parse_sdk_manifest(text: &[u8]) -> Option<Map<String, Value>> {
    let Ok(Value::Object(manifest)) = serde_json::from_slice(text) else {
        return None;
    };
    let is_string = |key: &str| manifest.get(key).is_some_and(Value::is_string);
    let has_version = manifest.get("manifest_version").is_some_and(Value::is_u64);
    (has_version && is_string("framework") && is_string("format")).then_some(manifest)
}

pub fn with_registration(
    mut manifest: Map<String, Value>,
    registration: &Registration,
) -> Map<String, Value> {
    manifest.extend(fields(json!({
        "name": registration.name,
        "run": registration.run,
        "id": registration.id,
        "created_us": registration.created_us,
    })));
    manifest
}

/// Lists the Python packages that the model needs. Only scikit-learn is pinned: its pickles are version-specific.
pub fn requirements(plan: &LoadPlan) -> Vec<String> {
    let line = |package: &&'static str| match plan.versions.get(package) {
        Some(version) if *package == "scikit-learn" => format!("{package}=={version}"),
        _ => (*package).to_owned(),
    };
    plan.packages.iter().map(line).collect()
}

fn fields(value: Value) -> Map<String, Value> {
    match value {
        Value::Object(fields) => fields,
        _ => Map::new(),
    }
}
