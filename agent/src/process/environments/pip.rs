//! Translates settings between pip and uv, so that both use the same indexes.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use tokio::process::Command;

/// Effective pip settings from files and variables, named as in `pip config list`.
pub(crate) type Settings = BTreeMap<String, String>;

const QUERY_SCRIPT: &str = "\
import ast, json, subprocess, sys
asked = [sys.executable, '-m', 'pip', 'config', 'list']
listed = subprocess.run(asked, stdout=subprocess.PIPE, universal_newlines=True, check=True).stdout
settings = {}
for section in ('global.', 'install.', ':env:.'):
    for line in listed.splitlines():
        name, _, value = line.partition('=')
        if name.startswith(section):
            settings[name[len(section):]] = ast.literal_eval(value)
print(json.dumps(settings))";

/// If any of these is set, uv's own index configuration takes precedence.
const UV_INDEX_VARIABLES: [&str; 4] = [
    "UV_INDEX",
    "UV_DEFAULT_INDEX",
    "UV_INDEX_URL",
    "UV_EXTRA_INDEX_URL",
];

/// Queries an interpreter's pip settings. Returns `None` if it has no pip.
pub(crate) async fn settings(python: &Path) -> Option<Settings> {
    let output = Command::new(python)
        .args(["-c", QUERY_SCRIPT])
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .output()
        .await
        .ok()?;
    serde_json::from_slice(&output.stdout).ok()
}

pub(crate) fn settings_from_env(variables: impl Iterator<Item = (String, String)>) -> Settings {
    let named = variables.filter_map(|(name, value)| {
        let name = name.strip_prefix("PIP_")?.to_lowercase().replace('_', "-");
        Some((name, value))
    });
    named.collect()
}

/// Returns arguments and variables for `uv pip install`. With `overrides_index`, the requirements select the index, and
/// the node's indexes are omitted as pip would.
pub(crate) fn for_uv(
    settings: &Settings,
    overrides_index: bool,
    is_set: impl Fn(&str) -> bool,
) -> (Vec<String>, BTreeMap<&'static str, String>) {
    let value = |name: &str| settings.get(name).filter(|value| !value.is_empty());
    let words = |name: &str| {
        let words = value(name).map(|value| value.split_whitespace().map(str::to_owned));
        words.into_iter().flatten().collect::<Vec<String>>()
    };
    let is_on = |name: &str| {
        let value = value(name).map(|value| value.to_lowercase());
        value.is_some_and(|value| ["1", "true", "yes", "on", "y", "t"].contains(&value.as_str()))
    };
    let mut arguments = Vec::new();
    for (name, option) in [
        ("constraint", "--constraint"),
        ("no-binary", "--no-binary"),
        ("only-binary", "--only-binary"),
    ] {
        for word in words(name) {
            arguments.extend([option.to_owned(), word]);
        }
    }
    // Pick the best version across all indexes, like pip. By default uv stops at the first match.
    let mut variables = vec![("UV_INDEX_STRATEGY", "unsafe-best-match".to_owned())];
    if !overrides_index && !UV_INDEX_VARIABLES.iter().any(|name| is_set(name)) {
        if is_on("no-index") {
            arguments.push("--no-index".to_owned());
        } else {
            variables.push(("UV_INDEX_URL", words("index-url").join(" ")));
            variables.push(("UV_EXTRA_INDEX_URL", words("extra-index-url").join(" ")));
        }
    }
    if is_on("pre") {
        variables.push(("UV_PRERELEASE", "allow".to_owned()));
    }
    variables.push(("UV_FIND_LINKS", words("find-links").join(",")));
    variables.push(("UV_INSECURE_HOST", words("trusted-host").join(" ")));
    for (name, variable) in [
        ("cert", "SSL_CERT_FILE"),
        ("client-cert", "SSL_CLIENT_CERT"),
        ("proxy", "ALL_PROXY"),
        ("timeout", "UV_HTTP_TIMEOUT"),
        ("default-timeout", "UV_HTTP_TIMEOUT"),
    ] {
        variables.push((variable, value(name).cloned().unwrap_or_default()));
    }
    let variables = variables
        .into_iter()
        .filter(|(name, value)| !value.is_empty() && !is_set(name));
    (arguments, variables.collect())
}

