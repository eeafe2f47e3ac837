//! Graceful shutdown loses no responses.

use crate::support::{
    MockCoordinator, MockReplica, TestClient, TestGateway, TestResponse, config, post_to,
};
use axum::http::header;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinSet;

#[tokio::test]
async fn shutdown_completes_and_reports_in_flight_requests() {
    let folder = tempfile::tempdir().unwrap();
    let coordinator = MockCoordinator::start().await;
    let replica = MockReplica::start(folder.path(), "a");
    replica.state.is_open.send_replace(false);
    coordinator.serve(&[(1, 100, &[&replica])]);
    let mut running = TestGateway::start(config(&coordinator)).await;
    let caller = running.caller.clone();
    let last = tokio::spawn(async move { caller.post("/churn", "1").await });
    replica.wait_for_requests(1).await;
    running.shutdown.cancel();
    let ended = tokio::spawn(running.gateway.take().unwrap().wait());
    while tokio::net::TcpStream::connect(running.address)
        .await
        .is_ok()
    {}
    assert!(!ended.is_finished());
    replica.state.is_open.send_replace(true);
    let response = last.await.unwrap();
    assert_eq!(response.headers[header::CONNECTION], "close");
    assert_eq!(response.replica(), "a");
    ended.await.unwrap();
    let sums = coordinator
        .wait_for_reports("the final traffic report", |reports| !reports.is_empty())
        .await;
    assert_eq!((sums[&1].requests, sums[&1].in_flight), (1, 0));
}

#[tokio::test]
async fn shutdown_aborts_requests_after_drain_timeout() {
    let folder = tempfile::tempdir().unwrap();
    let coordinator = MockCoordinator::start().await;
    let replica = MockReplica::start(folder.path(), "a");
    replica.state.is_open.send_replace(false);
    coordinator.serve(&[(1, 100, &[&replica])]);
    let mut short_drain = config(&coordinator);
    short_drain.drain_timeout = Duration::from_millis(50);
    let mut running = TestGateway::start(short_drain).await;
    let caller = running.caller.clone();
    let last = tokio::spawn(async move { caller.fetch(post_to("/churn", "1")).await });
    replica.wait_for_requests(1).await;
    running.shutdown.cancel();
    running.gateway.take().unwrap().wait().await;
    assert!(last.await.unwrap().is_err());
}

/// A minimal load balancer that chooses between two gateways by health check.
struct LoadBalancer(Mutex<[TestClient; 2]>);

impl LoadBalancer {
    async fn healthy(&self) -> TestClient {
        loop {
            let pair = self.0.lock().unwrap().clone();
            for gateway in pair {
                if gateway.is_healthy().await {
                    return gateway;
                }
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_restart_of_two_gateways_loses_no_requests() {
    let folder = tempfile::tempdir().unwrap();
    let coordinator = MockCoordinator::start().await;
    let replica = MockReplica::start(folder.path(), "a");
    coordinator.serve(&[(1, 100, &[&replica])]);
    let mut with_linger = config(&coordinator);
    with_linger.linger = Duration::from_millis(200);
    let mut running = [
        TestGateway::start(with_linger.clone()).await,
        TestGateway::start(with_linger.clone()).await,
    ];
    let pair = running.each_ref().map(|gateway| gateway.caller.clone());
    let pair = Arc::new(LoadBalancer(Mutex::new(pair)));
    let is_running = tokio::sync::watch::Sender::new(true);
    let mut callers = JoinSet::new();
    for _ in 0..4 {
        let (pair, is_running) = (Arc::clone(&pair), is_running.subscribe());
        callers.spawn(async move {
            let mut completed = 0;
            while *is_running.borrow() {
                let gateway = pair.healthy().await;
                for _ in 0..5 {
                    match gateway.send(post_to("/churn", "1")).await {
                        Ok(response) => TestResponse::read(response).await.unwrap().replica(),
                        // The connection failed before anything was sent, so retry on the other gateway.
                        Err(error) if error.is_connect() => break,
                        Err(error) => panic!("{error:?}"),
                    };
                    completed += 1;
                }
            }
            completed
        });
    }
    for restarts in 0..4 {
        let restarting = &mut running[restarts % 2];
        restarting.shutdown.cancel();
        restarting.gateway.take().unwrap().wait().await;
        *restarting = TestGateway::start(with_linger.clone()).await;
        pair.0.lock().unwrap()[restarts % 2] = restarting.caller.clone();
        // Wait until this gateway is healthy before stopping the other.
        while !restarting.caller.is_healthy().await {}
    }
    is_running.send_replace(false);
    assert!(
        callers
            .join_all()
            .await
            .iter()
            .all(|completed| *completed > 0)
    );
}
