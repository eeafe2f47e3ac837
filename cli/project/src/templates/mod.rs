//! Loads project templates and renders projects from them.
//!
//! A template is a folder with `template.toml` and the project's files. Only `.jinja` files are rendered; the rest are
//! copied. Variables are allowed only in YAML and JSON, and are JSON-encoded, so user input never becomes code.

pub mod company;

use cli_output::failure::{Failure, read_text};
use include_dir::{Dir, DirEntry, include_dir};
use minijinja::{Environment, UndefinedBehavior};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

static BUILT_IN: Dir = include_dir!("$CARGO_MANIFEST_DIR/../../templates");

/// File in a project's folder that records how the project was created.
pub const METADATA_FILE: &str = ".platform.json";
const TEMPLATE_EXTENSION: &str = "jinja";
const MANIFEST_FILE: &str = "template.toml";
const TOOL_CACHE_FOLDERS: [&str; 3] = ["__pycache__", ".pytest_cache", ".ruff_cache"];

/// Contents of `template.toml`.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TemplateManifest {
    pub description: String,
    /// Typical cost of a run with real data, such as `$2–10 on CPU`.
    pub cost: String,
    /// Typical duration of a run, such as `2–6 hours`.
    pub time: String,
    #[serde(default)]
    pub variables: BTreeMap<String, Variable>,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Variable {
    #[serde(rename = "type")]
    pub kind: VariableKind,
    pub default: Value,
    pub description: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum VariableKind {
    Text,
    Path,
    Integer,
}

/// Contents of `.platform.json`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ProjectMetadata {
    /// Project name, also used for the project's registered models.
    pub project_name: String,
    pub template: String,
    pub created_at: String,
    pub variables: Map<String, Value>,
}

