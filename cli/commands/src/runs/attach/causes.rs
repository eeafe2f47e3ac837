//! What the log of a failed run names that whoever started it can mend: a module that is not there, a file that was not sent.

use cli_output::escapes::Strip;
use cli_output::tables::plain;
use cli_project::dependencies;
use cli_project::pack::Listing;
use platform_proto::http::RunSpec;
use std::path::Path;

/// As Python says it, in the last line of a traceback, and of `python -m NAME`.
const NO_MODULE: &str = "ModuleNotFoundError: No module named '";
const NO_PROGRAM: &str = ": No module named ";
const NO_FILE: &str = "FileNotFoundError: [Errno 2] No such file or directory: '";
/// As pip says it of a list that another one names.
const NO_LIST: &str =
    "ERROR: Could not open requirements file: [Errno 2] No such file or directory: '";
/// No line that says one of these is longer.
const LONGEST_LINE_BYTES: usize = 4_096;
/// Modules whose package has another name. What is on an index by the module's own name is often a stranger's.
const PACKAGES: [(&str, &str); 24] = [
    ("Crypto", "pycryptodome"),
    ("OpenSSL", "pyopenssl"),
    ("PIL", "pillow"),
    ("attr", "attrs"),
    ("bs4", "beautifulsoup4"),
    ("cv2", "opencv-python-headless"),
    ("dateutil", "python-dateutil"),
    ("docx", "python-docx"),
    ("dotenv", "python-dotenv"),
    ("faiss", "faiss-cpu"),
    ("fitz", "pymupdf"),
    ("git", "gitpython"),
    ("hydra", "hydra-core"),
    ("imblearn", "imbalanced-learn"),
    ("magic", "python-magic"),
    ("mpl_toolkits", "matplotlib"),
    ("pkg_resources", "setuptools<81"),
    ("psycopg2", "psycopg2-binary"),
    ("skimage", "scikit-image"),
    ("sklearn", "scikit-learn"),
    ("slugify", "python-slugify"),
    ("umap", "umap-learn"),
    ("yaml", "pyyaml"),
    ("zmq", "pyzmq"),
];

/// Reads a log as it comes.
#[derive(Debug, Default)]
pub struct Causes {
    line: Vec<u8>,
    found: Option<Cause>,
}

#[derive(Debug, PartialEq, Eq)]
enum Cause {
    Module(String),
    File(String),
}

impl Causes {
    /// The next bytes of the log.
    pub fn read(&mut self, log: &[u8]) {
        for part in log.split_inclusive(|byte| *byte == b'\n') {
            if self.line.len() < LONGEST_LINE_BYTES {
                self.line.extend_from_slice(part);
            }
            if part.ends_with(b"\n") {
                self.end_line();
            }
        }
    }

    fn end_line(&mut self) {
        // A traceback may be coloured.
        let line = Strip::new(false).push(&std::mem::take(&mut self.line));
        let line = String::from_utf8_lossy(&line);
        let line = line.trim();
        let quoted = |words: &str| {
            let (named, _) = line.strip_prefix(words)?.split_once('\'')?;
            Some(named.to_owned())
        };
        let program = || {
            let (python, named) = line.split_once(NO_PROGRAM)?;
            let is_python = python.rsplit('/').next()?.starts_with("python");
            let is_name = !named.is_empty() && !named.contains([' ', '\'']);
            (is_python && is_name).then(|| named.to_owned())
        };
        let module = quoted(NO_MODULE).or_else(program).map(Cause::Module);
        let file = || [NO_FILE, NO_LIST].into_iter().find_map(quoted);
        if let Some(found) = module.or_else(|| file().map(Cause::File)) {
            self.found = Some(found);
        }
    }

    /// What to do, if the log says why the run failed and that can be mended here. `sent` is the folder that the run was
    /// started from.
    pub fn hint(&mut self, spec: &RunSpec, sent: Option<&Listing>) -> Option<String> {
        self.end_line();
        match self.found.as_ref()? {
            Cause::File(path) => about_file(path, sent?),
            Cause::Module(module) => {
                let module = module.split('.').next().unwrap_or_default();
                let own = sent.and_then(|sent| about_own_module(module, sent));
                Some(own.unwrap_or_else(|| about_package(module, spec)))
            }
        }
    }
}

