//! Tests placement invariants and the choice of nodes and devices.

use super::inventory::{FreeNode, Inventory};
use super::mix::Mix;
use super::shape::Shape;
use coordinator_core::nodes::{Node, NodeCondition};
use coordinator_core::placement::RankPlacement;
use coordinator_fixtures::{describe, device, node_name, pool_name};
use platform_spec::WHOLE_DEVICE_MILLI;
use proptest::prelude::*;
use std::collections::BTreeSet;
use std::sync::Arc;

pub(super) fn share_of(share_milli: u32, cpu_milli: u64) -> Shape {
    Shape {
        devices: 1,
        share_milli,
        gpu_memory_mib: None,
        gpu_memory_ceiling_mib: None,
        gpu_memory_reserve_mib: 0,
        gpu_models: Vec::new(),
        only_model: None,
        memory_share: None,
        cpu_milli,
        memory_mib: 0,
        runtime: "process",
    }
}

fn whole(devices: u32, cpu_milli: u64) -> Shape {
    Shape {
        devices,
        ..share_of(WHOLE_DEVICE_MILLI, cpu_milli)
    }
}

fn node(name: &str, devices: &str, cpu_milli: u64) -> Node {
    let mut description = describe(name, "default", devices);
    description.cpu_milli = cpu_milli;
    Node::new(description)
}

fn inventory(nodes: &[Node]) -> Inventory {
    Inventory::of_nodes(&pool_name("default"), nodes)
}

fn inventory_with_mix(nodes: &[Node], mix: &[(Shape, u64)]) -> Inventory {
    let mut inventory = inventory(nodes);
    let mut observed = Mix::new();
    for (shape, count) in mix {
        observed.observe(shape, *count);
    }
    inventory.learn(&observed);
    inventory
}

/// Places one rank and returns its node and devices.
fn placed(inventory: &mut Inventory, shape: &Shape) -> Option<(String, Vec<String>)> {
    let rank = inventory.take(shape, 1)?.remove(0);
    let devices = rank.devices.iter().map(ToString::to_string).collect();
    Some((rank.node.to_string(), devices))
}

fn free_capacity(inventory: &Inventory, nodes: &[Node]) -> Vec<Option<FreeNode>> {
    nodes
        .iter()
        .map(|node| inventory.free_on(&node.description.name))
        .collect()
}

/// Reference implementation of the fit check for one node.
fn could_host(node: &Node, free: &FreeNode, shape: &Shape) -> bool {
    let devices = node.description.devices.iter().zip(&free.devices);
    let fitting = devices
        .filter(|(device, (share_milli, memory_mib))| {
            shape.accepts(&device.model)
                && *share_milli >= shape.share_milli as i32
                && *memory_mib
                    >= (shape.memory_on(device.memory_mib) + shape.gpu_memory_reserve_mib) as i64
        })
        .count();
    free.cpu_milli >= shape.cpu_milli as i64
        && free.memory_mib >= shape.memory_mib as i64
        && fitting >= shape.devices as usize
}

#[test]
fn picks_tightest_fitting_gpu_when_there_is_no_request_history() {
    let nodes = [
        node("node-1", "2xA100-80G", 64_000),
        node("node-2", "2xA100-80G", 64_000),
    ];
    let mut inventory = inventory(&nodes);
    for (shape, to) in [
        (share_of(300, 0), "node-1-gpu-0"),
        (share_of(300, 0), "node-1-gpu-0"),
        (share_of(500, 0), "node-1-gpu-1"),
        (share_of(400, 0), "node-1-gpu-0"),
        (whole(1, 0), "node-2-gpu-0"),
    ] {
        let (_, devices) = placed(&mut inventory, &shape).expect("shape should fit");
        assert_eq!(devices, [to], "{shape:?}");
    }
}

#[test]
fn refresh_picks_up_new_rack_label() {
    let mut nodes = ["node-1", "node-2", "node-3"].map(|name| node(name, "A100-80G", 64_000));
    let mut inventory = inventory(&nodes);
    for at in [0, 2] {
        Arc::make_mut(&mut nodes[at].description).rack = Some("r1".to_owned());
        inventory.refresh_node(&nodes[at]);
    }
    let ranks = inventory.take(whole(1, 0), 2).expect("gang should fit");
    let on: Vec<String> = ranks.iter().map(|rank| rank.node.to_string()).collect();
    assert_eq!(on, ["node-1", "node-3"]);
}

