//! Packages that a project declares elsewhere than in requirements.txt: read where that says which they are, named in
//! the plan where it does not.

use cli_output::failure::read_text;
use std::path::Path;
use std::process::{Command, Stdio};
use toml::{Table, Value};

const PROJECT: &str = "pyproject.toml";
/// Versions that uv has chosen for the project.
pub const LOCK: &str = "uv.lock";
/// What other tools read, and how to have it in a requirements.txt.
const UNREAD: [(&str, &str); 8] = [
    ("environment.yml", LISTED),
    ("environment.yaml", LISTED),
    ("conda.yml", LISTED),
    ("conda.yaml", LISTED),
    ("pixi.toml", LISTED),
    (
        "Pipfile",
        "write them down with: pipenv requirements > requirements.txt",
    ),
    ("setup.py", BUILT),
    ("setup.cfg", BUILT),
];
const LISTED: &str = "list them in requirements.txt, or bring an --image that has them";
const BUILT: &str = "install the project with: echo . > requirements.txt";

/// What a folder without a requirements.txt declares.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Declared {
    /// The file that was read, and its packages as a requirements file has them.
    pub read: Option<(String, String)>,
    /// What is not installed, in words for the user.
    pub warnings: Vec<String>,
}

impl Declared {
    /// Looks into a folder, and into the script that is run in it: what that lists for itself is all that it needs.
    pub fn of(folder: &Path, script: Option<&Path>) -> Self {
        let mut found = Self::default();
        if script.is_some_and(|script| found.read_script(&folder.join(script))) {
            return found;
        }
        let has_project = found.read_project(folder);
        for (name, remedy) in UNREAD {
            // Beside a project with metadata it is a shim of it.
            let is_shim = has_project && remedy == BUILT;
            if folder.join(name).is_file() && !is_shim && names_packages(folder, name) {
                let why = format!("packages that {name} names are not installed: {remedy}");
                found.warnings.push(why);
            }
        }
        if found == Self::default() {
            found.warnings.extend(other_lists(folder));
        }
        found
    }

    /// Reads the packages that a script lists in its first comments, as `uv run` and `pipx run` do; whether it lists any.
    fn read_script(&mut self, script: &Path) -> bool {
        let is_python = script.extension().is_some_and(|kind| kind == "py");
        let text = is_python.then(|| read_text(script).ok()).flatten();
        let Some(listed) = text.as_deref().and_then(listed_in_script) else {
            return false;
        };
        let name = script.file_name().unwrap_or_default().to_string_lossy();
        match toml::from_str::<Table>(&listed) {
            Ok(table) => {
                let lines = indexes(&table)
                    .into_iter()
                    .chain(texts(table.get("dependencies")));
                let packages: String = lines.map(|line| format!("{line}\n")).collect();
                self.read = (!packages.is_empty()).then(|| (name.into_owned(), packages));
            }
            Err(error) => self.warnings.push(format!(
                "packages that {name} lists are not installed: {}",
                error.message()
            )),
        }
        true
    }

    /// Reads pyproject.toml and uv.lock; whether the first describes a project, and not only settings of tools.
    fn read_project(&mut self, folder: &Path) -> bool {
        let path = folder.join(PROJECT);
        if !path.is_file() {
            return false;
        }
        let text = read_text(&path).map_err(|failure| failure.body.message);
        let parsed = text.and_then(|text| {
            toml::from_str::<Table>(&text).map_err(|error| error.message().to_owned())
        });
        let table = match parsed {
            Ok(table) => table,
            Err(why) => {
                let why = format!("packages that {PROJECT} names are not installed: {why}");
                self.warnings.push(why);
                return true;
            }
        };
        let Some(project) = table.get("project").and_then(Value::as_table) else {
            let poetry = table.get("tool").and_then(|tool| tool.get("poetry"));
            if poetry.is_some_and(|poetry| poetry.get("dependencies").is_some()) {
                self.warnings.push(format!(
                    "packages that {PROJECT} names for Poetry are not installed: write them down with: poetry export \
                     -o requirements.txt"
                ));
            }
            return poetry.is_some();
        };
        let own = has_package_in_src(folder, &table, project).then(|| "-e .\n".to_owned());
        let locked = folder.join(LOCK).is_file().then(|| exported(folder));
        match locked {
            Some(Ok(text)) => {
                self.read = Some((LOCK.to_owned(), text + &own.unwrap_or_default()));
                return true;
            }
            Some(Err(why)) => self.warnings.push(format!(
                "versions are not those of {LOCK}, because uv cannot read it here: {why}"
            )),
            None => {}
        }
        self.read_dependencies(&table, project, own);
        true
    }

