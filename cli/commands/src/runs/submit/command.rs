//! Which command a run starts: `train.py` means `python train.py`, a shell script is run as its first line says, a
//! notebook is executed as it is,
//! and a script that is not there is found out here, not on the node.

use cli_client::parse;
use cli_output::failure::Failure;
use platform_spec::runs::interpreter;
use std::fs::File;
use std::io::Read as _;
use std::path::{Component, Path, PathBuf};

/// The command to run, and the script within the folder that it names.
#[derive(Debug, Clone, PartialEq)]
pub struct Resolved {
    /// Program and arguments.
    pub command: Vec<String>,
    /// The script, relative to the folder.
    pub script: Option<PathBuf>,
}

/// Resolves what stands on the command line. `folder` is canonical.
pub fn resolve(folder: &Path, typed: &[String]) -> Result<Resolved, Failure> {
    let Some((program, arguments)) = typed.split_first() else {
        return Err(Failure::usage("nothing to run").hint("platform run train.py"));
    };
    let prefix: Option<Vec<String>> = match Path::new(program)
        .extension()
        .and_then(|extension| extension.to_str())
    {
        Some("py") => Some(vec!["python".to_owned()]),
        Some("ipynb") => {
            let words = ["python", "-m", "engineersofai_platform.notebook"];
            Some(words.map(str::to_owned).into())
        }
        Some("sh") => Some(shell(folder, program)?),
        _ => None,
    };
    if let Some(prefix) = prefix {
        let script = within(folder, program)?;
        let mut command = prefix;
        command.push(text(&script));
        command.extend_from_slice(arguments);
        return Ok(Resolved {
            command,
            script: Some(script),
        });
    }
    let mut command = typed.to_vec();
    // A program by a relative path is the folder's own; a bare name is the node's.
    if program.contains('/') && !Path::new(program).is_absolute() {
        let script = within(folder, program)?;
        command[0] = format!("./{}", text(&script));
        return Ok(Resolved {
            command,
            script: Some(script),
        });
    }
    let Some(at) = script_argument(program, arguments) else {
        return Ok(Resolved {
            command,
            script: None,
        });
    };
    let script = within(folder, &arguments[at])?;
    command[at + 1] = text(&script);
    Ok(Resolved {
        command,
        script: Some(script),
    })
}

/// What runs a shell script: what its first line says, and bash where that is `sh` or nothing, for people write for bash
/// and say `sh`. An image without bash has the script run by its `sh`.
fn shell(folder: &Path, typed: &str) -> Result<Vec<String>, Failure> {
    let script = folder.join(within(folder, typed)?);
    let mut start = Vec::new();
    let read = File::open(&script).and_then(|file| {
        let limit = interpreter::LONGEST_LINE_BYTES as u64;
        file.take(limit).read_to_end(&mut start)
    });
    read.map_err(|error| Failure::usage(format!("{} cannot be read: {error}", script.display())))?;
    let mut words = interpreter::of_script(&start)
        .unwrap_or_default()
        .into_iter();
    let named = words.next();
    let named = named.as_deref().and_then(|named| named.rsplit('/').next());
    let program = match named {
        None | Some("sh") => "bash",
        Some(other) => other,
    };
    Ok([program.to_owned()].into_iter().chain(words).collect())
}

/// Refuses an interpreter that would read its program from standard input: a run has none, so that it would succeed and
/// have done nothing.
pub fn check_input(resolved: &Resolved) -> Result<(), Failure> {
    let Some((program, arguments)) = resolved.command.split_first() else {
        return Ok(());
    };
    let name = Path::new(program).file_name().unwrap_or_default();
    let name = name.to_string_lossy();
    let is_interpreter = ["bash", "sh"].contains(&&*name) || name.starts_with("python");
    let mut options = arguments.iter().take_while(|word| word.starts_with('-'));
    if !is_interpreter || !arguments.is_empty() && !options.any(|word| word == "-") {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "{name} would read its program from standard input, which a run does not have"
    ))
    .hint("write the program to a file of the folder: platform run SCRIPT"))
}

