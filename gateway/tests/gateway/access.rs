//! Authentication, rate limits and header forwarding.

use crate::support::{ANA, MockCoordinator, MockReplica, TestClient, TestGateway, config, post_to};
use axum::body::Body;
use axum::http::{HeaderValue, Request, StatusCode, header};
use gateway::{Certificate, GatewayError};
use std::sync::atomic::Ordering;

async fn setup(folder: &std::path::Path) -> (MockCoordinator, MockReplica) {
    let coordinator = MockCoordinator::start().await;
    let replica = MockReplica::start(folder, "a");
    coordinator.serve(&[(3, 100, &[&replica])]);
    (coordinator, replica)
}

#[tokio::test]
async fn unauthenticated_clients_can_only_reach_healthz() {
    let folder = tempfile::tempdir().unwrap();
    let (coordinator, replica) = setup(folder.path()).await;
    let running = TestGateway::start(config(&coordinator)).await;
    running.caller.post("/churn", "1").await.replica();
    for path in [
        "/churn",
        "/churn/v3",
        "/churn/v3/v2/health/ready",
        "/",
        "/nothing",
        "/healthz/",
        "/metrics",
    ] {
        for token in [
            None,
            Some("Bearer wrong"),
            Some("Basic YW5hOmFuYQ=="),
            Some("Bearer "),
        ] {
            let mut request = Request::get(path);
            if let Some(token) = token {
                request = request.header(header::AUTHORIZATION, token);
            }
            let response = running
                .caller
                .fetch(request.body(Body::empty()).unwrap())
                .await
                .unwrap();
            assert_eq!(
                response.status,
                StatusCode::UNAUTHORIZED,
                "{path} {token:?}"
            );
            assert_eq!(response.json()["code"], "unauthenticated");
            assert_eq!(response.json()["allowed"], "Authorization: Bearer TOKEN");
        }
    }
    let health = Request::get("/healthz").body(Body::empty()).unwrap();
    assert_eq!(running.caller.fetch(health).await.unwrap().body, "ok");
    assert_eq!(
        replica.state.requests.lock().unwrap().len(),
        1,
        "unauthenticated requests should not reach the model"
    );
}

#[tokio::test]
async fn cached_token_stays_valid_during_coordinator_outage() {
    let folder = tempfile::tempdir().unwrap();
    let (mut coordinator, _replica) = setup(folder.path()).await;
    let running = TestGateway::start(config(&coordinator)).await;
    for _ in 0..50 {
        running.caller.post("/churn", "1").await.replica();
    }
    assert_eq!(coordinator.state.whoami_calls.load(Ordering::Relaxed), 1);
    coordinator.stop();
    for _ in 0..50 {
        running.caller.post("/churn", "1").await.replica();
    }
    let mut uncached = post_to("/churn", "1");
    uncached.headers_mut().insert(
        header::AUTHORIZATION,
        HeaderValue::from_static("Bearer new"),
    );
    let response = running.caller.fetch(uncached).await.unwrap();
    assert_eq!(
        response.status,
        StatusCode::SERVICE_UNAVAILABLE,
        "a new token cannot be validated during the outage"
    );
    assert_eq!(response.headers["retry-after"], "1");
    // Table updates made during the outage apply once the coordinator is back.
    let new = MockReplica::start(folder.path(), "new");
    coordinator.serve(&[(4, 100, &[&new])]);
    coordinator.listen().await;
    let index = coordinator.serve(&[(4, 100, &[&new])]);
    coordinator.wait_until_drained(index).await;
    assert_eq!(running.caller.post("/churn", "1").await.replica(), "new");
}

