//! What an engine is asked for, whatever is in an image, and what is told of it. None has to answer here.

use super::*;
use crate::container::spec;
use crate::container::spec::Prepared;
use crate::daemon::capabilities::Ability;

/// Of a run that sets these itself, in a container of such an image.
fn variables(prepared: Prepared, own: &[(&str, &str)]) -> BTreeMap<String, String> {
    let folder = tempfile::tempdir().unwrap();
    let (context, _events) = context(folder.path(), Binds::default());
    let mut attempt = attempt(folder.path(), 1, BUSYBOX, &["true"]);
    fs::create_dir_all(attempt.work()).unwrap();
    let own = own
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    attempt.assignment.workload.environment.extend(own);
    let place = Place::new(folder.path(), "rig");
    let body = spec::container(&attempt, prepared, &context, &place, &Ability::default(), 0);
    let variables = body.unwrap().env.unwrap().into_iter();
    let parted = variables.map(|variable| {
        let (name, value) = variable.split_once('=').unwrap();
        (name.to_owned(), value.to_owned())
    });
    parted.collect()
}

fn image(python_path: Option<&str>) -> Prepared {
    Prepared {
        image: BUSYBOX.to_owned(),
        library_path: None,
        variables: python_path
            .map(|path| ("PYTHONPATH".to_owned(), path.to_owned()))
            .into_iter()
            .collect(),
    }
}

#[test]
fn nobody_gets_more_of_a_node_by_asking_nvidias_runtime_for_it() {
    let asked = [
        ("NVIDIA_VISIBLE_DEVICES", "all"),
        ("NVIDIA_MOFED", "enabled"),
        ("NVIDIA_NVSWITCH", "enabled"),
        ("NVIDIA_IMEX_CHANNELS", "0"),
    ];
    let found = variables(image(None), &asked);
    assert_eq!(found["NVIDIA_VISIBLE_DEVICES"], "void");
    for name in [
        "NVIDIA_GDRCOPY",
        "NVIDIA_GDS",
        "NVIDIA_IMEX_CHANNELS",
        "NVIDIA_MOFED",
        "NVIDIA_NVSWITCH",
    ] {
        // Empty and not absent, or the image's own would count.
        assert_eq!(found[name], "", "{name}");
    }
}

#[test]
fn modules_of_an_image_are_found_behind_the_sdk_unless_the_run_says_where_to_look() {
    let megatron = Some("/opt/Megatron-LM");
    let own = ("PYTHONPATH", "/platform/work/src");
    for (of_image, of_run, expected) in [
        (None, None, ""),
        (Some(""), None, ""),
        (megatron, None, ":/opt/Megatron-LM"),
        (None, Some(own), ":/platform/work/src"),
        (megatron, Some(own), ":/platform/work/src"),
        (megatron, Some(("PYTHONPATH", "")), ""),
    ] {
        let found = variables(image(of_image), of_run.as_slice());
        let expected = format!("/platform/sdk{expected}");
        assert_eq!(found["PYTHONPATH"], expected, "{of_image:?} {of_run:?}");
    }
}

#[test]
fn whoever_has_no_network_is_told_how_to_get_one() {
    let folder = tempfile::tempdir().unwrap();
    let (context, _events) = context(folder.path(), Binds::default());
    let attempt = attempt(folder.path(), 1, BUSYBOX, &["true"]);
    let told = spec::enforcement(&attempt.assignment, &context, &Ability::default());
    let remedy = "(to share the node's: platform tenants allow TENANT host-network --reason TEXT)";
    assert!(told.contains(remedy), "{told}");
}
