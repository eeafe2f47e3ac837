//! Renders a run's checkpoints, output files, Git revision and packages, and which of its ranks failed first.

use cli_output::amounts::{bytes, utc_timestamp};
use cli_output::tables::plain;
use platform_proto::http::{
    CheckpointView, GitRevision, OutputGroup, OutputReport, OutputStatus, RunView, TrackedRun,
};
use std::collections::BTreeSet;

const MAX_NAMES: usize = 5;

fn names(paths: &[String], count: u64) -> String {
    let shown = &paths[..paths.len().min(MAX_NAMES)];
    match count.saturating_sub(shown.len() as u64) {
        0 => plain(&shown.join(", ")),
        more => format!("{} and {more} more", plain(&shown.join(", "))),
    }
}

pub fn checkpoints(tracked: &TrackedRun) -> String {
    let line = |checkpoint: &CheckpointView| {
        let step = checkpoint
            .step
            .map(|step| format!("step {step}, "))
            .unwrap_or_default();
        let paths = names(&checkpoint.paths, checkpoint.paths.len() as u64);
        format!(
            "{step}saved {}: {paths} ({})\n",
            utc_timestamp(checkpoint.saved_us),
            bytes(checkpoint.size_bytes)
        )
    };
    tracked.checkpoints.iter().map(line).collect()
}

/// Describes what an attempt resumed from. Returns `None` for a fresh first attempt.
pub fn resumed(tracked: &TrackedRun, attempt: u32) -> Option<String> {
    let resume = tracked
        .resumes
        .iter()
        .find(|resume| resume.attempt == attempt)?;
    Some(plain(&resume.describe(utc_timestamp)))
}

/// Describes the status of a run's output files. For earlier attempts, lists only files that were not stored.
pub fn outputs(tracked: &TrackedRun, now_us: u64) -> String {
    let last = tracked.outputs.last().map(|report| report.attempt);
    let mut lines = output_lines(tracked, now_us, |report, status| {
        Some(report.attempt) == last || status != OutputStatus::Stored
    });
    let mut seen = BTreeSet::new();
    lines.retain(|line| seen.insert(line.clone()));
    lines.join("\n")
}

/// Lists output files that are not where the user expects: those left on a node, or stored under another artifact path.
pub fn held_outputs(tracked: &TrackedRun, now_us: u64) -> Vec<String> {
    output_lines(tracked, now_us, |_, status| {
        matches!(
            status,
            OutputStatus::OverLimit | OutputStatus::Secret | OutputStatus::Failed
        )
    })
}

fn output_lines(
    tracked: &TrackedRun,
    now_us: u64,
    is_shown: impl Fn(&OutputReport, OutputStatus) -> bool,
) -> Vec<String> {
    let groups = tracked
        .outputs
        .iter()
        .flat_map(|report| report.groups.iter().map(move |group| (report, group)));
    groups
        .filter(|(report, group)| is_shown(report, group.status))
        .map(|(report, group)| output_group(&tracked.run, report, group, now_us))
        .chain(displaced_outputs(tracked))
        .collect()
}

/// Lists the last attempt's outputs that changed after the script logged an artifact at the same path.
fn displaced_outputs(tracked: &TrackedRun) -> Option<String> {
    let folder = format!("attempt-{}/", tracked.outputs.last()?.attempt);
    let all: BTreeSet<&str> = tracked
        .artifacts
        .iter()
        .map(|file| file.path.as_str())
        .collect();
    let displaced = all
        .iter()
        .filter_map(|path| path.strip_prefix(&folder))
        .filter(|path| all.contains(path));
    let paths: Vec<String> = displaced.map(str::to_owned).collect();
    let names = names(&paths, paths.len() as u64);
    (!paths.is_empty())
        .then(|| format!("changed after logging: {names}\n  the final version is in {folder}"))
}

