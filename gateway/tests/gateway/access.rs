//! Who may call, how often, and what the model learns of it.

use crate::support::{ANA, Caller, Coordinator, Replica, Running, config, post_to};
use axum::body::Body;
use axum::http::{HeaderValue, Request, StatusCode, header};
use gateway::{Certificate, GatewayError};
use std::sync::atomic::Ordering;

async fn served(folder: &std::path::Path) -> (Coordinator, Replica) {
    let coordinator = Coordinator::start().await;
    let replica = Replica::start(folder, "a");
    coordinator.serve(&[(3, 100, &[&replica])]);
    (coordinator, replica)
}

#[tokio::test]
async fn strangers_get_nowhere_but_to_the_health_of_the_gateway() {
    let folder = tempfile::tempdir().unwrap();
    let (coordinator, replica) = served(folder.path()).await;
    let running = Running::start(config(&coordinator)).await;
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
            let heard = running
                .caller
                .ask(request.body(Body::empty()).unwrap())
                .await
                .unwrap();
            assert_eq!(heard.status, StatusCode::UNAUTHORIZED, "{path} {token:?}");
            assert_eq!(heard.json()["code"], "unauthenticated");
            assert_eq!(heard.json()["allowed"], "Authorization: Bearer TOKEN");
        }
    }
    let health = Request::get("/healthz").body(Body::empty()).unwrap();
    assert_eq!(running.caller.ask(health).await.unwrap().body, "ok");
    assert_eq!(
        replica.manners.seen.lock().unwrap().len(),
        1,
        "the model saw no stranger"
    );
}

#[tokio::test]
async fn a_token_is_asked_for_once_and_stays_good_while_the_coordinator_is_away() {
    let folder = tempfile::tempdir().unwrap();
    let (mut coordinator, _replica) = served(folder.path()).await;
    let running = Running::start(config(&coordinator)).await;
    for _ in 0..50 {
        running.caller.post("/churn", "1").await.replica();
    }
    assert_eq!(coordinator.told.asked_who.load(Ordering::Relaxed), 1);
    coordinator.go_away();
    for _ in 0..50 {
        running.caller.post("/churn", "1").await.replica();
    }
    let mut stranger = post_to("/churn", "1");
    stranger.headers_mut().insert(
        header::AUTHORIZATION,
        HeaderValue::from_static("Bearer new"),
    );
    let heard = running.caller.ask(stranger).await.unwrap();
    assert_eq!(
        heard.status,
        StatusCode::SERVICE_UNAVAILABLE,
        "nobody can say"
    );
    assert_eq!(heard.headers["retry-after"], "1");
    // A table that came meanwhile is followed when it is back.
    let new = Replica::start(folder.path(), "new");
    coordinator.serve(&[(4, 100, &[&new])]);
    coordinator.come_back().await;
    let index = coordinator.serve(&[(4, 100, &[&new])]);
    coordinator.until_settled(index).await;
    assert_eq!(running.caller.post("/churn", "1").await.replica(), "new");
}

#[tokio::test]
async fn the_model_learns_who_is_asked_for_and_never_the_token() {
    let folder = tempfile::tempdir().unwrap();
    let (coordinator, replica) = served(folder.path()).await;
    let running = Running::start(config(&coordinator)).await;
    for (asked, expected) in [
        ("/churn", "/predict"),
        ("/churn/", "/predict"),
        ("/churn/v3", "/predict"),
        ("/churn/v3/count?a=%2F&b", "/count?a=%2F&b"),
        ("/churn/v3/v2/models/churn/infer", "/v2/models/churn/infer"),
    ] {
        let mut request = post_to(asked, "1");
        request
            .headers_mut()
            .insert("x-request-id", HeaderValue::from_static("mine-7"));
        let heard = running.caller.ask(request).await.unwrap();
        assert_eq!(heard.headers["x-request-id"], "mine-7");
        let (path, headers) = replica.manners.seen.lock().unwrap().pop().unwrap();
        assert_eq!(path, expected, "{asked}");
        assert!(!headers.contains_key(header::AUTHORIZATION));
        assert_eq!(headers["x-request-id"], "mine-7");
        assert_eq!(headers["x-forwarded-for"], "127.0.0.1");
        assert_eq!(headers["x-forwarded-proto"], "http");
    }
    let heard = running.caller.get("/churn").await;
    assert_eq!(
        replica.manners.seen.lock().unwrap().pop().unwrap().0,
        "/openapi.json"
    );
    assert!(heard.headers.contains_key("x-request-id"), "one was made");
}

