//! Parts that MLflow's entities have in common, as JSON.

use crate::error::Failure;
use coordinator_tracking::MAX_NAME_BYTES;
use coordinator_tracking::search::{Filter, Grammar, Order};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Longest texts that clients may send. Longer values of parameters and tags are cut, as MLflow does.
pub const LONGEST_PARAM: usize = 6_000;
/// See [`LONGEST_PARAM`].
pub const LONGEST_TAG: usize = 8_000;
/// Databases limit the terms of `ORDER BY`.
const MAX_ORDER_FIELDS: usize = 100;

/// A list of keys and values.
pub fn pairs<'a>(all: impl IntoIterator<Item = (&'a String, &'a String)>) -> Value {
    let all = all.into_iter();
    all.map(|(key, value)| json!({ "key": key, "value": value }))
        .collect()
}

/// Microseconds as milliseconds.
pub fn ms(us: u64) -> u64 {
    us / 1000
}

/// A number, also one that JSON has no digits for.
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

/// An answer without its fields that are null, empty lists among them: that is how clients know that there is nothing.
pub fn answer(value: Value) -> axum::Json<Value> {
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

/// The same for something inside of an answer.
pub fn without_nothing(value: Value) -> Value {
    answer(value).0
}

/// A text of at most so many characters.
pub fn cut(text: String, longest: usize) -> String {
    match text.char_indices().nth(longest) {
        Some((end, _)) => text[..end].to_owned(),
        None => text,
    }
}

/// Refuses names that could not be the path of something.
pub fn check_key(key: &str) -> Result<(), Failure> {
    let is_plain = |letter: char| letter.is_alphanumeric() || "_-. :/".contains(letter);
    let is_path =
        !key.starts_with('/') && !key.split('/').any(|part| part.is_empty() || part == "..");
    if (1..=MAX_NAME_BYTES).contains(&key.len()) && key.chars().all(is_plain) && is_path {
        return Ok(());
    }
    let shown: String = key.chars().take(80).collect();
    Err(Failure::invalid(format!(
        "name {shown:?} is not valid; allowed are up to {MAX_NAME_BYTES} bytes of letters, digits, _ - . : and spaces, with single / between parts"
    )))
}

/// Reads a filter and an order.
pub fn searched(
    filter: Option<&str>,
    order_by: &[String],
    grammar: &Grammar,
) -> Result<(Filter, Vec<Order>), Failure> {
    if order_by.len() > MAX_ORDER_FIELDS {
        let given = order_by.len();
        return Err(Failure::invalid(format!(
            "order_by has {given} fields; allowed are {MAX_ORDER_FIELDS}"
        )));
    }
    let filter = Filter::parse(filter.unwrap_or_default(), grammar).map_err(Failure::invalid)?;
    let order = order_by.iter().map(|text| Order::parse(text, grammar));
    let order = order.collect::<Result<_, _>>().map_err(Failure::invalid)?;
    Ok((filter, order))
}

/// Tags that a request may change.
pub type Tags = BTreeMap<String, String>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_paths_that_stay_where_they_are() {
        for good in ["a b", "a/b", "a.b-c_d", "a:b", "ключ"] {
            assert!(check_key(good).is_ok(), "{good}");
        }
        for bad in ["", "../a", "/a", "a//b", "a*b", "a/"] {
            assert!(check_key(bad).is_err(), "{bad}");
        }
        assert_eq!(cut("größe".to_owned(), 3), "grö");
        assert_eq!(cut("größe".to_owned(), 9), "größe");
    }
}