#[test]
fn cpu_only_request_prefers_node_with_cpu_that_gpu_runs_do_not_need() {
    // Both nodes have two GPUs, but only one node has more CPU than the expected GPU requests can use.
    let nodes = [
        node("node-1", "2xA100-80G", 24_000),
        node("node-2", "2xA100-80G", 96_000),
    ];
    let cpu_only = whole(0, 12_000);
    let mix = [(whole(1, 12_000), 10), (cpu_only.clone(), 5)];
    let (on, _) =
        placed(&mut inventory_with_mix(&nodes, &mix), &cpu_only).expect("shape should fit");
    assert_eq!(on, "node-2");
    let (on, _) = placed(&mut inventory(&nodes), &cpu_only).expect("shape should fit");
    assert_eq!(on, "node-1", "best fit ignores the workload mix");
}

#[test]
fn fractional_request_leaves_gpu_share_that_expected_requests_can_fill() {
    // Of GPUs with 700 and 600 milli-GPUs free, only the second can be filled exactly by requests for 300.
    let nodes = [node("node-1", "2xA100-80G", 64_000)];
    let mut inventory = inventory_with_mix(&nodes, &[(share_of(300, 1_000), 10)]);
    let devices = |ids: &[u32]| RankPlacement {
        node: node_name("node-1"),
        devices: ids.iter().map(|id| device("node-1", *id)).collect(),
    };
    let mut occupied = nodes[0].clone();
    occupied.devices[0].share_milli = 300;
    occupied.devices[1].share_milli = 400;
    inventory.refresh_node(&occupied);
    let chosen = inventory.choose(share_of(300, 1_000), 1);
    assert_eq!(chosen, Some(vec![devices(&[1])]));
    let chosen = inventory.choose(share_of(100, 1_000), 1);
    assert_eq!(
        chosen,
        Some(vec![devices(&[0])]),
        "the device with 700 free still fits two requests of 300"
    );
}

#[test]
fn request_for_any_gpu_avoids_scarce_gpu_model() {
    let nodes = [
        node("node-1", "2xT4-16G", 64_000),
        node("node-2", "2xA100-80G", 64_000),
    ];
    let mut bound = whole(1, 1_000);
    bound.gpu_models = vec!["T4-16G".to_owned()];
    let free = whole(1, 1_000);
    let mut inventory = inventory_with_mix(&nodes, &[(bound.clone(), 50), (free.clone(), 50)]);
    for _ in 0..2 {
        let (on, _) = placed(&mut inventory, &free).expect("shape should fit");
        assert_eq!(on, "node-2");
    }
    let (on, _) = placed(&mut inventory, &bound).expect("shape should fit");
    assert_eq!(on, "node-1");
}

#[test]
fn multi_node_request_gets_distinct_nodes_or_nothing_at_all() {
    let nodes: Vec<Node> = (0..4)
        .map(|number| node(&format!("node-{number}"), "2xA100-80G", 64_000))
        .collect();
    let mut inventory = inventory(&nodes);
    let before = free_capacity(&inventory, &nodes);
    assert_eq!(inventory.take(whole(1, 0), 5), None);
    assert_eq!(free_capacity(&inventory, &nodes), before);
    let ranks = inventory.take(whole(1, 0), 4).expect("four nodes");
    let names: BTreeSet<_> = ranks.iter().map(|rank| rank.node.clone()).collect();
    assert_eq!(names.len(), 4);
    assert_eq!(inventory.take(whole(2, 0), 1), None);
    inventory.deallocate(whole(1, 0), &ranks);
    assert_eq!(free_capacity(&inventory, &nodes), before);
    assert_eq!(inventory.take(whole(1, 0), 0), Some(Vec::new()));
}

#[test]
fn inventory_tracks_added_changed_and_removed_nodes() {
    let mut known = node("node-1", "A100-80G", 64_000);
    let mut inventory = inventory(std::slice::from_ref(&known));
    let request = whole(1, 0);
    assert!(inventory.choose(&request, 1).is_some());
    known.condition = NodeCondition::Cordoned {
        reason: "x".to_owned(),
    };
    inventory.refresh_node(&known);
    assert_eq!(inventory.choose(&request, 1), None);
    assert_eq!(inventory.free_on(&node_name("node-1")), None);
    known.condition = NodeCondition::Ready;
    known.devices[0].share_milli = 1;
    inventory.refresh_node(&known);
    assert_eq!(inventory.choose(&request, 1), None);
    inventory.refresh_node(&node("node-2", "A100-80G", 64_000));
    let ranks = inventory.take(&request, 1).expect("room on the new node");
    assert_eq!(ranks[0].node, node_name("node-2"));
    inventory.remove_node(&node_name("node-2"));
    inventory.deallocate(&request, &ranks);
    assert_eq!(
        inventory.choose(&request, 1),
        None,
        "a removed node must not be chosen"
    );
    let mut elsewhere = node("node-3", "A100-80G", 64_000);
    Arc::make_mut(&mut elsewhere.description).pool = pool_name("gold");
    inventory.refresh_node(&elsewhere);
    assert_eq!(inventory.choose(&request, 1), None);
}

