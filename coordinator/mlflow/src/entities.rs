//! JSON and validation helpers shared by the MLflow endpoints.

use crate::error::MlflowError;
use coordinator_tracking::MAX_NAME_BYTES;
use coordinator_tracking::search::{Filter, Grammar, Order};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Maximum length of a parameter value. Longer values are truncated, as in MLflow.
pub const MAX_PARAM_CHARS: usize = 6_000;
/// Maximum length of a tag value. Longer values are truncated, as in MLflow.
pub const MAX_TAG_CHARS: usize = 8_000;
/// Maximum sort fields in a search, because databases limit the number of `ORDER BY` terms.
const MAX_ORDER_FIELDS: usize = 100;

/// Converts a map to a JSON list of key-value objects.
pub fn pairs<'a>(entries: impl IntoIterator<Item = (&'a String, &'a String)>) -> Value {
    let entries = entries.into_iter();
    entries
        .map(|(key, value)| json!({ "key": key, "value": value }))
        .collect()
}

pub fn ms(us: u64) -> u64 {
    us / 1000
}

/// Converts a float to JSON, encoding NaN and infinities as strings.
pub fn number(value: f64) -> Value {
    if value.is_finite() {
        value.into()
    } else if value.is_nan() {
        "NaN".into()
    } else if value > 0.0 {
        "Infinity".into()
    } else {
        "-Infinity".into()
    }
}

/// Builds a JSON response without null fields and empty lists, which clients expect to be omitted.
pub fn respond(value: Value) -> axum::Json<Value> {
    let Value::Object(mut fields) = value else {
        return axum::Json(value);
    };
    fields.retain(|_, value| match value {
        Value::Null => false,
        Value::Array(list) => !list.is_empty(),
        _ => true,
    });
    axum::Json(Value::Object(fields))
}

/// Removes null fields and empty lists from a nested object.
pub fn omit_empty(value: Value) -> Value {
    respond(value).0
}

/// Truncates `text` to `max_chars` characters.
pub fn truncate(text: String, max_chars: usize) -> String {
    match text.char_indices().nth(max_chars) {
        Some((end, _)) => text[..end].to_owned(),
        None => text,
    }
}

/// Rejects keys that are not safe relative paths.
pub fn check_key(key: &str) -> Result<(), MlflowError> {
    let is_plain = |letter: char| letter.is_alphanumeric() || "_-. :/".contains(letter);
    let is_path =
        !key.starts_with('/') && !key.split('/').any(|part| part.is_empty() || part == "..");
    if (1..=MAX_NAME_BYTES).contains(&key.len()) && key.chars().all(is_plain) && is_path {
        return Ok(());
    }
    let excerpt: String = key.chars().take(80).collect();
    Err(MlflowError::invalid(format!(
        "invalid name {excerpt:?}: expected up to {MAX_NAME_BYTES} bytes of letters, digits, _ - . : and \
         spaces, with a single / between parts"
    )))
}

pub fn parse_search(
    filter: Option<&str>,
    order_by: &[String],
    grammar: &Grammar,
) -> Result<(Filter, Vec<Order>), MlflowError> {
    if order_by.len() > MAX_ORDER_FIELDS {
        let count = order_by.len();
        return Err(MlflowError::invalid(format!(
            "order_by has {count} fields; the maximum is {MAX_ORDER_FIELDS}"
        )));
    }
    let filter =
        Filter::parse(filter.unwrap_or_default(), grammar).map_err(MlflowError::invalid)?;
    let order = order_by.iter().map(|text| Order::parse(text, grammar));
    let order = order
        .collect::<Result<_, _>>()
        .map_err(MlflowError::invalid)?;
    Ok((filter, order))
}

pub type Tags = BTreeMap<String, String>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_invalid_keys_and_truncates_text_at_character_boundary() {
        for good in ["a b", "a/b", "a.b-c_d", "a:b", "ключ"] {
            assert!(check_key(good).is_ok(), "{good}");
        }
        for bad in ["", "../a", "/a", "a//b", "a*b", "a/"] {
            assert!(check_key(bad).is_err(), "{bad}");
        }
        assert_eq!(truncate("größe".to_owned(), 3), "grö");
        assert_eq!(truncate("größe".to_owned(), 9), "größe");
    }
}