fn about_file(path: &str, sent: &Listing) -> Option<String> {
    let path = in_folder(path);
    let named = Path::new(path);
    if let Some(left_out) = sent.left_out(named) {
        return Some(to_send(path, &left_out));
    }
    sent.is_outside(named).then(|| {
        format!(
            "{} lies outside the folder that was sent: copy it into the folder, and open it by its path there",
            plain(path)
        )
    })
}

/// A path as it is in the folder that was sent, also where a script made it from its own place on the node.
fn in_folder(path: &str) -> &str {
    let in_attempt = path.strip_prefix("/platform/").or_else(|| {
        let (_, attempt) = path.split_once("/attempts/run-")?;
        attempt.split_once('/').map(|(_, within)| within)
    });
    in_attempt
        .and_then(|within| within.strip_prefix("work/"))
        .unwrap_or(path)
}

/// What to do about a module that lies in the folder itself.
fn about_own_module(module: &str, sent: &Listing) -> Option<String> {
    let names = [format!("{module}.py"), module.to_owned()];
    let left_out = names.iter().find_map(|name| sent.left_out(Path::new(name)));
    if let Some(left_out) = left_out {
        return Some(to_send(module, &left_out));
    }
    let folder = sent.folder_of_module(module)?.display().to_string();
    let folder = if folder.is_empty() { "." } else { &folder };
    Some(format!(
        "the module {} is in your folder, where Python does not look for it: add --env PYTHONPATH={}",
        plain(module),
        plain(folder)
    ))
}

fn about_package(module: &str, spec: &RunSpec) -> String {
    let known = PACKAGES.iter().find(|(name, _)| *name == module);
    let package = plain(known.map_or(module, |(_, package)| package));
    // A new requirements.txt would be read in place of what declares the others.
    let listed = spec.requirements_path.as_deref();
    let what = match listed.and_then(dependencies::read_from) {
        Some(dependencies::LOCK) => format!("add it with: uv add '{package}'"),
        Some(file) => format!("add `{package}` to the dependencies in {}", plain(file)),
        None => {
            let list = plain(listed.unwrap_or("requirements.txt"));
            format!("add a line `{package}` to {list}")
        }
    };
    format!(
        "the module {} is not installed there: {what}",
        plain(module)
    )
}

