//! Expected metrics of the synthetic company, computed from raw events as defined in docs/adoption.md.

use super::company::{DAY, Event, FOUNDERS, HOUR, MINUTE, NoteCategory, monday, user};
use coordinator_reports::adoption::AdoptionCounts;
use std::collections::BTreeSet;
use std::ops::Range;

type Events = [(u64, Event)];

fn during<'a>(events: &'a Events, range: &Range<u64>) -> &'a Events {
    let index_of = |edge_us: u64| events.partition_point(|(at_us, _)| *at_us < edge_us);
    &events[index_of(range.start)..index_of(range.end)]
}

fn users(events: &Events, range: &Range<u64>) -> BTreeSet<u64> {
    let user = |(_, event): &(u64, Event)| match *event {
        Event::Run { person, .. } | Event::Track(person) | Event::Deploy { person, .. } => {
            Some(person)
        }
        _ => None,
    };
    during(events, range).iter().filter_map(user).collect()
}

/// Returns the people employed at any time in `range`.
fn engineers(events: &Events, range: &Range<u64>) -> BTreeSet<u64> {
    let mut people: BTreeSet<u64> = (1..=FOUNDERS).collect();
    for (at_us, event) in events {
        match event {
            Event::Hire(person) | Event::SsoLogin(person) if *at_us < range.end => {
                people.insert(*person)
            }
            Event::Leave(person) if *at_us <= range.start => people.remove(person),
            _ => false,
        };
    }
    people
}

/// Returns the time and user of each model version's first successful deployment.
fn deployments(events: &Events) -> Vec<(u64, u64)> {
    let mut seen = BTreeSet::new();
    let first = events.iter().filter_map(|(at_us, event)| match *event {
        Event::Validated {
            person,
            version,
            succeeds: true,
        } if seen.insert((person, version)) => Some((*at_us, person)),
        _ => None,
    });
    first.collect()
}

fn waits(events: &Events, range: &Range<u64>) -> Vec<u64> {
    let deployments = deployments(events);
    let wait = |person: u64| {
        let (deployed_us, _) = deployments
            .iter()
            .find(|(_, by)| *by == person)
            .filter(|one| range.contains(&one.0))?;
        let is_login = |event: &Event| matches!(*event, Event::Login(by) | Event::SsoLogin(by) if by == person);
        let (login_us, _) = events
            .iter()
            .find(|(at_us, event)| is_login(event) && at_us <= deployed_us)?;
        Some(deployed_us - login_us)
    };
    let mut waits: Vec<u64> = (1..=30).filter_map(wait).collect();
    waits.sort_unstable();
    waits
}

fn count(
    events: &Events,
    range: &Range<u64>,
    four_weeks: &Range<u64>,
    last_week: &Range<u64>,
) -> AdoptionCounts {
    let engineers = engineers(events, last_week);
    let waits = waits(events, &(range.start.min(four_weeks.start)..range.end));
    let deployed = deployments(events)
        .into_iter()
        .filter(|(at_us, _)| range.contains(at_us));
    let mut counts = AdoptionCounts {
        engineers: engineers.len() as u64,
        active_engineers: engineers.intersection(&users(events, four_weeks)).count() as u64,
        platform_deployments: deployed.count() as u64,
        first_deployments: waits.len() as u64,
        median_first_deployment_us: match waits.len() {
            0 => None,
            odd if odd % 2 == 1 => Some(waits[odd / 2]),
            even => Some((waits[even / 2 - 1] + waits[even / 2]) / 2),
        },
        worst_first_deployment_us: waits.iter().max().copied(),
        ..AdoptionCounts::default()
    };
    for (_, event) in during(events, range) {
        match *event {
            Event::Run { logs: true, .. } | Event::Track(_) => counts.logged_experiments += 1,
            Event::HelpRequest(_) => counts.help_requests += 1,
            Event::Run { gpu_milli: 1.., .. } => counts.unlogged_runs += 1,
            Event::Note {
                kind,
                count,
                is_mistake: false,
            } => match kind {
                NoteCategory::Deployments => counts.noted_deployments += u64::from(count),
                NoteCategory::Experiments => counts.noted_experiments += u64::from(count),
                NoteCategory::Help => counts.noted_help_requests += u64::from(count),
            },
            _ => {}
        }
    }
    for (at_us, event) in events {
        let Event::Outside {
            person,
            hours,
            minutes_per_hour,
        } = *event
        else {
            continue;
        };
        let last_hour_us = at_us + (hours - 1) * HOUR;
        if hours >= 72 {
            let long_lived_us = at_us + 71 * HOUR;
            counts.outside_deployments += u64::from(range.contains(&long_lived_us));
            counts.outside_services +=
                u64::from(long_lived_us < range.end && last_hour_us >= range.start);
        } else if hours * minutes_per_hour >= 10 && range.contains(&last_hour_us) {
            let meanwhile = during(events, &(*at_us..last_hour_us + HOUR));
            counts.outside_experiments += u64::from(
                meanwhile
                    .iter()
                    .all(|(_, one)| *one != Event::Track(person)),
            );
        }
    }
    counts
}

