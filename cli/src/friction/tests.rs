//! Tests of recording and buffering friction events.

use super::*;
use crate::args::Cli;
use clap::{CommandFactory as _, Parser as _};
use coordinator_reports::friction::PHRASES;

fn event(at_us: u64) -> FrictionEvent {
    FrictionEvent {
        at_us,
        command: "platform run".to_owned(),
        cause: FrictionCause::ReadHelp,
    }
}

#[test]
fn usage_error_is_recorded_as_command_name_and_cause_without_arguments() {
    use FrictionCause::{InvalidValue, MissingArgument, ReadHelp, UnknownCommand, UnknownFlag};
    for (line, name, cause) in [
        ("platform --version", "platform", None),
        (
            "platform --token ps --json runs list --help",
            "platform runs list",
            Some(ReadHelp),
        ),
        ("platform hunter2 ps", "platform", Some(UnknownCommand)),
        ("platform ps -Z", "platform ps", Some(UnknownFlag)),
        (
            "platform run --gpus many train.py",
            "platform run",
            Some(InvalidValue),
        ),
        (
            "platform runs show",
            "platform runs show",
            Some(MissingArgument),
        ),
        (
            "platform schedule --name list --help",
            "platform schedule",
            Some(ReadHelp),
        ),
    ] {
        let arguments: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        let kind = Cli::try_parse_from(&arguments).unwrap_err().kind();
        assert_eq!(
            (
                command_name(&Cli::command(), &arguments).as_str(),
                cause_of_usage(kind)
            ),
            (name, cause),
            "{line}"
        );
    }
}

#[test]
fn server_accepts_every_command_name() {
    for (command, _) in crate::completion::help_texts() {
        let event = FrictionEvent {
            command,
            ..event(0)
        };
        assert!(event.has_valid_command(), "{}", event.command);
    }
}

#[test]
fn phrases_used_to_classify_errors_appear_in_real_messages() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut files = Vec::new();
    for folder in [
        "cli/commands",
        "cli/daemon",
        "cli/src/help",
        "cli/src/local",
        "cli/project/src/pack",
        "coordinator/admission/src",
        "coordinator/core/src",
        "coordinator/scheduler/src",
        "coordinator/admission/src",
        "coordinator/api/src",
        "coordinator/driver/src",
        "coordinator/services/src",
    ] {
        crate::tests::hints::sources(&root.join(folder), &mut files);
    }
    let sources: String = files
        .iter()
        .map(|file| fs::read_to_string(file).unwrap())
        .collect();
    let missing: Vec<_> = PHRASES
        .iter()
        .filter(|(phrase, _)| !sources.contains(phrase))
        .collect();
    assert!(
        missing.is_empty(),
        "messages have changed: update PHRASES for {missing:?}"
    );
}

#[test]
fn event_file_has_size_limit_and_failed_upload_is_retried_after_a_delay() {
    let parent = tempfile::tempdir().unwrap();
    let (folder, now) = (
        parent.path().join("home"),
        SystemTime::UNIX_EPOCH + RETRY_AFTER,
    );
    assert_eq!(take(&folder, now), None);
    let recorded: Vec<_> = (0..1_000)
        .map(event)
        .take_while(|event| append(&folder, event).is_some())
        .collect();
    assert!((300..=600).contains(&recorded.len()), "{}", recorded.len());
    assert!(fs::metadata(folder.join(PENDING_FILE)).unwrap().len() <= MAX_FILE_BYTES);

    let sent = &recorded[..recorded.len().min(MAX_EVENTS_PER_USER)];
    assert_eq!(take(&folder, now).unwrap(), sent);
    append(&folder, &event(7)).unwrap();
    assert_eq!(take(&folder, now + RETRY_AFTER / 2), None);
    assert_eq!(take(&folder, now + RETRY_AFTER).unwrap(), sent);

    fs::remove_file(folder.join(SENDING_FILE)).unwrap();
    let mut file = File::options()
        .append(true)
        .open(folder.join(PENDING_FILE))
        .unwrap();
    file.write_all(b"{\"at_us\": \xff").unwrap();
    assert_eq!(
        take(&folder, now).unwrap(),
        [event(7)],
        "a damaged line is skipped"
    );
}