/// A file's relative path and contents.
pub type File = (PathBuf, Cow<'static, [u8]>);

pub struct Template {
    pub name: String,
    pub manifest: TemplateManifest,
    /// Project files, with paths relative to the project root.
    files: Vec<File>,
}

pub fn built_in() -> Result<Vec<Template>, Failure> {
    let mut files = Vec::new();
    collect(&BUILT_IN, &mut files);
    from_files(files).into_iter().collect()
}

fn collect(folder: &'static Dir<'static>, files: &mut Vec<File>) {
    for entry in folder.entries() {
        match entry {
            DirEntry::Dir(folder) => collect(folder, files),
            DirEntry::File(file) => {
                files.push((file.path().to_owned(), Cow::Borrowed(file.contents())));
            }
        }
    }
}

pub fn find_by_name(mut all: Vec<Template>, name: &str) -> Result<Template, Failure> {
    match all.iter().position(|template| template.name == name) {
        Some(at) => Ok(all.swap_remove(at)),
        None => {
            let names: Vec<&str> = all.iter().map(|template| &*template.name).collect();
            Err(Failure::not_found(format!("template `{name}` not found"))
                .allowed(names.join(", "))
                .hint("list the templates with: platform templates list"))
        }
    }
}

/// Parses each top-level folder as a template. Ignores top-level files and hidden folders.
pub fn from_files(files: Vec<File>) -> Vec<Result<Template, Failure>> {
    let mut by_name: BTreeMap<String, Vec<File>> = BTreeMap::new();
    for (path, content) in files {
        let mut parts = path.iter();
        let name = parts
            .next()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        let rest: PathBuf = parts.collect();
        let is_tool_cache = |part: &OsStr| TOOL_CACHE_FOLDERS.iter().any(|left| part == *left);
        let is_hidden = name.starts_with('.') || rest.as_os_str().is_empty();
        if !is_hidden && !rest.iter().any(is_tool_cache) {
            by_name.entry(name).or_default().push((rest, content));
        }
    }
    let read = |(name, files)| Template::read(name, files);
    by_name.into_iter().map(read).collect()
}

impl Template {
    fn read(name: String, files: Vec<File>) -> Result<Template, Failure> {
        let invalid = |reason: String| Failure::error(format!("template {name}: {reason}"));
        let manifest = files
            .iter()
            .find(|(path, _)| path == Path::new(MANIFEST_FILE));
        let (_, manifest) =
            manifest.ok_or_else(|| invalid(format!("{MANIFEST_FILE} is missing")))?;
        let manifest: TemplateManifest = toml::from_str(&String::from_utf8_lossy(manifest))
            .map_err(|error| invalid(error.to_string().trim_end().to_owned()))?;
        let in_project = |(path, content): File| {
            let path = path.strip_prefix("project").ok()?.to_owned();
            Some((path, content))
        };
        let files: Vec<File> = files.into_iter().filter_map(in_project).collect();
        if files.is_empty() {
            return Err(invalid("the project/ folder has no files".to_owned()));
        }
        Ok(Template {
            name,
            manifest,
            files,
        })
    }

    /// Returns each variable's value from `inputs`, or its default.
    pub fn values(&self, inputs: &[(String, String)]) -> Result<Map<String, Value>, Failure> {
        let known = &self.manifest.variables;
        if let Some((name, _)) = inputs.iter().find(|(name, _)| !known.contains_key(name)) {
            let names: Vec<&str> = known.keys().map(String::as_str).collect();
            return Err(
                Failure::usage(format!("template {} has no variable `{name}`", self.name))
                    .allowed(names.join(", ")),
            );
        }
        let value = |(name, variable): (&String, &Variable)| {
            // If a variable is given twice, the last value wins.
            let input = inputs.iter().rfind(|(other, _)| other == name);
            let value = match input {
                None => variable.default.clone(),
                Some((_, text)) => variable.read(name, text)?,
            };
            Ok((name.clone(), value))
        };
        known.iter().map(value).collect()
    }

    pub fn render(
        &self,
        project_name: &str,
        variables: &Map<String, Value>,
    ) -> Result<BTreeMap<PathBuf, Vec<u8>>, Failure> {
        let mut values = variables.clone();
        values.insert("project_name".to_owned(), project_name.into());
        let mut environment = Environment::new();
        environment.set_undefined_behavior(UndefinedBehavior::Strict);
        environment.set_keep_trailing_newline(true);
        let file = |(path, content): &File| {
            if path
                .extension()
                .is_none_or(|extension| extension != TEMPLATE_EXTENSION)
            {
                return Ok((path.clone(), content.to_vec()));
            }
            let path = path.with_extension("");
            let name = path.display().to_string();
            let invalid =
                |reason: String| Failure::error(format!("template {}: {reason}", self.name));
            if !name.ends_with(".yaml") && !name.ends_with(".json") {
                return Err(invalid(format!(
                    "cannot render {name}: variables are allowed only in YAML and JSON files"
                )));
            }
            let text = String::from_utf8_lossy(content);
            // Pass the file name, because its YAML or JSON extension makes MiniJinja encode each value as JSON.
            let text = environment.render_named_str(&name, &text, &values);
            let text = text.map_err(|error| invalid(error.to_string()))?;
            Ok((path, text.into_bytes()))
        };
        self.files.iter().map(file).collect()
    }
}

impl Variable {
    fn read(&self, name: &str, text: &str) -> Result<Value, Failure> {
        let invalid = |allowed: &str| {
            Failure::usage(format!("invalid value `{text}` for {name}")).allowed(allowed)
        };
        match self.kind {
            VariableKind::Text | VariableKind::Path if text.trim().is_empty() => {
                Err(invalid("a non-empty string"))
            }
            VariableKind::Text | VariableKind::Path => Ok(text.into()),
            VariableKind::Integer => {
                let number = text.trim().parse::<i64>();
                number.map(Value::from).map_err(|_| invalid("an integer"))
            }
        }
    }
}

/// Reads the metadata of the project in `folder`.
pub fn project(folder: &Path) -> Result<ProjectMetadata, Failure> {
    let path = folder.join(METADATA_FILE);
    if !path.exists() {
        return Err(Failure::usage(
            "no model name given, and this folder was not created by `platform new`",
        )
        .hint("platform deploy NAME; see the names with: platform models list"));
    }
    serde_json::from_str(&read_text(&path)?)
        .map_err(|error| Failure::usage(format!("failed to parse {METADATA_FILE}: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn template(file: &'static str, text: &'static str) -> Template {
        let manifest = "description = 'd'\ncost = 'c'\ntime = 't'\n\
                     [variables.path]\ntype = 'path'\ndefault = 'data.csv'\ndescription = 'd'\n\
                     [variables.labels]\ntype = 'integer'\ndefault = 2\ndescription = 'd'\n";
        Template {
            name: "t".to_owned(),
            manifest: toml::from_str(manifest).unwrap(),
            files: vec![
                (file.into(), Cow::Borrowed(text.as_bytes())),
                ("a.py".into(), Cow::Borrowed(b"{{ path }}")),
            ],
        }
    }

    fn inputs(name: &str, value: &str) -> Vec<(String, String)> {
        vec![(name.to_owned(), value.to_owned())]
    }

    #[test]
    fn escapes_variable_values_in_yaml() {
        let template = template(
            "config.yaml.jinja",
            "path: {{ path }}\nlabels: {{ labels }}\n",
        );
        let hostile = "x\"\nlabels: !!python/object:os.system {{ 7 * 7 }} é";
        let values = template.values(&inputs("path", hostile)).unwrap();
        let files = template.render("p", &values).unwrap();
        let config = String::from_utf8(files[Path::new("config.yaml")].clone()).unwrap();
        // Each value is one line of JSON, which is valid YAML.
        let (path, labels) = config.trim_end().split_once('\n').unwrap();
        let path: String = serde_json::from_str(path.strip_prefix("path: ").unwrap()).unwrap();
        assert_eq!((path.as_str(), labels), (hostile, "labels: 2"));
        assert_eq!(
            files[Path::new("a.py")],
            b"{{ path }}",
            "code must be copied unchanged"
        );
    }

    #[test]
    fn rejects_unknown_variables_and_invalid_values() {
        let known = template("config.yaml.jinja", "");
        for (name, value, allowed) in [
            ("label", "3", "labels, path"),
            ("labels", "three", "an integer"),
            ("path", " ", "a non-empty string"),
        ] {
            let error = known.values(&inputs(name, value)).unwrap_err();
            assert_eq!(error.body.allowed.as_deref(), Some(allowed));
        }
        let code = template("train.py.jinja", "print({{ path }})");
        let values = code.values(&[]).unwrap();
        assert!(code.render("p", &values).is_err());
        let misspelt = template("config.json.jinja", "{{ pth }}");
        assert!(misspelt.render("p", &values).is_err());
    }

    #[test]
    fn every_built_in_template_renders() {
        for template in built_in().unwrap() {
            let values = template.values(&[]).unwrap();
            let files = template.render("my-project", &values).unwrap();
            let has = |name: &str| files.contains_key(Path::new(name));
            assert!(
                has("README.md") && has("requirements.txt"),
                "{}",
                template.name
            );
        }
    }
}
