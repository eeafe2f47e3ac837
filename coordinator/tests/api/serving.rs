//! Requests that the coordinator forwards to a gateway, and actions on deployments.

use crate::harness::Platform;
use axum::Router;
use axum::body::Body;
use axum::http::{HeaderMap, Request, Response, StatusCode, Uri, header};
use axum::response::Html;
use axum::routing::post;
use futures::StreamExt as _;
use http_body_util::{BodyExt as _, Full};
use platform_proto::http::{CONSOLE_HEADER, SESSION_COOKIE};
use platform_spec::Role;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::mpsc;

const INVOKE: &str = "/v1/deployments/churn/invoke?version=1";

/// Starts a platform that has `gateway` as its gateway. Returns the token of the user who deployed `churn`.
async fn start(gateway: Router) -> (Platform, String) {
    let platform = Platform::start().await;
    let owner = platform.owner_in_nlp().await;
    platform.create_resources(&owner).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move { axum::serve(listener, gateway).await });
    let reporter = platform
        .caller("", "gateway", "default", Role::Gateway)
        .await;
    let report = json!({"gateway": "g", "url": url, "routes": 0, "versions": []});
    platform
        .json("POST", "/v1/traffic", &reporter.secret, &report)
        .await;
    (platform, owner.secret)
}

async fn invoke_from_console(platform: &Platform, secret: &str) -> Response<Body> {
    let request = Request::post(format!("http://{}{INVOKE}", platform.coordinator.address))
        .header(header::COOKIE, format!("{SESSION_COOKIE}={secret}"))
        .header(CONSOLE_HEADER, "1");
    let response = platform
        .client
        .request(request.body(Full::from("[1]")).unwrap());
    response.await.unwrap().map(Body::new)
}

#[tokio::test]
async fn forwards_as_the_caller_and_returns_only_the_body() {
    let echo = |uri: Uri, headers: HeaderMap, body: String| async move {
        assert!(!headers.contains_key(header::COOKIE));
        let token = headers[header::AUTHORIZATION].to_str().unwrap();
        (
            [(header::SET_COOKIE, "a=b")],
            Html(format!("{uri} {token} {body}")),
        )
    };
    let (platform, secret) = start(Router::new().fallback(echo)).await;
    let (parts, body) = invoke_from_console(&platform, &secret).await.into_parts();
    assert_eq!(
        parts.headers[header::CONTENT_TYPE],
        "application/octet-stream"
    );
    assert!(!parts.headers.contains_key(header::SET_COOKIE));
    assert_eq!(
        body.collect().await.unwrap().to_bytes(),
        format!("/churn@1/predict Bearer {secret} [1]")
    );

    for path in ["/labels", "/predict/../../fraud", "predict"] {
        let (status, text) = platform
            .send(
                "POST",
                &format!("{INVOKE}&path={path}"),
                &secret,
                Vec::new(),
            )
            .await;
        assert!(
            status == 400 && text.contains("not an inference path"),
            "{text}"
        );
    }
    let (status, text) = platform
        .send("POST", INVOKE, &secret, vec![b' '; (4 << 20) + 1])
        .await;
    assert!(status == 400 && text.contains("4 MiB"), "{text}");
}

#[tokio::test]
async fn reports_a_model_error_and_aborts_an_oversized_response() {
    let gateway = Router::new()
        .route(
            "/churn@1/example",
            post(|| async {
                (
                    StatusCode::UNAUTHORIZED,
                    r#"{"error": {"message": "no key"}}"#,
                )
            }),
        )
        .fallback(|| async { vec![0_u8; 17 << 20] });
    let (platform, secret) = start(gateway).await;
    let (status, text) = platform
        .send(
            "POST",
            &format!("{INVOKE}&path=/example"),
            &secret,
            Vec::new(),
        )
        .await;
    assert!(
        status == 424 && text.contains("401 Unauthorized: no key"),
        "{text}"
    );
    let response = invoke_from_console(&platform, &secret).await;
    assert!(response.into_body().collect().await.is_err());
}

#[tokio::test]
async fn streams_until_the_caller_disconnects() {
    let (streams, mut opened) = mpsc::channel(1);
    let endless = move || async move {
        let (sender, mut chunks) = mpsc::channel::<&'static str>(1);
        sender.send("first").await.unwrap();
        streams.send(sender).await.unwrap();
        let chunks = futures::stream::poll_fn(move |context| chunks.poll_recv(context));
        Body::from_stream(chunks.map(Ok::<_, std::io::Error>))
    };
    let (platform, secret) = start(Router::new().fallback(endless)).await;
    let mut body = invoke_from_console(&platform, &secret)
        .await
        .into_body()
        .into_data_stream();
    assert_eq!(body.next().await.unwrap().unwrap(), "first");
    drop(body);
    opened.recv().await.unwrap().closed().await;
}

#[tokio::test]
async fn rollback_aborts_a_rollout_that_is_still_being_validated() {
    let (platform, secret) = start(Router::new()).await;
    let request = json!({
        "model": "fraud", "production": true, "tags": {"team": "a"},
        "overrides": {"metric": "loss<=1"}, "reason": "this model is judged by its loss",
    });
    let deployed = platform
        .json("POST", "/v1/deployments", &secret, &request)
        .await;
    assert_eq!(deployed["releases"][0]["state"], "validating");
    assert_eq!(deployed["rollback"], json!({"from": 1}));

    let path = "/v1/deployments/fraud/rollback";
    let (status, text) = platform
        .send("POST", path, &secret, r#"{"version": 7}"#.into())
        .await;
    assert!(status == 400 && text.contains("v7"), "{text}");
    let aborted = platform.json("POST", path, &secret, &json!({})).await;
    assert_ne!(aborted["releases"][0]["state"], "validating");
    assert_eq!(aborted["rollback"], Value::Null);
}

#[tokio::test]
async fn access_decides_which_tenants_see_the_model() {
    let (platform, secret) = start(Router::new()).await;
    let other = platform.caller("", "bo", "vision", Role::Member).await;
    let path = "/v1/deployments/churn/access";
    for (access, is_listed) in [("vision", true), ("all", true), ("tenant", false)] {
        platform
            .json("POST", path, &secret, &json!({"access": access}))
            .await;
        let (_, models) = platform
            .send("GET", "/v1/models", &other.secret, Vec::new())
            .await;
        assert_eq!(models.contains("churn"), is_listed, "{access}: {models}");
    }

    let (status, text) = platform
        .send("POST", path, &other.secret, r#"{"access": "all"}"#.into())
        .await;
    assert_eq!(status, 404, "{text}");
}

#[tokio::test]
async fn service_can_be_restarted_and_is_named_when_its_secret_is_removed() {
    let (platform, secret) = start(Router::new()).await;
    let key = "/v1/tenants/nlp/secrets/KEY";
    platform
        .json("PUT", key, &secret, &json!({"value": "a long value"}))
        .await;
    let run = json!({
        "name": "app", "command": ["true"], "secrets": ["KEY"], "tags": {"team": "a"}, "launch": {"http": {}},
    });
    let request = json!({"model": "app", "tags": {"team": "a"}, "service": {"run": run}});
    platform
        .json("POST", "/v1/deployments", &secret, &request)
        .await;

    let path = "/v1/deployments/app/restart";
    let restarted = platform
        .json("POST", path, &secret, &json!({"version": 1}))
        .await;
    assert_eq!(restarted["health"], Value::Null, "nothing is in production");

    let removed = platform.json("DELETE", key, &secret, &Value::Null).await;
    assert_eq!(removed["needed_by"], json!(["app"]));
}
