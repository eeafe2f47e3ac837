//! Importing, loading and comparing models that were saved without the SDK.

use platform_e2e::platform::finish;
use platform_e2e::{HttpClient, Platform};
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A script that pickles a trivial model without using the SDK.
const TRAIN: &str = r#"
import pickle

FACTOR = 2


class Scales:
    def predict(self, rows):
        return [FACTOR * row for row in rows]


if __name__ == "__main__":
    with open("model.pkl", "wb") as file:
        pickle.dump(Scales(), file)
"#;

const LOAD: &str = r#"
import sys
from engineersofai_platform.server.loading import load
model = load(sys.argv[1])
print(model.name, model.predict([1, 2, 3]))
"#;

fn python(arguments: &[&str], folder: &Path) -> String {
    let sdk = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../sdk/python");
    let mut python = Command::new("python3");
    python
        .args(arguments)
        .current_dir(folder)
        .env("PYTHONPATH", sdk);
    finish(&mut python).expect(0).to_owned()
}

fn save_model(platform: &Platform) -> PathBuf {
    let folder = platform.code("saved", &[("train.py", TRAIN)]);
    python(&["train.py"], &folder);
    folder
}

/// Downloads a model version's files into the folder layout that a node uses.
fn download_version(platform: &Platform, version: &Value, name: &str) -> PathBuf {
    let folder = platform.folder().join(name);
    for file in version["files"].as_array().expect("files") {
        let path = folder.join(file["path"].as_str().expect("a path"));
        let blob = format!("/v1/blobs/{}", file["sha256"].as_str().expect("a digest"));
        let reply = platform
            .http()
            .send("GET", &blob, None, b"")
            .expect("bytes");
        assert_eq!(
            reply.body.len() as u64,
            file["size_bytes"].as_u64().expect("a size")
        );
        fs::create_dir_all(path.parent().expect("a folder")).expect("a folder");
        fs::write(path, reply.body).expect("failed to write the file");
    }
    folder
}

fn versions(http: &HttpClient, name: &str) -> Vec<Value> {
    let model = http.get(&format!("/v1/models/{name}"));
    model["versions"].as_array().cloned().unwrap_or_default()
}

#[test]
fn imported_folder_is_loadable_by_model_server() {
    let platform = Platform::start();
    let folder = save_model(&platform);
    let path = folder.display().to_string();
    let import = ["models", "import", &path, "scales", "--json"];
    let dry = platform.cli(&[&import[..], &["--dry-run"]].concat()).json();
    assert_eq!(dry["framework"], "pickle", "{dry:#}");
    assert_eq!(dry["version"], Value::Null);
    let response = platform.http().send("GET", "/v1/models/scales", None, b"");
    assert_eq!(
        response.expect("a response").status,
        404,
        "a dry run registers nothing"
    );

    let imported = platform.cli(&import).json();
    assert_eq!(
        (&imported["version"], &imported["files"]),
        (&json!(1), &json!(2)),
        "{imported:#}"
    );
    let version = versions(&platform.http(), "scales").remove(0);
    assert_eq!(
        version["manifest"]["class"], "__main__.Scales",
        "{version:#}"
    );
    let again = download_version(&platform, &version, "fetched");
    let loaded = python(
        &["-c", LOAD, &again.display().to_string()],
        platform.folder(),
    );
    assert_eq!(loaded.trim(), "scales [2, 4, 6]");

    // The downloaded folder has an SDK-style manifest, which determines the framework.
    let again = again.display().to_string();
    let imported = platform
        .cli(&["models", "import", &again, "scales-again", "--json"])
        .json();
    assert!(
        imported["reason"]
            .as_str()
            .is_some_and(|reason| reason.contains("manifest")),
        "{imported:#}"
    );
    let copy = versions(&platform.http(), "scales-again").remove(0);
    assert_eq!(copy["manifest"]["name"], "scales-again");
    assert_ne!(copy["manifest"]["id"], version["manifest"]["id"]);
    let refused = platform.cli(&["models", "import", &again, "x", "--framework", "onnx"]);
    assert!(refused.stderr.contains("not onnx"), "{refused:?}");
    assert_eq!(refused.code, 2);
}

