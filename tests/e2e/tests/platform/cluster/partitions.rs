//! Three coordinators and three nodes, each on a machine of its own: they are killed, stopped, cut off in
//! one direction and run out of disk, and whoever asks gets answers that one order explains.

use super::replication::{state, submit};
use platform_e2e::platform::signal;
use platform_e2e::{Administrator, Cluster, Did, History, eventually, linearizability};
use rustix::process::Signal;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;
use std::{fs, thread};

/// Threads that write and read a value all the while.
const CLIENTS: usize = 3;
/// Less than a coordinator wants to be free, and more than none.
const NEARLY_FULL_MIB: u64 = 32;

/// Writes new values and reads them, until it is over.
fn ask(
    administrator: &Administrator,
    history: &History,
    next: &AtomicU64,
    written: &AtomicU64,
    is_over: &AtomicBool,
) {
    while !is_over.load(Ordering::Relaxed) {
        let value = next.fetch_add(1, Ordering::Relaxed);
        let asked = history.now();
        let write = ["budgets", "set", "measured", "--amount", &value.to_string()];
        let is_answered = administrator.cli(&write).code == 0;
        history.note(asked, Did::Write(value), is_answered);
        written.fetch_add(u64::from(is_answered), Ordering::Relaxed);

        let asked = history.now();
        let read = administrator.cli(&["budgets", "show", "measured", "--json"]);
        if read.code == 0 {
            let amount = read.json()["amount_micro"].as_u64().unwrap();
            history.note(asked, Did::Read(amount / 1_000_000), true);
        }
    }
}

/// What befalls a leader. Others can lead at the end of it, and do.
#[derive(Debug, Clone, Copy)]
enum Fault {
    Killed,
    Stopped,
    Unheard,
    Deaf,
    DiskNearlyFull,
    DiskFull,
}

impl Fault {
    const ALL: [Fault; 6] = [
        Fault::Killed,
        Fault::Stopped,
        Fault::Unheard,
        Fault::Deaf,
        Fault::DiskNearlyFull,
        Fault::DiskFull,
    ];

    fn inflict(self, cluster: &mut Cluster, leader: u64) {
        match self {
            Fault::Killed => cluster.kill(leader),
            Fault::Stopped => signal(cluster.process(leader).unwrap(), Signal::STOP),
            Fault::Unheard => cluster.silence(leader),
            Fault::Deaf => cluster.deafen(leader),
            Fault::DiskNearlyFull => cluster.fill_disk(leader, NEARLY_FULL_MIB),
            Fault::DiskFull => cluster.fill_disk(leader, 0),
        }
    }

    fn mend(self, cluster: &mut Cluster, leader: u64) {
        match self {
            Fault::Killed => cluster.restart(leader),
            Fault::Stopped => signal(cluster.process(leader).unwrap(), Signal::CONT),
            Fault::Unheard | Fault::Deaf => cluster.heal(),
            Fault::DiskNearlyFull | Fault::DiskFull => cluster.empty_disk(leader),
        }
    }
}

#[test]
fn one_order_explains_every_answer_whatever_befalls_the_leaders() {
    let Some(mut cluster) = Cluster::start_apart() else {
        return;
    };
    for node in ["node-1", "node-2", "node-3"] {
        cluster.join_node(node, "1xA100-80G");
    }
    let create = ["budgets", "set", "measured", "--tag", "team=nlp"];
    cluster
        .cli(&[&create[..], &["--amount", "1"]].concat())
        .expect(0);
    let (history, next) = (History::of(1), AtomicU64::new(2));
    let written: [AtomicU64; CLIENTS] = std::array::from_fn(|_| AtomicU64::new(0));
    let is_over = AtomicBool::new(false);
    let administrator = cluster.administrator();
    let ran = cluster.folder().join("ran");
    fs::create_dir(&ran).unwrap();
    let mut runs = Vec::new();
    thread::scope(|scope| {
        for written in &written {
            scope.spawn(|| ask(&administrator, &history, &next, written, &is_over));
        }
        // Also when something fails here, or the scope would wait for them for ever.
        let _over = Over(&is_over);
        for fault in Fault::ALL {
            // A second start of the same run would find the folder there and fail.
            let script = format!("mkdir {}/{fault:?}", ran.display());
            runs.push(submit(&cluster, "befallen", &script));

            let leader = cluster.leader();
            let began = Instant::now();
            fault.inflict(&mut cluster, leader);
            eventually(&format!("{fault:?}: another leads"), || {
                let heir = cluster.status()?["leader"].as_u64()?;
                (heir != leader).then_some(())
            });
            let led = began.elapsed();
            let so_far = || written.each_ref().map(|one| one.load(Ordering::Relaxed));
            let before = so_far();
            eventually(&format!("{fault:?}: every client writes"), || {
                let now = so_far();
                // The first may have been answered before the fault.
                let writes = |one: usize| now[one] >= before[one] + 2;
                (0..CLIENTS).all(writes).then_some(())
            });
            let served = began.elapsed();
            fault.mend(&mut cluster, leader);
            cluster.wait_until_heard(leader);
            let whole = began.elapsed();
            println!(
                "{fault:?}: another led after {led:.1?}, all were served after {served:.1?}, all well after {whole:.1?}"
            );
        }
    });
    let calls = history.calls();
    println!("{} calls", calls.len());
    linearizability::judge(&calls).unwrap_or_else(|why| panic!("no order explains it: {why}"));
    for run in &runs {
        eventually(&format!("{run} has succeeded"), || {
            let state = state(&cluster, run)?;
            assert_ne!(state, "failed", "{run}");
            (state == "succeeded").then_some(())
        });
    }
    assert_eq!(fs::read_dir(&ran).unwrap().count(), runs.len());
}

/// Says that it is over, however this ends.
struct Over<'a>(&'a AtomicBool);

impl Drop for Over<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
