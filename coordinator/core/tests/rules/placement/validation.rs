//! `apply` validates each placement, so a stale or wrong plan cannot allocate a device twice.

use coordinator_core::commands::{self, Command, QuotaChange};
use coordinator_core::placement::Placement;
use coordinator_core::runs::{EndKind, RunPhase};
use coordinator_core::state::Event;
use coordinator_fixtures::*;
use platform_spec::{Exception, RankPhase, RunId, WorkloadSpec};

fn two_nodes() -> World {
    World::with_nodes(&[("node-1", "2xA100-80G"), ("node-2", "2xA100-80G,T4-16G")])
}

#[test]
fn each_placement_assigns_devices_and_a_new_epoch_number_to_the_attempt() {
    let mut world = two_nodes();
    let first = world.submit(gpus(1));
    let second = world.submit(gang(2));
    world.place_on(first, &[("node-1", &[1])]);
    world.place_on(second, &[("node-2", &[0]), ("node-1", &[0])]);
    let attempt = world.attempt(second);
    assert_eq!((attempt.number, attempt.epoch.0), (1, 2));
    assert_eq!(world.state.highest_epoch(), attempt.epoch);
    let grant = &attempt.members[0].devices[0];
    assert_eq!(grant.device, device("node-2", 0));
    assert_eq!((grant.share_milli, grant.memory_mib), (1_000, 81_920));
    assert_eq!(grant.price_per_gpu_hour_micro, 2_500_000);
    assert_eq!(attempt.members[1].phase, RankPhase::Assigned);
    let used = world
        .state
        .used_milli(&tenant_name("default"), &pool_name("default"));
    assert_eq!(used, 3_000);
}

#[test]
fn multi_node_container_run_gets_private_network_if_all_nodes_support_it() {
    let mut world = World::new();
    for (number, address) in (1..).zip(["10.0.0.1", "10.0.0.2", "10.0.0.2", "none"]) {
        let mut node = describe(&format!("node-{number}"), "default", "8xA100-80G");
        node.gang_address = address.parse().ok();
        node.runtimes.insert("docker".to_owned());
        world.join(node);
    }
    let in_container = |spec| WorkloadSpec {
        image: Some("trainer:1".to_owned()),
        ..spec
    };
    let (pair, own) = (["node-2", "node-1"], ["10.0.0.2", "10.0.0.1"]);
    let one_machine = ["node-1", "node-2", "node-3"];
    let table: [(_, _, &[&str], &[&str]); 5] = [
        ("supported", in_container(gang(2)), &pair, &own),
        ("no containers", gang(2), &pair, &[]),
        ("single node", in_container(gpus(1)), &pair[..1], &[]),
        (
            "two on one machine",
            in_container(gang(3)),
            &one_machine,
            &[],
        ),
        (
            "no address",
            in_container(gang(2)),
            &["node-1", "node-4"],
            &[],
        ),
    ];
    let addresses = |world: &mut World, device, spec, nodes: &[&str]| {
        let run = world.submit(spec);
        let devices = [device];
        let ranks: Vec<_> = nodes.iter().map(|node| (*node, &devices[..])).collect();
        world.place_on(run, &ranks);
        let addresses = world.attempt(run).gang_addresses.iter();
        addresses.map(ToString::to_string).collect::<Vec<_>>()
    };
    for (device, (case, spec, nodes, expected)) in (0..).zip(table) {
        assert_eq!(
            addresses(&mut world, device, spec, nodes),
            expected,
            "{case}"
        );
    }
    world.accept(Command::SetException(commands::SetException {
        tenant: tenant_name("default"),
        exception: Exception::HostNetwork,
        reason: Some("each percent of speed counts".to_owned()),
    }));
    let shared = addresses(&mut world, 7, in_container(gang(2)), &pair);
    assert!(shared.is_empty(), "{shared:?}");
}

