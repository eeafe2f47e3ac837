//! OpenAI's API through the gateway, with scripted engines that answer as vLLM does.

use crate::support::{ANA, MockCoordinator, MockReplica, TestGateway, config, post_to};
use axum::body::Body;
use axum::http::{Request, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use futures::{StreamExt, stream};
use http_body_util::BodyExt;
use platform_proto::http::{ModelRoute, ReplicaRoute, TrafficReport, VersionRoute};
use platform_spec::services::{Engine, LlmRouting, ServiceRouting};
use serde_json::{Value, json};
use std::convert::Infallible;

const CHAT: &str = "/v1/chat/completions";
const HELLO: &str = r#"{"model":"churn"}"#;

/// Succeeds on every path, so a 404 is always the gateway's.
async fn engine(name: &str, uri: Uri, text: String) -> Response {
    match uri.path() {
        "/metrics" => {
            return "vllm:num_requests_waiting 0\nvllm:num_requests_running 7\n".into_response();
        }
        "/v1/models" => return Json(json!({"data": [{"tasks": ["embed"]}]})).into_response(),
        _ => {}
    }
    let request: Value = serde_json::from_str(&text).unwrap_or_default();
    if request["hang"] == true {
        return std::future::pending().await;
    }
    let usage = |tokens: u64| json!({"prompt_tokens": 100, "completion_tokens": tokens});
    if request["stream_options"]["include_usage"] != true {
        return Json(
            json!({"replica": name, "given": text, "path": uri.path(), "usage": usage(20)}),
        )
        .into_response();
    }
    let first = format!(
        "data: {}\n\n",
        json!({"choices": [{"index": 0}], "usage": usage(1)})
    );
    let rest = format!(
        "data: {}\n\ndata: [DONE]\n\n",
        json!({"choices": [], "usage": usage(2)})
    );
    let body = match request["stall"] == true {
        true => {
            Body::from_stream(stream::iter([Ok::<_, Infallible>(first)]).chain(stream::pending()))
        }
        false => Body::from(first + &rest),
    };
    ([(header::CONTENT_TYPE, "text/event-stream")], body).into_response()
}

struct Cluster {
    coordinator: MockCoordinator,
    gateway: TestGateway,
    folder: tempfile::TempDir,
}

impl Cluster {
    /// Serves `churn`, with the alias `org/model`, on two engines.
    async fn start() -> Self {
        let (coordinator, folder) = (MockCoordinator::start().await, tempfile::tempdir().unwrap());
        let replicas = ["a", "b"].map(|name| {
            let socket = folder.path().join(name);
            let listener = tokio::net::UnixListener::bind(&socket).unwrap();
            let routes =
                Router::new().fallback(move |uri: Uri, text: String| engine(name, uri, text));
            tokio::spawn(async move { axum::serve(listener, routes).await.unwrap() });
            ReplicaRoute {
                id: name.to_owned(),
                endpoint: format!("unix:{}", socket.display()),
            }
        });
        let llm = LlmRouting {
            engine: Engine::Vllm,
            alias: Some("org/model".to_owned()),
        };
        let index = coordinator.serve_routes(vec![VersionRoute {
            version: 1,
            weight_percent: 100,
            service: Some(ServiceRouting { llm: Some(llm) }),
            replicas: replicas.into(),
            ..VersionRoute::default()
        }]);
        let gateway = TestGateway::start(config(&coordinator)).await;
        coordinator.wait_until_applied(index).await;
        Self {
            coordinator,
            gateway,
            folder,
        }
    }

    async fn change(&self, change: impl FnOnce(&mut Vec<ModelRoute>)) {
        let mut index = 0;
        self.coordinator.state.table.send_modify(|table| {
            change(&mut table.models);
            table.index += 1;
            index = table.index;
        });
        self.coordinator.wait_until_applied(index).await;
    }

    /// Waits until both engines' load is reported, and checks that scraping it was not traffic.
    async fn wait_for_load(&self) {
        let has_load = |reports: &[TrafficReport]| {
            ["a", "b"].iter().all(|id| {
                let mut loads = reports
                    .iter()
                    .filter_map(|report| report.usage.as_ref()?.engines.get(*id));
                loads.any(|load| load.running == 7)
            })
        };
        assert!(
            self.coordinator
                .wait_for_reports("the load", has_load)
                .await
                .is_empty()
        );
    }
}

#[tokio::test]
async fn routes_by_model_field_and_prefix() {
    let cluster = Cluster::start().await;
    let caller = &cluster.gateway.caller;
    cluster.wait_for_load().await;
    let mut replicas = Vec::new();
    for (path, model) in [
        (CHAT, "churn"),
        (CHAT, "org/model"),
        (CHAT, "churn@1"),
        ("/churn/v1/responses", "org/model"),
    ] {
        let body = |model| {
            format!(
                r#"{{"messages":[{{"z": "{}", "a": "{path}"}}],"model":"{model}"}}"#,
                "x".repeat(100_000)
            )
        };
        let response = caller.post(path, body(model)).await;
        replicas.push(response.replica());
        assert!(response.json()["given"] == body("churn"));
    }
    assert!(replicas.iter().all(|replica| *replica == replicas[0]));
    let error = &caller.post(CHAT, r#"{"model":"gpt"}"#).await.json()["error"];
    assert_eq!(error["code"], "model_not_found");
    assert!(
        error["message"]
            .as_str()
            .unwrap()
            .contains("allowed: churn")
    );
    for body in ["{}", "{", r#"{"model":"churn","input":[[1,2]]}"#] {
        assert_eq!(caller.post("/v1/embeddings", body).await.status, 400);
    }
}

#[tokio::test]
async fn lists_and_serves_text_models_of_the_own_server_with_their_own_origins() {
    let cluster = Cluster::start().await;
    let (caller, classifier) = (
        &cluster.gateway.caller,
        MockReplica::start(cluster.folder.path(), "c"),
    );
    cluster
        .change(|models| {
            for (name, replica) in [
                ("embedder", models[0].versions[0].replicas[0].clone()),
                ("tabular", classifier.route()),
            ] {
                let mut model = models[0].clone();
                model.model = name.to_owned();
                model.versions[0].service = None;
                model.versions[0].replicas = vec![replica];
                model.versions[0].cors_origins = vec!["https://app.test".to_owned()];
                models.push(model);
            }
        })
        .await;
    let list = caller.get("/v1/models").await.json();
    let ids = list["data"]
        .as_array()
        .unwrap()
        .iter()
        .map(|model| model["id"].as_str().unwrap());
    assert_eq!(Vec::from_iter(ids), ["churn", "embedder"]);
    assert_eq!(
        caller.get("/v1/models/org%2Fmodel").await.json()["id"],
        "churn"
    );
    for (body, status) in [(r#"{"model":"embedder"}"#, 200), (HELLO, 403)] {
        let mut request = post_to("/v1/embeddings", body);
        request
            .headers_mut()
            .insert(header::ORIGIN, "https://app.test".parse().unwrap());
        assert_eq!(caller.fetch(request).await.unwrap().status, status);
    }
    // Triton's request for the server's metadata.
    assert_eq!(caller.get("/tabular/v2").await.status, 200);
    assert_eq!(
        classifier.state.requests.lock().unwrap().last().unwrap().0,
        "/v2"
    );
}

#[tokio::test]
async fn only_listed_routes_reach_an_engine() {
    let cluster = Cluster::start().await;
    let caller = &cluster.gateway.caller;
    for base in ["", "/churn", "/churn/v1", "/churn@1"] {
        for (method, path) in [
            ("POST", "/"),
            ("GET", "/metrics"),
            ("GET", CHAT),
            ("POST", "/tokenize/../pause"),
            ("POST", "/v1/messages/render"),
            ("POST", "/v1/load_lora_adapter"),
            ("POST", "/v1/completions/../../pause"),
            ("POST", "/v1/%63ompletions"),
            ("POST", "//v1/completions"),
            ("GET", "/v1/models/..%2f..%2fmetrics"),
            ("DELETE", "/v1/models/churn"),
        ] {
            let request = Request::builder()
                .method(method)
                .uri(format!("{base}{path}"))
                .header(header::AUTHORIZATION, ANA);
            let response = caller
                .fetch(request.body(HELLO.into()).unwrap())
                .await
                .unwrap();
            assert_eq!(response.status, 404, "{method} {base}{path}");
        }
    }
    // The engine is the canary of a version that takes every path.
    cluster
        .change(|models| {
            let previous = VersionRoute {
                version: 2,
                weight_percent: 90,
                ..VersionRoute::default()
            };
            models[0].versions[0].weight_percent = 10;
            models[0].versions.push(previous);
        })
        .await;
    assert_eq!(caller.post("/churn/pause", "").await.status, 404);
}

#[tokio::test]
async fn counts_complete_and_aborted_responses_against_the_limit() {
    let cluster = Cluster::start().await;
    let caller = &cluster.gateway.caller;
    cluster.wait_for_load().await;
    let streamed = caller
        .post(CHAT, r#"{"model":"churn","stream":true}"#)
        .await;
    assert_eq!(
        streamed.body,
        "data: {\"choices\":[{\"index\":0}]}\n\ndata: [DONE]\n\n"
    );
    let stalled = post_to("/churn/v1/completions", r#"{"stream":true,"stall":true}"#);
    let mut aborted = caller.send(stalled).await.unwrap().into_body();
    aborted.frame().await.unwrap().unwrap();
    cluster
        .change(|models| models[0].token_limits.each_caller = Some(1))
        .await;
    assert_eq!(caller.post(CHAT, HELLO).await.status, 200);
    drop(aborted);
    let limited = caller.post("/churn@1/v1/completions", HELLO).await;
    assert_eq!(limited.status, 429);
    assert_eq!(limited.json()["error"]["code"], "rate_limit_exceeded");
    assert!(limited.headers.contains_key(header::RETRY_AFTER));
    let is_counted = |reports: &[TrafficReport]| {
        let spent = reports
            .iter()
            .flat_map(|report| &report.usage)
            .flat_map(|usage| &usage.spent);
        spent
            .filter(|spent| spent.caller.user == "ana")
            .map(|spent| spent.counts.total())
            .sum::<u64>()
            == 102 + 101 + 120
    };
    cluster
        .coordinator
        .wait_for_reports("the tokens", is_counted)
        .await;
}

#[tokio::test]
async fn forwards_other_inference_routes_unless_a_deployment_has_their_name() {
    let cluster = Cluster::start().await;
    let caller = &cluster.gateway.caller;
    for base in ["", "/churn", "/churn@1"] {
        for (path, forwarded) in [
            ("/v1/rerank", "/v1/rerank"),
            ("/v2/rerank", "/v2/rerank"),
            ("/score", "/score"),
            ("/v1/tokenize", "/tokenize"),
            ("/v1/messages", "/v1/messages"),
        ] {
            let response = caller.post(&format!("{base}{path}"), HELLO).await;
            assert_eq!(response.json()["path"], forwarded, "{base}{path}");
        }
    }

    cluster
        .change(|models| {
            models[0].model = "score".to_owned();
            models[0].versions[0].service = None;
        })
        .await;
    assert_eq!(
        caller.post("/score", HELLO).await.json()["path"],
        "/predict"
    );
}

#[tokio::test]
async fn accepts_anthropic_keys_and_audio_forms() {
    let cluster = Cluster::start().await;
    let send = async |path: &str, key: &str, body: &'static str| {
        let request = Request::post(path)
            .header("x-api-key", key)
            .header(header::CONTENT_TYPE, "multipart/form-data; boundary=b");
        cluster
            .gateway
            .caller
            .fetch(request.body(body.into()).unwrap())
            .await
            .unwrap()
            .json()
    };
    assert_eq!(send("/v1/messages", "ana", HELLO).await["given"], HELLO);
    assert_eq!(
        send("/v1/messages", "wrong", HELLO).await["error"]["type"],
        "authentication_error"
    );

    let form =
        "--b\r\nContent-Disposition: form-data; name=\"model\"\r\n\r\norg/model\r\n--b--\r\n";
    assert_eq!(
        send("/v1/audio/transcriptions", "ana", form).await["given"],
        form.replace("org/model", "churn")
    );
}

#[tokio::test]
async fn counts_an_unstreamed_answer_that_times_out() {
    let cluster = Cluster::start().await;
    cluster.wait_for_load().await;
    cluster
        .change(|models| models[0].versions[0].timeout_ms = Some(300))
        .await;
    let body = r#"{"model":"churn","prompt":"123456","max_tokens":3,"hang":true}"#;
    assert_eq!(cluster.gateway.caller.post(CHAT, body).await.status, 504);

    let is_counted = |reports: &[TrafficReport]| {
        let mut spent = reports
            .iter()
            .flat_map(|report| &report.usage)
            .flat_map(|usage| &usage.spent);
        spent.any(|spent| (spent.counts.prompt_tokens, spent.counts.completion_tokens) == (2, 3))
    };
    cluster
        .coordinator
        .wait_for_reports("the tokens", is_counted)
        .await;
}

#[tokio::test]
async fn restricted_deployment_looks_like_none_to_other_tenants() {
    let cluster = Cluster::start().await;
    let responses = async || {
        let mut responses = Vec::new();
        for path in [
            "/churn",
            "/churn/v2",
            "/churn@1/",
            "/churn/v1/completions",
            "/churn/v1/models",
            "/other",
            "/v1/models",
            "/v1/models/churn",
            CHAT,
        ] {
            for (method, body) in [
                ("GET", ""),
                ("OPTIONS", ""),
                ("POST", "{}"),
                ("POST", HELLO),
                ("POST", r#"{"model":"org/model"}"#),
            ] {
                for token in [ANA, ""] {
                    let request = Request::builder()
                        .method(method)
                        .uri(path)
                        .header(header::AUTHORIZATION, token)
                        .header(header::ACCEPT, "text/html")
                        .header(header::ORIGIN, "https://app.test")
                        .header(header::ACCESS_CONTROL_REQUEST_METHOD, "POST");
                    let response = cluster
                        .gateway
                        .caller
                        .fetch(request.body(body.into()).unwrap())
                        .await
                        .unwrap();
                    responses.push((method, path, response.status, response.body));
                }
            }
        }
        responses
    };
    for (tenant, status) in [("research", 200), ("ads", 404)] {
        cluster
            .change(|models| models[0].versions[0].allowed_tenants = Some(vec![tenant.to_owned()]))
            .await;
        assert_eq!(
            cluster.gateway.caller.post(CHAT, HELLO).await.status,
            status
        );
    }

    let mut kinds = vec![responses().await];
    for service in [Some(ServiceRouting::default()), None] {
        cluster
            .change(|models| models[0].versions[0].service = service)
            .await;
        kinds.push(responses().await);
    }
    cluster.change(Vec::clear).await;
    let unknown = responses().await;
    for restricted in kinds {
        assert_eq!(restricted, unknown);
    }
}
