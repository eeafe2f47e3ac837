//! Writes settings as TOML, and describes changes in the file's own keys and units.

use super::keys;
use super::values::{Format, quote};
use super::visitor::{Visited, Visitor};
use coordinator_admission::Rejection;
use coordinator_core::declared::{Setting, SettingChange, SettingId, Settings};
use platform_proto::http::{KeyDifference, SettingAction, SettingDifference};
use std::collections::{BTreeMap, BTreeSet};

/// A table, with its keys and values already in TOML's notation.
#[derive(Default)]
struct Writer {
    values: Vec<(String, String)>,
    tables: Vec<(String, Writer)>,
}

pub fn export(settings: &Settings) -> String {
    let mut text = "# Apply with: platform settings apply FILE\n".to_owned();
    for (id, setting) in settings {
        let mut writer = Writer::default();
        keys::identity(&mut writer, &mut id.clone()).expect("only reading can fail");
        writer.add(setting);

        let kind = id.kind();
        let is_policy = *id == SettingId::Policy;
        text += &if is_policy {
            format!("\n[{kind}]\n")
        } else {
            format!("\n[[{kind}]]\n")
        };
        // Some tables of the policy have entries by default, so an empty table differs from an omitted one.
        writer.render(kind, is_policy, &mut text);
    }
    text
}

pub fn describe(change: &SettingChange) -> SettingDifference {
    let [before, after] = [&change.before, &change.after].map(|setting| {
        let mut writer = Writer::default();
        if let Some(setting) = setting {
            writer.add(setting);
        }
        writer.flatten()
    });
    let keys = BTreeSet::from_iter(before.keys().chain(after.keys()))
        .into_iter()
        .map(|key| KeyDifference {
            key: key.clone(),
            before: before.get(key).cloned(),
            after: after.get(key).cloned(),
        });

    SettingDifference {
        entry: change.id.to_string(),
        action: match (&change.before, &change.after) {
            (None, _) => SettingAction::Add,
            (_, None) => SettingAction::Remove,
            _ => SettingAction::Change,
        },
        keys: keys.filter(|key| key.before != key.after).collect(),
    }
}

fn toml_key(key: &str) -> String {
    let is_bare = !key.is_empty()
        && key
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if is_bare { key.to_owned() } else { quote(key) }
}

impl Writer {
    fn add(&mut self, setting: &Setting) {
        keys::setting(self, &mut setting.clone()).expect("only reading can fail");
    }

    fn render(&self, path: &str, shows_empty_tables: bool, text: &mut String) {
        for (key, value) in &self.values {
            *text += &format!("{key} = {value}\n");
        }
        for (key, table) in &self.tables {
            let path = format!("{path}.{key}");
            if !table.values.is_empty() || shows_empty_tables && table.tables.is_empty() {
                *text += &format!("\n[{path}]\n");
            }
            table.render(&path, shows_empty_tables, text);
        }
    }

    fn flatten(self) -> BTreeMap<String, String> {
        let mut values = BTreeMap::from_iter(self.values);
        for (name, table) in self.tables {
            values.extend(
                table
                    .flatten()
                    .into_iter()
                    .map(|(key, value)| (format!("{name}.{key}"), value)),
            );
        }
        values
    }
}

impl Visitor for Writer {
    fn optional<T>(&mut self, key: &str, format: &Format<T>, value: &mut Option<T>) -> Visited {
        if let Some(value) = value {
            self.values.push((toml_key(key), format.to_toml(value)));
        }
        Ok(())
    }

    fn optional_list<T>(
        &mut self,
        key: &str,
        format: &Format<T>,
        items: &mut Option<Vec<T>>,
    ) -> Visited {
        if let Some(items) = items {
            let items: Vec<String> = items.iter().map(|item| format.to_toml(item)).collect();
            self.values
                .push((toml_key(key), format!("[{}]", items.join(", "))));
        }
        Ok(())
    }

    fn optional_table<T>(
        &mut self,
        key: &str,
        value: &mut Option<T>,
        _initial: T,
        visit: impl FnOnce(&mut Self, &mut T) -> Visited,
    ) -> Visited {
        if let Some(value) = value {
            let mut nested = Self::default();
            visit(&mut nested, value)?;
            self.tables.push((toml_key(key), nested));
        }
        Ok(())
    }

    fn entries<K: Ord, T>(
        &mut self,
        keys: &Format<K>,
        map: &mut BTreeMap<K, T>,
        visit: impl Fn(&mut Self, &str, &mut Option<T>) -> Visited,
    ) -> Visited {
        // The writer visits a copy of the setting, so it may consume the map.
        for (key, value) in std::mem::take(map) {
            visit(self, &(keys.print)(&key), &mut Some(value))?;
        }
        Ok(())
    }

    fn is_given(&self, _key: &str) -> bool {
        false
    }

    fn reject(&mut self, _rejection: Rejection) {}
}