#[test]
fn placement_is_independent_of_node_join_order() {
    // Each node sorts just before the previous one, which repeatedly exhausts the gaps between sort keys.
    let mut names: Vec<String> = (0..100).map(|number| format!("node-{number:03}")).collect();
    names.rotate_left(1);
    names[..99].reverse();
    let all: Vec<Node> = names
        .iter()
        .map(|name| node(name, "2xA100-80G", 8_000))
        .collect();
    let mut reused = inventory(&all[..1]);
    for joining in &all[1..] {
        reused.refresh_node(joining);
        reused.check();
    }
    let mut sorted = all.clone();
    sorted.sort_by(|one, other| one.description.name.cmp(&other.description.name));
    let mut fresh = inventory(&sorted);
    for target in [&mut reused, &mut fresh] {
        target.begin_dry_run();
    }
    for number in 0..300 {
        let shape = match number % 3 {
            0 => whole(1, 100),
            1 => share_of(400, 0),
            _ => share_of(700, 50),
        };
        assert_eq!(
            reused.take(&shape, 1),
            fresh.take(&shape, 1),
            "decision {number}"
        );
    }
    for name in reused.end_dry_run() {
        let untouched = all.iter().find(|node| node.description.name == name);
        reused.refresh_node(untouched.expect("node should exist"));
    }
    reused.begin_dry_run();
    let mut fresh = inventory(&sorted);
    assert_eq!(
        reused.take(whole(2, 0), 3),
        fresh.take(whole(2, 0), 3),
        "the dry run should be rolled back"
    );
}

#[test]
fn overcommitted_node_accepts_nothing_until_freed() {
    let mut over = node("node-1", "A100-80G", 64_000);
    over.cpu_reserved_milli = 70_000;
    over.devices[0].share_milli = 1_500;
    let mut inventory = inventory(&[over]);
    assert_eq!(inventory.choose(whole(0, 0), 1), None);
    assert_eq!(inventory.choose(share_of(1, 0), 1), None);
    let held = [RankPlacement {
        node: node_name("node-1"),
        devices: vec![device("node-1", 0)],
    }];
    let mut freed = share_of(1_000, 10_000);
    freed.gpu_memory_mib = Some(0);
    inventory.deallocate(&freed, &held);
    assert!(inventory.choose(share_of(500, 4_000), 1).is_some());
    assert_eq!(inventory.choose(share_of(501, 4_000), 1), None);
}

#[test]
fn rejects_huge_requests_without_overflow() {
    let nodes = [node("node-1", "2xA100-80G", 64_000)];
    let huge = Shape {
        devices: u32::MAX,
        share_milli: u32::MAX,
        cpu_milli: u64::MAX,
        memory_mib: u64::MAX,
        gpu_memory_mib: Some(u64::MAX),
        ..whole(1, 0)
    };
    let mut inventory = inventory_with_mix(&nodes, &[(huge.clone(), u64::MAX), (whole(1, 1), 1)]);
    assert_eq!(inventory.take(&huge, usize::MAX), None);
    assert!(inventory.take(whole(2, 1), 1).is_some());
}

fn any_shape() -> impl Strategy<Value = Shape> {
    let models = prop_oneof![
        4 => Just(Vec::new()),
        1 => Just(vec!["T4-16G".to_owned()]),
        1 => Just(vec!["A100".to_owned(), "T4-16G".to_owned()]),
    ];
    let memory = prop_oneof![3 => Just(None), 1 => (0_u64..90_000).prop_map(Some)];
    let size = prop_oneof![
        3 => (1_u32..=1_000).prop_map(|share| (1, share)),
        2 => (0_u32..=4).prop_map(|devices| (devices, WHOLE_DEVICE_MILLI)),
    ];
    let memory = (memory, prop_oneof![Just(0), 0_u64..20_000]);
    let node = (0_u64..40_000, 0_u64..300_000);
    (size, node, memory, models).prop_map(|(size, node, memory, gpu_models)| Shape {
        devices: size.0,
        share_milli: size.1,
        gpu_memory_mib: memory.0,
        gpu_memory_ceiling_mib: None,
        gpu_memory_reserve_mib: if size.1 < WHOLE_DEVICE_MILLI {
            memory.1
        } else {
            0
        },
        gpu_models,
        only_model: None,
        memory_share: None,
        cpu_milli: node.0,
        memory_mib: node.1,
        runtime: "process",
    })
}

