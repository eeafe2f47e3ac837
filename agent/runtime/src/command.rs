//! The command of a workload as it is started.

use agent_core::Workload;
use std::borrow::Cow;
use std::path::Path;

const SHELLS: [&str; 2] = ["bash", "sh"];
/// Options that such a shell takes without more words, and `o`, which takes one.
const OPTIONS: &[u8] = b"acefhlouvx";
/// What it is told to do before all else.
const WAITS: &str = "trap 'wait; exit 143' TERM; ";
/// The same of bash, which would also wait for a `tee` that ends after itself, as in `exec > >(tee log)`.
const BASH_WAITS: &str = "trap 'for job in $(jobs -p); do wait $job; done; exit 143' TERM; ";
/// The script is named behind the text.
const RUNS_FILE: &str = ". \"$0\"";

/// The command, with a shell that lets what its script has started end well, where it is a shell with a script, in a file
/// or behind `-c`. Its signals are then for what it has started, too.
///
/// Such a shell ends with the first signal otherwise, and what it has started is killed instead of saving its work. This
/// one runs the script itself, waits for all when it is to end, and hears nothing of a warning, for it would cut short
/// what it waits for.
pub fn patient(workload: &Workload) -> Cow<'_, [String]> {
    let same = Cow::Borrowed(workload.command.as_slice());
    let Some((shell, rest)) = workload.command.split_first() else {
        return same;
    };
    let name = Path::new(shell).file_name().and_then(|name| name.to_str());
    let (count, is_text) = options(rest);
    let Some((options, [script, arguments @ ..])) = rest.split_at_checked(count) else {
        return same;
    };
    let is_shell = name.is_some_and(|name| SHELLS.contains(&name));
    if !is_shell || script.is_empty() || script.starts_with(['-', '+']) {
        return same;
    }
    let warning = workload.warning.as_ref();
    let deaf = warning.map(|warning| {
        let signal = warning.signal.as_str().trim_start_matches("SIG");
        format!("trap '' {signal}; ")
    });
    let waits = if name == Some("bash") {
        BASH_WAITS
    } else {
        WAITS
    };
    let begin = format!("{}{waits}", deaf.unwrap_or_default());
    let script = match is_text {
        true => vec![format!("{begin}{script}")],
        false => {
            // A name alone would be looked for in PATH.
            let folder = if script.contains('/') { "" } else { "./" };
            let begin = format!("{begin}{RUNS_FILE}");
            vec!["-c".to_owned(), begin, format!("{folder}{script}")]
        }
    };
    let words = [shell.clone()].into_iter().chain(options.iter().cloned());
    Cow::Owned(
        words
            .chain(script)
            .chain(arguments.iter().cloned())
            .collect(),
    )
}

/// How many of a shell's arguments are options, as `-e` or `-euo pipefail`, and whether the text of a script follows them.
fn options(arguments: &[String]) -> (usize, bool) {
    let mut count = 0;
    let mut is_text = false;
    while let Some(letters) = arguments.get(count).and_then(|word| word.strip_prefix('-')) {
        if letters.is_empty() || !letters.bytes().all(|letter| OPTIONS.contains(&letter)) {
            break;
        }
        is_text |= letters.contains('c');
        count += 1 + letters.matches('o').count();
    }
    (count, is_text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use agent_core::{Warning, WarningSignal};
    use std::process::Command;

    fn of(command: &[&str]) -> Workload {
        Workload {
            command: command.iter().map(|word| (*word).to_owned()).collect(),
            ..Workload::default()
        }
    }

    #[test]
    fn only_a_shell_with_a_script_is_another_one() {
        for same in [
            &["python", "train.py"][..],
            &["bash", "--login", "train.sh"],
            &["bash", "-c"],
            &["bash", "-s", "-c", "python train.py"],
            &["bash", "-o"],
            &["sh", "-e"],
            &["bash"],
            &[],
        ] {
            let workload = of(same);
            assert_eq!(patient(&workload), workload.command);
        }
        let mut workload = of(&["/bin/bash", "-eu", "train.sh", "--lr", "1"]);
        workload.warning = Some(Warning {
            before_ms: 1,
            signal: WarningSignal::User1,
        });
        let begin = format!("trap '' USR1; {BASH_WAITS}. \"$0\"");
        let expected = ["/bin/bash", "-eu", "-c", &begin, "./train.sh", "--lr", "1"];
        assert_eq!(patient(&workload).into_owned(), expected);
        let begin = format!("{BASH_WAITS}. \"$0\"");
        let workload = of(&["bash", "-euo", "pipefail", "in/train.sh"]);
        let expected = ["bash", "-euo", "pipefail", "-c", &begin, "in/train.sh"];
        assert_eq!(patient(&workload).into_owned(), expected);
        let text = "python train.py | tee log";
        let begin = format!("trap 'wait; exit 143' TERM; {text}");
        for options in [&["-c"][..], &["-lc"], &["-c", "-o", "pipefail"]] {
            let words = |text| [&["sh"], options, &[text, "name", "-x"]].concat();
            assert_eq!(patient(&of(&words(text))).into_owned(), words(&begin));
        }
    }

    #[test]
    fn a_script_has_its_arguments_and_its_exit_code_as_ever() {
        let folder = tempfile::tempdir().unwrap();
        let script = "echo \"$0 $# $2\"; false && exit 1; (exit 7)";
        std::fs::write(folder.path().join("a b.sh"), script).unwrap();
        for shell in SHELLS {
            let workload = of(&[shell, "-e", "a b.sh", "1", "2 3"]);
            let command = patient(&workload).into_owned();
            let output = Command::new(&command[0])
                .args(&command[1..])
                .current_dir(folder.path())
                .output()
                .unwrap();
            assert_eq!(output.stdout, b"./a b.sh 2 2 3\n");
            assert_eq!(output.status.code(), Some(7));
        }
    }
}
