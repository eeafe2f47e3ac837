//! Tables follow each other while requests are under way, and none is lost, sent astray or counted twice.

use super::*;
use proptest::prelude::*;

const SECOND_US: u64 = 1_000_000;

/// `(version, weight, canary, replicas)`.
type Told<'a> = (u64, u32, bool, &'a [&'a str]);

fn table(index: u64, versions: &[Told<'_>]) -> RouteTable {
    let version = |(version, weight_percent, canary, replicas): &Told<'_>| VersionRoute {
        version: *version,
        weight_percent: *weight_percent,
        canary: *canary,
        stateful: false,
        asleep: false,
        shadow_percent: 0,
        replicas: replicas
            .iter()
            .map(|id| ReplicaRoute {
                id: (*id).to_owned(),
                endpoint: format!("unix:/{id}"),
            })
            .collect(),
    };
    RouteTable {
        index,
        models: vec![ModelRoute {
            model: "churn".to_owned(),
            tenant: "research".to_owned(),
            versions: versions.iter().map(version).collect(),
        }],
    }
}

fn follow(routing: &mut Routing<String>, index: u64, versions: &[Told<'_>]) {
    routing.follow(table(index, versions), |replica| Some(replica.id.clone()));
}

fn routing(versions: &[Told<'_>]) -> Routing<String> {
    let mut routing = Routing::default();
    follow(&mut routing, 1, versions);
    routing
}

fn ask(routing: &mut Routing<String>, path: &str, now_us: u64) -> Result<Way<String>, NoWay> {
    routing.choose(&Asked::of(path), &mut Tried::default(), now_us)
}

fn answered(status: u16) -> Ending {
    Ending {
        heard: Some(if status < 500 {
            Heard::Well
        } else {
            Heard::Error
        }),
        status: Some(status),
        took_us: 100,
    }
}

const PASSED_ON: Ending = Ending {
    heard: Some(Heard::Gone),
    status: None,
    took_us: 0,
};

#[test]
fn a_hundred_requests_are_shared_by_weight_also_over_tables_that_change_something_else() {
    let mut routing = routing(&[
        (1, 99, false, &["a"]),
        (2, 1, true, &["b"]),
        (3, 0, false, &["c"]),
    ]);
    let mut counts = BTreeMap::new();
    for request in 0..200 {
        let way = ask(&mut routing, "/churn", 0).unwrap();
        *counts.entry(way.to).or_insert(0) += 1;
        routing.end(&way.ticket, answered(200), 0);
        let more: &[&str] = if request % 2 == 0 {
            &["a", "d"]
        } else {
            &["a"]
        };
        follow(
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
fn a_postponed_replica_is_chosen_again_and_is_no_error_of_its_version() {
    for path in ["/churn", "/churn/v1"] {
        let mut routing = routing(&[(1, 100, false, &["a", "b"])]);
        let (asked, mut tried) = (Asked::of(path), Tried::default());
        for _ in 0..2 {
            let way = routing.choose(&asked, &mut tried, 0).unwrap();
            routing.end(&way.ticket, PASSED_ON, 0);
            tried.postpone(&way.ticket);
        }
        assert_eq!(
            routing.choose(&asked, &mut tried, 0).unwrap_err(),
            NoWay::AllTried
        );
        assert_eq!(tried.count(), 0);
        assert!(routing.take_counts().is_empty());
        assert!(tried.resume());
        assert!(routing.choose(&asked, &mut tried, 0).is_ok());
        assert!(!tried.resume());
    }
}

#[test]
fn what_cannot_be_answered_says_what_could_be() {
    let mut routing = Routing::default();
    assert_eq!(ask(&mut routing, "/churn", 0).unwrap_err(), NoWay::NoTable);
    follow(
        &mut routing,
        1,
        &[(1, 0, false, &["a"]), (2, 100, false, &[])],
    );
    for (path, expected) in [
        ("/prices", NoWay::NoModel(vec!["churn".to_owned()])),
        ("/churn/v9", NoWay::NoVersion(vec![1, 2])),
        ("/churn", NoWay::NotReady(vec![1, 2])),
        ("/churn/v2", NoWay::NotReady(vec![1, 2])),
    ] {
        assert_eq!(ask(&mut routing, path, 0).unwrap_err(), expected, "{path}");
    }
    assert_eq!(ask(&mut routing, "/churn/v1", 0).unwrap().to, "a");
    follow(&mut routing, 2, &[]);
    assert_eq!(
        ask(&mut routing, "/churn", 0).unwrap_err(),
        NoWay::NotReady(vec![])
    );
}

#[test]
fn equally_busy_replicas_take_turns_and_a_busy_one_waits() {
    let mut routing = routing(&[(1, 100, false, &["a", "b", "c"])]);
    let ways: Vec<_> = (0..3)
        .map(|_| ask(&mut routing, "/churn", 0).unwrap())
        .collect();
    let mut replicas: Vec<&str> = ways.iter().map(|way| way.to.as_str()).collect();
    replicas.sort_unstable();
    assert_eq!(replicas, ["a", "b", "c"]);
    routing.end(&ways[1].ticket, answered(200), 0);
    assert_eq!(ask(&mut routing, "/churn", 0).unwrap().to, ways[1].to);
}

#[test]
fn a_request_that_failed_goes_to_each_other_replica_once_then_to_another_version_and_counts_against_the_first()
 {
    let mut routing = routing(&[(1, 1, false, &["a"]), (2, 99, true, &["b", "c"])]);
    let mut tried = Tried::default();
    let mut seen = Vec::new();
    while let Ok(way) = routing.choose(&Asked::of("/churn"), &mut tried, 5) {
        seen.push(way.to);
        routing.end(&way.ticket, PASSED_ON, 5);
        tried.note(way.ticket, 502);
    }
    seen[..2].sort_unstable();
    assert_eq!(seen, ["b", "c", "a"]);
    let counts = routing.take_counts();
    let told: Vec<_> = counts
        .iter()
        .map(|counted| (counted.version, counted.statuses[&502]))
        .collect();
    assert_eq!(told, [(1, 1), (2, 1)]);
}

#[test]
fn a_version_that_was_named_is_not_replaced_by_another() {
    let mut routing = routing(&[(1, 50, false, &["a"]), (2, 50, false, &["b"])]);
    let mut tried = Tried::default();
    let asked = Asked::of("/churn/v2");
    let way = routing.choose(&asked, &mut tried, 0).unwrap();
    routing.end(&way.ticket, PASSED_ON, 0);
    tried.note(way.ticket, 502);
    assert_eq!(
        routing.choose(&asked, &mut tried, 0).unwrap_err(),
        NoWay::AllTried
    );
}

#[test]
fn a_gateway_says_that_it_has_left_a_table_when_the_last_request_by_it_has_ended() {
    let mut routing = routing(&[(1, 100, false, &["a"])]);
    let long = ask(&mut routing, "/churn", 0).unwrap();
    follow(&mut routing, 5, &[(2, 100, false, &["b"])]);
    let newer = ask(&mut routing, "/churn", 0).unwrap();
    assert_eq!(newer.to, "b");
    assert_eq!(routing.settled(), Some(1));
    follow(&mut routing, 9, &[(2, 100, false, &["b"])]);
    let counts = routing.take_counts();
    assert_eq!(
        counts.iter().map(|counted| counted.in_flight).sum::<u64>(),
        2
    );
    routing.end(&long.ticket, answered(200), 0);
    assert_eq!(routing.settled(), Some(5));
    routing.end(&newer.ticket, answered(200), 0);
    assert_eq!(routing.settled(), Some(9));
    let counts = routing.take_counts();
    assert_eq!(counts.len(), 2, "what has left is told of to the end");
    assert!(routing.take_counts().is_empty());
    assert_eq!(routing.ways(), ["b"]);
}

#[test]
fn a_replica_at_another_address_is_another_replica() {
    let mut routing = routing(&[(1, 100, false, &["a"])]);
    let before = ask(&mut routing, "/churn", 0).unwrap();
    let mut moved = table(2, &[(1, 100, false, &["a"])]);
    moved.models[0].versions[0].replicas[0].endpoint = "unix:/elsewhere".to_owned();
    routing.follow(moved, |replica| Some(replica.endpoint.clone()));
    assert_eq!(
        ask(&mut routing, "/churn", 0).unwrap().to,
        "unix:/elsewhere"
    );
    routing.end(&before.ticket, answered(200), 0);
}

#[test]
fn a_quiet_version_on_trial_and_those_beside_it_are_asked_and_no_other() {
    let mut routing = routing(&[
        (1, 90, false, &["a"]),
        (2, 10, true, &["b"]),
        (3, 0, false, &["c"]),
    ]);
    assert!(routing.has_trials());
    let trials = routing.trials(0);
    let asked: Vec<&str> = trials.iter().map(|way| way.to.as_str()).collect();
    assert_eq!(asked, ["a", "b"]);
    assert!(routing.trials(50_000).is_empty(), "one at a time");
    for trial in &trials {
        routing.end(&trial.ticket, answered(200), 60_000);
    }
    assert_eq!(
        routing
            .take_counts()
            .iter()
            .map(|counted| counted.trials)
            .sum::<u64>(),
        2
    );
    follow(
        &mut routing,
        2,
        &[(1, 90, false, &["a"]), (2, 10, false, &["b"])],
    );
    assert!(!routing.has_trials());
    assert!(routing.trials(SECOND_US).is_empty());
}

#[derive(Debug, Clone)]
enum Step {
    Follow(Vec<(u64, u32, Vec<u8>)>),
    Ask(Option<u64>),
    End(usize, u16),
    Report,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let replicas = proptest::collection::vec(0_u8..6, 0..4);
    let versions = proptest::collection::vec((1_u64..4, 0_u32..3, replicas), 0..3);
    let step = prop_oneof![
        1 => versions.prop_map(Step::Follow),
        6 => proptest::option::of(1_u64..4).prop_map(Step::Ask),
        6 => (0_usize..8, prop_oneof![Just(200_u16), Just(500), Just(0)]).prop_map(|(which, status)| Step::End(which, status)),
        1 => Just(Step::Report),
    ];
    proptest::collection::vec(step, 1..120)
}

proptest! {
    #[test]
    fn every_request_goes_where_the_newest_table_says_and_is_counted_once(steps in steps()) {
        let mut routing: Routing<String> = Routing::default();
        let mut newest: Vec<(u64, u32, Vec<u8>)> = Vec::new();
        let mut under_way: Vec<(u64, Way<String>)> = Vec::new();
        let (mut index, mut ended, mut counted, mut now_us) = (0, 0, 0, 0);
        for step in steps {
            now_us += 10_000;
            match step {
                Step::Follow(mut versions) => {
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
                    let told: Vec<Told<'_>> = versions.iter().zip(&names)
                        .map(|((version, weight, _), names)| (*version, *weight, false, names.as_slice())).collect();
                    follow(&mut routing, index, &told);
                    newest = versions;
                }
                Step::Ask(version) => {
                    let path = version.map_or("/churn".to_owned(), |version| format!("/churn/v{version}"));
                    let able = |(number, weight, replicas): &&(u64, u32, Vec<u8>)| {
                        !replicas.is_empty() && version.map_or(*weight > 0, |version| version == *number)
                    };
                    match ask(&mut routing, &path, now_us) {
                        Ok(way) => {
                            let told = newest.iter().filter(able).find(|(number, ..)| *number == way.ticket.version);
                            let (number, _, replicas) = told.expect("a version of the newest table");
                            let is_told = replicas.iter().any(|replica| way.to == format!("{number}-{replica}"));
                            prop_assert!(is_told);
                            under_way.push((index, way));
                        }
                        Err(_) => prop_assert!(!newest.iter().any(|version| able(&version))),
                    }
                }
                Step::End(which, status) if !under_way.is_empty() => {
                    let (_, way) = under_way.remove(which % under_way.len());
                    let ending = if status == 0 { PASSED_ON } else { answered(status) };
                    ended += u64::from(status != 0);
                    routing.end(&way.ticket, ending, now_us);
                }
                Step::End(..) => {}
                Step::Report => {
                    let counts = routing.take_counts();
                    counted += counts.iter().flat_map(|version| version.statuses.values()).sum::<u64>();
                    let in_flight: u64 = counts.iter().map(|version| version.in_flight).sum();
                    prop_assert_eq!(in_flight, under_way.len() as u64);
                }
            }
            let oldest = under_way.iter().map(|(index, _)| *index).min();
            prop_assert_eq!(routing.settled(), oldest.or((index > 0).then_some(index)));
        }
        let counts = routing.take_counts();
        counted += counts.iter().flat_map(|version| version.statuses.values()).sum::<u64>();
        prop_assert_eq!(counted, ended);
    }
}
