//! Checks that a partitioned node stops its run before the run restarts elsewhere. Drops traffic in one direction until
//! the node's lease expires, 100 times, and reports the shortest gap between the old and the new attempt.

use anyhow::{Result, ensure};
use platform_benches::print;
use platform_e2e::random::Random;
use platform_e2e::{Direction, Options, OverlapProbe, Platform, Proxy, SecondNode};
use serde_json::json;
use std::thread;
use std::time::Duration;

const NODES: usize = 10;
const ROUNDS: usize = 10;
const LEASE_S: u64 = 2;

fn main() -> Result<()> {
    let platform = Platform::start_with(Options {
        devices: vec![format!("{NODES}xA100-80G")],
        arguments: vec!["--lease".to_owned(), format!("{LEASE_S}s")],
        ..Options::default()
    });
    let local_agent_data = platform.home().join("data/agent");
    let mut random = Random::seeded("fencing");
    let nodes: Vec<(Proxy, SecondNode)> = (0..NODES)
        .map(|number| {
            let name = format!("far-{number}");
            let address = platform.http().address;
            let proxy = Proxy::start(address, random.clone(), Duration::from_millis(3));
            let node = SecondNode::join_as(&name, &platform, &proxy.url(), &name, "1xT4-16G");
            (proxy, node)
        })
        .collect();
    let mut gaps_ms = Vec::new();
    for round in 0..ROUNDS {
        let mut runs = Vec::new();
        for (_, node) in &nodes {
            let name = format!("{}-{round}", node.name());
            let fence = json!({"mode": "fence"});
            let run = OverlapProbe::submit(&platform, &name, node.name(), fence);
            run.wait_for_attempt(&platform, 1);
            runs.push(run);
        }
        for (proxy, _) in &nodes {
            // Start the partition at a random point between two heartbeats.
            thread::sleep(Duration::from_millis(random.between(0, 1000 * LEASE_S / 6)));
            proxy.block(Direction::Up);
        }
        for (run, (_, node)) in runs.iter().zip(&nodes) {
            run.wait_for_attempt(&platform, 2);
            gaps_ms.push(run.gap_ms((&node.data(), 1), &local_agent_data));
        }
        for (run, (proxy, node)) in runs.iter().zip(&nodes) {
            proxy.heal();
            platform.cli(&["stop", "--yes", &run.id]).expect(0);
            platform.wait_for_end(&run.id);
            node.wait_until_ready(&platform);
        }
    }
    gaps_ms.sort_by(f64::total_cmp);
    let fenced = gaps_ms.iter().filter(|ms| **ms > 0.0).count();
    let total = gaps_ms.len();
    print(
        "fencing",
        gaps_ms[0],
        "ms at least between two attempts",
        "above 0, 100 times of 100",
        json!({
            "fenced_first": format!("{fenced} of {total}"),
            "median_ms": gaps_ms[total / 2],
            "lease_s": LEASE_S,
        }),
    );
    ensure!(
        fenced == total,
        "{} attempts overlapped with the next attempt",
        total - fenced
    );
    Ok(())
}
