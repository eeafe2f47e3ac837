//! A gateway leaves without anybody losing an answer.

use crate::support::{Caller, Coordinator, Heard, Replica, Running, config, post_to};
use axum::http::header;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinSet;

#[tokio::test]
async fn what_is_under_way_is_answered_and_told_of_before_the_gateway_ends() {
    let folder = tempfile::tempdir().unwrap();
    let coordinator = Coordinator::start().await;
    let replica = Replica::start(folder.path(), "a");
    replica.manners.is_open.send_replace(false);
    coordinator.serve(&[(1, 100, &[&replica])]);
    let mut running = Running::start(config(&coordinator)).await;
    let caller = running.caller.clone();
    let last = tokio::spawn(async move { caller.post("/churn", "1").await });
    replica.until_begun(1).await;
    running.stops.cancel();
    let ended = tokio::spawn(running.gateway.take().unwrap().wait());
    while tokio::net::TcpStream::connect(running.address)
        .await
        .is_ok()
    {}
    assert!(!ended.is_finished());
    replica.manners.is_open.send_replace(true);
    let heard = last.await.unwrap();
    assert_eq!(heard.headers[header::CONNECTION], "close");
    assert_eq!(heard.replica(), "a");
    ended.await.unwrap();
    let sums = coordinator
        .until("of the last request", |reports| !reports.is_empty())
        .await;
    assert_eq!((sums[&1].requests, sums[&1].in_flight), (1, 0));
}

#[tokio::test]
async fn what_does_not_end_is_cut_off_within_the_bound() {
    let folder = tempfile::tempdir().unwrap();
    let coordinator = Coordinator::start().await;
    let replica = Replica::start(folder.path(), "a");
    replica.manners.is_open.send_replace(false);
    coordinator.serve(&[(1, 100, &[&replica])]);
    let mut hasty = config(&coordinator);
    hasty.stop_within = Duration::from_millis(50);
    let mut running = Running::start(hasty).await;
    let caller = running.caller.clone();
    let last = tokio::spawn(async move { caller.ask(post_to("/churn", "1")).await });
    replica.until_begun(1).await;
    running.stops.cancel();
    running.gateway.take().unwrap().wait().await;
    assert!(last.await.unwrap().is_err());
}

/// Two gateways, as whoever spreads requests over them knows them: by their health.
struct Pair(Mutex<[Caller; 2]>);

impl Pair {
    async fn healthy(&self) -> Caller {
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
async fn two_gateways_are_restarted_one_after_the_other_and_no_request_is_lost() {
    let folder = tempfile::tempdir().unwrap();
    let coordinator = Coordinator::start().await;
    let replica = Replica::start(folder.path(), "a");
    coordinator.serve(&[(1, 100, &[&replica])]);
    let mut lingers = config(&coordinator);
    lingers.linger = Duration::from_millis(200);
    let mut running = [
        Running::start(lingers.clone()).await,
        Running::start(lingers.clone()).await,
    ];
    let pair = running.each_ref().map(|gateway| gateway.caller.clone());
    let pair = Arc::new(Pair(Mutex::new(pair)));
    let goes_on = tokio::sync::watch::Sender::new(true);
    let mut callers = JoinSet::new();
    for _ in 0..4 {
        let (pair, goes_on) = (Arc::clone(&pair), goes_on.subscribe());
        callers.spawn(async move {
            let mut answered = 0;
            while *goes_on.borrow() {
                let gateway = pair.healthy().await;
                for _ in 0..5 {
                    match gateway.send(post_to("/churn", "1")).await {
                        Ok(answer) => Heard::of(answer).await.unwrap().replica(),
                        // Turned away before anything was sent: nothing is lost, and the other is asked.
                        Err(error) if error.is_connect() => break,
                        Err(error) => panic!("{error:?}"),
                    };
                    answered += 1;
                }
            }
            answered
        });
    }
    for restarts in 0..4 {
        let leaving = &mut running[restarts % 2];
        leaving.stops.cancel();
        leaving.gateway.take().unwrap().wait().await;
        *leaving = Running::start(lingers.clone()).await;
        pair.0.lock().unwrap()[restarts % 2] = leaving.caller.clone();
        // The other may only leave when this one is known to be there.
        while !leaving.caller.is_healthy().await {}
    }
    goes_on.send_replace(false);
    assert!(
        callers
            .join_all()
            .await
            .iter()
            .all(|answered| *answered > 0)
    );
}