#[tokio::test]
async fn forwards_path_and_headers_but_not_token() {
    let folder = tempfile::tempdir().unwrap();
    let (coordinator, replica) = setup(folder.path()).await;
    let running = TestGateway::start(config(&coordinator)).await;
    for (requested, expected) in [
        ("/churn", "/predict"),
        ("/churn/", "/predict"),
        ("/churn/v3", "/predict"),
        ("/churn/v3/count?a=%2F&b", "/count?a=%2F&b"),
        ("/churn/v3/v2/models/churn/infer", "/v2/models/churn/infer"),
    ] {
        let mut request = post_to(requested, "1");
        request
            .headers_mut()
            .insert("x-request-id", HeaderValue::from_static("mine-7"));
        let response = running.caller.fetch(request).await.unwrap();
        assert_eq!(response.headers["x-request-id"], "mine-7");
        let (path, headers) = replica.state.requests.lock().unwrap().pop().unwrap();
        assert_eq!(path, expected, "{requested}");
        assert!(!headers.contains_key(header::AUTHORIZATION));
        assert_eq!(headers["x-request-id"], "mine-7");
        assert_eq!(headers["x-forwarded-for"], "127.0.0.1");
        assert_eq!(headers["x-forwarded-proto"], "http");
    }
    let response = running.caller.get("/churn").await;
    assert_eq!(
        replica.state.requests.lock().unwrap().pop().unwrap().0,
        "/openapi.json"
    );
    assert!(
        response.headers.contains_key("x-request-id"),
        "a request id should be generated"
    );
}

#[tokio::test]
async fn not_found_response_lists_available_models_and_versions() {
    let folder = tempfile::tempdir().unwrap();
    let (coordinator, replica) = setup(folder.path()).await;
    let running = TestGateway::start(config(&coordinator)).await;
    for (path, message, allowed) in [
        ("/prices", "no model \"prices\" is served", "/churn"),
        (
            "/churn/v9",
            "version 9 of churn is not served",
            "/churn, /churn/v3",
        ),
    ] {
        let response = running.caller.post(path, "1").await;
        assert_eq!(response.status, StatusCode::NOT_FOUND);
        assert_eq!(
            (&response.json()["message"], &response.json()["allowed"]),
            (&message.into(), &allowed.into())
        );
        assert!(response.json()["hint"].is_string());
    }
    let index = coordinator.serve(&[(3, 0, &[&replica])]);
    coordinator.wait_until_drained(index).await;
    assert_eq!(running.caller.post("/churn/v3", "1").await.replica(), "a");
}

#[tokio::test]
async fn rate_limited_tenant_gets_429_with_retry_after() {
    let folder = tempfile::tempdir().unwrap();
    let (coordinator, _replica) = setup(folder.path()).await;
    let mut limited = config(&coordinator);
    limited.requests_per_second = std::num::NonZeroU32::new(2);
    let running = TestGateway::start(limited).await;
    let mut response = running.caller.post("/churn", "1").await;
    assert_eq!(response.status, StatusCode::OK);
    while response.status == StatusCode::OK {
        response = running.caller.post("/churn", "1").await;
    }
    assert_eq!(response.status, StatusCode::TOO_MANY_REQUESTS);
    assert_eq!(response.headers["retry-after"], "1");
    assert_eq!(
        response.json()["allowed"],
        "2 requests per second per tenant"
    );
}

#[tokio::test]
async fn non_loopback_listener_requires_tls() {
    let folder = tempfile::tempdir().unwrap();
    let (coordinator, _replica) = setup(folder.path()).await;
    let mut public = config(&coordinator);
    public.listen = "0.0.0.0:0".parse().unwrap();
    let result = gateway::start(public.clone(), Default::default()).await;
    assert!(matches!(result, Err(GatewayError::NotLoopback { .. })));

    let ca = platform_transport::CertificateAuthority::new(std::time::SystemTime::now()).unwrap();
    let request = platform_transport::SigningRequest::new().unwrap();
    let subject = "platform://coordinator/1/c1".parse().unwrap();
    let certificate = ca.issue(
        &request.request_pem,
        &subject,
        &[],
        std::time::SystemTime::now(),
    );
    public.certificate = Some(Certificate {
        chain: certificate.unwrap(),
        key: request.key_pem,
    });
    let running = TestGateway::start(public).await;
    let tls = platform_transport::anonymous_client_config(Some(ca.certificate_pem())).unwrap();
    let http = hyper_util::client::legacy::Client::builder(hyper_util::rt::TokioExecutor::new())
        .build::<_, Body>(platform_transport::connector(tls));
    let port = running.address.port();
    let request =
        Request::post(format!("https://127.0.0.1:{port}/churn")).header(header::AUTHORIZATION, ANA);
    let response = http
        .request(request.body("1".into()).unwrap())
        .await
        .unwrap();
    assert_eq!(response.status(), StatusCode::OK);
    let plaintext = TestClient::new(format!("127.0.0.1:{port}").parse().unwrap());
    assert!(plaintext.fetch(post_to("/churn", "1")).await.is_err());
}