    /// A dependency as a requirements file has it. Without what `tool.uv.sources` says of it, a stranger's package of the same
    /// name could be installed.
    fn read_source(&mut self, table: &Table, dependency: String) -> Option<String> {
        let sources = table
            .get("tool")
            .and_then(|tool| tool.get("uv")?.get("sources"));
        let package = packages(name(&dependency));
        let mut sources = sources.and_then(Value::as_table).into_iter().flatten();
        let Some((_, source)) = sources.find(|(name, _)| packages(name) == package) else {
            return Some(dependency);
        };
        if source.get("index").is_some() {
            self.warnings.push(format!(
                "{package} may come from another index than {PROJECT} says: write its version down with: uv lock"
            ));
            return Some(dependency);
        }
        let read = from_source(&dependency, source);
        if read.is_none() {
            self.warnings.push(format!(
                "{package} is not installed, for only uv knows where {PROJECT} takes it from: write that down with: uv lock"
            ));
        }
        read
    }

    fn read_dependencies(&mut self, table: &Table, project: &Table, own: Option<String>) {
        let is_dynamic = texts(project.get("dynamic")).contains(&"dependencies".to_owned());
        if is_dynamic && own.is_none() {
            self.warnings.push(format!(
                "packages that {PROJECT} needs are known only when it is built, and are not installed: install the \
                 project with: echo . > requirements.txt"
            ));
            return;
        }
        let dependencies = texts(project.get("dependencies")).into_iter();
        let dependencies: Vec<String> = dependencies
            .filter_map(|dependency| self.read_source(table, dependency))
            .collect();
        if !dependencies.is_empty() || own.is_some() {
            let lines = indexes(table).into_iter().chain(dependencies);
            let packages = lines.map(|line| format!("{line}\n")).chain(own);
            self.read = Some((PROJECT.to_owned(), packages.collect()));
        }
    }
}

/// The texts of a list.
fn texts(value: Option<&Value>) -> Vec<String> {
    let texts = value.and_then(Value::as_array).into_iter().flatten();
    texts.filter_map(Value::as_str).map(str::to_owned).collect()
}

/// What stands in a script between `# /// script` and `# ///`, without its comment signs.
fn listed_in_script(text: &str) -> Option<String> {
    let mut lines = text.lines().map(str::trim_end);
    lines.find(|line| *line == "# /// script")?;
    let mut listed = String::new();
    for line in lines {
        if line == "# ///" {
            return Some(listed);
        }
        let line = line.strip_prefix('#')?;
        listed.push_str(line.strip_prefix(' ').unwrap_or(line));
        listed.push('\n');
    }
    None
}

/// Whether scripts can import the project's own package only once it is installed, and every build backend finds it.
fn has_package_in_src(folder: &Path, table: &Table, project: &Table) -> bool {
    let name = project.get("name").and_then(Value::as_str);
    let name = name
        .unwrap_or_default()
        .to_lowercase()
        .replace(['-', '.'], "_");
    let package = folder.join("src").join(&name).join("__init__.py");
    table.contains_key("build-system") && !name.is_empty() && package.is_file()
}

/// Whether a file of that name, which is there, says which packages are needed.
fn names_packages(folder: &Path, name: &str) -> bool {
    // This one has settings of many tools, and setup.py speaks for both.
    let has_list = || {
        let text = read_text(&folder.join(name)).unwrap_or_default();
        text.contains("install_requires") && !folder.join("setup.py").is_file()
    };
    name != "setup.cfg" || has_list()
}

/// Lists of packages that have another name than requirements.txt, one of which may be meant.
fn other_lists(folder: &Path) -> Option<String> {
    let lists = |within: &str, begin: &str| -> Vec<String> {
        let entries = std::fs::read_dir(folder.join(within));
        let names = entries.into_iter().flatten().flatten();
        let names = names.map(|entry| entry.file_name().to_string_lossy().into_owned());
        let is_list = |name: &String| name.starts_with(begin) && name.ends_with(".txt");
        let paths = names.filter(is_list).map(|name| format!("{within}{name}"));
        paths.collect()
    };
    let mut found = lists("", "requirements");
    found.extend(lists("requirements/", ""));
    found.sort();
    let first = found.first()?;
    Some(format!(
        "packages in {} are not installed: name the list that this run needs, as in --requirements {first}",
        found.join(", ")
    ))
}

