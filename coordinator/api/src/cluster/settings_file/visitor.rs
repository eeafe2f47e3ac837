//! The interface through which the reader and the writer visit the keys of a table.

use super::values::{Format, TEXT};
use coordinator_admission::Rejection;
use std::collections::BTreeMap;

/// A mistake in a settings file.
#[derive(Debug)]
pub struct FileError {
    /// Position in the file, in bytes.
    pub offset: usize,
    pub rejection: Rejection,
}

pub type Visited<T = ()> = Result<T, FileError>;

/// The writer prints each value that it visits. The reader overwrites the value if the file has its key.
pub trait Visitor: Sized {
    fn optional<T>(&mut self, key: &str, format: &Format<T>, value: &mut Option<T>) -> Visited;

    fn optional_list<T>(
        &mut self,
        key: &str,
        format: &Format<T>,
        items: &mut Option<Vec<T>>,
    ) -> Visited;

    /// Visits a nested table. The reader starts from `initial` if the file has the table and `value` is `None`.
    fn optional_table<T>(
        &mut self,
        key: &str,
        value: &mut Option<T>,
        initial: T,
        visit: impl FnOnce(&mut Self, &mut T) -> Visited,
    ) -> Visited;

    /// Visits each key of this table as an entry of `map`.
    fn entries<K: Ord, T>(
        &mut self,
        keys: &Format<K>,
        map: &mut BTreeMap<K, T>,
        visit: impl Fn(&mut Self, &str, &mut Option<T>) -> Visited,
    ) -> Visited;

    /// Whether the file has this key. Always false for the writer.
    fn is_given(&self, key: &str) -> bool;

    /// Reports a mistake in this table as a whole. An unknown key is reported first, because a typo is the likely cause.
    fn reject(&mut self, rejection: Rejection);

    fn require(&mut self, keys: &[&str]) {
        if let Some(key) = keys.iter().find(|key| !self.is_given(key)) {
            self.reject(Rejection::invalid(format!("missing key `{key}`")));
        }
    }

    fn field<T: Clone>(&mut self, key: &str, format: &Format<T>, value: &mut T) -> Visited {
        let mut slot = Some(value.clone());
        self.optional(key, format, &mut slot)?;
        if let Some(visited) = slot {
            *value = visited;
        }
        Ok(())
    }

    fn list<T, C>(&mut self, key: &str, format: &Format<T>, items: &mut C) -> Visited
    where
        C: Default + IntoIterator<Item = T> + FromIterator<T>,
    {
        let mut slot = Some(Vec::from_iter(std::mem::take(items)));
        self.optional_list(key, format, &mut slot)?;
        *items = slot.into_iter().flatten().collect();
        Ok(())
    }

    fn table(&mut self, key: &str, visit: impl FnOnce(&mut Self) -> Visited) -> Visited {
        self.optional_table(key, &mut Some(()), (), |table, ()| visit(table))
    }

    /// Visits a nested table of names and values.
    fn map<T>(&mut self, key: &str, format: &Format<T>, map: &mut BTreeMap<String, T>) -> Visited {
        self.table(key, |table| {
            table.entries(&TEXT, map, |table, name, value| {
                table.optional(name, format, value)
            })
        })
    }
}
