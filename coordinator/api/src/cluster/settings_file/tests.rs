//! Applies settings files to a state, without a server.

use super::plan::{Plan, Target, plan};
use super::values::{BYTES, DURATION, MEMORY, MILLI, MONEY};
use super::writer;
use coordinator_admission::{Rejection, RejectionKind};
use coordinator_core::commands::{ApplySettings, Command, Entry};
use coordinator_core::declared::{Setting, SettingChange};
use coordinator_core::state::{Event, State};
use platform_spec::DAY_US;

/// Gives every key a value other than its default, in the form of an export.
const EVERYTHING: &str = include_str!("everything.toml");

const TEAMS: &str = r#"
tenant = [{ name = "a", parent = "top", owns = ["team=x"] }, { name = "b", parent = "top" }, { name = "top" }]
quota = [{ tenant = "a", gpus = 6, limit = 8 }, { tenant = "b", gpus = 2 }, { tenant = "top", gpus = 8 }]
budget = [{ name = "a", tenant = "a", amount = 10 }]
volume = [{ name = "v", write = ["a", "b"], paths.default = "/mnt/v/" }]
policy.gpu_memory_caps.bert = "20GiB"
"#;

fn check(state: &State, text: &str, prune: bool) -> Result<Plan, Rejection> {
    plan(
        &Target {
            state,
            now_us: state.time_us(),
            is_cluster: true,
        },
        text,
        prune,
    )
}

fn log(state: &mut State, stamp_us: u64, command: Command) -> Result<(), Rejection> {
    let entry = Entry {
        stamp_us,
        actor: "user:ada@default".to_owned(),
        idempotency_key: None,
        command,
    };
    match state.apply(state.index() + 1, &entry).into_iter().next() {
        Some(Event::Rejected { refusal }) => Err(refusal),
        _ => Ok(()),
    }
}

fn commit(state: &mut State, changes: Vec<SettingChange>) -> Result<(), Rejection> {
    log(
        state,
        DAY_US,
        Command::ApplySettings(ApplySettings { changes }),
    )
}

/// Applies a file, checks that a second apply would change nothing, and returns the warnings.
fn apply(state: &mut State, text: &str, prune: bool) -> Vec<String> {
    let plan = check(state, text, prune).unwrap();
    commit(state, plan.changes).unwrap();
    assert!(state.violations().is_empty(), "{:?}", state.violations());
    assert_eq!(check(state, text, prune).unwrap().changes, []);
    plan.warnings
}

fn state_with(text: &str) -> State {
    let mut state = State::default();
    apply(&mut state, text, true);
    state
}

fn export(state: &State) -> String {
    writer::export(&state.settings())
}

#[test]
fn every_key_survives_apply_and_export() {
    assert_eq!(export(&state_with(EVERYTHING)), EVERYTHING);

    let original = export(&state_with(TEAMS));
    let mut copy = State::default();
    apply(
        &mut copy,
        &format!("\u{feff}{}", original.replace('\n', "\r\n")),
        false,
    );
    assert_eq!(export(&copy), original);
}

#[test]
fn amounts_read_back_exactly() {
    for format in [BYTES, DURATION, MEMORY, MILLI, MONEY] {
        for amount in [0, 1, 100, 1_001, 1_536, 90_000, 1 << 30, u64::MAX] {
            assert_eq!((format.parse)(&(format.print)(&amount)), Ok(amount));
        }
        for text in [
            "",
            "-1",
            "1,5",
            "1e3",
            "0x10",
            "nan",
            "é",
            "0.0000001",
            "99999999999999999999",
        ] {
            assert!((format.parse)(text).is_err(), "{text}");
        }
    }
    assert_eq!((DURATION.parse)("1h30m"), Ok(5_400_000));
    assert_eq!((MEMORY.parse)("1.5 gb"), Ok(1_536));
}

#[test]
fn only_prune_removes_what_the_file_omits() {
    let mut state = state_with(TEAMS);
    let partial = r#"
        tenant = [{ name = "a", owns = [] }]
        quota = [{ tenant = "a", gpus = 6 }]
        volume = [{ name = "v", write = ["a"], paths.default = "/mnt/v" }]
    "#;
    let kept = check(&state, partial, false).unwrap();
    assert_eq!(kept.changes, []);
    assert_eq!(kept.omitted, check(&state, partial, true).unwrap().changes);

    let warnings = apply(&mut state, partial, true);
    assert!(
        warnings.concat().contains("tenant b, tenant top"),
        "{warnings:?}"
    );
    let text = export(&state);
    for removed in [
        "[[budget]]",
        "\nlimit",
        "owns",
        "tenant = \"b\"",
        "\"a\", \"b\"",
    ] {
        assert!(!text.contains(removed), "{removed}");
    }
    assert!(
        text.contains("bert"),
        "a file without [policy] leaves the policy alone"
    );

    apply(&mut state, "[policy]", true);
    assert!(state.policy().gpu_memory_caps_mib.is_empty());
}

#[test]
fn changes_are_checked_against_the_final_state() {
    let mut state = state_with(TEAMS);
    apply(
        &mut state,
        "quota = [{ tenant = 'b', gpus = 6 }, { tenant = 'a', gpus = 2 }]",
        false,
    );

    let inverted = r#"
        tenant = [{ name = "a", parent = "top" }, { name = "top", parent = "b" }, { name = "b", owns = ["team=x"] }]
        quota = [{ tenant = "b", gpus = 3 }, { tenant = "top", gpus = 1 }]
        volume = [{ name = "renamed", paths.default = "/mnt/v" }]
    "#;
    apply(&mut state, inverted, true);
}

