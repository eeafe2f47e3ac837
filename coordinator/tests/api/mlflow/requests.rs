//! Tests the MLflow API with raw HTTP requests. The real MLflow clients are tested separately.

use crate::harness::{Caller, Platform};
use platform_spec::Role::{Member, Viewer};
use serde_json::{Value, json};

const API: &str = "/api/2.0/mlflow";

async fn call(
    platform: &Platform,
    caller: &Caller,
    method: &str,
    path: &str,
    body: Value,
) -> Value {
    let path = format!("{API}/{path}");
    platform.json(method, &path, &caller.secret, &body).await
}

async fn call_expecting_error(
    platform: &Platform,
    caller: &Caller,
    method: &str,
    path: &str,
    body: Value,
) -> (u16, String) {
    let path = format!("{API}/{path}");
    let body = serde_json::to_vec(&body).unwrap();
    let (status, text) = platform.send(method, &path, &caller.secret, body).await;
    let error: Value = serde_json::from_str(&text).unwrap();
    assert!(
        error["message"]
            .as_str()
            .is_some_and(|text| !text.is_empty()),
        "{text}"
    );
    (status, error["error_code"].as_str().unwrap().to_owned())
}

/// Creates two members of one tenant and one member of another.
async fn create_users(platform: &Platform) -> (Caller, Caller, Caller) {
    let owner = platform.owner_in_nlp().await;
    let colleague = platform.caller("colleague", "bob", "nlp", Member).await;
    let outsider = platform.caller("stranger", "eve", "vision", Member).await;
    (owner, colleague, outsider)
}

#[tokio::test]
async fn runs_are_readable_by_tenant_and_writable_by_creator() {
    let platform = Platform::start().await;
    let (owner, colleague, outsider) = create_users(&platform).await;
    let new = json!({"name": "churn", "new_field_of_2030": 1});
    let experiment = call(&platform, &owner, "POST", "experiments/create", new).await;
    let id = &experiment["experiment_id"];
    let new = json!({"experiment_id": id, "run_name": "first", "start_time": "1700000000123"});
    let run = call(&platform, &owner, "POST", "runs/create", new).await;
    let info = &run["run"]["info"];
    assert_eq!(
        (&info["start_time"], &info["status"]),
        (&json!(1_700_000_000_123_u64), &json!("RUNNING"))
    );
    let run = &info["run_id"];
    let batch = json!({
        "run_id": run,
        "metrics": [{"key": "loss", "value": "NaN", "timestamp": 5, "step": 1}],
        "params": [{"key": "lr", "value": "0.1"}],
        "tags": [{"key": "mlflow.user", "value": "ada"}],
    });
    call(&platform, &owner, "POST", "runs/log-batch", batch.clone()).await;

    let search = json!({"experiment_ids": [id], "filter": "params.lr = '0.1'"});
    let found = call(&platform, &colleague, "POST", "runs/search", search.clone()).await;
    let data = &found["runs"][0]["data"];
    assert_eq!(data["metrics"][0]["value"], "NaN");
    assert_eq!(data["params"], json!([{"key": "lr", "value": "0.1"}]));
    let denied = call_expecting_error(
        &platform,
        &colleague,
        "POST",
        "runs/log-batch",
        batch.clone(),
    )
    .await;
    assert_eq!(denied, (403, "PERMISSION_DENIED".to_owned()));
    assert_eq!(
        call(&platform, &outsider, "POST", "runs/search", search).await,
        json!({})
    );
    let denied = call_expecting_error(&platform, &outsider, "POST", "runs/log-batch", batch).await;
    assert_eq!(denied, (404, "RESOURCE_DOES_NOT_EXIST".to_owned()));
    // Another tenant can create an experiment with the same name.
    call(
        &platform,
        &outsider,
        "POST",
        "experiments/create",
        json!({"name": "churn"}),
    )
    .await;

    // The run is also visible through the native API.
    let path = "/v1/tracking?where=name%20=%20%27first%27&details=true&sort=params.lr";
    let listed = platform
        .json("GET", path, &owner.secret, &Value::Null)
        .await;
    assert_eq!(&listed["runs"][0]["run"], run);
    assert_eq!(listed["runs"][0]["params"]["lr"], "0.1");
}

#[tokio::test]
async fn run_token_logs_to_its_own_run() {
    let platform = Platform::start().await;
    let owner = platform.owner_in_nlp().await;
    let (run, epoch) = platform.place(&owner).await;
    let secret = platform.run_token(run, epoch);
    let script = Caller { secret, ..owner };
    let begin = async || {
        let created = call(
            &platform,
            &script,
            "POST",
            "runs/create",
            json!({"run_name": "x"}),
        );
        created.await["run"].clone()
    };
    let first = begin().await;
    assert_eq!(first["info"]["run_id"], run.to_string());
    let second = begin().await;
    let id = second["info"]["run_id"].as_str().unwrap();
    assert!(id.starts_with(&format!("{run}.")), "{id}");
    let tags = second["data"]["tags"].as_array().unwrap();
    assert!(tags.contains(&json!({"key": "mlflow.parentRunId", "value": run.to_string()})));
}

