//! Stops a new schedule from accidentally replacing another project's schedule that has the same default name.

use cli_output::failure::Failure;
use platform_proto::http::ScheduleView;
use std::fs;
use std::path::{Path, PathBuf};

/// Returns a note that `new` replaces `old`. Fails if `old` is from another project and `--name` was not given.
pub(super) fn check(
    old: &ScheduleView,
    new: &ScheduleView,
    folder: &Path,
    has_explicit_name: bool,
) -> Result<String, Failure> {
    let name = &old.name;
    let other_folder = origin(old)
        .filter(|origin| origin != folder && old.spec.source_sha256 != new.spec.source_sha256);
    let old_script = other_folder.unwrap_or_default().join(script(old));
    let cron = old
        .triggers
        .cron
        .as_ref()
        .map(|cron| format!(" at {:?}", cron.expression));
    let description = format!(
        "schedule {name} owned by {}, which runs {old_script:?}{}",
        old.owner,
        cron.unwrap_or_default()
    );
    if !has_explicit_name && old_script != Path::new(script(new)) {
        return Err(
            Failure::usage(format!("this would replace {description}")).hint(format!(
                "keep both with --name OTHER, or replace it with --name {name}"
            )),
        );
    }
    Ok(format!(
        "this replaces {description}; use a different --name for each project"
    ))
}

/// Records the schedule's project folder on this machine, so that [`check`] can compare more than script names.
pub(super) fn record_origin(schedule: &ScheduleView, folder: &Path) {
    if let Some(record) = record_path(schedule) {
        let _ = fs::create_dir_all(record.with_file_name(""));
        let _ = fs::write(record, folder.as_os_str().as_encoded_bytes());
    }
}

/// Returns the local project folder from which a schedule was created, if it was recorded and still exists.
fn origin(schedule: &ScheduleView) -> Option<PathBuf> {
    let folder = PathBuf::from(fs::read_to_string(record_path(schedule)?).ok()?);
    folder.is_dir().then_some(folder)
}

fn record_path(schedule: &ScheduleView) -> Option<PathBuf> {
    let name = Path::new(schedule.spec.source_sha256.as_ref()?).file_name()?;
    Some(
        cli_client::config::home()
            .ok()?
            .join("scheduled")
            .join(name),
    )
}

fn script(schedule: &ScheduleView) -> &str {
    let command = &schedule.spec.command;
    let file = command.iter().find(|word| word.ends_with(".py"));
    file.or(command.first())
        .map_or("", |word| word.trim_start_matches("./"))
}
