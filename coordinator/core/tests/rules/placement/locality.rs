//! Among equally good nodes, placement prefers those that have the run's image or files cached.

use coordinator_admission::RejectionKind;
use coordinator_core::commands;
use coordinator_core::commands::Command;
use coordinator_fixtures::*;
use platform_spec::WorkloadSpec;
use std::collections::BTreeSet;

const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];

fn world() -> World {
    let mut world = World::new();
    for name in NODES {
        let mut description = describe(name, "default", "2xA100-80G");
        description.runtimes.insert("docker".to_owned());
        world.join(description);
    }
    world
}

fn report_images(world: &mut World, node: &str, images: &[&str]) {
    let audited = world.state.outbox().len();
    let events = world.accept(Command::NoteImages(commands::NoteImages {
        node: node_name(node),
        images: images.iter().map(|&image| image.to_owned()).collect(),
    }));
    assert_eq!(events, []);
    assert_eq!(world.state.outbox().len(), audited, "should not be audited");
}

fn place_with_image(world: &mut World, image: &str) -> String {
    let run = world.submit(WorkloadSpec {
        image: Some(image.to_owned()),
        ..gpus(1)
    });
    assert_eq!(world.plan_and_place(), [run]);
    let node = world.attempt(run).members[0].node.to_string();
    world.accept(Command::Cancel(commands::Cancel { run, reason: None }));
    node
}

#[test]
fn run_prefers_node_that_has_its_image_cached_even_under_an_equivalent_name() {
    let mut world = world();
    report_images(&mut world, "node-2", &["python:3.12", "train:latest"]);
    report_images(&mut world, "node-3", &["registry:5000/team/train:2"]);
    for (image, node) in [
        ("python:3.12", "node-2"),
        ("docker.io/library/train", "node-2"),
        ("registry:5000/team/train:2", "node-3"),
    ] {
        assert_eq!(place_with_image(&mut world, image), node, "{image}");
    }
    // The image moves from `node-2` to `node-3`.
    report_images(&mut world, "node-2", &[]);
    report_images(&mut world, "node-3", &["python:3.12"]);
    assert_eq!(place_with_image(&mut world, "python:3.12"), "node-3");
}

#[test]
fn run_does_not_wait_for_busy_node_that_has_its_image_cached() {
    let mut world = world();
    report_images(&mut world, "node-2", &["python:3.12"]);
    let other = world.submit(gpus(2));
    world.place_on(other, &[("node-2", &[0, 1])]);
    assert_ne!(place_with_image(&mut world, "python:3.12"), "node-2");
}

#[test]
fn rejects_report_with_too_many_images() {
    let mut world = world();
    let images: BTreeSet<String> = (0..257).map(|number| format!("image-{number}")).collect();
    let node = node_name("node-1");
    let rejection = world.reject(Command::NoteImages(commands::NoteImages { node, images }));
    assert_eq!(rejection.kind, RejectionKind::Invalid);
}
