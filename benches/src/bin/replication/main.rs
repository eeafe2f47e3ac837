//! Compares three coordinators with three etcd members on one machine: majority-durable writes per second, CPU time per
//! write, and write downtime after the leader is killed.
//!
//! Usage: `replication [KILLS]` (default 20; at most 20 for etcd). The baseline needs Debian's `etcd-server`. Both
//! systems use their defaults, and etcd is measured again with an election timeout as short as the coordinator's.

mod etcd;
mod store;

use anyhow::Result;
use etcd::Etcd;
use platform_benches::{
    Coordinators, cpu_seconds, fdatasync_per_second, next_key, percentile_ms, print, time_calls,
};
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use store::Store;

const CLIENTS: [usize; 3] = [1, 16, 64];
const MEASURE_DURATION: Duration = Duration::from_secs(5);
/// Number of clients that keep writing while leaders are killed.
const BACKGROUND_CLIENTS: usize = 8;
/// Limit on leader kills for etcd. A killed member takes seconds to rejoin, and that time grows with each kill.
const MAX_ETCD_KILLS: usize = 20;
/// Leader kills after which the cluster is replaced, because restarts slow down as the Raft log grows.
const KILLS_PER_CLUSTER: usize = 25;
/// Delay between restarting a killed cluster member and killing the next leader.
const SETTLE_DELAY: Duration = Duration::from_millis(500);

impl Store for Coordinators {
    async fn write(&self, client: usize, key: u64) -> Result<()> {
        self.submit(client, key).await.map(drop)
    }

    async fn processes(&self) -> Result<Vec<u32>> {
        self.with(|cluster| {
            let leader = cluster.leader();
            let others = (1..=3).filter(|id| *id != leader);
            let members = std::iter::once(leader).chain(others);
            members.filter_map(|id| cluster.pid(id)).collect()
        })
        .await
    }

    async fn kill_leader(&self) -> Result<usize> {
        self.with(|cluster| {
            let leader = cluster.leader();
            cluster.kill(leader);
            leader as usize
        })
        .await
    }