#[tokio::test]
async fn uploaded_artifacts_can_be_registered_as_model() {
    let platform = Platform::start().await;
    let (owner, _, outsider) = create_users(&platform).await;
    let run = call(&platform, &owner, "POST", "runs/create", json!({})).await;
    let info = &run["run"]["info"];
    let folder = info["artifact_uri"]
        .as_str()
        .unwrap()
        .replace("mlflow-artifacts:/", "");
    let artifacts = "/api/2.0/mlflow-artifacts/artifacts";
    let model = "flavors:\n  sklearn:\n    x: 1\n";
    for (name, text) in [
        ("MLmodel", model),
        ("requirements.txt", "scikit-learn==1.6.0\n"),
    ] {
        let path = format!("{artifacts}/{folder}/model/{name}");
        let put = platform.send("PUT", &path, &owner.secret, text.into());
        assert_eq!(put.await, (200, String::new()));
    }
    let path = format!("{artifacts}/{folder}/model/MLmodel");
    let read = async |caller: &Caller| {
        platform
            .send("GET", &path, &caller.secret, Vec::new())
            .await
    };
    assert_eq!(read(&owner).await, (200, model.to_owned()));
    assert_eq!(read(&outsider).await.0, 404);

    call(
        &platform,
        &owner,
        "POST",
        "registered-models/create",
        json!({"name": "churn"}),
    )
    .await;
    let source = format!("{}/model", info["artifact_uri"].as_str().unwrap());
    let new = json!({"name": "churn", "source": source, "run_id": info["run_id"]});
    let version = call(&platform, &owner, "POST", "model-versions/create", new).await;
    assert_eq!(version["model_version"]["version"], "1");
    let registered = platform
        .json("GET", "/v1/models/churn", &owner.secret, &Value::Null)
        .await;
    let registered = &registered["versions"][0];
    assert_eq!(
        (&registered["framework"], &registered["run"]),
        (&json!("mlflow"), &info["run_id"])
    );
    assert_eq!(
        registered["manifest"]["requirements"],
        json!(["scikit-learn==1.6.0"])
    );
    let files = registered["files"]
        .as_array()
        .unwrap()
        .iter()
        .map(|file| file["path"].as_str().unwrap());
    assert_eq!(
        files.collect::<Vec<_>>(),
        ["MLmodel", "requirements.txt", "manifest.json"]
    );
    let taken = json!({"name": "churn"});
    let taken = call_expecting_error(
        &platform,
        &outsider,
        "POST",
        "registered-models/create",
        taken,
    )
    .await;
    assert_eq!(taken, (400, "RESOURCE_ALREADY_EXISTS".to_owned()));
}

#[tokio::test]
async fn viewer_cannot_write() {
    let platform = Platform::start().await;
    let owner = platform.owner_in_nlp().await;
    let viewer = platform.caller("viewer", "vic", "nlp", Viewer).await;
    let trace = json!({"trace": {"trace_info": {"trace_id": "tr-7"}}});
    call(&platform, &owner, "POST", "traces", trace).await;
    let spans = "/api/2.0/mlflow-artifacts/artifacts/0/traces/tr-7/artifacts/traces.json";
    for (caller, expected) in [(&viewer, 403), (&owner, 200)] {
        let put = platform.send("PUT", spans, &caller.secret, "{}".into());
        assert_eq!(put.await.0, expected, "{}", caller.name);
    }
    for (path, body) in [
        ("experiments/create", json!({"name": "x"})),
        ("runs/create", json!({})),
        ("registered-models/create", json!({"name": "x"})),
        ("logged-models", json!({"experiment_id": "0"})),
        (
            "traces",
            json!({"trace": {"trace_info": {"trace_id": "tr-1"}}}),
        ),
    ] {
        let denied = call_expecting_error(&platform, &viewer, "POST", path, body).await;
        assert_eq!(denied, (403, "PERMISSION_DENIED".to_owned()), "{path}");
    }
    let unknown =
        call_expecting_error(&platform, &viewer, "GET", "no/such/endpoint", json!({})).await;
    assert_eq!(unknown, (404, "ENDPOINT_NOT_FOUND".to_owned()));
}

#[tokio::test]
async fn copies_a_version_of_a_model_whose_name_looks_like_a_logged_model_id() {
    let platform = Platform::start().await;
    let owner = platform.owner_in_nlp().await;
    for (name, source) in [("m-bert", "elsewhere"), ("copy", "models:/m-bert/1")] {
        let new = json!({"name": name, "source": source});
        call(
            &platform,
            &owner,
            "POST",
            "registered-models/create",
            new.clone(),
        )
        .await;
        let created = call(&platform, &owner, "POST", "model-versions/create", new).await;
        assert_eq!(created["model_version"]["source"], source);
    }
}

#[tokio::test]
async fn multipart_upload_gets_the_status_on_which_clients_fall_back() {
    let platform = Platform::start().await;
    let owner = platform.owner_in_nlp().await;
    let path = "/api/2.0/mlflow-artifacts/mpu/create/0/run/artifacts";
    let (status, text) = platform
        .send("POST", path, &owner.secret, b"{}".to_vec())
        .await;
    assert_eq!(status, 501, "{text}");
}
