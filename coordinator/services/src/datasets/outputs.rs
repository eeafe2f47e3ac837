//! Selects the files of a source such as `run-17:outputs/`, and rejects a folder that is stored only in part.

use crate::blobs::datasets::error::not_found;
use coordinator_admission::Rejection;
use coordinator_tracking::check_not_log;
use platform_spec::outputs::{OutputReport, OutputStatus};
use platform_spec::tracking::Artifact;

/// Returns the path in the data set of a `file` that is, or is below, `selected`.
fn relative<'a>(file: &'a str, selected: &str) -> Option<&'a str> {
    match selected {
        "" | "." => Some(file),
        _ if file == selected => file.rsplit('/').next(),
        _ => file.strip_prefix(selected)?.strip_prefix('/'),
    }
}

/// Returns the artifacts at `path`, with their paths in the data set. `keep` has the run's `--keep` paths.
pub(super) fn select(
    run: &str,
    path: &str,
    artifacts: &[Artifact],
    reports: &[OutputReport],
    keep: &[String],
) -> Result<Vec<Artifact>, Rejection> {
    if artifacts.iter().all(|file| file.path != path) {
        check_complete(run, path, reports, keep)?;
    }
    let files: Vec<Artifact> = artifacts
        .iter()
        .filter(|file| file.path == path || check_not_log(run, &file.path).is_ok())
        .filter_map(|file| {
            Some(Artifact {
                path: relative(&file.path, path)?.to_owned(),
                ..file.clone()
            })
        })
        .collect();
    match files.is_empty() {
        true => Err(
            not_found(format!("{run}:{path} has no stored files")).hint(format!(
                "see the run's files with: platform artifacts list {run}"
            )),
        ),
        false => Ok(files),
    }
}

fn check_complete(
    run: &str,
    path: &str,
    reports: &[OutputReport],
    keep: &[String],
) -> Result<(), Rejection> {
    let last_attempt = reports.iter().map(|report| report.attempt).max();
    let source = format!("{run}:{path}");
    for report in reports
        .iter()
        .filter(|report| Some(report.attempt) == last_attempt)
    {
        // Further nodes store their outputs below `node-N/`.
        let folder = format!("node-{}", report.member);
        let path = match relative(path, &folder) {
            _ if report.member == 0 || path.is_empty() => path,
            Some(_) if path == folder => "",
            Some(below) => below,
            None => continue,
        };
        let is_exempt = keep.iter().any(|kept| relative(path, kept).is_some());
        for group in report.groups.iter().filter(|group| !group.excluded) {
            let reason = match group.status {
                OutputStatus::OverLimit if !is_exempt => "exceeded the size limit for outputs",
                OutputStatus::Secret => "may contain a secret",
                OutputStatus::Failed => "could not be uploaded",
                _ => continue,
            };
            let problem = match group
                .largest
                .iter()
                .find(|file| relative(file, path).is_some())
            {
                Some(file) => format!("is incomplete: {file}"),
                // A report names only the largest files.
                None if group.count > group.largest.len() as u64 => {
                    format!("may be incomplete: {} files", group.count)
                }
                None => continue,
            };
            let hint = match group.status {
                OutputStatus::OverLimit => format!(
                    "store the remaining files with: platform artifacts download {run} --from-node"
                ),
                _ => format!(
                    "name a single file, or check the result of `platform artifacts download {run}` and register it with `platform data add`"
                ),
            };
            let message = format!("{source} {problem} {reason} on node {}", report.node);
            return Err(Rejection::refused(message).hint(hint));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use platform_spec::outputs::OutputGroup;

    /// Selects from a run that has left `held` files on its node, of which `big/b` is the largest.
    fn paths(path: &str, held: u64, keep: &[String]) -> Result<Vec<String>, String> {
        let stored = ["big/a", "logs/attempt-1-member-0.log", "out/x/a", "outer"];
        let stored = stored.map(|path| Artifact {
            path: path.to_owned(),
            sha256: String::new(),
            size_bytes: 1,
        });
        let group = OutputGroup {
            status: OutputStatus::OverLimit,
            excluded: false,
            count: held,
            size_bytes: 1,
            largest: vec!["big/b".to_owned()],
        };
        let report = (held > 0).then(|| OutputReport {
            groups: vec![group],
            ..OutputReport::default()
        });
        let files = select("run-1", path, &stored, report.as_slice(), keep)
            .map_err(|rejection| rejection.message)?;
        Ok(files.into_iter().map(|file| file.path).collect())
    }

    #[test]
    fn selects_a_folder_a_file_or_all_but_the_logs() {
        assert_eq!(paths("out", 0, &[]).unwrap(), ["x/a"]);
        assert_eq!(paths("out/x/a", 0, &[]).unwrap(), ["a"]);
        assert_eq!(paths("", 0, &[]).unwrap(), ["big/a", "out/x/a", "outer"]);
        assert!(paths("ou", 0, &[]).unwrap_err().contains("no stored files"));
    }

    #[test]
    fn rejects_a_folder_with_files_left_on_the_node() {
        assert!(
            paths("big", 1, &[])
                .unwrap_err()
                .contains("is incomplete: big/b")
        );
        assert!(paths("out", 1, &[]).is_ok());
        assert!(
            paths("out", 30, &[])
                .unwrap_err()
                .contains("may be incomplete")
        );
        assert!(paths("out", 30, &["out".to_owned()]).is_ok());
        assert!(paths("big/a", 30, &[]).is_ok());
    }
}
