//! What the node's Pythons say of themselves, kept on disk. Starting one takes up to a second of CPU where it is the shim
//! of a version manager, and an agent would wait for that at each of its starts.

use super::installers::{Python, find_program};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Variables that change what a Python answers begin so.
const OF_PYTHON: [&str; 2] = ["HOME", "PYTHON"];
/// Variables by which shims of pyenv and asdf choose a Python begin so.
const OF_SHIMS: [&str; 3] = ["ASDF_", "PATH", "PYENV_"];
/// Files that choose a version for the folder they are in and those below.
const VERSIONS_OF_FOLDERS: [&str; 2] = [".python-version", ".tool-versions"];
/// What else decides in a version manager's own folder: the version for all, and which ones are installed.
const VERSIONS_OF_ALL: [&str; 3] = ["version", "versions", "installs/python"];

/// Asks each Python once, and again when it may be another.
#[derive(Debug)]
pub(crate) struct Pythons {
    folder: PathBuf,
}

/// An answer, and what it depends on.
#[derive(Debug, Serialize, Deserialize)]
struct Answer {
    depends_on: String,
    /// The Python that a shim has started.
    program: String,
    python: Python,
}

impl Pythons {
    /// Keeps answers in this folder.
    pub(crate) fn new(folder: PathBuf) -> Self {
        Self { folder }
    }

    /// What a Python says of itself; the error says how it answered.
    pub(crate) async fn ask(&self, interpreter: &Path) -> Result<Python, String> {
        let found = find_program(interpreter);
        let known_by = found.and_then(|found| Some((depends_on(&found)?, found)));
        let Some((depends_on, found)) = known_by else {
            return Python::ask(interpreter).await;
        };
        let name = hex::encode(Sha256::digest(found.as_os_str().as_encoded_bytes()));
        let file = self.folder.join(format!("{}.json", &name[..32]));
        if let Some(python) = kept(&file, &depends_on) {
            return Ok(python);
        }
        let python = Python::ask(interpreter).await?;
        let answer = Answer {
            depends_on,
            program: version_of(&python.program),
            python,
        };
        // One that is torn cannot be read, and Python is asked again.
        let written = serde_json::to_vec(&answer)
            .map_err(io::Error::other)
            .and_then(|answer| {
                fs::create_dir_all(&self.folder)?;
                fs::write(&file, answer)
            });
        if let Err(error) = written {
            tracing::warn!(%error, "the next agent has to ask Python again what it is");
        }
        Ok(answer.python)
    }
}

fn kept(file: &Path, depends_on: &str) -> Option<Python> {
    let answer: Answer = serde_json::from_slice(&fs::read(file).ok()?).ok()?;
    let is_true =
        answer.depends_on == depends_on && answer.program == version_of(&answer.python.program);
    is_true.then_some(answer.python)
}

/// One value for everything that decides what the program at this path answers; none where that is not known, as for a
/// script of somebody's own.
fn depends_on(program: &Path) -> Option<String> {
    let folder = program.parent()?;
    // The second is there in a virtual environment.
    let mut files = vec![program.to_owned(), folder.with_file_name("pyvenv.cfg")];
    let mut variables = OF_PYTHON.to_vec();
    if is_script(program).ok()? {
        let root = folder.parent().filter(|_| folder.ends_with("shims"))?;
        files.extend(VERSIONS_OF_ALL.map(|name| root.join(name)));
        let here = std::env::current_dir().ok()?;
        let home = std::env::var_os("HOME").map(PathBuf::from);
        let folders = here.ancestors().chain(home.as_deref());
        files.extend(folders.flat_map(|folder| VERSIONS_OF_FOLDERS.map(|name| folder.join(name))));
        variables.extend(OF_SHIMS);
    } else {
        // Some version managers are one program with many names, and read files of their own.
        let real = program.canonicalize().ok()?;
        real.file_name()?.to_str()?.strip_prefix("python")?;
    }
    let mut found: Vec<String> = std::env::vars_os()
        .map(|(name, value)| format!("{}={}", name.display(), value.display()))
        .filter(|one| variables.iter().any(|begin| one.starts_with(begin)))
        .collect();
    found.sort();
    found.extend(files.iter().map(|file| version_of(file)));
    Some(hex::encode(Sha256::digest(found.join("\n"))))
}

fn is_script(program: &Path) -> io::Result<bool> {
    let mut begin = [0; 2];
    File::open(program)?.read_exact(&mut begin)?;
    Ok(begin == *b"#!")
}

/// Tells a file from another that takes its place.
fn version_of(file: &Path) -> String {
    let about = file
        .canonicalize()
        .and_then(|real| Ok((fs::metadata(&real)?, real)));
    let Ok((about, real)) = about else {
        return format!("{} is not there", file.display());
    };
    // The last moves with every change, also where an installer sets the time of modification back.
    let times = [
        about.mtime(),
        about.mtime_nsec(),
        about.ctime(),
        about.ctime_nsec(),
    ];
    let (file, real) = (file.display(), real.display());
    format!("{file} {real} {} {times:?}", about.size())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    /// A program that starts Python, and notes that it was asked to.
    fn wrapper(program: &Path, asked: &Path) {
        fs::create_dir_all(program.parent().unwrap()).unwrap();
        // Written by another process: a test beside this one could hold a file of ours open when it is to be started.
        let written = Command::new("sh")
            .args(["-ec", r#"printf '%s\n' "$1" > "$0"; chmod +x "$0""#])
            .arg(program)
            .arg(format!(
                "#!/bin/sh\necho >> '{}'\nexec python3 \"$@\"",
                asked.display()
            ))
            .status();
        assert!(written.unwrap().success());
    }

    #[tokio::test]
    async fn a_python_is_asked_again_only_when_it_may_be_another() {
        let place = tempfile::tempdir().unwrap();
        let root = place.path();
        let (shim, own) = (root.join("shims/python3"), root.join("bin/python3"));
        let asked = root.join("asked");
        wrapper(&shim, &asked);
        wrapper(&own, &asked);
        let answers = root.join("answers");
        let ask = async |program: &Path| {
            let before = fs::read(&asked).unwrap_or_default().len();
            // As the next agent does.
            let python = Pythons::new(answers.clone()).ask(program).await.unwrap();
            assert!(python.program.is_file());
            fs::read(&asked).unwrap().len() - before
        };
        assert_eq!([ask(&shim).await, ask(&shim).await], [1, 0]);
        fs::write(root.join("version"), "3.12").unwrap();
        assert_eq!([ask(&shim).await, ask(&shim).await], [1, 0], "chosen anew");
        wrapper(&shim, &asked);
        assert_eq!([ask(&shim).await, ask(&shim).await], [1, 0], "upgraded");
        for answer in fs::read_dir(&answers).unwrap() {
            fs::write(answer.unwrap().path(), "{\"depends_on\":").unwrap();
        }
        assert_eq!([ask(&shim).await, ask(&shim).await], [1, 0], "damaged");
        // Nobody knows what a script of somebody's own looks at.
        assert_eq!([ask(&own).await, ask(&own).await], [1, 1]);
    }
}