/// Converts settings to `PIP_*` variables, for a pip that cannot read the configuration files.
pub(crate) fn variables(settings: &Settings) -> BTreeMap<String, String> {
    let named = settings.iter().map(|(name, value)| {
        let name = name.to_uppercase().replace('-', "_");
        (format!("PIP_{name}"), value.clone())
    });
    named.collect()
}

pub(crate) fn variables_from_uv(
    variable: impl Fn(&str) -> Option<String>,
) -> BTreeMap<&'static str, String> {
    let urls = |names: [&str; 2]| -> Vec<String> {
        let values = names.into_iter().filter_map(&variable);
        let words = values.collect::<Vec<_>>().join(" ");
        // Strip the optional name from an index such as `company=https://packages.example/simple`.
        let url = |word: &str| match word.split_once('=') {
            Some((name, url)) if !name.contains("://") => url.to_owned(),
            _ => word.to_owned(),
        };
        words.split_whitespace().map(url).collect()
    };
    let mut variables = BTreeMap::new();
    if let Some(url) = urls(["UV_DEFAULT_INDEX", "UV_INDEX_URL"]).first() {
        variables.insert("PIP_INDEX_URL", url.clone());
    }
    let extra = urls(["UV_INDEX", "UV_EXTRA_INDEX_URL"]);
    if !extra.is_empty() {
        variables.insert("PIP_EXTRA_INDEX_URL", extra.join(" "));
    }
    variables
}

#[cfg(test)]
mod tests {
    use super::*;

    fn uv_options(settings: &[(&str, &str)], overrides_index: bool, set: &[&str]) -> String {
        let variables = settings.iter().map(|(name, value)| {
            let name = name.to_uppercase().replace('-', "_");
            (format!("PIP_{name}"), (*value).to_owned())
        });
        let settings = settings_from_env(variables);
        let (arguments, variables) = for_uv(&settings, overrides_index, |name| set.contains(&name));
        let variables = variables
            .iter()
            .filter(|(name, _)| **name != "UV_INDEX_STRATEGY")
            .map(|(name, value)| format!("{name}={value}"));
        variables.chain(arguments).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn translates_pip_settings_to_uv() {
        let company = ("index-url", "https://packages.example/simple");
        let extra = ("extra-index-url", "https://a.example\nhttps://b.example");
        let indexes = "UV_EXTRA_INDEX_URL=https://a.example https://b.example \
                       UV_INDEX_URL=https://packages.example/simple";
        assert_eq!(uv_options(&[company, extra], false, &[]), indexes);
        // An index set in the requirements or in uv's variables takes precedence.
        assert_eq!(uv_options(&[company, extra], true, &[]), "");
        assert_eq!(
            uv_options(&[company, extra], false, &["UV_DEFAULT_INDEX"]),
            ""
        );
        let none = [company, ("no-index", "true"), ("find-links", "/a /b")];
        assert_eq!(
            uv_options(&none, false, &[]),
            "UV_FIND_LINKS=/a,/b --no-index"
        );
        let rest = [("only-binary", ":all:"), ("cert", "/ca.pem"), ("pre", "0")];
        let expected = "SSL_CERT_FILE=/ca.pem --only-binary :all:";
        assert_eq!(uv_options(&rest, false, &[]), expected);
        assert_eq!(
            uv_options(&rest, false, &["SSL_CERT_FILE"]),
            "--only-binary :all:"
        );
    }

    #[test]
    fn translates_uv_indexes_to_pip() {
        let pip_variables = |variables: &[(&str, &str)]| {
            let value = |name: &str| variables.iter().find(|(known, _)| *known == name);
            let found = variables_from_uv(|name| Some(value(name)?.1.to_owned()));
            let found = found.iter().map(|(name, value)| format!("{name}={value}"));
            found.collect::<Vec<_>>().join("; ")
        };
        let named = [
            ("UV_INDEX", "own=https://a.example/?x=1 https://b.example"),
            ("UV_DEFAULT_INDEX", "https://c.example"),
            ("UV_INDEX_URL", "https://d.example"),
        ];
        assert_eq!(
            pip_variables(&named),
            "PIP_EXTRA_INDEX_URL=https://a.example/?x=1 https://b.example; PIP_INDEX_URL=https://c.example"
        );
        assert_eq!(pip_variables(&[]), "");
    }
}
