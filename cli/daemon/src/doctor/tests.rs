//! Tests that `agent doctor` suggests a fix for each fault, and rates a fault `Bad` only if it prevents runs.

use super::findings::*;
use agent_docker::DaemonInfo;
use agent_telemetry::UnusableGpu;
use cli_output::Paint;
use cli_output::escapes::EscapeFilter;

fn healthy() -> NodeFacts {
    NodeFacts {
        driver: Some(("580.95.05".to_owned(), 8)),
        driver_error: None,
        has_kernel_module: true,
        missing_devices: 0,
        unusable: Vec::new(),
        integrated: 0,
        lacks_fabric: false,
        docker: Ok(DaemonInfo {
            version: "27.3.1".to_owned(),
            full_folder: None,
        }),
        toolkit: Some("NVIDIA Container Toolkit CLI version 1.17.8\ncommit: f2".to_owned()),
        has_mps: true,
        mps_enabled: false,
        is_installed: true,
        is_shared: false,
        containers_only: false,
        unconfined: None,
        python: Some("Python 3.11.2".to_owned()),
        can_create_venvs: true,
        has_cgroup_v2: true,
        has_writable_cgroups: true,
        disk_free_mib: Some(500 << 10),
        is_disk_full: false,
        is_certificate_expired: false,
        mismatched_name: None,
        is_clock_synchronised: Some(true),
        coordinators: vec![("https://one:7477".to_owned(), None)],
        service: Some("active".to_owned()),
        has_old_watchdog: false,
    }
}

fn unusable(what: &str, remedy: &str) -> UnusableGpu {
    UnusableGpu {
        what: what.to_owned(),
        remedy: remedy.to_owned(),
    }
}

fn finding_for(facts: &NodeFacts, check: &str) -> (Health, String) {
    let findings = evaluate(facts);
    let finding = findings.iter().find(|finding| finding.what == check);
    let finding = finding.unwrap_or_else(|| panic!("no finding for {check}"));
    assert_eq!(
        finding.health == Health::Good,
        finding.fix.is_empty(),
        "{finding:?}"
    );
    (finding.health, format!("{} {}", finding.found, finding.fix))
}

#[test]
fn healthy_node_passes_all_checks() {
    let started_by_hand = NodeFacts {
        is_installed: false,
        service: Some("inactive".to_owned()),
        ..healthy()
    };
    for facts in [healthy(), started_by_hand] {
        let findings = evaluate(&facts);
        let mut healths = findings.iter().map(|finding| finding.health);
        assert!(healths.all(|health| health == Health::Good));
    }
}

#[test]
fn colour_does_not_change_table_alignment() {
    let findings = evaluate(&NodeFacts {
        is_clock_synchronised: Some(false),
        service: Some("failed".to_owned()),
        ..healthy()
    });
    let render = |on| text(&findings, Paint { on, columns: None });
    assert!(render(true).contains("\u{1b}["));
    let plain = |text: String| -> Vec<String> {
        let plain = EscapeFilter::new(false).push(text.as_bytes());
        let plain = String::from_utf8(plain).unwrap();
        plain.lines().map(|line| line.trim_end().into()).collect()
    };
    assert_eq!(plain(render(true)), plain(render(false)));
}

