//! Three coordinators and three nodes in separate network namespaces stay linearizable while leaders are killed,
//! suspended, partitioned in one direction or run out of disk space.

use super::replication::{state, submit};
use platform_e2e::platform::signal;
use platform_e2e::{AdminCli, Cluster, History, Operation, eventually, linearizability};
use rustix::process::Signal;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;
use std::{fs, thread};

/// Number of client threads that continuously write and read one value.
const CLIENTS: usize = 3;
/// Free disk space that is below the minimum that a coordinator requires, but not zero.
const NEARLY_FULL_MIB: u64 = 32;

/// Alternates between writing a unique value and reading, until `stop` is set.
fn run_client(
    administrator: &AdminCli,
    history: &History,
    next: &AtomicU64,
    written: &AtomicU64,
    stop: &AtomicBool,
) {
    while !stop.load(Ordering::Relaxed) {
        let value = next.fetch_add(1, Ordering::Relaxed);
        let start_ns = history.now();
        let write = ["budgets", "set", "measured", "--amount", &value.to_string()];
        let completed = administrator.cli(&write).code == 0;
        history.record(start_ns, Operation::Write(value), completed);
        written.fetch_add(u64::from(completed), Ordering::Relaxed);

        let start_ns = history.now();
        let read = administrator.cli(&["budgets", "show", "measured", "--json"]);
        if read.code == 0 {
            let amount = read.json()["amount_micro"].as_u64().unwrap();
            history.record(start_ns, Operation::Read(amount / 1_000_000), true);
        }
    }
}

/// A fault to inject into the leader. Each one must cause a failover.
#[derive(Debug, Clone, Copy)]
enum Fault {
    Killed,
    Stopped,
    OutboundDropped,
    InboundDropped,
    DiskNearlyFull,
    DiskFull,
}

impl Fault {
    const ALL: [Fault; 6] = [
        Fault::Killed,
        Fault::Stopped,
        Fault::OutboundDropped,
        Fault::InboundDropped,
        Fault::DiskNearlyFull,
        Fault::DiskFull,
    ];

    fn inject(self, cluster: &mut Cluster, leader: u64) {
        match self {
            Fault::Killed => cluster.kill(leader),
            Fault::Stopped => signal(cluster.pid(leader).unwrap(), Signal::STOP),
            Fault::OutboundDropped => cluster.drop_outbound(leader),
            Fault::InboundDropped => cluster.drop_inbound(leader),
            Fault::DiskNearlyFull => cluster.fill_disk(leader, NEARLY_FULL_MIB),
            Fault::DiskFull => cluster.fill_disk(leader, 0),
        }
    }

    fn repair(self, cluster: &mut Cluster, leader: u64) {
        match self {
            Fault::Killed => cluster.restart(leader),
            Fault::Stopped => signal(cluster.pid(leader).unwrap(), Signal::CONT),
            Fault::OutboundDropped | Fault::InboundDropped => cluster.heal(),
            Fault::DiskNearlyFull | Fault::DiskFull => cluster.empty_disk(leader),
        }
    }
}

#[test]
fn reads_and_writes_stay_linearizable_when_the_leader_fails() {
    let Some(mut cluster) = Cluster::start_isolated() else {
        return;
    };
    for node in ["node-1", "node-2", "node-3"] {
        cluster.join_node(node, "1xA100-80G");
    }
    let create = ["budgets", "set", "measured", "--tag", "team=nlp"];
    cluster
        .cli(&[&create[..], &["--amount", "1"]].concat())
        .expect(0);
    let (history, next) = (History::new(1), AtomicU64::new(2));
    let written: [AtomicU64; CLIENTS] = std::array::from_fn(|_| AtomicU64::new(0));
    let stop = AtomicBool::new(false);
    let administrator = cluster.administrator();
    let ran = cluster.folder().join("ran");
    fs::create_dir(&ran).unwrap();
    let mut runs = Vec::new();
    thread::scope(|scope| {
        for written in &written {
            scope.spawn(|| run_client(&administrator, &history, &next, written, &stop));
        }
        // Stop the clients on panic too, or the scope would never join.
        let _stop_guard = StopOnDrop(&stop);
        for fault in Fault::ALL {
            // `mkdir` fails if the folder exists, which detects a run that is started twice.
            let script = format!("mkdir {}/{fault:?}", ran.display());
            runs.push(submit(&cluster, "befallen", &script));

            let leader = cluster.leader();
            let started = Instant::now();
            fault.inject(&mut cluster, leader);
            eventually(&format!("{fault:?}: a new leader is elected"), || {
                let new_leader = cluster.status()?["leader"].as_u64()?;
                (new_leader != leader).then_some(())
            });
            let elected = started.elapsed();
            let write_counts = || written.each_ref().map(|one| one.load(Ordering::Relaxed));
            let before = write_counts();
            eventually(&format!("{fault:?}: every client writes"), || {
                let now = write_counts();
                // Require two writes, because the first may have completed before the fault.
                let writes = |one: usize| now[one] >= before[one] + 2;
                (0..CLIENTS).all(writes).then_some(())
            });
            let served = started.elapsed();
            fault.repair(&mut cluster, leader);
            cluster.wait_until_caught_up(leader);
            let recovered = started.elapsed();
            println!(
                "{fault:?}: new leader after {elected:.1?}, all clients served after {served:.1?}, recovered \
                 after {recovered:.1?}"
            );
        }
    });
    let calls = history.calls();
    println!("{} calls", calls.len());
    linearizability::check(&calls)
        .unwrap_or_else(|reason| panic!("history is not linearizable: {reason}"));
    for run in &runs {
        eventually(&format!("{run} has succeeded"), || {
            let state = state(&cluster, run)?;
            assert_ne!(state, "failed", "{run}");
            (state == "succeeded").then_some(())
        });
    }
    assert_eq!(fs::read_dir(&ran).unwrap().count(), runs.len());
}

struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
