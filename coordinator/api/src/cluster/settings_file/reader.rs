//! Reads one TOML table into settings, and rejects the keys that nothing visits.

use super::values::Format;
use super::visitor::{FileError, Visited, Visitor};
use coordinator_admission::Rejection;
use std::collections::{BTreeMap, BTreeSet};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

pub type Node<'a> = Spanned<DeValue<'a>>;

#[derive(Clone, Copy, Default)]
pub struct ReadOptions {
    /// Whether a table in the file replaces a map, instead of adding to it.
    pub prune: bool,
    /// Offset after which values are ignored. Used to find the key that causes a rejection.
    pub cutoff: Option<usize>,
}

pub struct Reader<'a> {
    table: &'a DeTable<'a>,
    offset: usize,
    options: ReadOptions,
    visited: BTreeSet<String>,
    rejection: Option<Rejection>,
}

pub fn error_at<T>(node: &Spanned<T>, rejection: Rejection) -> FileError {
    FileError {
        offset: node.span().start,
        rejection,
    }
}

fn wrong_type(key: &str, node: &Node<'_>, expected: &str) -> FileError {
    let found = node.get_ref().type_str();
    error_at(
        node,
        Rejection::invalid(format!("{key}: expected {expected}, found {found}")),
    )
}

/// Parses a single value. Numbers are accepted with or without quotes.
fn scalar<T>(key: &str, format: &Format<T>, node: &Node<'_>) -> Visited<T> {
    let text = match node.get_ref() {
        DeValue::String(text) => text.to_string(),
        DeValue::Integer(number) => number.to_string(),
        DeValue::Float(number) => number.to_string(),
        DeValue::Boolean(flag) => flag.to_string(),
        DeValue::Datetime(time) => time.to_string(),
        DeValue::Array(_) | DeValue::Table(_) => {
            let mut error = wrong_type(key, node, "a single value");
            if node.get_ref().is_table() {
                error.rejection = error
                    .rejection
                    .hint("put a key that contains a dot in quotes");
            }
            return Err(error);
        }
    };
    (format.parse)(&text).map_err(|mut error| {
        error.message = format!("{key}: {}", error.message);
        error_at(node, error.into())
    })
}

impl<'a> Reader<'a> {
    pub fn new(key: &str, node: &'a Node<'a>, options: ReadOptions) -> Visited<Self> {
        Ok(Self {
            table: node
                .get_ref()
                .as_table()
                .ok_or_else(|| wrong_type(key, node, "a table"))?,
            offset: node.span().start,
            options,
            visited: BTreeSet::new(),
            rejection: None,
        })
    }

    fn visit(&mut self, key: &str) -> Option<&'a Node<'a>> {
        self.visited.insert(key.to_owned());
        let node = self.table.get(key)?;
        let is_ignored = self
            .options
            .cutoff
            .is_some_and(|cutoff| node.span().start > cutoff);
        (!is_ignored).then_some(node)
    }

    pub fn finish(self) -> Visited {
        let unknown = self
            .table
            .keys()
            .filter(|key| !self.visited.contains(&**key.get_ref()));
        if let Some(key) = unknown.min_by_key(|key| key.span().start) {
            let rejection = Rejection::invalid(format!("unknown key {:?}", key.get_ref()));
            return Err(error_at(
                key,
                rejection.allowed(Vec::from_iter(self.visited).join(", ")),
            ));
        }
        match self.rejection {
            Some(rejection) => Err(FileError {
                offset: self.offset,
                rejection,
            }),
            None => Ok(()),
        }
    }
}

impl Visitor for Reader<'_> {
    fn optional<T>(&mut self, key: &str, format: &Format<T>, value: &mut Option<T>) -> Visited {
        if let Some(node) = self.visit(key) {
            *value = Some(scalar(key, format, node)?);
        }
        Ok(())
    }

    fn optional_list<T>(
        &mut self,
        key: &str,
        format: &Format<T>,
        items: &mut Option<Vec<T>>,
    ) -> Visited {
        if let Some(node) = self.visit(key) {
            let nodes = node
                .get_ref()
                .as_array()
                .ok_or_else(|| wrong_type(key, node, "a list such as [\"a\", \"b\"]"))?;
            *items = Some(
                nodes
                    .iter()
                    .map(|node| scalar(key, format, node))
                    .collect::<Visited<_>>()?,
            );
        }
        Ok(())
    }

    fn optional_table<T>(
        &mut self,
        key: &str,
        value: &mut Option<T>,
        initial: T,
        visit: impl FnOnce(&mut Self, &mut T) -> Visited,
    ) -> Visited {
        let Some(node) = self.visit(key) else {
            return Ok(());
        };
        let mut nested = Self::new(key, node, self.options)?;
        visit(&mut nested, value.get_or_insert(initial))?;
        nested.finish()
    }

    fn entries<K: Ord, T>(
        &mut self,
        keys: &Format<K>,
        map: &mut BTreeMap<K, T>,
        visit: impl Fn(&mut Self, &str, &mut Option<T>) -> Visited,
    ) -> Visited {
        if self.options.prune {
            map.clear();
        }
        for name in self.table.keys() {
            let key = (keys.parse)(name.get_ref()).map_err(|error| error_at(name, error.into()))?;
            let mut value = map.remove(&key);
            visit(self, name.get_ref(), &mut value)?;
            if let Some(value) = value {
                map.insert(key, value);
            }
        }
        Ok(())
    }

    fn is_given(&self, key: &str) -> bool {
        self.table.contains_key(key)
    }

    fn reject(&mut self, rejection: Rejection) {
        self.rejection.get_or_insert(rejection);
    }
}