#[tokio::test]
async fn what_is_not_served_says_what_is() {
    let folder = tempfile::tempdir().unwrap();
    let (coordinator, replica) = served(folder.path()).await;
    let running = Running::start(config(&coordinator)).await;
    for (path, message, allowed) in [
        ("/prices", "no model \"prices\" is served", "/churn"),
        (
            "/churn/v9",
            "version 9 of churn is not served",
            "/churn, /churn/v3",
        ),
    ] {
        let heard = running.caller.post(path, "1").await;
        assert_eq!(heard.status, StatusCode::NOT_FOUND);
        assert_eq!(
            (&heard.json()["message"], &heard.json()["allowed"]),
            (&message.into(), &allowed.into())
        );
        assert!(heard.json()["hint"].is_string());
    }
    let index = coordinator.serve(&[(3, 0, &[&replica])]);
    coordinator.until_settled(index).await;
    assert_eq!(running.caller.post("/churn/v3", "1").await.replica(), "a");
}

#[tokio::test]
async fn a_tenant_that_sends_too_much_is_told_when_to_come_back() {
    let folder = tempfile::tempdir().unwrap();
    let (coordinator, _replica) = served(folder.path()).await;
    let mut limited = config(&coordinator);
    limited.requests_per_second = std::num::NonZeroU32::new(2);
    let running = Running::start(limited).await;
    let mut heard = running.caller.post("/churn", "1").await;
    assert_eq!(heard.status, StatusCode::OK);
    while heard.status == StatusCode::OK {
        heard = running.caller.post("/churn", "1").await;
    }
    assert_eq!(heard.status, StatusCode::TOO_MANY_REQUESTS);
    assert_eq!(heard.headers["retry-after"], "1");
    assert_eq!(
        heard.json()["allowed"],
        "2 requests a second for each tenant"
    );
}

#[tokio::test]
async fn beyond_this_machine_callers_come_by_tls_or_not_at_all() {
    let folder = tempfile::tempdir().unwrap();
    let (coordinator, _replica) = served(folder.path()).await;
    let mut everywhere = config(&coordinator);
    everywhere.listen = "0.0.0.0:0".parse().unwrap();
    let refused = gateway::start(everywhere.clone(), Default::default()).await;
    assert!(matches!(refused, Err(GatewayError::NotLoopback { .. })));

    let authority = platform_transport::Authority::new(std::time::SystemTime::now()).unwrap();
    let request = platform_transport::Request::new().unwrap();
    let subject = "platform://coordinator/1/c1".parse().unwrap();
    let certificate = authority.certify(
        &request.request_pem,
        &subject,
        &[],
        std::time::SystemTime::now(),
    );
    everywhere.certificate = Some(Certificate {
        chain: certificate.unwrap(),
        key: request.key_pem,
    });
    let running = Running::start(everywhere).await;
    let trust = platform_transport::plain_config(Some(authority.certificate_pem())).unwrap();
    let http = hyper_util::client::legacy::Client::builder(hyper_util::rt::TokioExecutor::new())
        .build::<_, Body>(platform_transport::connector(trust));
    let port = running.address.port();
    let request =
        Request::post(format!("https://127.0.0.1:{port}/churn")).header(header::AUTHORIZATION, ANA);
    let heard = http
        .request(request.body("1".into()).unwrap())
        .await
        .unwrap();
    assert_eq!(heard.status(), StatusCode::OK);
    let in_the_clear = Caller::of(format!("127.0.0.1:{port}").parse().unwrap());
    assert!(in_the_clear.ask(post_to("/churn", "1")).await.is_err());
}
