//! The engineer roster and notes for the adoption report.

use coordinator_core::commands::{
    AddNote, AdoptRules, Command, ImportPeople, ListedPerson, RemoveNote, RemovePerson,
};
use coordinator_core::people::{AdoptionNote, PersonDetails, Tenure};
use coordinator_core::state::Event;
use coordinator_fixtures::*;
use platform_spec::{FEATURE_LEVEL, NoteKind, UserName};

fn user(name: &str) -> UserName {
    UserName::new(name).unwrap()
}

fn row(name: &str, since_us: u64, until_us: Option<u64>) -> ListedPerson {
    ListedPerson {
        user: user(name),
        details: PersonDetails {
            email: Some(format!("{name}@example.com")),
            ..PersonDetails::default()
        },
        stay: Tenure { since_us, until_us },
    }
}

fn import(people: &[ListedPerson], replace: bool) -> Command {
    let people = people.to_vec();
    Command::ImportPeople(ImportPeople { people, replace })
}

fn tenures(world: &World, name: &str) -> Vec<(u64, Option<u64>)> {
    let tenures = world.state.roster().people[name].stays.iter();
    tenures
        .map(|tenure| (tenure.since_us, tenure.until_us))
        .collect()
}

#[test]
fn only_first_import_of_people_can_set_join_or_leave_dates_in_the_past() {
    let mut world = World::new();
    world.accept(Command::AdoptRules(AdoptRules {
        level: FEATURE_LEVEL,
    }));
    world.now_us = 2_000_000;
    world.accept(import(
        &[row("a", 0, None), row("b", 5, None), row("c", 5, None)],
        false,
    ));
    world.now_us = 3_000_000;
    let second = import(
        &[row("a", 7, None), row("c", 5, Some(9)), row("d", 5, None)],
        true,
    );
    world.accept(second.clone());
    let audit = world.audit().pop().unwrap();
    assert_eq!(audit.detail, r#"{"added":["d"],"left":["b","c"]}"#);
    assert_eq!(tenures(&world, "a"), [(0, None)]);
    assert_eq!(tenures(&world, "b"), [(5, Some(3_000_000))]);
    assert_eq!(tenures(&world, "c"), [(5, Some(3_000_000))]);
    assert_eq!(tenures(&world, "d"), [(3_000_000, None)]);

    world.now_us = 4_000_000;
    let before = world.state.roster().clone();
    world.accept(second);
    assert_eq!(
        *world.state.roster(),
        before,
        "repeating an import should be a no-op"
    );
    world.accept(import(&[row("b", 5, Some(9_000_000))], false));
    assert_eq!(
        tenures(&world, "b"),
        [(5, Some(3_000_000)), (4_000_000, Some(9_000_000))]
    );
    assert_eq!(
        tenures(&world, "a"),
        [(0, None)],
        "unlisted people should remain without `replace`"
    );
}

#[test]
fn forgetting_person_erases_details_from_state_and_audit() {
    let mut world = World::new();
    world.accept(Command::AdoptRules(AdoptRules {
        level: FEATURE_LEVEL,
    }));
    world.accept(import(&[row("a", 0, None)], false));
    let remove = |forget| {
        Command::RemovePerson(RemovePerson {
            user: user("a"),
            forget,
        })
    };
    world.accept(remove(false));
    assert_eq!(tenures(&world, "a"), [(0, Some(world.now_us))]);
    world.accept(remove(true));
    assert!(world.state.roster().is_empty());
    assert!(!format!("{:?}", world.state).contains("example.com"));
}

#[test]
fn one_invalid_row_rejects_entire_import() {
    let with = |name: &str, change: fn(&mut PersonDetails)| {
        let mut row = row(name, 0, None);
        change(&mut row.details);
        row
    };
    let shared: fn(&mut PersonDetails) = |details| details.os_users = vec!["ubuntu".to_owned()];
    let good = row("a", 0, None);
    for (people, message) in [
        (vec![], "is empty"),
        (vec![good.clone(), good.clone()], "a is listed twice"),
        (
            vec![good.clone(), row("b", 9, Some(9))],
            "the leave date of b is not after the join date",
        ),
        (
            vec![with("a", shared), with("b", shared)],
            "a and b both have",
        ),
        (
            vec![with("a", |details| {
                details.team = Some("\u{1b}".to_owned())
            })],
            "control characters",
        ),
        (vec![good; 10_001], "10001 entries"),
    ] {
        let rejection = World::new().reject(import(&people, true));
        assert!(rejection.message.contains(message), "{rejection:?}");
    }
}

#[test]
fn removed_note_number_is_not_reused() {
    let add = |count| {
        let note = AdoptionNote {
            kind: NoteKind::Help,
            count,
            at_us: 1,
            text: String::new(),
            by: user("a"),
        };
        Command::AddNote(AddNote { note })
    };
    let mut world = World::new();
    world.reject(add(0));
    assert_eq!(world.accept(add(1)), [Event::NoteAdded { number: 1 }]);
    world.accept(Command::RemoveNote(RemoveNote { number: 1 }));
    world.reject(Command::RemoveNote(RemoveNote { number: 1 }));
    assert!(
        !world.state.roster().is_empty(),
        "the note counter must be stored in snapshots"
    );
    assert_eq!(world.accept(add(1)), [Event::NoteAdded { number: 2 }]);
}
