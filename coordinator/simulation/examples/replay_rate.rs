//! Benchmarks history replay against real time: one month, 100 nodes of 8 GPUs, 6 tenants, and 30,000 runs at 90 %
//! load. Prints one JSON line.

use coordinator_admission::{DeviceDescription, DeviceTopology, NodeDescription};
use coordinator_core::commands::{self, Command, QuotaChange};
use coordinator_core::dry_run::{Charge, PastRun};
use coordinator_core::runs::RunOutcome;
use coordinator_core::state::State;
use coordinator_scheduler::DryRun;
use coordinator_simulation::history::{History, compare, replay};
use platform_spec::{
    AllocationPeriod, DeviceId, NodeName, PoolName, RunId, TenantName, UserName, WorkloadSpec,
};
use std::collections::BTreeSet;
use std::time::Instant;

const NODES: u64 = 100;
const RUNS: u64 = 30_000;
const MONTH_US: u64 = 30 * 24 * 3_600 * 1_000_000;
const TENANTS: [&str; 6] = ["nlp", "vision", "speech", "search", "ads", "robots"];

fn main() {
    let initial_state = initial_state();
    let history = history();
    let started = Instant::now();
    let replayed = replay(&history, initial_state.clone(), false, &mut |_| {});
    let elapsed_s = started.elapsed().as_secs_f64();
    let total = compare(&history, &replayed, None, NODES * 8_000)
        .total
        .replayed;
    let started = Instant::now();
    let calibrated = replay(&history, initial_state, true, &mut |_| {});
    let with_estimates_s = started.elapsed().as_secs_f64();
    let scored = calibrated.calibration.unwrap_or_default().scored();
    println!(
        "{{\"runs\":{RUNS},\"devices\":{},\"seconds\":{elapsed_s:.2},\"times_real_time\":{:.0},\
         \"wait_mean_s\":{},\"preemptions\":{},\"utilisation\":{:.3},\
         \"seconds_with_estimates\":{with_estimates_s:.2},\"estimates\":{},\"within\":{}}}",
        NODES * 8,
        MONTH_US as f64 / 1e6 / elapsed_s,
        total.wait_mean_us / 1_000_000,
        total.preemptions,
        total.utilisation,
        scored.0,
        scored.1,
    );
}

fn initial_state() -> State {
    let mut sim = DryRun::new(State::default(), 0);
    for node in 0..NODES {
        let name = NodeName::new(&format!("node-{node:03}")).expect("valid name");
        let devices = (0..8).map(|index| DeviceDescription {
            id: DeviceId(format!("{name}-{index}").into()),
            index,
            model: "A100-80G".to_owned(),
            memory_mib: 81_920,
            simulated: true,
            wiring: DeviceTopology::default(),
        });
        let description = Box::new(NodeDescription {
            pool: PoolName::default_pool(),
            boot_id: "boot".to_owned(),
            devices: devices.collect(),
            cpu_milli: 64_000,
            memory_mib: 512_000,
            runtimes: BTreeSet::from(["process".to_owned()]),
            agent_version: String::new(),
            rack: None,
            gang_address: None,
            address: None,
            name,
        });
        sim.apply(Command::RegisterNode(commands::RegisterNode {
            description,
        }));
    }
    for name in TENANTS {
        let tenant = TenantName::new(name).expect("valid name");
        sim.apply(Command::CreateTenant(commands::CreateTenant {
            tenant: tenant.clone(),
            parent: None,
            weight: None,
        }));
        sim.apply(Command::SetQuota(QuotaChange {
            tenant,
            pool: PoolName::default_pool(),
            model: None,
            gpu_milli: Some(128_000),
            limit_milli: None,
            lend_milli: None,
        }));
    }
    sim.state().replay_baseline(0)
}

/// Returns a deterministic pseudo-random number: the upper bits of Knuth's MMIX generator.
fn next_random(state: &mut u64) -> u64 {
    *state = state
        .wrapping_mul(6_364_136_223_846_793_005)
        .wrapping_add(1_442_695_040_888_963_407);
    *state >> 33
}

fn history() -> History {
    let mut seed = 17;
    let mut arrivals: Vec<u64> = (0..RUNS)
        .map(|_| next_random(&mut seed) % (MONTH_US / 1_000_000) * 1_000_000)
        .collect();
    arrivals.sort_unstable();
    let runs = (1..).zip(arrivals).map(|(id, arrival_us)| {
        let gpus = [1, 1, 1, 1, 2, 2, 4, 8][(next_random(&mut seed) % 8) as usize];
        // Mostly a few minutes, with a tail of days. The mean run takes 24,000 s on 2.5 GPUs.
        let duration_s = match next_random(&mut seed) % 10 {
            0..=4 => next_random(&mut seed) % 1_200,
            5..=7 => next_random(&mut seed) % 14_400,
            _ => next_random(&mut seed) % 220_000,
        };
        let tenant_index =
            (next_random(&mut seed) * next_random(&mut seed)) as usize % TENANTS.len();
        past_run(
            id,
            TENANTS[tenant_index],
            gpus,
            arrival_us,
            (duration_s + 10) * 1_000_000,
        )
    });
    History {
        since_us: 0,
        until_us: MONTH_US,
        runs: runs.collect(),
        arrays: Vec::new(),
    }
}

fn past_run(id: u64, tenant: &str, gpus: u32, arrival_us: u64, duration_us: u64) -> PastRun {
    let tenant = TenantName::new(tenant).expect("valid name");
    PastRun {
        id: RunId(id),
        spec: WorkloadSpec {
            name: "train".to_owned(),
            command: vec!["replayed".to_owned()],
            gpus: Some(gpus),
            pool: Some(PoolName::default_pool()),
            tenant: Some(tenant.clone()),
            ..WorkloadSpec::plain()
        },
        user: UserName::new("ana").expect("valid name"),
        tenant,
        submitted_us: arrival_us,
        array: None,
        attempts: vec![AllocationPeriod {
            placed_us: arrival_us,
            ended_us: Some(arrival_us + duration_us),
            preempted: false,
        }],
        end: Some((RunOutcome::Succeeded, arrival_us + duration_us)),
        charge: Charge::default(),
    }
}