#[test]
fn reports_each_fault_with_severity_and_fix() {
    type Change = fn(&mut NodeFacts);
    let cases: [(&str, Health, &str, Change); 30] = [
        ("driver", Health::Bad, "nvidia-smi", |facts| {
            facts.driver = None
        }),
        ("driver", Health::Bad, "no device", |facts| {
            facts.driver = Some(("580.95.05".to_owned(), 0));
        }),
        ("GPUs", Health::Bad, "510", |facts| {
            facts.driver = Some(("470.256.02".to_owned(), 0));
            facts.unusable = vec![unusable("the driver is too old", "install 510")];
        }),
        ("GPUs", Health::Lacking, "restart", |facts| {
            facts.unusable = vec![unusable("GPU 3 has fallen off the bus", "restart the node")];
        }),
        ("GPUs", Health::Lacking, "whole GPUs", |facts| {
            facts.integrated = 1
        }),
        ("driver", Health::Bad, "restart", |facts| {
            facts.driver_error = Some("its versions differ: restart the node".to_owned());
        }),
        (
            "driver",
            Health::Bad,
            "2 GPUs are on the PCI bus",
            |facts| {
                (facts.driver, facts.has_kernel_module, facts.missing_devices) = (None, false, 2);
            },
        ),
        ("GPUs", Health::Lacking, "1 more", |facts| {
            facts.missing_devices = 1
        }),
        ("NVSwitches", Health::Bad, "fabricmanager", |facts| {
            facts.lacks_fabric = true
        }),
        ("container engine", Health::Bad, "prune", |facts| {
            facts.docker = Ok(DaemonInfo {
                version: "27.3.1".to_owned(),
                full_folder: Some("/var/lib/containerd".into()),
            });
        }),
        ("control groups", Health::Lacking, "as root", |facts| {
            facts.has_writable_cgroups = false;
        }),
        ("MPS", Health::Lacking, "install", |facts| {
            (facts.has_mps, facts.mps_enabled) = (false, true);
        }),
        ("container toolkit", Health::Bad, "CVE", |facts| {
            facts.toolkit = Some("NVIDIA Container Toolkit CLI version 1.17.7".to_owned());
        }),
        ("container toolkit", Health::Bad, "not found", |facts| {
            facts.toolkit = None
        }),
        (
            "container engine",
            Health::Lacking,
            "status docker",
            |facts| {
                facts.docker = Err("no answer".to_owned());
            },
        ),
        ("container engine", Health::Bad, "run nothing", |facts| {
            (facts.docker, facts.containers_only) = (Err("no answer".to_owned()), true);
        }),
        ("files", Health::Lacking, "lsm=", |facts| {
            facts.unconfined = Some("can read tokens");
        }),
        ("isolation", Health::Lacking, "security.md", |facts| {
            facts.is_shared = true
        }),
        ("control groups", Health::Lacking, "polling", |facts| {
            facts.has_cgroup_v2 = false;
        }),
        ("python", Health::Lacking, "3.8", |facts| {
            facts.python = Some("Python 3.8.10".to_owned());
        }),
        ("python", Health::Lacking, "python3-venv", |facts| {
            facts.can_create_venvs = false;
        }),
        ("disk", Health::Bad, "5 GiB", |facts| {
            (facts.disk_free_mib, facts.is_disk_full) = (Some(5 << 10), true);
        }),
        ("membership", Health::Bad, "--join", |facts| {
            facts.is_certificate_expired = true
        }),
        ("membership", Health::Bad, "--node node-7", |facts| {
            facts.mismatched_name = Some("node-7".to_owned());
        }),
        ("disk", Health::Lacking, "9 GiB", |facts| {
            facts.disk_free_mib = Some(9 << 10)
        }),
        ("clock", Health::Lacking, "set-ntp", |facts| {
            facts.is_clock_synchronised = Some(false)
        }),
        ("clock", Health::Lacking, "install chrony", |facts| {
            facts.is_clock_synchronised = None
        }),
        ("service", Health::Bad, "journalctl", |facts| {
            facts.service = Some("failed".to_owned());
        }),
        ("service", Health::Bad, "start platform-agent", |facts| {
            facts.service = Some("inactive".to_owned());
        }),
        ("watchdog", Health::Lacking, "drain", |facts| {
            facts.has_old_watchdog = true;
        }),
    ];
    for (check, health, expected_text, change) in cases {
        let mut facts = healthy();
        change(&mut facts);
        let (actual, message) = finding_for(&facts, check);
        assert_eq!(actual, health, "{message}");
        assert!(message.contains(expected_text), "{message}");
    }
}

#[test]
fn one_reachable_coordinator_is_enough() {
    let mut facts = healthy();
    let unreachable = || ("https://two:7477".to_owned(), Some("refused".to_owned()));
    facts.coordinators.push(unreachable());
    assert!(
        evaluate(&facts)
            .iter()
            .all(|finding| finding.health != Health::Bad)
    );
    facts.coordinators = vec![unreachable()];
    assert_eq!(finding_for(&facts, "coordinator").0, Health::Bad);
    facts.coordinators.clear();
    assert_eq!(finding_for(&facts, "coordinators").0, Health::Lacking);
}

#[test]
fn node_without_gpus_needs_no_nvidia_software() {
    let facts = NodeFacts {
        driver: None,
        has_kernel_module: false,
        toolkit: None,
        ..healthy()
    };
    assert_eq!(finding_for(&facts, "driver").0, Health::Good);
    assert_eq!(finding_for(&facts, "container toolkit").0, Health::Good);
}