/// What a script was saved as that its interpreter does not read as meant, as editors and shells of Windows do.
pub fn misread(folder: &Path, resolved: &Resolved) -> Option<String> {
    let script = resolved.script.as_ref()?;
    let kind = script.extension().and_then(|kind| kind.to_str());
    let text = std::fs::read(folder.join(script)).ok()?;
    let name = script.display();
    let is_utf_16 = text.starts_with(b"\xff\xfe") || text.starts_with(b"\xfe\xff");
    if is_utf_16 {
        return Some(format!(
            "{name} is saved as UTF-16, which no interpreter reads: save it as UTF-8"
        ));
    }
    let is_for_shell = kind == Some("sh") || kind.is_none() && text.starts_with(b"#!");
    let has_cr = text
        .split(|byte| *byte == b'\n')
        .any(|line| line.ends_with(b"\r"));
    (is_for_shell && has_cr).then(|| {
        format!(
            "{name} has line ends of Windows, which a shell takes for a part of its commands: save it with those of Unix \
             (LF)"
        )
    })
}

/// What `platform run` alone runs: `train.py`, or the folder's only script or notebook.
pub fn only_script(folder: &Path) -> Result<String, Failure> {
    if folder.join("train.py").is_file() {
        return Ok("train.py".to_owned());
    }
    let scripts: Vec<String> = scripts(folder)
        .into_iter()
        .filter(|name| !name.ends_with(".sh"))
        .collect();
    match scripts.as_slice() {
        [only] => Ok(only.clone()),
        [] => Err(Failure::usage(format!(
            "nothing to run: there is no script in {}",
            folder.display()
        ))
        .hint("platform run -C DIR, or platform run -- PROGRAM")),
        [first, ..] => Err(Failure::usage(
            "nothing to run was named, and the folder has several scripts",
        )
        .allowed(scripts.join(", "))
        .hint(format!("platform run {first}"))),
    }
}

/// Where an interpreter's script stands among its arguments, when it has one.
fn script_argument(program: &str, arguments: &[String]) -> Option<usize> {
    let name = Path::new(program).file_name()?.to_str()?;
    let values: fn(&str) -> Option<usize> = match name {
        "bash" | "sh" => values_of_shell,
        name if name.starts_with("python") => values_of_python,
        _ => return None,
    };
    let mut at = 0;
    while let Some(option) = arguments.get(at)?.strip_prefix('-') {
        at += 1 + values(option)?;
    }
    Some(at)
}

/// How many words behind an option of a shell are its values, as one is of `-euo pipefail`; absent where no file follows.
fn values_of_shell(option: &str) -> Option<usize> {
    match option {
        "" => None,
        long if long.starts_with('-') => Some(0),
        letters if letters.contains('c') => None,
        letters => Some(letters.matches(['o', 'O']).count()),
    }
}

/// The same of Python, which takes what stands behind such a letter for its value: `-um pytest`, `-Wignore`.
fn values_of_python(option: &str) -> Option<usize> {
    let valued = option.find(['c', 'm', 'W', 'X']);
    match valued.map_or("", |at| &option[at..]) {
        _ if option.is_empty() => None,
        "W" | "X" => Some(1),
        runs if runs.starts_with(['c', 'm']) => None,
        _ => Some(0),
    }
}

fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

/// The path of a script relative to the folder, when it is there and within.
fn within(folder: &Path, typed: &str) -> Result<PathBuf, Failure> {
    let path = folder.join(typed);
    let outside = || {
        Failure::usage(format!(
            "{typed} lies outside the folder {}",
            folder.display()
        ))
        .allowed("a script within the folder, which is what is packed")
        .hint("run in its folder: platform run -C DIR SCRIPT")
    };
    // By its text first: what is outside is said to be outside even where it does not exist.
    let mut depth = 0i64;
    if !Path::new(typed).is_absolute() {
        for part in Path::new(typed).components() {
            match part {
                Component::ParentDir => depth -= 1,
                Component::Normal(_) => depth += 1,
                _ => {}
            }
            if depth < 0 {
                return Err(outside());
            }
        }
    }
    match path.canonicalize() {
        Ok(real) if real.is_dir() => {
            Err(Failure::usage(format!("{typed} is a folder")).hint(there(folder, typed)))
        }
        Ok(real) => real
            .strip_prefix(folder)
            .map(Path::to_path_buf)
            .map_err(|_| outside()),
        Err(_) if Path::new(typed).is_absolute() && !path.starts_with(folder) => Err(outside()),
        Err(_) => Err(
            Failure::usage(format!("{typed} is not in the folder {}", folder.display()))
                .hint(there(folder, typed)),
        ),
    }
}