fn output_group(run: &str, report: &OutputReport, group: &OutputGroup, now_us: u64) -> String {
    let names = names(&group.largest, group.count);
    let files = format!("{names} ({})", bytes(group.size_bytes));
    let (node, until_us) = (plain(&report.node), report.held_until_us.unwrap_or(0));
    let held = |label: &str, next: &str| match &report.error {
        Some(error) => format!("{label}: {files}\n  not on {node}: {}", plain(error)),
        None if report.held_until_us.is_none() => {
            format!("{label}: {files}\n  lost: a node of a provisioned pool cannot keep files")
        }
        None if until_us < now_us => format!(
            "{label}: {files}\n  deleted from {node} at {}",
            utc_timestamp(until_us)
        ),
        None => format!(
            "{label}: {files}\n  on {node} until {}; {next}",
            utc_timestamp(until_us)
        ),
    };
    let by_administrator = "an administrator can copy the files from the node";
    match group.status {
        OutputStatus::Stored if report.member == 0 => format!("kept: {files}"),
        OutputStatus::Stored => format!("kept in node-{}/: {files}", report.member),
        OutputStatus::OverLimit => held(
            if group.excluded {
                "named by .platformignore"
            } else {
                "over the limit"
            },
            &format!("fetch them with:\n  platform artifacts download {run} --from-node"),
        ),
        OutputStatus::Secret => held("not uploaded, may contain a secret", by_administrator),
        OutputStatus::Failed => held("could not be uploaded", by_administrator),
        OutputStatus::Ignored => {
            format!("not kept (ignored, such as caches and credentials): {names}")
        }
        OutputStatus::NotAFile => format!("not kept (link or special file): {names}"),
        OutputStatus::Discarded => format!("not kept (--no-keep): {files}"),
        OutputStatus::Missing => format!("not found (--keep): {names}"),
    }
}

/// Describes the rank that failed first, and its error.
pub fn first_failure(run: &RunView, tracked: &TrackedRun) -> Option<String> {
    let failure = tracked
        .first_failure
        .as_ref()
        .filter(|_| run.state == "failed")?;
    let attempt = run
        .attempts
        .last()
        .filter(|attempt| attempt.number == failure.attempt)?;
    // Ignore an error that only resulted from the platform stopping the run or losing a node.
    if failure.secondary && attempt.end_kind.as_deref() != Some("exited") {
        return None;
    }
    let node = plain(&attempt.members.get(failure.member as usize)?.node);
    let rank = failure
        .rank
        .map_or_else(|| "a process".to_owned(), |rank| format!("rank {rank}"));
    let lines: Vec<String> = failure.message.trim_end().lines().map(plain).collect();
    let tail = lines[lines.len().saturating_sub(8)..].join("\n");
    Some(format!(
        "{rank} on {node} (platform logs {} --node-rank {})\n{tail}",
        run.id, failure.member
    ))
}

/// Formats the Git commit, branch and remote.
pub fn git_revision(git: &GitRevision) -> String {
    let commit: String = git.commit.chars().take(12).collect();
    let branch = git
        .branch
        .as_ref()
        .map(|branch| format!(" on {branch}"))
        .unwrap_or_default();
    let dirty = if git.dirty { ", dirty" } else { "" };
    format!(
        "{}\n{}",
        plain(&format!("{commit}{branch}{dirty}")),
        plain(git.remote.as_deref().unwrap_or_default())
    )
}

/// Returns the failure, checkpoint, output and provenance rows of `runs show`.
pub(crate) fn details(
    run: Option<&RunView>,
    tracked: Option<&TrackedRun>,
    now_us: u64,
) -> Vec<(&'static str, String)> {
    let provenance = tracked.and_then(|tracked| tracked.provenance.as_ref());
    let git = run
        .and_then(|run| run.spec.launch.git.as_deref())
        .or_else(|| provenance?.git.as_ref());
    let packages = provenance
        .map(|provenance| provenance.packages.len())
        .filter(|count| *count > 0);
    let rows = [
        (
            "first failure",
            run.zip(tracked)
                .and_then(|(run, tracked)| first_failure(run, tracked)),
        ),
        ("checkpoints", tracked.map(checkpoints)),
        ("outputs", tracked.map(|tracked| outputs(tracked, now_us))),
        ("git", git.map(git_revision)),
        (
            "packages",
            packages.map(|count| format!("{count} recorded; --json lists their versions")),
        ),
    ];
    rows.into_iter()
        .filter_map(|(name, text)| Some((name, text?)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_that_is_neither_uploaded_nor_retained_is_lost() {
        let group = OutputGroup {
            status: OutputStatus::Secret,
            excluded: false,
            count: 1,
            size_bytes: 9,
            largest: vec!["model.txt".to_owned()],
        };
        let text = output_group("run-1", &OutputReport::default(), &group, 1);
        assert!(text.contains("may contain a secret: model.txt"), "{text}");
        assert!(text.contains("\n  lost: "), "{text}");
    }
}
