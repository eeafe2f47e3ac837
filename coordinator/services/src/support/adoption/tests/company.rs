//! Raw events of a synthetic company in Berlin, starting in July 2026, with users `eng-01` to `eng-30`.

pub const MINUTE: u64 = 60_000_000;
pub const HOUR: u64 = 60 * MINUTE;
pub const DAY: u64 = 24 * HOUR;
pub const WEEKS: i64 = 26;
/// Number of users in the first import. Users 27 and 28 are imported later; 29 and 30 only use SSO.
pub const FOUNDERS: u64 = 26;

/// The start of a week. Week 0 is 2026-W28, and summer time ends in week 15.
pub fn monday(week: i64) -> u64 {
    // 2026-07-05T22:00Z.
    let first = 1_783_288_800_000_000_u64;
    first.saturating_add_signed(week * 7 * DAY as i64) + if week > 15 { HOUR } else { 0 }
}

pub fn user(person: u64) -> String {
    format!("eng-{person:02}")
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum NoteCategory {
    Deployments,
    Experiments,
    Help,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    /// Cluster setup and first user import.
    Bootstrap,
    /// The coordinators switch to the newer audit format.
    Upgrade,
    Hire(u64),
    Leave(u64),
    SsoLogin(u64),
    Login(u64),
    HelpRequest(u64),
    Run {
        person: u64,
        id: usize,
        gpu_milli: u32,
        minutes: u64,
        logs: bool,
    },
    RunEnds {
        id: usize,
    },
    /// A script started outside the platform logs to the tracking store.
    Track(u64),
    ImportRun(u64),
    Deploy {
        person: u64,
        version: u64,
    },
    /// A deployment's validation ends. On success its replicas start.
    Validated {
        person: u64,
        version: u64,
        succeeds: bool,
    },
    /// A process that the platform does not manage starts using a GPU, at the start of an hour.
    Outside {
        person: u64,
        hours: u64,
        minutes_per_hour: u64,
    },
    /// An agent reports one hour of an off-platform process.
    OutsideHour {
        person: u64,
        command: String,
        hour_us: u64,
        gpu_us: u64,
    },
    Note {
        kind: NoteCategory,
        count: u32,
        is_mistake: bool,
    },
}

struct EventGenerator {
    seed: u64,
    events: Vec<(u64, Event)>,
}

impl EventGenerator {
    fn random_below(&mut self, bound: u64) -> u64 {
        self.seed = self
            .seed
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.seed >> 33) % bound
    }

    /// Returns a random minute of a week, biased towards the week's first and last minute.
    fn random_time(&mut self, week: i64) -> u64 {
        match self.random_below(10) {
            0 => monday(week),
            1 => monday(week + 1) - MINUTE,
            _ => monday(week) + self.random_below(7 * 24 * 60) * MINUTE,
        }
    }

    fn add(&mut self, at_us: u64, event: Event) {
        self.events.push((at_us, event));
    }

    fn deploy(&mut self, at_us: u64, person: u64, version: u64) {
        let (succeeds, duration_us) = (
            self.random_below(4) > 0,
            (3 + self.random_below(20)) * MINUTE,
        );
        self.add(at_us, Event::Deploy { person, version });
        self.add(
            at_us + duration_us,
            Event::Validated {
                person,
                version,
                succeeds,
            },
        );
    }

    fn work(&mut self, person: u64, week: i64) {
        for _ in 0..self.random_below(3) {
            let (at_us, id, minutes) = (
                self.random_time(week),
                self.events.len(),
                5 + self.random_below(900),
            );
            let gpu_milli = [0, 500, 1_000][self.random_below(3) as usize];
            let logs = self.random_below(4) > 0;
            self.add(
                at_us,
                Event::Run {
                    person,
                    id,
                    gpu_milli,
                    minutes,
                    logs,
                },
            );
            self.add(at_us + minutes * MINUTE, Event::RunEnds { id });
        }
        let at_us = self.random_time(week);
        match self.random_below(12) {
            0 | 1 => self.add(at_us, Event::Track(person)),
            2 => self.add(at_us, Event::Login(person)),
            5 => self.add(at_us, Event::HelpRequest(person)),
            // Pick from only four versions, so that some are deployed more than once.
            3 | 4 => {
                let (version, day) = (1 + self.random_below(4), 3 + self.random_below(3));
                self.deploy(monday(week) + day * DAY, person, version);
            }
            _ => {}
        }
    }

    fn outside(&mut self, person: u64, week: i64, is_user: bool) {
        let at_us = self.random_time(week) / HOUR * HOUR;
        let hours = [1, 1, 2, 3, 5, 9, 14, 30, 71, 72, 400][self.random_below(11) as usize];
        let minutes_per_hour = [3, 10, 60][self.random_below(3) as usize];
        self.add(
            at_us,
            Event::Outside {
                person,
                hours,
                minutes_per_hour,
            },
        );
        for hour_us in (0..hours).map(|hour| at_us + hour * HOUR) {
            let (command, gpu_us) = (format!("train-{week}"), minutes_per_hour * MINUTE);
            self.add(
                hour_us + HOUR,
                Event::OutsideHour {
                    person,
                    command,
                    hour_us,
                    gpu_us,
                },
            );
        }
        if is_user && self.random_below(2) == 0 {
            self.add(at_us + MINUTE, Event::Track(person));
        }
    }

    fn person(&mut self, person: u64) {
        let hired = if person > FOUNDERS {
            2 * (person as i64 - 23)
        } else {
            0
        };
        let leaves = match person {
            3 => 17,
            24 => 12,
            _ => WEEKS,
        };
        match person {
            27 | 28 => self.add(monday(hired) + 9 * HOUR, Event::Hire(person)),
            29 | 30 => self.add(monday(hired) + 9 * HOUR, Event::SsoLogin(person)),
            _ => {}
        }
        if leaves < WEEKS {
            self.add(monday(leaves) + 2 * DAY, Event::Leave(person));
        }
        // Every seventh user never adopts the platform. Every ninth quits so early that later reports omit their runs.
        let gives_up = person.is_multiple_of(9);
        let adoption_week = match person {
            _ if person.is_multiple_of(7) => WEEKS,
            _ if gives_up || person > FOUNDERS => hired,
            _ => self.random_below(22) as i64,
        };
        for week in hired..leaves {
            let is_user = week >= adoption_week && !(gives_up && week > adoption_week + 3);
            if week == adoption_week {
                let at_us = monday(week) + 10 * HOUR;
                // One person has a token in the environment and never logs in.
                if person != 5 {
                    self.add(at_us, Event::Login(person));
                }
                let after_us = (10 + self.random_below(200)) * MINUTE;
                self.deploy(at_us + after_us, person, 1);
            }
            if is_user {
                self.work(person, week);
            }
            if self.random_below(if is_user { 10 } else { 3 }) == 0 {
                self.outside(person, week, is_user);
            }
        }
    }
}

/// Returns all events in chronological order.
pub fn events() -> Vec<(u64, Event)> {
    let mut generator = EventGenerator {
        seed: 30,
        events: vec![
            (monday(0) - HOUR, Event::Bootstrap),
            (monday(4), Event::Upgrade),
        ],
    };
    (1..=30).for_each(|person| generator.person(person));
    for week in 0..WEEKS {
        for kind in [
            NoteCategory::Deployments,
            NoteCategory::Experiments,
            NoteCategory::Help,
        ] {
            let (at_us, count) = (
                generator.random_time(week),
                generator.random_below(4) as u32,
            );
            let is_mistake = generator.random_below(6) == 0;
            if count > 0 {
                generator.add(
                    at_us,
                    Event::Note {
                        kind,
                        count,
                        is_mistake,
                    },
                );
            }
        }
        let at_us = generator.random_time(week);
        generator.add(at_us, Event::ImportRun(7));
    }
    generator.events.sort_by_key(|(at_us, _)| *at_us);
    generator.events
}
