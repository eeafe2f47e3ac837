//! Generates a platform manifest for an MLflow model, so that it can be served like one saved by the SDK.
//!
//! Requirements come from MLflow's metadata files. The model server loads everything else with MLflow.

use crate::error::MlflowError;
use coordinator_api::server::App;
use coordinator_services::credentials::secrets::random_hex;
use futures::TryStreamExt as _;
use platform_spec::tracking::Artifact;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The file that marks a folder as an MLflow model.
const MODEL: &str = "MLmodel";
const REQUIREMENTS: &str = "requirements.txt";
const ENVIRONMENT: &str = "python_env.yaml";
const MANIFEST: &str = "manifest.json";
/// Maximum size of an MLflow metadata file. Larger files are ignored.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// Adds a manifest to `files` if they are an MLflow model. Returns the framework name and the manifest.
pub async fn generate(
    app: &App,
    name: &str,
    run: &str,
    files: &mut Vec<Artifact>,
) -> Result<(&'static str, Value), MlflowError> {
    if !files.iter().any(|file| file.path == MODEL) {
        return Ok(("files", json!({})));
    }
    let mut texts = BTreeMap::new();
    for file in files.iter() {
        let is_metadata = [MODEL, REQUIREMENTS, ENVIRONMENT].contains(&file.path.as_str());
        if is_metadata && file.size_bytes <= MAX_FILE_BYTES {
            let bytes: Vec<_> = app.blobs.get(&file.sha256).await?.try_collect().await?;
            let text = String::from_utf8_lossy(&bytes.concat()).into_owned();
            texts.insert(file.path.clone(), text);
        }
    }
    let text = |name: &str| texts.get(name).map_or("", String::as_str);
    let mut manifest = manifest(text(MODEL), text(REQUIREMENTS), text(ENVIRONMENT));
    manifest["id"] = random_hex::<16>()?.into();
    manifest["name"] = name.into();
    manifest["run"] = run.into();
    manifest["created_us"] = coordinator_driver::now_us().into();
    let bytes = manifest.to_string().into_bytes();
    let size_bytes = bytes.len() as u64;
    let bytes = futures::stream::iter([Ok::<_, std::io::Error>(bytes.into())]);
    let (sha256, _) = app.blobs.put_unhashed(bytes, MAX_FILE_BYTES).await?;
    files.retain(|file| file.path != MANIFEST);
    files.push(Artifact {
        path: MANIFEST.to_owned(),
        sha256,
        size_bytes,
    });
    Ok(("mlflow", manifest))
}

/// Builds the manifest. Line-based parsing is enough, because MLflow generates these files in a fixed layout.
fn manifest(model: &str, requirements: &str, environment: &str) -> Value {
    let lines = requirements.lines().map(|line| {
        let line = line.split(" #").next().unwrap_or_default();
        line.trim()
    });
    let is_package = |line: &&str| !line.is_empty() && !line.starts_with(['#', '-']);
    let requirements: Vec<&str> = lines.filter(is_package).collect();
    let python = environment
        .lines()
        .find_map(|line| line.strip_prefix("python:"));
    let python = python.map(|version| version.trim().trim_matches(['\'', '"']));
    let value_of = |name: &str| {
        let line = model.lines().find_map(|line| line.strip_prefix(name));
        line.map(|value| value.trim().trim_matches(['\'', '"']))
    };
    // The model's flavors are the keys indented by two spaces below `flavors:`.
    let flavors = model.lines().skip_while(|line| *line != "flavors:").skip(1);
    let flavors = flavors.take_while(|line| line.starts_with(' '));
    let mut flavors = flavors.filter_map(|line| {
        let name = line.strip_prefix("  ")?.strip_suffix(':')?;
        (!name.starts_with(' ') && name != "python_function").then_some(name)
    });
    json!({
        "manifest_version": 1,
        "framework": "mlflow",
        "class": flavors.next().unwrap_or("python_function"),
        "format": "mlflow",
        "python": python,
        "versions": { "mlflow": value_of("mlflow_version:") },
        "requirements": requirements,
        "signature": null,
        "example": null,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn builds_manifest_from_mlflow_metadata() {
        let model = "artifact_path: model\nflavors:\n  python_function:\n    env:\n      virtualenv: python_env.yaml\n  \
                     sklearn:\n    pickled_model: model.pkl\nmlflow_version: 3.18.2\n";
        let requirements =
            "mlflow==3.18.2\n# a comment\n-r other.txt\nscikit-learn==1.6.0 # pinned\n\n";
        let found = manifest(
            model,
            requirements,
            "python: 3.11.7\nbuild_dependencies:\n- pip\n",
        );
        assert_eq!(found["class"], "sklearn");
        assert_eq!(found["python"], "3.11.7");
        assert_eq!(found["versions"]["mlflow"], "3.18.2");
        assert_eq!(
            found["requirements"],
            json!(["mlflow==3.18.2", "scikit-learn==1.6.0"])
        );
    }
}