    async fn restart_member(&self, member: usize) -> Result<()> {
        self.with(move |cluster| {
            cluster.restart(member as u64);
            cluster.wait_until_caught_up(member as u64);
        })
        .await
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let kills = std::env::args()
        .nth(1)
        .map_or(Ok(20), |text| text.parse())?;
    let folder = tempfile::tempdir()?;
    let syncs = fdatasync_per_second(folder.path())?;
    let peer = Etcd::start(None).await?;
    let ours = Coordinators::start().await?;
    for clients in CLIENTS {
        let theirs = match &peer {
            Some(peer) => Some(measure(peer, clients).await?),
            None => None,
        };
        let ours = measure(&ours, clients).await?;
        print(
            "replicated_submits",
            ours.rate,
            "submits/s",
            if clients == 64 {
                "1.5 times etcd"
            } else {
                "no worse p99 than etcd at one client"
            },
            json!({
                "clients": clients,
                "p50_ms": ours.p50_ms,
                "p99_ms": ours.p99_ms,
                "leader_us": ours.leader_us,
                "follower_us": ours.follower_us,
                "etcd_puts_per_second": theirs.as_ref().map(|theirs| theirs.rate),
                "etcd_p99_ms": theirs.as_ref().map(|theirs| theirs.p99_ms),
                "etcd_leader_us": theirs.as_ref().map(|theirs| theirs.leader_us),
                "etcd_follower_us": theirs.as_ref().map(|theirs| theirs.follower_us),
                "ratio": theirs.as_ref().map(|theirs| ours.rate / theirs.rate),
                "fdatasync_per_second": syncs,
            }),
        );
    }
    drop(ours);
    let ours = Outages::measure_coordinators(kills).await?;
    let peer_kills = kills.min(MAX_ETCD_KILLS);
    let theirs = match &peer {
        Some(peer) => Some(outages("etcd", peer, peer_kills).await?.0),
        None => None,
    };
    drop(peer);
    let quick = match Etcd::start(Some((50, 500))).await? {
        Some(quick) => Some(
            outages(
                "etcd with an election timeout of 500 ms",
                &quick,
                peer_kills,
            )
            .await?
            .0,
        ),
        None => None,
    };
    print(
        "failover",
        percentile_ms(&ours.times, 0.99),
        "ms without a submit acknowledged, p99",
        "at most 500",
        json!({
            "leaders_killed": kills,
            "etcd_leaders_killed": peer_kills,
            "p50_ms": percentile_ms(&ours.times, 0.5),
            "max_ms": percentile_ms(&ours.times, 1.0),
            "etcd_p50_ms": theirs.as_ref().map(|times| percentile_ms(times, 0.5)),
            "etcd_p99_ms": theirs.as_ref().map(|times| percentile_ms(times, 0.99)),
            "etcd_500_ms_election_p50_ms": quick.as_ref().map(|times| percentile_ms(times, 0.5)),
            "etcd_500_ms_election_p99_ms": quick.as_ref().map(|times| percentile_ms(times, 0.99)),
            "acknowledged_under_fire": ours.acknowledged,
            "acknowledged_and_lost": ours.lost,
            "doubled": ours.duplicated,
        }),
    );
    Ok(())
}

struct WriteStats {
    rate: f64,
    p50_ms: f64,
    p99_ms: f64,
    /// Leader CPU time per write.
    leader_us: f64,
    /// Mean CPU time per write of one follower.
    follower_us: f64,
}

async fn measure(store: &impl Store, clients: usize) -> Result<WriteStats> {
    let processes = store.processes().await?;
    let used = || -> Result<Vec<f64>> { processes.iter().copied().map(cpu_seconds).collect() };
    let before = used()?;
    let (started, target) = (Instant::now(), store.clone());
    let write = move |client| {
        let store = target.clone();
        async move { store.write(client, next_key()).await }
    };
    let times = time_calls(clients, move || started.elapsed() < MEASURE_DURATION, write).await?;
    let (elapsed, writes) = (started.elapsed(), times.len() as f64);
    let after = used()?;
    let cost_us = |members: std::ops::Range<usize>| {
        let count = members.len() as f64;
        let used: f64 = members.map(|member| after[member] - before[member]).sum();
        used * 1e6 / writes / count
    };
    Ok(WriteStats {
        rate: writes / elapsed.as_secs_f64(),
        p50_ms: percentile_ms(&times, 0.5),
        p99_ms: percentile_ms(&times, 0.99),
        leader_us: cost_us(0..1),
        follower_us: cost_us(1..processes.len()),
    })
}

/// Results of the coordinator failover test.
#[derive(Default)]
struct Outages {
    /// How long writes were unavailable after each kill of the leader, sorted.
    times: Vec<Duration>,
    acknowledged: u64,
    lost: u64,
    duplicated: u64,
}

impl Outages {
    async fn measure_coordinators(kills: usize) -> Result<Self> {
        let mut all = Self::default();
        while all.times.len() < kills {
            let ours = Coordinators::start().await?;
            let batch = KILLS_PER_CLUSTER.min(kills - all.times.len());
            let (times, acknowledged) = outages("platform", &ours, batch).await?;
            let (runs, writes) = (ours.count_runs().await?, ours.writes());
            all.times.extend(times);
            all.acknowledged += acknowledged;
            all.lost += writes.saturating_sub(runs);
            all.duplicated += runs.saturating_sub(writes);
        }
        all.times.sort();
        Ok(all)
    }
}

/// Kills the leader `kills` times. Returns the sorted downtimes and the number of acknowledged background writes.
async fn outages(name: &str, store: &impl Store, kills: usize) -> Result<(Vec<Duration>, u64)> {
    let running = Arc::new(AtomicBool::new(true));
    let mut callers = tokio::task::JoinSet::new();
    for client in 0..BACKGROUND_CLIENTS {
        let (store, running) = (store.clone(), Arc::clone(&running));
        callers.spawn(async move {
            let mut acknowledged = 0;
            while running.load(Ordering::Relaxed) {
                store.write(client, next_key()).await?;
                acknowledged += 1;
            }
            anyhow::Ok(acknowledged)
        });
    }
    let mut times = Vec::new();
    for kill in 1..=kills {
        tokio::time::sleep(SETTLE_DELAY).await;
        let member = store.kill_leader().await?;
        let killed = Instant::now();
        // Send the write after the kill, so that the old leader cannot acknowledge it.
        store.write(BACKGROUND_CLIENTS, next_key()).await?;
        let outage = killed.elapsed();
        times.push(outage);
        store.restart_member(member).await?;
        eprintln!(
            "{name}: {kill} of {kills} leaders killed; writes unavailable for {} ms, member rejoined after {} ms",
            outage.as_millis(),
            killed.elapsed().as_millis()
        );
    }
    running.store(false, Ordering::Relaxed);
    let mut acknowledged = 0;
    while let Some(done) = callers.join_next().await {
        acknowledged += done??;
    }
    times.sort();
    Ok((times, acknowledged))
}
