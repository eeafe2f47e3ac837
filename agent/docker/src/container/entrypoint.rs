//! Which program of its image starts a run. Most people type `train.py` and `train.sh`, and images differ in what they call
//! Python and which shell they have.

use crate::daemon::client::{Engine, Found};
use crate::daemon::failures;
use agent_host::beneath;
use agent_runtime::attempt::{Attempt, LaunchFailure};
use platform_spec::runs::interpreter;
use std::io::Read as _;
use std::path::Path;

/// Of containers whose image sets none.
const USUAL_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The command as the image can start it, where that is another one than was asked for.
///
/// # Errors
///
/// The image has nothing that could start it.
pub(crate) async fn fitting(
    engine: &Engine,
    container: &Found,
    attempt: &Attempt,
) -> Result<Option<Vec<String>>, LaunchFailure> {
    let workload = &attempt.assignment.workload;
    let Some((program, arguments)) = workload.command.split_first() else {
        return Ok(None);
    };
    let path = Some(container.path.as_str()).filter(|path| !path.is_empty());
    let folders = path.unwrap_or(USUAL_PATH).split(':');
    let folders: Vec<&str> = folders.filter(|folder| folder.starts_with('/')).collect();
    let has = async |program: &str| {
        if program.starts_with('/') {
            return engine.has_file(&container.id, program).await;
        }
        for folder in &folders {
            let path = format!("{folder}/{program}");
            if engine.has_file(&container.id, &path).await? {
                return Ok(true);
            }
        }
        Ok(false)
    };
    let lacks = |what: &str, why: &str| failures::lacks(&workload.image, what, why);
    if program.contains('/') && !program.starts_with('/') {
        // Of the run's own folder; the image has what its first line names.
        let named = first_line(attempt, program).and_then(|words| words.into_iter().next());
        return match named {
            Some(named) if !has(&named).await? => Err(lacks(
                &named,
                &format!("which the first line of {program} names"),
            )),
            _ => Ok(None),
        };
    }
    if has(program).await? {
        return Ok(None);
    }
    let script = arguments.iter().find(|word| !word.starts_with('-'));
    let words = script.and_then(|script| first_line(attempt, script));
    let named = words.and_then(|words| words.into_iter().next());
    for other in instead_of(program, named.as_deref()) {
        if has(other).await? {
            let mut command = workload.command.clone();
            command[0] = (*other).to_owned();
            return Ok(Some(command));
        }
    }
    Err(lacks(program, "which starts this run"))
}

/// What does the same as a program that is not there. `named` is what the first line of its script asks for: one that asks
/// for bash would go wrong half way in another shell.
fn instead_of(program: &str, named: Option<&str>) -> &'static [&'static str] {
    let named = named.and_then(|named| named.rsplit('/').next());
    match (program, named) {
        ("python", _) => &["python3"],
        ("bash", None | Some("sh" | "ash" | "dash")) => &["sh"],
        _ => &[],
    }
}

/// Which program a script of the run's folder names, and with what.
fn first_line(attempt: &Attempt, script: &str) -> Option<Vec<String>> {
    let work = beneath::root(&attempt.work()).ok()??;
    let folder = Path::new(&attempt.assignment.workload.working_folder);
    let file = beneath::open(&work, folder.join(script).to_str()?).ok()?;
    let mut start = Vec::new();
    let limit = interpreter::LONGEST_LINE_BYTES as u64;
    file.take(limit).read_to_end(&mut start).ok()?;
    interpreter::of_script(&start)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_does_the_same_takes_the_place_of_a_program_that_is_missing() {
        let table: [(&str, Option<&str>, &[&str]); 6] = [
            ("python", None, &["python3"]),
            ("bash", None, &["sh"]),
            ("bash", Some("/bin/sh"), &["sh"]),
            ("bash", Some("/bin/bash"), &[]),
            ("zsh", None, &[]),
            ("torchrun", None, &[]),
        ];
        for (program, named, expected) in table {
            assert_eq!(instead_of(program, named), expected, "{program} {named:?}");
        }
    }
}
