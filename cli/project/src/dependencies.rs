//! Reads dependencies declared outside requirements.txt, and warns about declarations that it cannot read.

use cli_output::failure::read_text;
use std::path::Path;
use std::process::{Command, Stdio};
use toml::{Table, Value};

const PYPROJECT: &str = "pyproject.toml";
pub const UV_LOCK: &str = "uv.lock";
/// Unsupported dependency files, each with a hint for converting it to requirements.txt.
const UNSUPPORTED_FILES: [(&str, &str); 8] = [
    ("environment.yml", LIST_HINT),
    ("environment.yaml", LIST_HINT),
    ("conda.yml", LIST_HINT),
    ("conda.yaml", LIST_HINT),
    ("pixi.toml", LIST_HINT),
    (
        "Pipfile",
        "export the packages with: pipenv requirements > requirements.txt",
    ),
    ("setup.py", INSTALL_HINT),
    ("setup.cfg", INSTALL_HINT),
];
const LIST_HINT: &str = "list the packages in requirements.txt, or use an --image that has them";
const INSTALL_HINT: &str = "install the project with: echo . > requirements.txt";

/// Dependencies of a project that has no requirements.txt.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProjectDependencies {
    /// Name of the source file, and its dependencies in requirements.txt format.
    pub requirements: Option<(String, String)>,
    /// Warnings about dependencies that will not be installed.
    pub warnings: Vec<String>,
}

impl ProjectDependencies {
    /// Detects a project's dependencies. If `script` declares its own inline (PEP 723), only those are used.
    pub fn detect(folder: &Path, script: Option<&Path>) -> Self {
        let mut found = Self::default();
        if script.is_some_and(|script| found.read_script(&folder.join(script))) {
            return found;
        }
        let has_project = found.read_project(folder);
        for (name, hint) in UNSUPPORTED_FILES {
            // Do not warn about setup.py or setup.cfg if pyproject.toml already describes the project.
            let is_shim = has_project && hint == INSTALL_HINT;
            if folder.join(name).is_file() && !is_shim && declares_dependencies(folder, name) {
                let message = format!("packages listed in {name} are not installed: {hint}");
                found.warnings.push(message);
            }
        }
        if found == Self::default() {
            found.warnings.extend(other_requirements_warning(folder));
        }
        found
    }

    /// Reads inline script metadata (PEP 723). Returns whether the script has any.
    fn read_script(&mut self, script: &Path) -> bool {
        let is_python = script.extension().is_some_and(|kind| kind == "py");
        let text = is_python.then(|| read_text(script).ok()).flatten();
        let Some(listed) = text.as_deref().and_then(inline_metadata) else {
            return false;
        };
        let name = script.file_name().unwrap_or_default().to_string_lossy();
        match toml::from_str::<Table>(&listed) {
            Ok(table) => {
                let lines = indexes(&table)
                    .into_iter()
                    .chain(string_array(table.get("dependencies")));
                let packages: String = lines.map(|line| format!("{line}\n")).collect();
                self.requirements = (!packages.is_empty()).then(|| (name.into_owned(), packages));
            }
            Err(error) => self.warnings.push(format!(
                "packages listed in {name} are not installed: {}",
                error.message()
            )),
        }
        true
    }

