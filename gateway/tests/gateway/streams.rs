//! Streaming of large bodies, and size limits.

use crate::support::{ANA, MockCoordinator, MockReplica, TestGateway, config, post_to};
use axum::body::Body;
use axum::http::{Request, StatusCode, header};
use bytes::Bytes;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use std::convert::Infallible;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::mpsc;

const CHUNK_BYTES: usize = 64 * 1024;

/// Returns a body that streams from a channel until the sender is dropped.
fn channel_body() -> (mpsc::Sender<Bytes>, Body) {
    let (sender, mut chunks) = mpsc::channel::<Bytes>(1);
    let frames = futures::stream::poll_fn(move |context| {
        let next = chunks.poll_recv(context);
        next.map(|chunk| chunk.map(|chunk| Ok::<_, Infallible>(Frame::data(chunk))))
    });
    (sender, Body::new(StreamBody::new(frames)))
}

#[tokio::test]
async fn streams_response_while_request_is_uploading() {
    let folder = tempfile::tempdir().unwrap();
    let coordinator = MockCoordinator::start().await;
    let replica = MockReplica::start(folder.path(), "a");
    coordinator.serve(&[(1, 100, &[&replica])]);
    let running = TestGateway::start(config(&coordinator)).await;
    let (sender, body) = channel_body();
    let chunk = Bytes::from(vec![7; CHUNK_BYTES]);
    let sending = {
        let chunk = chunk.clone();
        tokio::spawn(async move {
            // Send enough to exceed the gateway's buffer limit.
            for _ in 0..2 {
                sender.send(chunk.clone()).await.unwrap();
            }
            sender
        })
    };
    let response = running
        .caller
        .send(post_to("/churn/echo", body))
        .await
        .unwrap();
    let sender = sending.await.unwrap();
    assert_eq!(response.status(), StatusCode::OK);
    let mut response = response.into_body();
    let mut received = 0;
    for sent in 2..100 {
        while received < sent * CHUNK_BYTES {
            received += response
                .frame()
                .await
                .unwrap()
                .unwrap()
                .into_data()
                .unwrap()
                .len();
        }
        sender.send(chunk.clone()).await.unwrap();
    }
    drop(sender);
    received += response.collect().await.unwrap().to_bytes().len();
    assert_eq!(received, 100 * CHUNK_BYTES);
}

#[tokio::test]
async fn enforces_body_limit_for_fixed_length_and_chunked_bodies() {
    let folder = tempfile::tempdir().unwrap();
    let coordinator = MockCoordinator::start().await;
    let replica = MockReplica::start(folder.path(), "a");
    coordinator.serve(&[(1, 100, &[&replica])]);
    let mut limited = config(&coordinator);
    limited.max_body_bytes = 1 << 20;
    let running = TestGateway::start(limited).await;
    for bytes in [
        0,
        1,
        CHUNK_BYTES,
        CHUNK_BYTES + 1,
        1 << 20,
        (1 << 20) + 1,
        4 << 20,
    ] {
        let fixed_length = post_to("/churn/count", vec![7; bytes]);
        let (sender, body) = channel_body();
        tokio::spawn(async move {
            for chunk in vec![7; bytes].chunks(10_000) {
                // Stop sending if the gateway rejects the request mid-upload.
                if sender.send(Bytes::copy_from_slice(chunk)).await.is_err() {
                    return;
                }
            }
        });
        for request in [fixed_length, post_to("/churn/count", body)] {
            let response = running.caller.fetch(request).await;
            if bytes <= 1 << 20 {
                let response = response.unwrap();
                assert_eq!(
                    (response.status, response.body),
                    (StatusCode::OK, bytes.to_string().into())
                );
            } else if let Ok(response) = response {
                // A client that keeps sending may see a closed connection instead of the 413.
                assert_eq!(response.status, StatusCode::PAYLOAD_TOO_LARGE);
                assert_eq!(response.json()["allowed"], "1048576 bytes");
            }
        }
    }
    let sums = coordinator.wait_for_reports("a traffic report", |reports| {
        reports.iter().any(|report| !report.versions.is_empty())
    });
    assert_eq!(
        sums.await[&1].errors,
        0,
        "client errors should not count against the model"
    );
}

#[tokio::test]
async fn rejects_oversized_request_headers() {
    let folder = tempfile::tempdir().unwrap();
    let coordinator = MockCoordinator::start().await;
    let replica = MockReplica::start(folder.path(), "a");
    coordinator.serve(&[(1, 100, &[&replica])]);
    let running = TestGateway::start(config(&coordinator)).await;
    let request = |bytes: usize| {
        let request = Request::post("/churn").header(header::AUTHORIZATION, ANA);
        request
            .header("x-much", "x".repeat(bytes))
            .body(Body::from("1"))
            .unwrap()
    };
    assert_eq!(
        running
            .caller
            .fetch(request(20_000))
            .await
            .unwrap()
            .replica(),
        "a"
    );
    let many = (0..100).fold(Request::get("/healthz"), |head, _| {
        head.header("x-one", "1")
    });
    let response = running
        .caller
        .fetch(many.body(Body::empty()).unwrap())
        .await;
    assert_eq!(response.unwrap().status, 431);
    let mut stream = TcpStream::connect(running.address).await.unwrap();
    let head = format!(
        "POST /churn HTTP/1.1\r\nhost: a\r\nx-much: {}",
        "x".repeat(60_000)
    );
    let _ = stream.write_all(head.as_bytes()).await;
    let mut response = Vec::new();
    let _ = stream.read_to_end(&mut response).await;
    let response = String::from_utf8_lossy(&response).into_owned();
    assert!(response.starts_with("HTTP/1.1 431 "), "{response}");
}