/// What could have been meant.
fn there(folder: &Path, typed: &str) -> String {
    let scripts = scripts(folder);
    if let Some(meant) = parse::nearest(typed, scripts.iter().map(String::as_str)) {
        return format!("did you mean {meant}?");
    }
    match scripts.len() {
        0 => "there is no script in it; -C DIR names another folder".to_owned(),
        1..=8 => format!("there is: {}", scripts.join(", ")),
        more => format!(
            "there is: {} and {} more",
            scripts[..8].join(", "),
            more - 8
        ),
    }
}

/// Scripts and notebooks at the top of a folder.
fn scripts(folder: &Path) -> Vec<String> {
    let mut scripts: Vec<String> = std::fs::read_dir(folder)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .filter(|name| {
            [".py", ".ipynb", ".sh"]
                .iter()
                .any(|extension| name.ends_with(extension))
        })
        .collect();
    scripts.sort();
    scripts
}

/// The name a run has by default: its script, and its folder.
pub fn default_name(folder: &Path, resolved: &Resolved) -> String {
    let script = match &resolved.script {
        Some(script) => script.file_stem(),
        None => resolved
            .command
            .first()
            .and_then(|program| Path::new(program).file_name()),
    };
    let parts = [script, folder.file_name()];
    let words: Vec<String> = parts
        .into_iter()
        .flatten()
        .map(|part| plain_name(&part.to_string_lossy()))
        .filter(|part| !part.is_empty())
        .collect();
    if words.is_empty() {
        "run".to_owned()
    } else {
        words.join("-").chars().take(60).collect()
    }
}