fn any_nodes() -> impl Strategy<Value = Vec<Node>> {
    let kinds = prop::sample::select(vec!["", "4xA100-80G", "2xT4-16G", "T4-16G,2xA100-80G"]);
    let cpus = prop::sample::select(vec![16_000_u64, 64_000]);
    prop::collection::vec((kinds, cpus), 1..7).prop_map(|nodes| {
        let numbered = nodes.into_iter().enumerate();
        numbered
            .map(|(number, (kind, cpu))| node(&format!("node-{number}"), kind, cpu))
            .collect()
    })
}

#[test]
fn places_requests_when_node_scores_overflow() {
    let nodes = [node("node-0", "1xT4-16G,2xA100-80G", 64_000)];
    let whole = |devices: u32, cpu_milli: u64, memory_mib: u64| Shape {
        devices,
        share_milli: WHOLE_DEVICE_MILLI,
        gpu_memory_mib: None,
        gpu_memory_ceiling_mib: None,
        gpu_memory_reserve_mib: 0,
        gpu_models: Vec::new(),
        only_model: None,
        memory_share: None,
        cpu_milli,
        memory_mib,
        runtime: "process",
    };
    // A request for one millicore.
    let tiny = whole(0, 1, 0);
    let mix = [
        (whole(2, 11_101, 0), 2),
        (tiny.clone(), 1),
        (whole(1, 0, 53_249), 1),
    ];
    let mut inventory = inventory_with_mix(&nodes, &mix);
    assert!(inventory.take(whole(1, 0, 53_249), 1).is_some());
    assert!(inventory.take(&tiny, 1).is_some());
    assert!(inventory.take(whole(2, 11_101, 0), 1).is_some());
    inventory.check();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn placement_succeeds_whenever_request_fits_is_reversible_and_never_overcommits(
        nodes in any_nodes(),
        requested in prop::collection::vec((any_shape(), 1_usize..4, any::<bool>()), 1..60),
        has_mix in any::<bool>(),
    ) {
        let mut inventory = inventory(&nodes);
        if has_mix {
            let mut mix = Mix::new();
            for (shape, ranks, _) in &requested {
                mix.observe(shape, *ranks as u64);
            }
            inventory.learn(&mix);
        }
        let empty = free_capacity(&inventory, &nodes);
        let mut held: Vec<(Shape, Vec<RankPlacement>)> = Vec::new();
        for (shape, ranks, releases) in &requested {
            let before = free_capacity(&inventory, &nodes);
            let hosts = nodes
                .iter()
                .zip(&before)
                .filter(|(node, free)| {
                    free.as_ref().is_some_and(|free| could_host(node, free, shape))
                })
                .count();
            let chosen = inventory.choose(shape, *ranks);
            let taken = inventory.take(shape, *ranks);
            prop_assert_eq!(&chosen, &taken, "choose and take should agree");
            prop_assert_eq!(taken.is_some(), hosts >= *ranks, "{} hosts for {:?}", hosts, shape);
            if let Some(taken) = taken {
                let on: BTreeSet<_> = taken.iter().map(|rank| &rank.node).collect();
                prop_assert_eq!(on.len(), *ranks);
                for rank in &taken {
                    let given: BTreeSet<_> = rank.devices.iter().collect();
                    prop_assert_eq!(given.len(), shape.devices as usize);
                }
                held.push((shape.clone(), taken));
            } else {
                prop_assert_eq!(&before, &free_capacity(&inventory, &nodes));
            }
            for free in free_capacity(&inventory, &nodes).into_iter().flatten() {
                prop_assert!(free.cpu_milli >= 0 && free.memory_mib >= 0);
                prop_assert!(free.devices.iter().all(|(share, memory)| *share >= 0 && *memory >= 0));
            }
            inventory.check();
            if *releases && let Some((shape, ranks)) = held.pop() {
                inventory.deallocate(&shape, &ranks);
            }
        }
        for (shape, ranks) in held {
            inventory.deallocate(&shape, &ranks);
        }
        prop_assert_eq!(free_capacity(&inventory, &nodes), empty);
        inventory.check();
    }
}