#[test]
fn rejects_stale_and_invalid_placements_individually() {
    let mut world = two_nodes();
    let mut other = describe("node-3", "other", "A100-80G");
    other.cpu_milli = 1;
    world.join(other);
    let holder = world.submit(gpus(1));
    world.place_on(holder, &[("node-1", &[0])]);
    let one = world.submit(gpus(1));
    let two = world.submit(gpus(2));
    let pair = world.submit(gang(2));
    let t4 = world.submit(WorkloadSpec {
        gpu_model: Some("T4-16G".to_owned()),
        ..gpus(1)
    });
    let large = world.submit(WorkloadSpec {
        gpu_memory_mib: Some(20_000),
        ..gpus(1)
    });
    let ended = world.submit(gpus(1));
    world.cancel(ended);
    let table: &[(Placement, &str)] = &[
        (
            placement(RunId(99), 1, &[("node-1", &[1])]),
            "does not exist",
        ),
        (placement(holder, 2, &[("node-1", &[1])]), "is not queued"),
        (placement(ended, 1, &[("node-1", &[1])]), "is not queued"),
        (
            placement(one, 2, &[("node-1", &[1])]),
            "the plan is for attempt 2, but the next attempt is 1",
        ),
        (
            placement(one, 0, &[("node-1", &[1])]),
            "the plan is for attempt 0",
        ),
        (placement(one, 1, &[("node-1", &[0])]), "is taken"),
        (placement(one, 1, &[("node-1", &[7])]), "has no device"),
        (
            placement(one, 1, &[("node-1", &[])]),
            "the plan has 0 devices, expected 1",
        ),
        (
            placement(one, 1, &[("node-1", &[0, 1])]),
            "the plan has 2 devices, expected 1",
        ),
        (
            placement(one, 1, &[("node-9", &[0])]),
            "node node-9 does not exist",
        ),
        (
            placement(one, 1, &[("node-3", &[0])]),
            "is not ready or not in pool default",
        ),
        (placement(one, 1, &[]), "the plan has 0 ranks, expected 1"),
        (
            placement(one, 1, &[("node-1", &[1]), ("node-2", &[0])]),
            "the plan has 2 ranks, expected 1",
        ),
        (
            placement(two, 1, &[("node-2", &[0, 0])]),
            "the plan has 1 devices, expected 2",
        ),
        (placement(two, 1, &[("node-1", &[0, 1])]), "GPUs exhausted"),
        (
            placement(pair, 1, &[("node-2", &[0]), ("node-2", &[1])]),
            "two ranks share a node",
        ),
        (
            placement(pair, 1, &[("node-2", &[0]), ("node-1", &[0])]),
            "is taken",
        ),
        (
            placement(t4, 1, &[("node-2", &[0])]),
            "has the wrong model: A100-80G",
        ),
        (placement(t4, 1, &[("node-1", &[1])]), "model mismatch"),
        (placement(large, 1, &[("node-2", &[2])]), "is taken"),
    ];
    for (placement, expected) in table {
        let before = world.state.runs().clone();
        let nodes = world.state.nodes().clone();
        let reason = world.try_place(placement.clone()).expect_err(expected);
        assert!(reason.contains(expected), "{reason} / {expected}");
        assert_eq!(&before, world.state.runs(), "{expected}");
        assert_eq!(&nodes, world.state.nodes(), "nodes changed: {expected}");
    }
}

#[test]
fn rejected_placement_does_not_block_rest_of_plan() {
    let mut world = two_nodes();
    let (first, second, third) = (
        world.submit(gpus(2)),
        world.submit(gpus(2)),
        world.submit(gpus(1)),
    );
    let events = world.apply(Command::Place(commands::Place {
        placements: vec![
            placement(first, 1, &[("node-1", &[0, 1])]),
            placement(second, 1, &[("node-1", &[0, 1])]),
            placement(first, 1, &[("node-2", &[0, 1])]),
            placement(third, 1, &[("node-2", &[1])]),
        ],
    }));
    assert!(matches!(
        events.as_slice(),
        [
            Event::RunPlaced { .. },
            Event::PlacementRefused { .. },
            Event::PlacementRefused { .. },
            Event::RunPlaced { .. }
        ]
    ));
}

