//! Rewrites shell commands so that their child processes can shut down gracefully.

use agent_core::Workload;
use std::borrow::Cow;
use std::path::Path;

const SHELLS: [&str; 2] = ["bash", "sh"];
/// Recognized shell options. Only `o` takes a value.
const OPTIONS: &[u8] = b"acefhlouvx";
const SH_TERM_TRAP: &str = "trap 'wait; exit 143' TERM; ";
/// Waits for each job on SIGTERM. A bare `wait` would also block on process substitutions like `>(tee log)`.
const BASH_TERM_TRAP: &str = "trap 'for job in $(jobs -p); do wait $job; done; exit 143' TERM; ";
/// Shell command that sources the script whose path is passed as `$0`.
const SOURCE_SCRIPT: &str = ". \"$0\"";

/// Returns the workload's command, with signal traps added if it runs a shell script (a file or `-c`). Signals for such
/// a command also go to the shell's children.
///
/// By default the shell exits on the first signal, and its children are killed before they can checkpoint. With the
/// traps it waits for them on SIGTERM, and ignores the warning signal, which would interrupt a `wait`.
pub fn with_signal_traps(workload: &Workload) -> Cow<'_, [String]> {
    let unchanged = Cow::Borrowed(workload.command.as_slice());
    let Some((shell, rest)) = workload.command.split_first() else {
        return unchanged;
    };
    let name = Path::new(shell).file_name().and_then(|name| name.to_str());
    let (count, is_inline) = parse_options(rest);
    let Some((options, [script, arguments @ ..])) = rest.split_at_checked(count) else {
        return unchanged;
    };
    let is_shell = name.is_some_and(|name| SHELLS.contains(&name));
    if !is_shell || script.is_empty() || script.starts_with(['-', '+']) {
        return unchanged;
    }
    let warning = workload.warning.as_ref();
    let ignore_warning = warning.map(|warning| {
        let signal = warning.signal.as_str().trim_start_matches("SIG");
        format!("trap '' {signal}; ")
    });
    let term_trap = if name == Some("bash") {
        BASH_TERM_TRAP
    } else {
        SH_TERM_TRAP
    };
    let prelude = format!("{}{term_trap}", ignore_warning.unwrap_or_default());
    let script = match is_inline {
        true => vec![format!("{prelude}{script}")],
        false => {
            // Prefix a bare name with `./`, or the shell's `.` command would look it up in PATH.
            let folder = if script.contains('/') { "" } else { "./" };
            let prelude = format!("{prelude}{SOURCE_SCRIPT}");
            vec!["-c".to_owned(), prelude, format!("{folder}{script}")]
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

/// Returns the number of leading option arguments (e.g. `-euo pipefail`), and whether they include `-c`.
fn parse_options(arguments: &[String]) -> (usize, bool) {
    let mut count = 0;
    let mut is_inline = false;
    while let Some(flags) = arguments.get(count).and_then(|word| word.strip_prefix('-')) {
        if flags.is_empty() || !flags.bytes().all(|flag| OPTIONS.contains(&flag)) {
            break;
        }
        is_inline |= flags.contains('c');
        count += 1 + flags.matches('o').count();
    }
    (count, is_inline)
}

#[cfg(test)]
mod tests {
    use super::*;
    use agent_core::{Warning, WarningSignal};
    use std::process::Command;

    fn workload_with(command: &[&str]) -> Workload {
        Workload {
            command: command.iter().map(|word| (*word).to_owned()).collect(),
            ..Workload::default()
        }
    }

    #[test]
    fn only_shell_scripts_are_wrapped() {
        for unchanged in [
            &["python", "train.py"][..],
            &["bash", "--login", "train.sh"],
            &["bash", "-c"],
            &["bash", "-s", "-c", "python train.py"],
            &["bash", "-o"],
            &["sh", "-e"],
            &["bash"],
            &[],
        ] {
            let workload = workload_with(unchanged);
            assert_eq!(with_signal_traps(&workload), workload.command);
        }
        let mut workload = workload_with(&["/bin/bash", "-eu", "train.sh", "--lr", "1"]);
        workload.warning = Some(Warning {
            before_ms: 1,
            signal: WarningSignal::User1,
        });
        let prelude = format!("trap '' USR1; {BASH_TERM_TRAP}. \"$0\"");
        let expected = [
            "/bin/bash",
            "-eu",
            "-c",
            &prelude,
            "./train.sh",
            "--lr",
            "1",
        ];
        assert_eq!(with_signal_traps(&workload).into_owned(), expected);
        let prelude = format!("{BASH_TERM_TRAP}. \"$0\"");
        let workload = workload_with(&["bash", "-euo", "pipefail", "in/train.sh"]);
        let expected = ["bash", "-euo", "pipefail", "-c", &prelude, "in/train.sh"];
        assert_eq!(with_signal_traps(&workload).into_owned(), expected);
        let text = "python train.py | tee log";
        let prelude = format!("trap 'wait; exit 143' TERM; {text}");
        for options in [&["-c"][..], &["-lc"], &["-c", "-o", "pipefail"]] {
            let words = |text| [&["sh"], options, &[text, "name", "-x"]].concat();
            assert_eq!(
                with_signal_traps(&workload_with(&words(text))).into_owned(),
                words(&prelude)
            );
        }
    }

    #[test]
    fn wrapped_script_keeps_arguments_and_exit_code() {
        let folder = tempfile::tempdir().unwrap();
        let script = "echo \"$0 $# $2\"; false && exit 1; (exit 7)";
        std::fs::write(folder.path().join("a b.sh"), script).unwrap();
        for shell in SHELLS {
            let workload = workload_with(&[shell, "-e", "a b.sh", "1", "2 3"]);
            let command = with_signal_traps(&workload).into_owned();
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