/// A package that uv takes from a folder, a repository or an address, as a requirements file names it.
fn from_source(dependency: &str, source: &Value) -> Option<String> {
    let text = |key: &str| source.get(key).and_then(Value::as_str);
    let (package, marker) = match dependency.split_once(';') {
        Some((package, marker)) => (package, format!(" ;{marker}")),
        None => (dependency, String::new()),
    };
    let extras = package
        .split_once('[')
        .and_then(|(_, rest)| rest.split_once(']'));
    let extras = extras.map_or_else(String::new, |(extras, _)| format!("[{extras}]"));
    if let Some(path) = text("path") {
        let folder = if path.starts_with('/') { "" } else { "./" };
        return Some(format!("{folder}{path}{extras}{marker}"));
    }
    let place = match text("git") {
        Some(repository) => {
            let version = ["rev", "tag", "branch"].into_iter().find_map(text);
            let version = version.map_or_else(String::new, |version| format!("@{version}"));
            let folder = text("subdirectory");
            let folder =
                folder.map_or_else(String::new, |folder| format!("#subdirectory={folder}"));
            format!("git+{repository}{version}{folder}")
        }
        None => text("url")?.to_owned(),
    };
    Some(format!("{}{extras} @ {place}{marker}", name(package)))
}

/// The name that a dependency begins with.
fn name(dependency: &str) -> &str {
    let is_of_name = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
    let dependency = dependency.trim();
    let end = dependency.find(|letter| !is_of_name(letter));
    &dependency[..end.unwrap_or(dependency.len())]
}

/// Where a requirements file of these packages lies in the package that is uploaded.
pub fn place(file: &str) -> String {
    format!(".requirements-of-{file}.txt")
}

/// The file whose packages such a requirements file has.
pub fn read_from(place: &str) -> Option<&str> {
    place
        .strip_prefix(".requirements-of-")?
        .strip_suffix(".txt")
}

/// The packages of uv.lock, without the project itself and what only its developers need.
fn exported(folder: &Path) -> Result<String, String> {
    let mut uv = Command::new("uv");
    uv.args(["export", "--quiet", "--frozen", "--no-dev"]);
    uv.args([
        "--no-emit-project",
        "--no-hashes",
        "--no-annotate",
        "--no-header",
    ]);
    let output = uv
        .arg("--directory")
        .arg(folder)
        .stdin(Stdio::null())
        .output()
        .map_err(|error| format!("uv: {error}"))?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        return Err(said.lines().next().unwrap_or("uv failed").to_owned());
    }
    let packages = String::from_utf8_lossy(&output.stdout);
    let project = read_text(&folder.join(PROJECT)).unwrap_or_default();
    let table = toml::from_str(&project).unwrap_or_default();
    let indexes = indexes(&table).into_iter().map(|line| format!("{line}\n"));
    Ok(indexes.collect::<String>() + &packages)
}

/// The indexes that a project names for uv.
fn indexes(table: &Table) -> Vec<String> {
    let named = table
        .get("tool")
        .and_then(|tool| tool.get("uv")?.get("index")?.as_array());
    let lines = named.into_iter().flatten().filter_map(|index| {
        let is_default = index.get("default").and_then(Value::as_bool);
        let option = match is_default.unwrap_or_default() {
            true => "--index-url",
            false => "--extra-index-url",
        };
        Some(format!("{option} {}", index.get("url")?.as_str()?))
    });
    lines.collect()
}