#[test]
fn only_ready_nodes_accept_runs() {
    for action in ["cordon", "drain", "lose"] {
        let mut world = two_nodes();
        let run = world.submit(gpus(1));
        let (node, reason) = (node_name("node-1"), "a test".to_owned());
        world.accept(match action {
            "cordon" => Command::Cordon(commands::Cordon { node, reason }),
            "drain" => Command::Drain(commands::Drain {
                node,
                reason,
                grace_ms: 1_000,
            }),
            _ => Command::LoseNode(commands::LoseNode {
                node,
                silent_since_us: None,
            }),
        });
        let result = world.try_place(placement(run, 1, &[("node-1", &[0])]));
        assert!(
            result.is_err_and(|reason| reason.contains("is not ready")),
            "{action}"
        );
    }
}

#[test]
fn rejects_placement_that_would_exceed_tenant_gpu_limit() {
    let mut world = two_nodes();
    let (first, second) = (world.submit(gpus(1)), world.submit(gpus(1)));
    let quota = |gpu_milli: Option<u64>| {
        Command::SetQuota(QuotaChange {
            tenant: tenant_name("default"),
            pool: pool_name("default"),
            model: None,
            gpu_milli,
            limit_milli: gpu_milli,
            lend_milli: None,
        })
    };
    world.accept(quota(Some(1_999)));
    world.place_on(first, &[("node-1", &[0])]);
    let result = world.try_place(placement(second, 1, &[("node-1", &[1])]));
    assert_eq!(
        result,
        Err("tenant default holds 1 of its limit of 1.999 GPUs".to_owned())
    );
    world.end(first, 0, EndKind::Exited { code: 0 });
    world.place_on(second, &[("node-1", &[1])]);
    world.accept(quota(Some(0)));
    assert_eq!(
        world.run(second).phase,
        RunPhase::Active,
        "lowering the quota should not stop a run"
    );
}

#[test]
fn runs_sharing_a_gpu_cannot_together_exceed_its_capacity_or_memory() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    world.set_policy(|policy| policy.gpu_memory_reserve_mib = 0);
    let runs: Vec<_> = (0..3).map(|_| world.submit(share(400))).collect();
    world.place_on(runs[0], &[("node-1", &[0])]);
    world.place_on(runs[1], &[("node-1", &[0])]);
    assert!(
        world
            .try_place(placement(runs[2], 1, &[("node-1", &[0])]))
            .is_err()
    );
    let memory_heavy = world.submit(WorkloadSpec {
        gpu_memory_mib: Some(16_385),
        ..share(100)
    });
    assert!(
        world
            .try_place(placement(memory_heavy, 1, &[("node-1", &[0])]))
            .is_err()
    );
    let rest = world.submit(share(200));
    world.place_on(rest, &[("node-1", &[0])]);
    let grants = &world.state.nodes()["node-1"].devices[0];
    assert_eq!((grants.share_milli, grants.memory_mib), (1_000, 81_920));
}

#[test]
fn reserves_and_releases_cpu_and_memory() {
    let mut world = World::with_nodes(&[("node-1", "")]);
    let half = WorkloadSpec {
        gpus: Some(0),
        cpu_milli: Some(40_000),
        memory_mib: Some(1_024),
        ..spec()
    };
    let (first, second) = (world.submit(half.clone()), world.submit(half));
    world.place_on(first, &[("node-1", &[])]);
    let result = world.try_place(placement(second, 1, &[("node-1", &[])]));
    assert_eq!(result, Err("node node-1: CPU exhausted".to_owned()));
    world.end(first, 0, EndKind::Exited { code: 0 });
    assert_eq!(world.state.nodes()["node-1"].memory_reserved_mib, 0);
    world.place_on(second, &[("node-1", &[])]);
}
