//! Sessions of the console.

use crate::harness::Platform;
use axum::http::{Request, Response, header};
use http_body_util::Full;
use platform_proto::http::CONSOLE_HEADER;
use platform_spec::Role::Member;
use serde_json::{Value, json};

async fn ask(
    platform: &Platform,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: Value,
) -> Response<axum::body::Body> {
    let uri = format!("http://{}{path}", platform.coordinator.address);
    let mut request = Request::builder().method(method).uri(uri);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let request = request.header(header::CONTENT_TYPE, "application/json");
    let request = request.body(Full::from(body.to_string())).unwrap();
    platform
        .client
        .request(request)
        .await
        .unwrap()
        .map(axum::body::Body::new)
}

#[tokio::test]
async fn a_link_begins_one_session_whose_cookie_alone_changes_nothing() {
    let platform = Platform::start().await;
    let caller = platform.caller("owner", "ada", "default", Member).await;
    let code = platform
        .json("POST", "/v1/session/codes", &caller.secret, &json!({}))
        .await;
    let begin = async || {
        let request = json!({"code": code["code"]});
        ask(&platform, "POST", "/v1/session", &[], request).await
    };
    let begun = begin().await;
    assert_eq!(begun.status(), 200);
    let cookie = begun.headers()[header::SET_COOKIE]
        .to_str()
        .unwrap()
        .to_owned();
    for part in ["HttpOnly", "SameSite=Strict", "Path=/"] {
        assert!(cookie.contains(part), "{cookie}");
    }
    assert_eq!(begin().await.status(), 401);

    let cookie = cookie.split(';').next().unwrap();
    let cookies = format!("other=1; {cookie}");
    let with = [("cookie", cookies.as_str())];
    assert_eq!(
        ask(&platform, "GET", "/v1/whoami", &with, json!({}))
            .await
            .status(),
        200
    );
    let change = |headers: Vec<(&'static str, String)>| {
        let platform = &platform;
        async move {
            let headers: Vec<_> = headers
                .iter()
                .map(|(name, value)| (*name, value.as_str()))
                .collect();
            ask(platform, "POST", "/v1/login", &headers, json!({}))
                .await
                .status()
        }
    };
    assert_eq!(change(vec![("cookie", cookies.clone())]).await, 401);
    let own = vec![
        ("cookie", cookies.clone()),
        (CONSOLE_HEADER, "1".to_owned()),
    ];
    assert_eq!(change(own).await, 200);
    let ended = ask(&platform, "DELETE", "/v1/session", &[], json!({})).await;
    assert!(
        ended.headers()[header::SET_COOKIE]
            .to_str()
            .unwrap()
            .contains("Max-Age=0")
    );
    let wrong = ask(&platform, "POST", "/v1/session", &[], json!({"token": "x"})).await;
    assert_eq!(wrong.status(), 401);
}