/// The name of a Python package, or `prefix*`, as indexes write it: `Acme_Core` is `acme-core`.
pub fn packages(text: &str) -> String {
    let mut name = String::new();
    for letter in text.trim().to_lowercase().chars() {
        match letter {
            '-' | '_' | '.' if name.ends_with('-') => {}
            '-' | '_' | '.' => name.push('-'),
            _ => name.push(letter),
        }
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(files: &[(&str, &str)]) -> Declared {
        let folder = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = folder.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        Declared::of(folder.path(), Some(Path::new("train.py")))
    }

    fn read(file: &str, packages: &str) -> Option<(String, String)> {
        Some((file.to_owned(), packages.to_owned()))
    }

    #[test]
    fn dependencies_of_a_project_are_read_with_its_indexes() {
        let project = "[project]\nname = 'churn'\ndependencies = ['six==1.16.0', 'torch; sys_platform == \"linux\"']\n\
            [[tool.uv.index]]\nurl = 'https://packages.example/cu121'\n";
        let found = of(&[
            (PROJECT, project),
            ("setup.py", ""),
            ("setup.cfg", "install_requires"),
        ]);
        let text = "--extra-index-url https://packages.example/cu121\nsix==1.16.0\ntorch; sys_platform == \"linux\"\n";
        assert_eq!(found.read, read(PROJECT, text));
        assert_eq!(found.warnings, [""; 0]);
        assert_eq!(read_from(&place(PROJECT)), Some(PROJECT));
    }

    #[test]
    fn a_package_in_src_is_installed_as_scripts_import_it() {
        let package = ("src/churn_models/__init__.py", "");
        let build = "[build-system]\nrequires = ['hatchling']\n";
        let listed = "[project]\nname = 'Churn-Models'\ndependencies = ['six']\n";
        let dynamic = "[project]\nname = 'churn-models'\ndynamic = ['dependencies']\n";
        for (project, packages) in [
            (format!("{build}{listed}"), "six\n-e .\n"),
            (format!("{build}{dynamic}"), "-e .\n"),
            // Nothing builds it.
            (listed.to_owned(), "six\n"),
        ] {
            let found = of(&[(PROJECT, &project), package]);
            assert_eq!(found.read, read(PROJECT, packages));
            assert_eq!(found.warnings, [""; 0]);
        }
        let beside = of(&[(PROJECT, &format!("{build}{listed}"))]);
        assert_eq!(beside.read, read(PROJECT, "six\n"));
    }

    #[test]
    fn what_a_script_lists_itself_is_read_before_the_project() {
        let project = (PROJECT, "[project]\ndependencies = ['torch']");
        let script = "#!/usr/bin/env -S uv run\n# /// script\r\n# requires-python = '>=3.9'\n# dependencies = [\n\
            #   'six==1.16.0',\n#\n# ]\n# ///\nimport six\n";
        let found = of(&[("train.py", script), project]);
        assert_eq!(found.read, read("train.py", "six==1.16.0\n"));
        for other in ["# /// script\nimport six\n", "# /// test\n# ///\n"] {
            assert_eq!(
                of(&[("train.py", other), project]).read,
                read(PROJECT, "torch\n")
            );
        }
        let wrong = of(&[("train.py", "# /// script\n# dependencies = [\n# ///\n")]);
        assert_eq!((wrong.read, wrong.warnings.len()), (None, 1));
    }

    #[test]
    fn a_package_comes_from_where_the_project_has_uv_take_it_from_or_is_named() {
        let read = |source: &str| {
            let project =
                "[project]\ndependencies = ['Own_Code[fast]>=1; python_version > \"3\"']\n";
            let found = of(&[(
                PROJECT,
                &format!("{project}[tool.uv.sources]\nown-code = {source}"),
            )]);
            let text = found.read.map_or_else(String::new, |(_, text)| text);
            (
                text.replace(" ; python_version > \"3\"\n", ""),
                found.warnings.len(),
            )
        };
        for (source, expected) in [
            ("{ path = 'lib', editable = true }", "./lib[fast]"),
            (
                "{ url = 'https://a.example/own.whl' }",
                "Own_Code[fast] @ https://a.example/own.whl",
            ),
            (
                "{ git = 'https://a.example/own', tag = 'v1', subdirectory = 'sub' }",
                "Own_Code[fast] @ git+https://a.example/own@v1#subdirectory=sub",
            ),
        ] {
            assert_eq!(read(source), (expected.to_owned(), 0));
        }
        assert_eq!(read("{ workspace = true }"), (String::new(), 1));
        let (text, warnings) = read("{ index = 'company' }");
        assert!(
            text.starts_with("Own_Code[fast]>=1") && warnings == 1,
            "{text}"
        );
    }

    #[test]
    fn what_is_not_read_is_named_and_settings_of_tools_are_not() {
        for (name, text) in [
            (PROJECT, "[project]\ndynamic = ['dependencies']"),
            (PROJECT, "[tool.poetry.dependencies]\nsix = '^1'"),
            (PROJECT, "[project"),
            ("environment.yml", "dependencies: [six]"),
            ("Pipfile", "[packages]"),
            ("setup.py", ""),
            ("setup.cfg", "[options]\ninstall_requires = six"),
            ("requirements-gpu.txt", "six"),
            ("requirements/base.txt", "six"),
        ] {
            let found = of(&[(name, text)]);
            assert_eq!(found.read, None, "{text}");
            let [warning] = &found.warnings[..] else {
                panic!("{text}: {:?}", found.warnings);
            };
            assert!(warning.contains(name), "{warning}");
        }
        for (name, text) in [
            (PROJECT, "[tool.ruff]\nline-length = 120"),
            (PROJECT, "[project]\nname = 'a'"),
            ("setup.cfg", "[flake8]\nmax-line-length = 120"),
        ] {
            assert_eq!(of(&[(name, text)]), Declared::default());
        }
    }
}