pub fn counts(events: &Events, week: i64) -> AdoptionCounts {
    let range = monday(week)..monday(week + 1);
    AdoptionCounts {
        period: format!("2026-W{}", 28 + week),
        active_person_weeks: users(events, &range).len() as u64,
        ..count(events, &range, &(monday(week - 3)..range.end), &range)
    }
}

/// Thursday, October 1, to Friday, January 1.
pub fn fourth_quarter_range() -> Range<u64> {
    monday(12) + 3 * DAY..monday(25) + 4 * DAY
}

pub fn fourth_quarter(events: &Events) -> AdoptionCounts {
    let range = fourth_quarter_range();
    let weeks =
        (12..=25).map(|week| monday(week).max(range.start)..monday(week + 1).min(range.end));
    let last = |days: u64| range.end - days * DAY..range.end;
    AdoptionCounts {
        period: "2026-Q4".to_owned(),
        active_person_weeks: weeks.map(|week| users(events, &week).len() as u64).sum(),
        ..count(events, &range, &last(28), &last(7))
    }
}

/// Returns user, deployment and experiment adoption in percent, hours to first deployment, and help request rate.
pub fn figures(week: &AdoptionCounts) -> [Option<f64>; 5] {
    let ratio = |one: u64, by: u64| (by != 0).then(|| one as f64 / by as f64);
    let percent = |part: u64, rest: u64| ratio(part, part + rest).map(|share| share * 100.0);
    let unlogged = week.unlogged_runs + week.outside_experiments + week.noted_experiments;
    [
        percent(
            week.active_engineers,
            week.engineers - week.active_engineers,
        ),
        percent(
            week.platform_deployments,
            week.outside_deployments + week.noted_deployments,
        ),
        percent(week.logged_experiments, unlogged),
        week.median_first_deployment_us
            .and_then(|us| ratio(us, HOUR)),
        ratio(
            week.help_requests + week.noted_help_requests,
            week.active_person_weeks,
        ),
    ]
}

/// Returns each inactive engineer with their last activity time and off-platform GPU time.
pub fn inactive_engineers(events: &Events, week: i64) -> Vec<(String, Option<u64>, u64)> {
    let four_weeks = monday(week - 3)..monday(week + 1);
    let employed = engineers(events, &(four_weeks.end - 1..four_weeks.end));
    let deployments = deployments(events);
    let describe = |&person: &u64| {
        let (mut last_us, mut gpu_us) = (None, 0);
        for (at_us, event) in during(events, &(0..four_weeks.end)) {
            match *event {
                Event::SsoLogin(by)
                | Event::Login(by)
                | Event::Track(by)
                | Event::Run { person: by, .. }
                | Event::Deploy { person: by, .. }
                    if by == person =>
                {
                    last_us = Some(*at_us);
                }
                Event::Validated { .. } if deployments.contains(&(*at_us, person)) => {
                    last_us = Some(*at_us)
                }
                Event::Outside {
                    person: by,
                    hours,
                    minutes_per_hour,
                } if by == person => {
                    let within =
                        (0..hours).filter(|hour| four_weeks.contains(&(at_us + hour * HOUR)));
                    gpu_us += within.count() as u64 * minutes_per_hour * MINUTE;
                }
                _ => {}
            }
        }
        (user(person), last_us, gpu_us)
    };
    employed
        .difference(&users(events, &four_weeks))
        .map(describe)
        .collect()
}
