//! The JSON detail of an audit entry.
//!
//! The text is hashed as written, so it must be identical on every coordinator: values keep their insertion order, and
//! unordered maps are never used.

use platform_spec::{ModelName, Role, TenantName, UserName, WorkloadSpec};
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeMap;

/// Maximum items of a list in an audit entry. A single scheduling plan may place thousands of runs.
const MAX_LIST_ITEMS: usize = 50;

/// Builder for the JSON detail of an audit entry.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Record(String);

impl Record {
    /// Adds a value, unless it is absent or empty.
    #[must_use]
    pub fn with<T: Serialize + ?Sized>(self, name: &str, value: &T) -> Self {
        let value = serde_json::to_string(value).expect("audit values serialize to JSON");
        self.with_json(name, &value)
    }

    /// Adds the first `MAX_LIST_ITEMS` items of a list, and a count of the omitted items.
    #[must_use]
    pub fn with_list<T: Serialize>(self, name: &str, items: impl IntoIterator<Item = T>) -> Self {
        let mut items = items.into_iter();
        let first: Vec<T> = items.by_ref().take(MAX_LIST_ITEMS).collect();
        let more = Some(items.count()).filter(|more| *more > 0);
        self.with(name, &first).with("more", &more)
    }

    pub fn with_json(mut self, name: &str, value: &str) -> Self {
        if matches!(value, "" | "null" | "\"\"" | "[]" | "{}") {
            return self;
        }
        self.0.push(if self.0.is_empty() { '{' } else { ',' });
        self.0.push_str(&Value::from(name).to_string());
        self.0.push(':');
        self.0.push_str(value);
        self
    }

    /// Returns the JSON text, or an empty string if there are no values.
    pub fn into_text(mut self) -> String {
        if !self.0.is_empty() {
            self.0.push('}');
        }
        self.0
    }
}

#[derive(Serialize)]
struct Change {
    from: Value,
    to: Value,
}

/// Records the changed settings, keyed by path, such as `serving.replicas`.
pub fn changes<T: Serialize>(before: &T, after: &T) -> Record {
    let [mut before, after] = [before, after].map(|settings| {
        let mut leaves = BTreeMap::new();
        let settings = serde_json::to_value(settings).expect("settings serialize to JSON");
        collect_leaves(String::new(), settings, &mut leaves);
        leaves
    });
    let mut changed: BTreeMap<String, Change> = BTreeMap::new();
    for (path, to) in after {
        let from = before.remove(&path).unwrap_or_default();
        if from != to {
            changed.insert(path, Change { from, to });
        }
    }
    for (path, from) in before {
        let to = Value::Null;
        changed.insert(path, Change { from, to });
    }
    changed
        .iter()
        .fold(Record::default(), |record, (path, change)| {
            record.with(path, change)
        })
}

fn collect_leaves(path: String, value: Value, leaves: &mut BTreeMap<String, Value>) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                let path = if path.is_empty() {
                    name
                } else {
                    format!("{path}.{name}")
                };
                collect_leaves(path, value, leaves);
            }
        }
        // Objects are flattened, because their field order depends on serde_json's features.
        Value::Array(items) if items.iter().any(Value::is_object) => {
            for (number, item) in items.into_iter().enumerate() {
                collect_leaves(format!("{path}.{number}"), item, leaves);
            }
        }
        leaf => {
            leaves.insert(path, leaf);
        }
    }
}

pub fn release_subject(model: &ModelName, version: u64) -> String {
    format!("{model}/v{version}")
}

/// Builds the audit record of a submitted run. Omits the command line, which may contain secrets.
pub fn spec_record(
    spec: &WorkloadSpec,
    tenant: &TenantName,
    user: &UserName,
    role: Option<Role>,
) -> Record {
    let after: Vec<String> = spec.after.iter().map(ToString::to_string).collect();
    Record::default()
        .with("name", &spec.name)
        .with("tenant", tenant)
        .with("user", user)
        .with("role", &role)
        .with("image", &spec.image)
        .with("gpus", &spec.gpus)
        .with("share_milli", &spec.gpu_share_milli)
        .with("nodes", &spec.nodes)
        .with("pool", &spec.pool)
        .with("priority", &spec.priority)
        .with("class", &spec.priority_class)
        .with("tags", &spec.tags)
        .with("after", &after)
        .with_list("environment", spec.environment.keys())
        .with("secrets", &spec.secrets)
        .with("volumes", &spec.launch.volumes)
        .with("data", &spec.launch.data)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omits_empty_values_and_truncates_lists() {
        assert_eq!(Record::default().with("reason", "").into_text(), "");
        let no_user: Option<u32> = None;
        let record = Record::default()
            .with("reason", "a \"fan\"")
            .with("user", &no_user)
            .with_list("runs", 0..52);
        let text = record.into_text();
        assert!(
            text.starts_with(r#"{"reason":"a \"fan\"","runs":[0,1,"#),
            "{text}"
        );
        assert!(text.ends_with(r#",49],"more":2}"#), "{text}");
    }

    #[test]
    fn records_only_changed_settings() {
        let settings = |replicas: u32, caps: &[(&str, u32)]| {
            serde_json::json!({
                "serving": {"replicas": replicas, "gpus": 1},
                "caps": caps.iter().copied().collect::<BTreeMap<&str, u32>>(),
            })
        };
        let record = changes(&settings(2, &[("a", 1)]), &settings(3, &[("b", 2)]));
        assert_eq!(
            record.into_text(),
            r#"{"caps.a":{"from":1,"to":null},"caps.b":{"from":null,"to":2},"serving.replicas":{"from":2,"to":3}}"#
        );
        assert_eq!(
            changes(&settings(2, &[]), &settings(2, &[])),
            Record::default()
        );
    }
}
