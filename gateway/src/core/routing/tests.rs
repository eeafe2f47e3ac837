//! Routing across table updates: no in-flight request is lost, misrouted or counted twice.

use super::*;
use proptest::prelude::*;

const SECOND_US: u64 = 1_000_000;

/// `(version, weight, canary, replicas)`.
type VersionSpec<'a> = (u64, u32, bool, &'a [&'a str]);

fn table(index: u64, versions: &[VersionSpec<'_>]) -> RouteTable {
    let version = |(version, weight_percent, canary, replicas): &VersionSpec<'_>| VersionRoute {
        version: *version,
        weight_percent: *weight_percent,
        canary: *canary,
        stateful: false,
        shadow_percent: 0,
        replicas: replicas
            .iter()
            .map(|id| ReplicaRoute {
                id: (*id).to_owned(),
                endpoint: format!("unix:/{id}"),
            })
            .collect(),
        ..VersionRoute::default()
    };
    RouteTable {
        workspaces: Vec::new(),
        index,
        models: vec![ModelRoute {
            token_limits: Default::default(),
            model: "churn".to_owned(),
            tenant: "research".to_owned(),
            versions: versions.iter().map(version).collect(),
        }],
    }
}

fn update(routing: &mut Routing<String>, index: u64, versions: &[VersionSpec<'_>]) {
    routing.update(table(index, versions), |replica| Some(replica.id.clone()));
}

fn routing(versions: &[VersionSpec<'_>]) -> Routing<String> {
    let mut routing = Routing::default();
    update(&mut routing, 1, versions);
    routing
}

fn route(
    routing: &mut Routing<String>,
    path: &str,
    now_us: u64,
) -> Result<Selection<String>, RouteError> {
    routing.choose(
        &RequestTarget::parse(path),
        &mut RetryState::default(),
        now_us,
    )
}

fn completed(status: u16) -> Completion {
    Completion {
        outcome: Some(if status < 500 {
            Outcome::Success
        } else {
            Outcome::Error
        }),
        status: Some(status),
        latency_us: 100,
    }
}

const RETRIED: Completion = Completion {
    outcome: Some(Outcome::Unreachable),
    status: None,
    latency_us: 0,
};

#[test]
fn traffic_split_is_kept_across_unrelated_routing_table_updates() {
    let mut routing = routing(&[
        (1, 99, false, &["a"]),
        (2, 1, true, &["b"]),
        (3, 0, false, &["c"]),
    ]);
    let mut counts = BTreeMap::new();
    for request in 0..200 {
        let selection = route(&mut routing, "/churn", 0).unwrap();
        *counts.entry(selection.upstream).or_insert(0) += 1;
        routing.end(&selection.ticket, completed(200), 0);
        let more: &[&str] = if request % 2 == 0 {
            &["a", "d"]
        } else {
            &["a"]
        };
        update(
            &mut routing,
            2 + request,
            &[
                (1, 99, false, more),
                (2, 1, true, &["b"]),
                (3, 0, false, &["c"]),
            ],
        );
    }
    assert_eq!(counts["b"], 2);
    assert!(!counts.contains_key("c"));
}

#[test]
fn postponed_replica_is_retried_without_counting_an_error() {
    for path in ["/churn", "/churn/v1"] {
        let mut routing = routing(&[(1, 100, false, &["a", "b"])]);
        let (target, mut tried) = (RequestTarget::parse(path), RetryState::default());
        for _ in 0..2 {
            let selection = routing.choose(&target, &mut tried, 0).unwrap();
            routing.end(&selection.ticket, RETRIED, 0);
            tried.postpone(&selection.ticket);
        }
        assert_eq!(
            routing.choose(&target, &mut tried, 0).unwrap_err(),
            RouteError::AllTried
        );
        assert_eq!(tried.count(), 0);
        assert!(routing.take_counts().is_empty());
        assert!(tried.resume());
        assert!(routing.choose(&target, &mut tried, 0).is_ok());
        assert!(!tried.resume());
    }
}

#[test]
fn route_errors_list_available_models_and_versions() {
    let mut routing = Routing::default();
    assert_eq!(
        route(&mut routing, "/churn", 0).unwrap_err(),
        RouteError::NoTable
    );
    update(
        &mut routing,
        1,
        &[(1, 0, false, &["a"]), (2, 100, false, &[])],
    );
    for (path, expected) in [
        ("/prices", RouteError::NoModel(vec!["churn".to_owned()])),
        ("/churn/v9", RouteError::NoVersion(vec![1, 2])),
        ("/churn", RouteError::NotReady(vec![1])),
        ("/churn/v2", RouteError::NotReady(vec![1])),
    ] {
        assert_eq!(
            route(&mut routing, path, 0).unwrap_err(),
            expected,
            "{path}"
        );
    }
    assert_eq!(route(&mut routing, "/churn/v1", 0).unwrap().upstream, "a");
    update(&mut routing, 2, &[]);
    assert_eq!(
        route(&mut routing, "/churn", 0).unwrap_err(),
        RouteError::NotReady(vec![])
    );
}

#[test]
fn rotates_among_equally_loaded_replicas_and_avoids_busy_ones() {
    let mut routing = routing(&[(1, 100, false, &["a", "b", "c"])]);
    let selections: Vec<_> = (0..3)
        .map(|_| route(&mut routing, "/churn", 0).unwrap())
        .collect();
    let mut replicas: Vec<&str> = selections
        .iter()
        .map(|selection| selection.upstream.as_str())
        .collect();
    replicas.sort_unstable();
    assert_eq!(replicas, ["a", "b", "c"]);
    routing.end(&selections[1].ticket, completed(200), 0);
    assert_eq!(
        route(&mut routing, "/churn", 0).unwrap().upstream,
        selections[1].upstream
    );
}

#[test]
fn retries_each_replica_once_then_falls_back_to_another_version() {
    let mut routing = routing(&[(1, 1, false, &["a"]), (2, 99, true, &["b", "c"])]);
    let mut tried = RetryState::default();
    let mut seen = Vec::new();
    while let Ok(selection) = routing.choose(&RequestTarget::parse("/churn"), &mut tried, 5) {
        seen.push(selection.upstream);
        routing.end(&selection.ticket, RETRIED, 5);
        tried.record_failure(selection.ticket, 502);
    }
    seen[..2].sort_unstable();
    assert_eq!(seen, ["b", "c", "a"]);
    let counts = routing.take_counts();
    let errors: Vec<_> = counts
        .iter()
        .map(|counted| (counted.version, counted.statuses[&502]))
        .collect();
    assert_eq!(errors, [(1, 1), (2, 1)]);
}

#[test]
fn request_for_specific_version_never_falls_back_to_another() {
    let mut routing = routing(&[(1, 50, false, &["a"]), (2, 50, false, &["b"])]);
    let mut tried = RetryState::default();
    let target = RequestTarget::parse("/churn/v2");
    let selection = routing.choose(&target, &mut tried, 0).unwrap();
    routing.end(&selection.ticket, RETRIED, 0);
    tried.record_failure(selection.ticket, 502);
    assert_eq!(
        routing.choose(&target, &mut tried, 0).unwrap_err(),
        RouteError::AllTried
    );
}

#[test]
fn old_table_stays_active_until_its_last_request_ends() {
    let mut routing = routing(&[(1, 100, false, &["a"])]);
    let long = route(&mut routing, "/churn", 0).unwrap();
    update(&mut routing, 5, &[(2, 100, false, &["b"])]);
    let newer = route(&mut routing, "/churn", 0).unwrap();
    assert_eq!(newer.upstream, "b");
    assert_eq!(routing.oldest_active_table(), Some(1));
    update(&mut routing, 9, &[(2, 100, false, &["b"])]);
    let counts = routing.take_counts();
    assert_eq!(
        counts.iter().map(|counted| counted.in_flight).sum::<u64>(),
        2
    );
    routing.end(&long.ticket, completed(200), 0);
    assert_eq!(routing.oldest_active_table(), Some(5));
    routing.end(&newer.ticket, completed(200), 0);
    assert_eq!(routing.oldest_active_table(), Some(9));
    let counts = routing.take_counts();
    assert_eq!(
        counts.len(),
        2,
        "a removed version should report its final counts"
    );
    assert!(routing.take_counts().is_empty());
    assert_eq!(routing.upstreams(), ["b"]);
}

#[test]
fn replica_whose_address_changes_is_treated_as_new_replica() {
    let mut routing = routing(&[(1, 100, false, &["a"])]);
    let before = route(&mut routing, "/churn", 0).unwrap();
    let mut moved = table(2, &[(1, 100, false, &["a"])]);
    moved.models[0].versions[0].replicas[0].endpoint = "unix:/elsewhere".to_owned();
    routing.update(moved, |replica| Some(replica.endpoint.clone()));
    assert_eq!(
        route(&mut routing, "/churn", 0).unwrap().upstream,
        "unix:/elsewhere"
    );
    routing.end(&before.ticket, completed(200), 0);
}

#[test]
fn probes_only_canary_and_baseline_versions() {
    let mut routing = routing(&[
        (1, 90, false, &["a"]),
        (2, 10, true, &["b"]),
        (3, 0, false, &["c"]),
    ]);
    assert!(routing.has_canaries());
    let probes = routing.start_probes(0);
    let probed: Vec<&str> = probes
        .iter()
        .map(|selection| selection.upstream.as_str())
        .collect();
    assert_eq!(probed, ["a", "b"]);
    assert!(
        routing.start_probes(50_000).is_empty(),
        "only one probe per version should be in flight"
    );
    for probe in &probes {
        routing.end(&probe.ticket, completed(200), 60_000);
    }
    assert_eq!(
        routing
            .take_counts()
            .iter()
            .map(|counted| counted.probes)
            .sum::<u64>(),
        2
    );
    update(
        &mut routing,
        2,
        &[(1, 90, false, &["a"]), (2, 10, false, &["b"])],
    );
    assert!(!routing.has_canaries());
    assert!(routing.start_probes(SECOND_US).is_empty());
}

#[derive(Debug, Clone)]
enum Step {
    Update(Vec<(u64, u32, Vec<u8>)>),
    Request(Option<u64>),
    End(usize, u16),
    Report,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let replicas = proptest::collection::vec(0_u8..6, 0..4);
    let versions = proptest::collection::vec((1_u64..4, 0_u32..3, replicas), 0..3);
    let step = prop_oneof![
        1 => versions.prop_map(Step::Update),
        6 => proptest::option::of(1_u64..4).prop_map(Step::Request),
        6 => (0_usize..8, prop_oneof![Just(200_u16), Just(500), Just(0)]).prop_map(|(which, status)| Step::End(which, status)),
        1 => Just(Step::Report),
    ];
    proptest::collection::vec(step, 1..120)
}

proptest! {
    #[test]
    fn requests_follow_latest_table_and_are_counted_once(steps in steps()) {
        let mut routing: Routing<String> = Routing::default();
        let mut newest: Vec<(u64, u32, Vec<u8>)> = Vec::new();
        let mut pending: Vec<(u64, Selection<String>)> = Vec::new();
        let (mut index, mut ended, mut counted, mut now_us) = (0, 0, 0, 0);
        for step in steps {
            now_us += 10_000;
            match step {
                Step::Update(mut versions) => {
                    versions.sort_by_key(|(version, ..)| *version);
                    versions.dedup_by_key(|(version, ..)| *version);
                    index += 1;
                    let names: Vec<Vec<String>> = versions.iter().map(|(version, _, replicas)| {
                        let mut replicas = replicas.clone();
                        replicas.sort_unstable();
                        replicas.dedup();
                        replicas.iter().map(|replica| format!("{version}-{replica}")).collect()
                    }).collect();
                    let names: Vec<Vec<&str>> = names.iter().map(|names| names.iter().map(String::as_str).collect()).collect();
                    let listed: Vec<VersionSpec<'_>> = versions.iter().zip(&names)
                        .map(|((version, weight, _), names)| (*version, *weight, false, names.as_slice())).collect();
                    update(&mut routing, index, &listed);
                    newest = versions;
                }
                Step::Request(version) => {
                    let path = version.map_or("/churn".to_owned(), |version| format!("/churn/v{version}"));
                    let is_eligible = |(number, weight, replicas): &&(u64, u32, Vec<u8>)| {
                        !replicas.is_empty() && version.map_or(*weight > 0, |version| version == *number)
                    };
                    match route(&mut routing, &path, now_us) {
                        Ok(selection) => {
                            let listed = newest.iter().filter(is_eligible).find(|(number, ..)| *number == selection.ticket.version);
                            let (number, _, replicas) = listed.expect("a version of the newest table");
                            let is_listed = replicas.iter().any(|replica| selection.upstream == format!("{number}-{replica}"));
                            prop_assert!(is_listed);
                            pending.push((index, selection));
                        }
                        Err(_) => prop_assert!(!newest.iter().any(|version| is_eligible(&version))),
                    }
                }
                Step::End(which, status) if !pending.is_empty() => {
                    let (_, selection) = pending.remove(which % pending.len());
                    let completion = if status == 0 { RETRIED } else { completed(status) };
                    ended += u64::from(status != 0);
                    routing.end(&selection.ticket, completion, now_us);
                }
                Step::End(..) => {}
                Step::Report => {
                    let counts = routing.take_counts();
                    counted += counts.iter().flat_map(|version| version.statuses.values()).sum::<u64>();
                    let in_flight: u64 = counts.iter().map(|version| version.in_flight).sum();
                    prop_assert_eq!(in_flight, pending.len() as u64);
                }
            }
            let oldest = pending.iter().map(|(index, _)| *index).min();
            prop_assert_eq!(routing.oldest_active_table(), oldest.or((index > 0).then_some(index)));
        }
        let counts = routing.take_counts();
        counted += counts.iter().flat_map(|version| version.statuses.values()).sum::<u64>();
        prop_assert_eq!(counted, ended);
    }
}

#[test]
fn canary_gets_its_share_of_a_client_that_alternates_good_and_bad_requests() {
    let caller = Caller::new("nlp".into(), "ana".into(), None);
    for percent in [10, 50] {
        let mut routing = routing(&[
            (1, 100 - percent, false, &["a"]),
            (2, percent, true, &["b"]),
        ]);
        for id in 0..2_000 {
            // Requests that name a version are not compared.
            for path in [format!("/churn/items/{id}"), "/churn/v2".to_owned()] {
                let mut tried = RetryState::new(&caller, "POST", Prefix::default());
                let selection = routing
                    .choose(&RequestTarget::parse(&path), &mut tried, 0)
                    .unwrap();
                routing.end(&selection.ticket, completed([200, 422][id % 2]), 0);
            }
        }

        let report = crate::core::cohort_report(&routing.take_counts());
        let [_, canary] = &report[..] else {
            panic!("{report:?}")
        };
        let total = canary.accepted + canary.rejected;
        assert_eq!(total, u64::from(percent) * 20);
        assert!(
            (40..60).contains(&(canary.rejected * 100 / total)),
            "{canary:?}"
        );
    }
}

#[test]
fn restricted_version_gets_no_requests_or_copies_from_other_tenants() {
    use platform_spec::Role;
    let mut table = table(1, &[(1, 50, false, &["a"]), (2, 50, true, &["b"])]);
    table.models[0].versions[1].allowed_tenants = Some(vec!["nlp".to_owned()]);
    table.models[0].versions[1].shadow_percent = 100;
    let mut routing = Routing::default();
    routing.update(table, |replica| Some(replica.id.clone()));

    let target = RequestTarget::parse("/churn");
    for (tenant, role, is_allowed) in [
        ("nlp", Role::Viewer, true),
        ("ads", Role::TenantAdmin, false),
        ("ads", Role::PlatformAdmin, true),
    ] {
        let caller = Caller::new(tenant.into(), "ana".into(), Some(role));
        let mut tried = RetryState::new(&caller, "POST", Prefix::default());
        let reached = [
            routing.shadow(&target, Some(&caller), 0).is_some(),
            routing.choose_replica(&target, "b", &tried, 0).is_some(),
            routing
                .choose(&RequestTarget::parse("/churn/v2"), &mut tried, 0)
                .is_ok(),
            (0..4).any(|_| routing.choose(&target, &mut tried, 0).unwrap().upstream == "b"),
        ];
        assert_eq!(reached, [is_allowed; 4], "{caller:?}");
    }
}