#[test]
fn errors_have_the_line_of_their_cause() {
    let state = state_with(TEAMS);
    for (text, line, expected) in [
        ("# nothing", 1, "no settings"),
        ("[[tenant]]|name = c", 2, "invalid TOML"),
        ("|[[tenants]]", 2, "unknown key"),
        ("|[tenant]|name = 'c'", 2, "[[tenant]]"),
        ("[[tenant]]|nmae = 'c'", 2, "unknown key \"nmae\""),
        (
            "[[tenant]]|name = 'c'|[[tenant]]|weight = 2",
            3,
            "missing key `name`",
        ),
        (
            "[[tenant]]|name = 'c'|[[tenant]]|name = 'c'",
            3,
            "already on line 1",
        ),
        (
            "[[tenant]]|name = 'c'|parent = 'x'|weight = 2",
            3,
            "does not exist",
        ),
        (
            "[[tenant]]|name = 'c'|parent = 'a'|weight = 0",
            4,
            "out of range",
        ),
        ("[[tenant]]|name = 'top'|parent = 'a'", 3, "cycle"),
        ("[[tenant]]|name = 'a'|parent = 'b'", 3, "their parent b"),
        ("[[tenant]]|name = 'b'|owns = ['team=x']", 3, "team=x"),
        (
            "[[quota]]|tenant = 'a'|pool = 'x'|gpus = 1",
            3,
            "pool x does not exist",
        ),
        (
            "[[quota]]|tenant = 'b'|gpus = 3|limit = 4",
            3,
            "their parent top",
        ),
        ("[[quota]]|tenant = 'top'|gpus = 7", 3, "their parent top"),
        (
            "[[quota]]|tenant = 'b'|gpus = 2|limit = 1|lend = 1",
            4,
            "below the quota",
        ),
        (
            "[[quota]]|tenant = 'b'|model = 'T4'|gpus = 3",
            4,
            "per-model",
        ),
        ("[[quota]]|tenant = 'b'|gpus = -1", 3, "invalid value"),
        (
            "[[budget]]|name = 'x'|tenant = 'x'|amount = 1",
            3,
            "does not exist",
        ),
        (
            "[[budget]]|name = 'x'|tenant = 'a'|amount = 0",
            4,
            "out of range",
        ),
        (
            "[[volume]]|name = 'w'|[volume.paths]|default = '/mnt/v/w'",
            4,
            "overlaps",
        ),
        ("[policy]|minimum_run = 30", 2, "invalid value"),
        (
            "[policy]|minimum_run = '1m'|currency = 'euro'|tag_mode = 'off'",
            3,
            "currency",
        ),
        (
            "[policy.discounts]|'tenant:x' = 5|'tenant:a' = 5",
            2,
            "does not exist",
        ),
        (
            "[policy.on_fault]|ecc = 'avoid'|fire = 'avoid'",
            3,
            "unknown fault",
        ),
        ("[policy.retention]|logs = 0", 2, "too short"),
    ] {
        let message = check(&state, &text.replace('|', "\n"), false)
            .unwrap_err()
            .message;
        assert!(
            message.starts_with(&format!("line {line}: ")) && message.contains(expected),
            "{text}: {message}"
        );
    }
}

#[test]
fn rejected_or_outdated_entry_changes_nothing() {
    let mut state = State::default();
    let changes = check(&state, TEAMS, false).unwrap().changes;

    let mut invalid = changes.clone();
    if let Some(Setting::Policy(last)) = &mut invalid.last_mut().unwrap().after {
        last.policy.currency.clear();
    }
    commit(&mut state, invalid).unwrap_err();
    assert_eq!(state.settings(), State::default().settings());
    assert_eq!(state.audit_head(), "");

    apply(&mut state, "policy.currency = 'EUR'", false);
    assert_eq!(
        commit(&mut state, changes).unwrap_err().kind,
        RejectionKind::Conflict
    );
}

#[test]
fn capacity_is_a_warning_until_guarantees_hold() {
    let mut state = state_with(
        "[[pool]]\nname = 'p'\nprovisioning = { on = 'slurm', max_nodes = 1, gpus = 8, gpu_model = 'T4', gpu_memory = '16G' }",
    );
    let quota =
        |gpus: u32| format!("quota = [{{ tenant = 'default', pool = 'p', gpus = {gpus} }}]");

    assert_eq!(apply(&mut state, &quota(9), false).len(), 1);
    assert!(apply(&mut state, &quota(8), false).is_empty());
    assert_eq!(
        check(&state, &quota(9), false).unwrap_err().kind,
        RejectionKind::Refused
    );
}

#[test]
fn file_stays_current_after_its_scheduled_price_starts() {
    let mut state = state_with(EVERYTHING);
    log(&mut state, 80 * 365 * DAY_US, Command::Tick).unwrap();

    assert_eq!(state.policy().price_per_gpu_hour_micro("T4"), 300_000);
    assert_eq!(check(&state, EVERYTHING, true).unwrap().changes, []);
}