fn to_send(what: &str, left_out: &Path) -> String {
    let left_out = plain(&left_out.display().to_string());
    format!(
        "{} is in your folder and was not sent, for an ignore file leaves {left_out} out: add a line `!{left_out}` to \
         .platformignore",
        plain(what)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use cli_project::dependencies::LOCK;
    use std::fs;

    /// A folder of which `.gitignore` leaves out what is in `data`, and a module; beside it lies another file.
    fn folder() -> (tempfile::TempDir, Listing) {
        let around = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            let path = around.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        write("beside.csv", "1");
        write("own/data/train.csv", "1");
        write("own/private.py", "");
        write("own/train.py", "");
        write("own/src/churn/__init__.py", "");
        write("own/src/churn/deep/churn.py", "");
        write("own/settings/yaml/a.yaml", "");
        write("own/.gitignore", "data/\nprivate.py\n");
        let listing = cli_project::pack::list(&around.path().join("own"), 1 << 20).unwrap();
        (around, listing)
    }

    fn hint_for(log: &[&str], requirements: Option<&str>, sent: Option<&Listing>) -> String {
        let mut causes = Causes::default();
        log.iter().for_each(|part| causes.read(part.as_bytes()));
        let spec = RunSpec {
            requirements_path: requirements.map(str::to_owned),
            ..RunSpec::default()
        };
        causes.hint(&spec, sent).unwrap_or_default()
    }

    fn hint(log: &[&str], sent: Option<&Listing>) -> String {
        hint_for(log, None, sent)
    }

    #[test]
    fn a_missing_module_is_to_be_required_and_a_file_that_stayed_here_to_be_sent() {
        let (_folder, listing) = folder();
        let sent = Some(&listing);
        let module = [
            "x\nModuleNotFoundError: No mod",
            "ule named 'sklearn.svm'\r\n",
        ];
        assert!(hint(&module, sent).contains("`scikit-learn` to requirements.txt"));
        for named in [
            "\x1b[0;31mModuleNotFoundError\x1b[0m: No module named 'yaml'\n",
            "/usr/bin/python3.11: No module named yaml\n",
        ] {
            assert!(hint(&[named], sent).contains("`pyyaml` to requirements.txt"));
        }
        let own = "ModuleNotFoundError: No module named 'private'\n";
        assert!(hint(&[own], sent).contains("`!private.py` to .platformignore"));
        assert!(hint(&[own], None).contains("`private` to requirements.txt"));
        for path in [
            "data/train.csv",
            "./data/train.csv",
            "/srv/agent/attempts/run-7-1-0/work/data/train.csv",
            "/platform/work/data/train.csv",
        ] {
            let file = format!("FileNotFoundError: [Errno 2] No such file or directory: '{path}'");
            assert!(hint(&[&file], sent).contains("`!data` to .platformignore"));
            assert_eq!(hint(&[&file], None), "");
        }
        for beside in [
            "FileNotFoundError: [Errno 2] No such file or directory: '../beside.csv'",
            "ERROR: Could not open requirements file: [Errno 2] No such file or directory: \
             '/srv/agent/attempts/run-7-1-0/work/../beside.csv'",
        ] {
            let hint = hint(&[beside], sent);
            assert!(hint.starts_with("../beside.csv lies outside the folder that was sent"));
        }
    }

    #[test]
    fn a_package_is_to_be_listed_where_the_others_are() {
        let missing = ["ModuleNotFoundError: No module named 'tabulate'\n"];
        for (requirements, remedy) in [
            (
                Some("lists/gpu.txt"),
                "add a line `tabulate` to lists/gpu.txt",
            ),
            (
                Some(&*dependencies::place("pyproject.toml")),
                "add `tabulate` to the dependencies in pyproject.toml",
            ),
            (Some(&*dependencies::place(LOCK)), "uv add 'tabulate'"),
        ] {
            let hint = hint_for(&missing, requirements, None);
            assert!(hint.ends_with(remedy), "{hint}");
        }
    }

    #[test]
    fn a_module_of_the_folder_is_never_to_be_had_from_an_index() {
        let (_folder, listing) = folder();
        let missing = |name: &str| {
            let line = format!("ModuleNotFoundError: No module named '{name}'\n");
            hint(&[&line], Some(&listing))
        };
        assert!(missing("churn.models").ends_with("add --env PYTHONPATH=src"));
        assert!(missing("train").ends_with("add --env PYTHONPATH=."));
        // Its folder holds no module.
        assert!(missing("yaml").contains("`pyyaml`"));
    }

    #[test]
    fn nothing_is_said_of_what_cannot_be_mended_here() {
        let (_folder, listing) = folder();
        for path in [
            "/data/train.csv",
            "../data/train.csv",
            "gone.csv",
            "train.py",
        ] {
            let file =
                format!("FileNotFoundError: [Errno 2] No such file or directory: '{path}'\n");
            assert_eq!(hint(&[&file], Some(&listing)), "", "{path}");
        }
        for line in [
            "ValueError: ModuleNotFoundError\n",
            "warning: No module named yaml\n",
        ] {
            assert_eq!(hint(&[line], Some(&listing)), "");
        }
    }

    #[test]
    fn what_is_told_to_write_has_the_file_sent() {
        let (around, _) = folder();
        let folder = around.path().join("own");
        fs::write(folder.join(".platformignore"), "!data\n!private.py\n").unwrap();
        let listing = cli_project::pack::list(&folder, 1 << 20).unwrap();
        assert!(listing.contains(Path::new("data/train.csv")));
        assert!(listing.contains(Path::new("private.py")));
    }
}