    /// Reads pyproject.toml and uv.lock. Returns false if pyproject.toml is missing or only configures tools.
    fn read_project(&mut self, folder: &Path) -> bool {
        let path = folder.join(PYPROJECT);
        if !path.is_file() {
            return false;
        }
        let text = read_text(&path).map_err(|failure| failure.body.message);
        let parsed = text.and_then(|text| {
            toml::from_str::<Table>(&text).map_err(|error| error.message().to_owned())
        });
        let table = match parsed {
            Ok(table) => table,
            Err(message) => {
                let message =
                    format!("packages listed in {PYPROJECT} are not installed: {message}");
                self.warnings.push(message);
                return true;
            }
        };
        let Some(project) = table.get("project").and_then(Value::as_table) else {
            let poetry = table.get("tool").and_then(|tool| tool.get("poetry"));
            if poetry.is_some_and(|poetry| poetry.get("dependencies").is_some()) {
                self.warnings.push(format!(
                    "Poetry dependencies in {PYPROJECT} are not installed: export them with: poetry export -o \
                     requirements.txt"
                ));
            }
            return poetry.is_some();
        };
        let editable_install =
            has_package_in_src(folder, &table, project).then(|| "-e .\n".to_owned());
        let locked = folder
            .join(UV_LOCK)
            .is_file()
            .then(|| export_uv_lock(folder));
        match locked {
            Some(Ok(text)) => {
                self.requirements = Some((
                    UV_LOCK.to_owned(),
                    text + &editable_install.unwrap_or_default(),
                ));
                return true;
            }
            Some(Err(message)) => self.warnings.push(format!(
                "ignoring the versions in {UV_LOCK} because uv failed to export that file: {message}"
            )),
            None => {}
        }
        self.read_dependencies(&table, project, editable_install);
        true
    }

    /// Converts a dependency to a requirement line. Honours `tool.uv.sources`, so a same-named PyPI package is not
    /// used.
    fn read_source(&mut self, table: &Table, dependency: String) -> Option<String> {
        let sources = table
            .get("tool")
            .and_then(|tool| tool.get("uv")?.get("sources"));
        let package = normalise_package_name(dependency_name(&dependency));
        let mut sources = sources.and_then(Value::as_table).into_iter().flatten();
        let Some((_, source)) = sources.find(|(name, _)| normalise_package_name(name) == package)
        else {
            return Some(dependency);
        };
        if source.get("index").is_some() {
            self.warnings.push(format!(
                "{package} may be installed from a different index than {PYPROJECT} specifies: pin its version \
                 with: uv lock"
            ));
            return Some(dependency);
        }
        let requirement = from_source(&dependency, source);
        if requirement.is_none() {
            self.warnings.push(format!(
                "{package} is not installed because only uv can resolve its source in {PYPROJECT}: run uv lock"
            ));
        }
        requirement
    }

    fn read_dependencies(
        &mut self,
        table: &Table,
        project: &Table,
        editable_install: Option<String>,
    ) {
        let is_dynamic = string_array(project.get("dynamic")).contains(&"dependencies".to_owned());
        if is_dynamic && editable_install.is_none() {
            self.warnings.push(format!(
                "dynamic dependencies in {PYPROJECT} are not installed: install the project with: echo . > \
                 requirements.txt"
            ));
            return;
        }
        let dependencies = string_array(project.get("dependencies")).into_iter();
        let dependencies: Vec<String> = dependencies
            .filter_map(|dependency| self.read_source(table, dependency))
            .collect();
        if !dependencies.is_empty() || editable_install.is_some() {
            let lines = indexes(table).into_iter().chain(dependencies);
            let packages = lines
                .map(|line| format!("{line}\n"))
                .chain(editable_install);
            self.requirements = Some((PYPROJECT.to_owned(), packages.collect()));
        }
    }
}

