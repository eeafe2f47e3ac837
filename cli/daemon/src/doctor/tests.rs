//! Tests of the findings: each fault is reported with a fix, and only faults that prevent runs are bad.

use super::findings::*;
use agent_docker::About;
use agent_telemetry::Unusable;
use cli_output::Paint;
use cli_output::escapes::Strip;

fn healthy() -> Facts {
    Facts {
        driver: Some(("580.95.05".to_owned(), 8)),
        driver_trouble: None,
        has_module: true,
        missing_devices: 0,
        unusable: Vec::new(),
        integrated: 0,
        lacks_fabric: false,
        engine: Ok(About {
            version: "27.3.1".to_owned(),
            full_folder: None,
        }),
        toolkit: Some("NVIDIA Container Toolkit CLI version 1.17.8\ncommit: f2".to_owned()),
        has_mps: true,
        wants_mps: false,
        is_installed: true,
        is_shared: false,
        containers_only: false,
        unconfined: None,
        python: Some("Python 3.11.2".to_owned()),
        has_environments: true,
        has_unified_control_groups: true,
        has_writable_control_groups: true,
        disk_free_mib: Some(500 << 10),
        is_disk_full: false,
        has_left: false,
        joined_otherwise: None,
        is_clock_right: Some(true),
        coordinators: vec![("https://one:7477".to_owned(), None)],
        service: Some("active".to_owned()),
        has_old_watchdog: false,
    }
}

fn unusable(what: &str, remedy: &str) -> Unusable {
    Unusable {
        what: what.to_owned(),
        remedy: remedy.to_owned(),
    }
}

fn found(facts: &Facts, what: &str) -> (Health, String) {
    let findings = judge(facts);
    let finding = findings.iter().find(|finding| finding.what == what);
    let finding = finding.unwrap_or_else(|| panic!("nothing of {what}"));
    assert_eq!(
        finding.health == Health::Good,
        finding.fix.is_empty(),
        "{finding:?}"
    );
    (finding.health, format!("{} {}", finding.found, finding.fix))
}

#[test]
fn a_healthy_node_has_nothing_to_do() {
    let started_by_hand = Facts {
        is_installed: false,
        service: Some("inactive".to_owned()),
        ..healthy()
    };
    for facts in [healthy(), started_by_hand] {
        let findings = judge(&facts);
        let mut healths = findings.iter().map(|finding| finding.health);
        assert!(healths.all(|health| health == Health::Good));
    }
}

#[test]
fn its_table_is_as_straight_in_colour() {
    let findings = judge(&Facts {
        is_clock_right: Some(false),
        service: Some("failed".to_owned()),
        ..healthy()
    });
    let shown = |on| text(&findings, Paint { on, columns: None });
    assert!(shown(true).contains("\u{1b}["));
    let plain = |text: String| -> Vec<String> {
        let plain = Strip::new(false).push(text.as_bytes());
        let plain = String::from_utf8(plain).unwrap();
        plain.lines().map(|line| line.trim_end().into()).collect()
    };
    assert_eq!(plain(shown(true)), plain(shown(false)));
}

#[test]
fn what_is_wrong_is_told_with_what_to_do_and_only_what_stops_runs_is_bad() {
    type Change = fn(&mut Facts);
    let table: [(&str, Health, &str, Change); 30] = [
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
            facts.driver_trouble = Some("its versions differ: restart the node".to_owned());
        }),
        ("driver", Health::Bad, "2 GPUs on the bus", |facts| {
            (facts.driver, facts.has_module, facts.missing_devices) = (None, false, 2);
        }),
        ("GPUs", Health::Lacking, "1 more", |facts| {
            facts.missing_devices = 1
        }),
        ("NVSwitches", Health::Bad, "fabricmanager", |facts| {
            facts.lacks_fabric = true
        }),
        ("container engine", Health::Bad, "prune", |facts| {
            facts.engine = Ok(About {
                version: "27.3.1".to_owned(),
                full_folder: Some("/var/lib/containerd".into()),
            });
        }),
        ("control groups", Health::Lacking, "as root", |facts| {
            facts.has_writable_control_groups = false;
        }),
        ("MPS", Health::Lacking, "install", |facts| {
            (facts.has_mps, facts.wants_mps) = (false, true);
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
                facts.engine = Err("no answer".to_owned());
            },
        ),
        ("container engine", Health::Bad, "run nothing", |facts| {
            (facts.engine, facts.containers_only) = (Err("no answer".to_owned()), true);
        }),
        ("files", Health::Lacking, "lsm=", |facts| {
            facts.unconfined = Some("can read tokens");
        }),
        ("isolation", Health::Lacking, "security.md", |facts| {
            facts.is_shared = true
        }),
        ("control groups", Health::Lacking, "watching", |facts| {
            facts.has_unified_control_groups = false;
        }),
        ("python", Health::Lacking, "3.8", |facts| {
            facts.python = Some("Python 3.8.10".to_owned());
        }),
        ("python", Health::Lacking, "python3-venv", |facts| {
            facts.has_environments = false;
        }),
        ("disk", Health::Bad, "5 GiB", |facts| {
            (facts.disk_free_mib, facts.is_disk_full) = (Some(5 << 10), true);
        }),
        ("membership", Health::Bad, "--join", |facts| {
            facts.has_left = true
        }),
        ("membership", Health::Bad, "--node node-7", |facts| {
            facts.joined_otherwise = Some("node-7".to_owned());
        }),
        ("disk", Health::Lacking, "9 GiB", |facts| {
            facts.disk_free_mib = Some(9 << 10)
        }),
        ("clock", Health::Lacking, "set-ntp", |facts| {
            facts.is_clock_right = Some(false)
        }),
        ("clock", Health::Lacking, "install chrony", |facts| {
            facts.is_clock_right = None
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
    for (what, health, words, change) in table {
        let mut facts = healthy();
        change(&mut facts);
        let (seen, told) = found(&facts, what);
        assert_eq!(seen, health, "{told}");
        assert!(told.contains(words), "{told}");
    }
}

#[test]
fn one_coordinator_that_answers_is_enough() {
    let mut facts = healthy();
    let away = || ("https://two:7477".to_owned(), Some("refused".to_owned()));
    facts.coordinators.push(away());
    assert!(
        judge(&facts)
            .iter()
            .all(|finding| finding.health != Health::Bad)
    );
    facts.coordinators = vec![away()];
    assert_eq!(found(&facts, "coordinator").0, Health::Bad);
    facts.coordinators.clear();
    assert_eq!(found(&facts, "coordinators").0, Health::Lacking);
}

#[test]
fn a_node_without_gpus_needs_nothing_of_nvidia() {
    let facts = Facts {
        driver: None,
        has_module: false,
        toolkit: None,
        ..healthy()
    };
    assert_eq!(found(&facts, "driver").0, Health::Good);
    assert_eq!(found(&facts, "container toolkit").0, Health::Good);
}
