//! Splits a settings file into its entries, and reads them.

use super::keys;
use super::reader::{Node, ReadOptions, Reader, error_at};
use super::visitor::{FileError, Visited};
use coordinator_admission::Rejection;
use coordinator_core::declared::{QuotaId, Setting, SettingId};
use platform_spec::{PoolName, TenantName};
use std::collections::BTreeMap;
use toml::de::{DeTable, DeValue};

const SECTIONS: &str = "[[tenant]], [[pool]], [[quota]], [[budget]], [[volume]], [policy]";

pub type Entries<'a> = BTreeMap<SettingId, Node<'a>>;

pub fn line_at(text: &str, offset: usize) -> usize {
    text.bytes()
        .take(offset)
        .filter(|byte| *byte == b'\n')
        .count()
        + 1
}

/// Checks the syntax, keys and types of a file.
pub fn parse(text: &str) -> Visited<Entries<'_>> {
    let root = DeTable::parse(text).map_err(|error| FileError {
        offset: error.span().map_or(0, |span| span.start),
        rejection: Rejection::invalid(format!("invalid TOML: {}", error.message())),
    })?;

    let mut tables = Vec::new();
    for (section, node) in root.get_ref().iter() {
        let name: &str = section.get_ref();
        let invalid =
            |message: String| error_at(section, Rejection::invalid(message).allowed(SECTIONS));
        let id = placeholder_id(name).ok_or_else(|| invalid(format!("unknown key {name:?}")))?;
        match node.get_ref() {
            _ if id == SettingId::Policy => tables.push((id, node)),
            DeValue::Array(nodes) => tables.extend(nodes.iter().map(|node| (id.clone(), node))),
            _ => return Err(invalid(format!("each {name} must start with [[{name}]]"))),
        }
    }
    tables.sort_by_key(|(_, node)| node.span().start);

    let mut entries = Entries::new();
    for (mut id, node) in tables {
        let mut reader = Reader::new(id.kind(), node, ReadOptions::default())?;
        keys::identity(&mut reader, &mut id)?;
        keys::setting(&mut reader, &mut keys::defaults(&id))?;
        reader.finish()?;

        if let Some(first) = entries.insert(id.clone(), node.clone()) {
            let message = format!(
                "duplicate {id}: it is already on line {}",
                line_at(text, first.span().start)
            );
            return Err(error_at(
                node,
                Rejection::invalid(message).hint("merge the two entries"),
            ));
        }
    }

    if entries.is_empty() {
        let rejection = Rejection::invalid("the file contains no settings")
            .allowed(SECTIONS)
            .hint("start from the output of: platform settings export");
        return Err(FileError {
            offset: 0,
            rejection,
        });
    }
    Ok(entries)
}

fn placeholder_id(section: &str) -> Option<SettingId> {
    let tenant = TenantName::default_tenant();
    let pool = PoolName::default_pool();
    match section {
        "tenant" => Some(SettingId::Tenant(tenant)),
        "pool" => Some(SettingId::Pool(pool)),
        "quota" => Some(SettingId::Quota(QuotaId {
            tenant,
            pool,
            model: None,
        })),
        "budget" => Some(SettingId::Budget(String::new())),
        "volume" => Some(SettingId::Volume(String::new())),
        "policy" => Some(SettingId::Policy),
        _ => None,
    }
}

/// Reads an entry that [`parse`] has checked. Omitted keys keep their `current` values, or get their defaults when pruning.
pub fn read(
    id: &SettingId,
    node: &Node<'_>,
    current: Option<&Setting>,
    options: ReadOptions,
) -> Visited<Setting> {
    let mut setting = match current {
        Some(current) if !options.prune => current.clone(),
        _ => keys::defaults(id),
    };
    keys::setting(&mut Reader::new(id.kind(), node, options)?, &mut setting)?;
    Ok(setting)
}

/// Returns the offsets of a table and of all values in it, in ascending order.
pub fn offsets(node: &Node<'_>) -> Vec<usize> {
    let mut all = vec![node.span().start];
    if let Some(table) = node.get_ref().as_table() {
        all.extend(table.values().flat_map(offsets));
    }
    all.sort_unstable();
    all
}