fn plain_name(text: &str) -> String {
    let mapped: String = text
        .to_lowercase()
        .chars()
        .map(|c| {
            if c.is_ascii_alphanumeric() || c == '_' || c == '.' {
                c
            } else {
                '-'
            }
        })
        .collect();
    mapped.trim_matches(['-', '.', '_']).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folder() -> (tempfile::TempDir, PathBuf) {
        let kept = tempfile::tempdir().unwrap();
        let folder = kept.path().canonicalize().unwrap().join("Digits 2");
        std::fs::create_dir_all(folder.join("sub")).unwrap();
        let files = [
            ("train.py", ""),
            ("explore.ipynb", ""),
            ("sub/eval.py", ""),
            ("go.sh", ""),
            ("strict.sh", "#!/bin/sh -e\n"),
            ("other.sh", "#!/usr/bin/env zsh\n"),
        ];
        for (name, content) in files {
            std::fs::write(folder.join(name), content).unwrap();
        }
        (kept, folder)
    }

    fn resolved(folder: &Path, typed: &str) -> Result<String, Failure> {
        let typed: Vec<String> = typed.split(' ').map(str::to_owned).collect();
        resolve(folder, &typed).map(|resolved| resolved.command.join(" "))
    }

    #[test]
    fn a_script_a_notebook_and_a_command_each_become_what_they_mean() {
        let (_kept, folder) = folder();
        let absolute = folder.join("train.py").display().to_string();
        for (typed, meant) in [
            ("train.py --lr 0.1", "python train.py --lr 0.1"),
            ("./train.py", "python train.py"),
            (
                "explore.ipynb",
                "python -m engineersofai_platform.notebook explore.ipynb",
            ),
            ("python -u train.py x.py", "python -u train.py x.py"),
            ("python sub/../train.py", "python train.py"),
            ("python3 -m pytest", "python3 -m pytest"),
            ("torchrun train.py", "torchrun train.py"),
            ("./go.sh", "bash go.sh"),
            ("strict.sh 1", "bash -e strict.sh 1"),
            ("other.sh", "zsh other.sh"),
            ("echo missing.py", "echo missing.py"),
            (absolute.as_str(), "python train.py"),
        ] {
            let typed: Vec<String> = if typed.starts_with('/') {
                vec![typed.to_owned()]
            } else {
                typed.split(' ').map(str::to_owned).collect()
            };
            assert_eq!(resolve(&folder, &typed).unwrap().command.join(" "), meant);
        }
    }

    #[test]
    fn an_interpreters_options_are_no_script_and_may_say_that_none_follows() {
        let (_kept, folder) = folder();
        for (typed, script) in [
            ("bash -lc x.py", None),
            ("bash -ec x.py", None),
            ("sh -xc x.py", None),
            ("bash -o pipefail -c x.py", None),
            ("bash -", None),
            ("bash go.sh", Some("go.sh")),
            ("bash --norc go.sh", Some("go.sh")),
            ("bash -euo pipefail go.sh -c", Some("go.sh")),
            ("/bin/bash -eo pipefail -O extglob go.sh", Some("go.sh")),
            ("python -um x.py", None),
            ("python -Bc x.py", None),
            ("python", None),
            ("python -uX dev train.py", Some("train.py")),
            ("python -W ignore train.py", Some("train.py")),
            ("python -Wdefault::ImportWarning train.py", Some("train.py")),
            ("python -B -- train.py -m", Some("train.py")),
        ] {
            let words: Vec<String> = typed.split(' ').map(str::to_owned).collect();
            let resolved = resolve(&folder, &words).unwrap();
            assert_eq!(resolved.script, script.map(PathBuf::from), "{typed}");
            assert_eq!(resolved.command, words);
        }
    }

    #[test]
    fn a_program_from_standard_input_is_refused() {
        let check = |typed: &str| {
            check_input(&Resolved {
                command: typed.split(' ').map(str::to_owned).collect(),
                script: None,
            })
        };
        for typed in ["python -", "python3 -u - --lr 1", "/bin/bash -", "sh"] {
            let refused = check(typed).unwrap_err();
            assert!(refused.body.message.contains("standard input"), "{typed}");
        }
        for typed in [
            "python -c x",
            "python -m tool -",
            "bash -c x",
            "cat -",
            "cat",
        ] {
            assert_eq!(check(typed), Ok(()), "{typed}");
        }
    }

    #[test]
    fn a_script_that_its_interpreter_misreads_is_told() {
        let (_kept, folder) = folder();
        let misread = |name: &str, text: &[u8]| {
            std::fs::write(folder.join(name), text).unwrap();
            let resolved = resolve(&folder, &[name.to_owned()]).unwrap();
            super::misread(&folder, &resolved).unwrap_or_default()
        };
        assert!(misread("go.sh", b"#!/bin/bash\r\nset -e\r\n").contains("(LF)"));
        assert!(misread("./start", b"#!/bin/sh\r\nset -e\r\n").contains("(LF)"));
        assert!(misread("train.py", b"\xff\xfep\0").contains("UTF-8"));
        assert_eq!(misread("train.py", b"print(1)\r\n"), "");
        assert_eq!(misread("go.sh", b"set -e\n"), "");
    }

    #[test]
    fn a_script_that_is_not_there_says_what_is() {
        let (_kept, folder) = folder();
        let shown = |typed: &str| {
            resolved(&folder, typed)
                .unwrap_err()
                .to_string()
                .replace(&folder.display().to_string(), "FOLDER")
        };
        let all: String = [
            "trian.py",
            "python zzzzzzzzzzzzz.py",
            "sub",
            "../other.py",
            "python /etc/passwd",
            "./sub",
        ]
        .map(|typed| match resolved(&folder, typed) {
            Ok(command) => format!("{typed} => {command}\n"),
            Err(_) => format!("{typed} => {}\n", shown(typed)),
        })
        .concat();
        insta::assert_snapshot!(all);
    }

    #[test]
    fn a_folder_with_one_script_needs_no_command() {
        let (_kept, folder) = folder();
        assert_eq!(only_script(&folder).unwrap(), "train.py");
        std::fs::remove_file(folder.join("train.py")).unwrap();
        assert_eq!(only_script(&folder).unwrap(), "explore.ipynb");
        std::fs::write(folder.join("other.py"), "").unwrap();
        insta::assert_snapshot!(only_script(&folder).unwrap_err(), @r"
        nothing to run was named, and the folder has several scripts
          allowed: explore.ipynb, other.py
          hint: platform run explore.ipynb
        ");
    }

    #[test]
    fn a_run_is_named_after_its_script_and_folder() {
        let (_kept, folder) = folder();
        let name =
            |typed: &str| default_name(&folder, &resolve(&folder, &[typed.to_owned()]).unwrap());
        assert_eq!(
            [name("train.py"), name("sub/eval.py"), name("echo")],
            ["train-digits-2", "eval-digits-2", "echo-digits-2"]
        );
    }
}