#[test]
fn diff_and_compare_show_differences_between_versions() {
    let platform = Platform::start();
    let folder = save_model(&platform);
    let path = folder.display().to_string();
    let import = ["models", "import", &path, "scales"];
    assert!(platform.cli(&import).expect(0).contains("scales version 1"));
    fs::write(folder.join("requirements.txt"), "numpy==2.0.0\n").expect("failed to write the file");
    assert!(platform.cli(&import).expect(0).contains("scales version 2"));
    let differences = platform
        .cli(&["models", "diff", "scales", "1", "2", "--json"])
        .json();
    assert_eq!(
        differences["fields"],
        json!({"requirements.numpy": [null, "2.0.0"]}),
        "{differences:#}"
    );
    assert_eq!(
        differences["files"],
        json!({"requirements.txt": [null, 13]})
    );
    let text = platform.cli(&["models", "diff", "scales", "1", "2"]);
    assert!(text.expect(0).contains("requirements.numpy"), "{text:?}");

    // Compare the logged parameters and metrics of two versions trained on the platform.
    const TRACKED: &str = "import sys\nimport engineersofai_platform as platform\n\
                           with platform.training_run(name='t') as run:\n    \
                           run.log_params({'depth': int(sys.argv[1])})\n    \
                           run.log_metrics({'accuracy': 0.5 + int(sys.argv[1]) / 10})\n    \
                           run.register_model([1], 'trained', framework='pickle')\n";
    let code = platform.code("tracked", &[("train.py", TRACKED)]);
    for depth in ["1", "2"] {
        let run = ["run", "--tag", "team=nlp", "train.py", depth];
        platform.cli_in(&code, &run).expect(0);
    }
    platform_e2e::eventually("both versions are registered", || {
        let reply = platform
            .http()
            .send("GET", "/v1/models/trained", None, b"")
            .ok()?;
        (reply.json()["versions"].as_array()?.len() == 2).then_some(())
    });
    let compared = platform.cli(&["models", "compare", "trained", "1", "2"]);
    let compared = compared.expect(0);
    for words in ["run-1", "run-2", "depth", "accuracy", "0.6", "0.7"] {
        assert!(compared.contains(words), "{words:?} not in: {compared}");
    }
    // Imported versions also have runs, but without parameters or metrics.
    let compared = platform.cli(&["models", "compare", "scales", "1", "2"]);
    assert!(compared.expect(0).contains("import scales"), "{compared:?}");
    let missing = platform
        .cli(&["models", "diff", "scales", "1", "7", "--json"])
        .error(4);
    assert_eq!(missing["allowed"], "1, 2", "{missing}");
}

#[test]
fn invalid_import_is_rejected_before_upload() {
    let platform = Platform::start();
    platform.cli(&["tenants", "create", "blue"]).expect(0);
    let token = [
        "tokens", "create", "--user", "ada", "--tenant", "blue", "--json",
    ];
    let token = platform.cli(&token).json();
    let token = token["secret"].as_str().expect("a secret");
    let folder = save_model(&platform);
    let path = folder.display().to_string();
    platform
        .cli(&["models", "import", &path, "scales"])
        .expect(0);
    let denied = platform.cli(&[
        "--token", token, "models", "import", &path, "scales", "--json",
    ]);
    let denied = denied.error(3);
    assert!(
        denied["hint"]
            .as_str()
            .is_some_and(|hint| hint.contains("scales-blue")),
        "{denied}"
    );

    std::os::unix::fs::symlink("/etc/hostname", folder.join("leaves")).expect("a link");
    let symlink_error = platform
        .cli(&["models", "import", &path, "scales", "--json"])
        .error(2);
    assert!(
        symlink_error["message"]
            .as_str()
            .is_some_and(|reason| reason.contains("outside the folder"))
    );
    let code = platform.code("no-model", &[("README.md", "nothing")]);
    let unknown = platform.cli(&["models", "import", &code.display().to_string(), "x"]);
    assert_eq!(unknown.code, 2);
    for words in [
        "README.md",
        "pytorch",
        "@platform.model",
        "contact your platform administrator",
    ] {
        assert!(
            unknown.stderr.contains(words),
            "{words:?} not in {}",
            unknown.stderr
        );
    }
    assert_eq!(versions(&platform.http(), "scales").len(), 1);
}