fn string_array(value: Option<&Value>) -> Vec<String> {
    let texts = value.and_then(Value::as_array).into_iter().flatten();
    texts.filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Extracts the TOML between `# /// script` and `# ///`.
fn inline_metadata(text: &str) -> Option<String> {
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

/// Returns whether the project has a buildable package under `src/`, which is importable only once installed.
fn has_package_in_src(folder: &Path, table: &Table, project: &Table) -> bool {
    let name = project.get("name").and_then(Value::as_str);
    let name = name
        .unwrap_or_default()
        .to_lowercase()
        .replace(['-', '.'], "_");
    let package = folder.join("src").join(&name).join("__init__.py");
    table.contains_key("build-system") && !name.is_empty() && package.is_file()
}

/// Returns whether the existing file `name` declares dependencies.
fn declares_dependencies(folder: &Path, name: &str) -> bool {
    // setup.cfg counts only if it has `install_requires`. Skip it if setup.py exists, to avoid a duplicate warning.
    let has_list = || {
        let text = read_text(&folder.join(name)).unwrap_or_default();
        text.contains("install_requires") && !folder.join("setup.py").is_file()
    };
    name != "setup.cfg" || has_list()
}

/// Returns a warning about requirements files with non-default names, if there are any.
fn other_requirements_warning(folder: &Path) -> Option<String> {
    let lists = |subfolder: &str, prefix: &str| -> Vec<String> {
        let entries = std::fs::read_dir(folder.join(subfolder));
        let names = entries.into_iter().flatten().flatten();
        let names = names.map(|entry| entry.file_name().to_string_lossy().into_owned());
        let is_list = |name: &String| name.starts_with(prefix) && name.ends_with(".txt");
        let paths = names
            .filter(is_list)
            .map(|name| format!("{subfolder}{name}"));
        paths.collect()
    };
    let mut found = lists("", "requirements");
    found.extend(lists("requirements/", ""));
    found.sort();
    let first = found.first()?;
    Some(format!(
        "packages in {} are not installed: select a requirements file, for example with --requirements {first}",
        found.join(", ")
    ))
}

/// Converts a uv path, git or URL source to a requirement line.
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
    let url = match text("git") {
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
    Some(format!(
        "{}{extras} @ {url}{marker}",
        dependency_name(package)
    ))
}

fn dependency_name(dependency: &str) -> &str {
    let is_name_char = |ch: char| ch.is_ascii_alphanumeric() || "-_.".contains(ch);
    let dependency = dependency.trim();
    let end = dependency.find(|ch| !is_name_char(ch));
    &dependency[..end.unwrap_or(dependency.len())]
}

/// Returns the path, within the upload, of the requirements file generated from `file`.
pub fn generated_path(file: &str) -> String {
    format!(".requirements-of-{file}.txt")
}

/// Inverse of [`generated_path`]: returns the name of the file from which the requirements were generated.
pub fn source_file(path: &str) -> Option<&str> {
    path.strip_prefix(".requirements-of-")?.strip_suffix(".txt")
}

/// Exports uv.lock as requirements, excluding the project itself and development dependencies.
fn export_uv_lock(folder: &Path) -> Result<String, String> {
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
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Err(stderr.lines().next().unwrap_or("uv failed").to_owned());
    }
    let packages = String::from_utf8_lossy(&output.stdout);
    let project = read_text(&folder.join(PYPROJECT)).unwrap_or_default();
    let table = toml::from_str(&project).unwrap_or_default();
    let indexes = indexes(&table).into_iter().map(|line| format!("{line}\n"));
    Ok(indexes.collect::<String>() + &packages)
}

/// Converts `tool.uv.index` entries to pip index options.
fn indexes(table: &Table) -> Vec<String> {
    let entries = table
        .get("tool")
        .and_then(|tool| tool.get("uv")?.get("index")?.as_array());
    let lines = entries.into_iter().flatten().filter_map(|index| {
        let is_default = index.get("default").and_then(Value::as_bool);
        let option = match is_default.unwrap_or_default() {
            true => "--index-url",
            false => "--extra-index-url",
        };
        Some(format!("{option} {}", index.get("url")?.as_str()?))
    });
    lines.collect()
}

/// Normalises a Python package name or `prefix*` pattern (PEP 503): `Acme_Core` becomes `acme-core`.
pub fn normalise_package_name(text: &str) -> String {
    let mut name = String::new();
    for ch in text.trim().to_lowercase().chars() {
        match ch {
            '-' | '_' | '.' if name.ends_with('-') => {}
            '-' | '_' | '.' => name.push('-'),
            _ => name.push(ch),
        }
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    fn detect(files: &[(&str, &str)]) -> ProjectDependencies {
        let folder = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = folder.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        ProjectDependencies::detect(folder.path(), Some(Path::new("train.py")))
    }

    fn read(file: &str, packages: &str) -> Option<(String, String)> {
        Some((file.to_owned(), packages.to_owned()))
    }

    #[test]
    fn reads_pyproject_dependencies_and_indexes() {
        let project = "[project]\nname = 'churn'\ndependencies = ['six==1.16.0', 'torch; sys_platform == \"linux\"']\n\
            [[tool.uv.index]]\nurl = 'https://packages.example/cu121'\n";
        let found = detect(&[
            (PYPROJECT, project),
            ("setup.py", ""),
            ("setup.cfg", "install_requires"),
        ]);
        let text = "--extra-index-url https://packages.example/cu121\nsix==1.16.0\ntorch; sys_platform == \"linux\"\n";
        assert_eq!(found.requirements, read(PYPROJECT, text));
        assert_eq!(found.warnings, [""; 0]);
        assert_eq!(source_file(&generated_path(PYPROJECT)), Some(PYPROJECT));
    }

    #[test]
    fn installs_src_layout_package_as_editable() {
        let package = ("src/churn_models/__init__.py", "");
        let build = "[build-system]\nrequires = ['hatchling']\n";
        let listed = "[project]\nname = 'Churn-Models'\ndependencies = ['six']\n";
        let dynamic = "[project]\nname = 'churn-models'\ndynamic = ['dependencies']\n";
        for (project, packages) in [
            (format!("{build}{listed}"), "six\n-e .\n"),
            (format!("{build}{dynamic}"), "-e .\n"),
            // Without a build system, the package is not installed.
            (listed.to_owned(), "six\n"),
        ] {
            let found = detect(&[(PYPROJECT, &project), package]);
            assert_eq!(found.requirements, read(PYPROJECT, packages));
            assert_eq!(found.warnings, [""; 0]);
        }
        let flat_layout = detect(&[(PYPROJECT, &format!("{build}{listed}"))]);
        assert_eq!(flat_layout.requirements, read(PYPROJECT, "six\n"));
    }

    #[test]
    fn inline_script_metadata_overrides_pyproject() {
        let project = (PYPROJECT, "[project]\ndependencies = ['torch']");
        let script = "#!/usr/bin/env -S uv run\n# /// script\r\n# requires-python = '>=3.9'\n# dependencies = [\n\
            #   'six==1.16.0',\n#\n# ]\n# ///\nimport six\n";
        let found = detect(&[("train.py", script), project]);
        assert_eq!(found.requirements, read("train.py", "six==1.16.0\n"));
        for other in ["# /// script\nimport six\n", "# /// test\n# ///\n"] {
            assert_eq!(
                detect(&[("train.py", other), project]).requirements,
                read(PYPROJECT, "torch\n")
            );
        }
        let malformed = detect(&[("train.py", "# /// script\n# dependencies = [\n# ///\n")]);
        assert_eq!(
            (malformed.requirements, malformed.warnings.len()),
            (None, 1)
        );
    }

    #[test]
    fn converts_uv_sources_to_requirements_and_warns_about_unsupported_ones() {
        let read = |source: &str| {
            let project =
                "[project]\ndependencies = ['Own_Code[fast]>=1; python_version > \"3\"']\n";
            let found = detect(&[(
                PYPROJECT,
                &format!("{project}[tool.uv.sources]\nown-code = {source}"),
            )]);
            let text = found
                .requirements
                .map_or_else(String::new, |(_, text)| text);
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
    fn warns_about_unsupported_files_only_if_they_declare_dependencies() {
        for (name, text) in [
            (PYPROJECT, "[project]\ndynamic = ['dependencies']"),
            (PYPROJECT, "[tool.poetry.dependencies]\nsix = '^1'"),
            (PYPROJECT, "[project"),
            ("environment.yml", "dependencies: [six]"),
            ("Pipfile", "[packages]"),
            ("setup.py", ""),
            ("setup.cfg", "[options]\ninstall_requires = six"),
            ("requirements-gpu.txt", "six"),
            ("requirements/base.txt", "six"),
        ] {
            let found = detect(&[(name, text)]);
            assert_eq!(found.requirements, None, "{text}");
            let [warning] = &found.warnings[..] else {
                panic!("{text}: {:?}", found.warnings);
            };
            assert!(warning.contains(name), "{warning}");
        }
        for (name, text) in [
            (PYPROJECT, "[tool.ruff]\nline-length = 120"),
            (PYPROJECT, "[project]\nname = 'a'"),
            ("setup.cfg", "[flake8]\nmax-line-length = 120"),
        ] {
            assert_eq!(detect(&[(name, text)]), ProjectDependencies::default());
        }
    }
}
