//! Tests of the container specification that need no daemon.

use super::*;
use crate::container::spec;
use crate::container::spec::PreparedImage;
use crate::daemon::capabilities::Capabilities;

fn variables(prepared: PreparedImage, overrides: &[(&str, &str)]) -> BTreeMap<String, String> {
    let folder = tempfile::tempdir().unwrap();
    let (context, _events) = context(folder.path(), Binds::default());
    let mut attempt = attempt(folder.path(), 1, BUSYBOX, &["true"]);
    fs::create_dir_all(attempt.work()).unwrap();
    let overrides = overrides
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    attempt.assignment.workload.environment.extend(overrides);
    let owner = Owner::new(folder.path(), "rig");
    let body = spec::container(
        &attempt,
        prepared,
        &context,
        &owner,
        &Capabilities::default(),
        0,
    );
    let variables = body.unwrap().env.unwrap().into_iter();
    let pairs = variables.map(|variable| {
        let (name, value) = variable.split_once('=').unwrap();
        (name.to_owned(), value.to_owned())
    });
    pairs.collect()
}

fn image(python_path: Option<&str>) -> PreparedImage {
    PreparedImage {
        image: BUSYBOX.to_owned(),
        library_path: None,
        variables: python_path
            .map(|path| ("PYTHONPATH".to_owned(), path.to_owned()))
            .into_iter()
            .collect(),
    }
}

#[test]
fn nvidia_variables_cannot_expose_extra_devices() {
    let requested = [
        ("NVIDIA_VISIBLE_DEVICES", "all"),
        ("NVIDIA_MOFED", "enabled"),
        ("NVIDIA_NVSWITCH", "enabled"),
        ("NVIDIA_IMEX_CHANNELS", "0"),
    ];
    let found = variables(image(None), &requested);
    assert_eq!(found["NVIDIA_VISIBLE_DEVICES"], "void");
    for name in [
        "NVIDIA_GDRCOPY",
        "NVIDIA_GDS",
        "NVIDIA_IMEX_CHANNELS",
        "NVIDIA_MOFED",
        "NVIDIA_NVSWITCH",
    ] {
        // Must be empty rather than unset, to override the image's value.
        assert_eq!(found[name], "", "{name}");
    }
}

#[test]
fn image_pythonpath_is_appended_after_sdk_unless_run_sets_its_own() {
    let megatron = Some("/opt/Megatron-LM");
    let overrides = ("PYTHONPATH", "/platform/work/src");
    for (image_path, run_path, expected) in [
        (None, None, ""),
        (Some(""), None, ""),
        (megatron, None, ":/opt/Megatron-LM"),
        (None, Some(overrides), ":/platform/work/src"),
        (megatron, Some(overrides), ":/platform/work/src"),
        (megatron, Some(("PYTHONPATH", "")), ""),
    ] {
        let found = variables(image(image_path), run_path.as_slice());
        let expected = format!("/platform/sdk{expected}");
        assert_eq!(found["PYTHONPATH"], expected, "{image_path:?} {run_path:?}");
    }
}

#[test]
fn container_without_network_gets_hint_about_host_networking() {
    let folder = tempfile::tempdir().unwrap();
    let (context, _events) = context(folder.path(), Binds::default());
    let attempt = attempt(folder.path(), 1, BUSYBOX, &["true"]);
    let summary = spec::enforcement(&attempt.assignment, &context, &Capabilities::default());
    let hint = "(for host networking: platform tenants allow TENANT host-network --reason TEXT)";
    assert!(summary.contains(hint), "{summary}");
}
