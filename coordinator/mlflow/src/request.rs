//! Parses MLflow requests by merging the query, JSON body and path. Unknown and null fields are ignored.

use crate::error::MlflowError;
use axum::body::Bytes;
use axum::extract::{FromRequest, FromRequestParts as _, RawPathParams, Request};
use coordinator_api::server::{App, Call};
use serde::Deserialize;
use serde::de::{DeserializeOwned, Deserializer, Error as _};
use serde_json::{Map, Value};
use std::collections::{BTreeMap, HashSet};

/// Maximum JSON nesting in a request. Well below `serde_json`'s limit of 128, because storing the data adds levels.
const MAX_DEPTH: usize = 64;
/// Maximum length of a list in a request, because each item may become a parameter of one SQL statement.
const MAX_LIST_ITEMS: usize = 10_000;
/// Latest accepted timestamp, because times are stored as signed 64-bit microseconds.
const MAX_TIME_MS: i64 = i64::MAX / 1000;

/// Extracts the authenticated caller and the request's arguments.
pub struct Args<T>(pub Call, pub T);

impl<T: DeserializeOwned> FromRequest<App> for Args<T> {
    type Rejection = MlflowError;

    async fn from_request(request: Request, app: &App) -> Result<Self, MlflowError> {
        let (call, fields) = read(request, app).await?;
        let args = T::deserialize(Value::Object(fields));
        let args =
            args.map_err(|error| MlflowError::invalid(format!("invalid request: {error}")))?;
        Ok(Self(call, args))
    }
}

async fn read(request: Request, app: &App) -> Result<(Call, Map<String, Value>), MlflowError> {
    let (mut parts, body) = request.into_parts();
    let call = Call::from_request_parts(&mut parts, app).await?;
    let path_params = RawPathParams::from_request_parts(&mut parts, app).await;
    let path_params = path_params.map_err(|error| MlflowError::invalid(error.to_string()))?;
    let mut fields = parse_query(parts.uri.query().unwrap_or_default());
    let path_params: Vec<(String, Value)> = path_params
        .iter()
        .map(|(name, value)| (name.to_owned(), value.into()))
        .collect();
    let body = Bytes::from_request(Request::from_parts(parts, body), app).await;
    let body = body.map_err(|error| MlflowError::invalid(error.to_string()))?;
    if !body.is_empty() {
        let body: Map<String, Value> = serde_json::from_slice(&body).map_err(|error| {
            MlflowError::invalid(format!("the request body is not a JSON object: {error}"))
        })?;
        fields.extend(body);
    }
    fields.extend(path_params);
    fields.retain(|_, value| !value.is_null());
    for (name, value) in &fields {
        check_size(value, 1)
            .map_err(|reason| MlflowError::invalid(format!("{name:.80} {reason}")))?;
    }
    Ok((call, fields))
}

fn check_size(value: &Value, depth: usize) -> Result<(), String> {
    let check = |inner| check_size(inner, depth + 1);
    match value {
        _ if depth > MAX_DEPTH => Err(format!("is nested more than {MAX_DEPTH} levels deep")),
        Value::Array(items) if items.len() > MAX_LIST_ITEMS => Err(format!(
            "has a list of {} items; the maximum is {MAX_LIST_ITEMS}",
            items.len()
        )),
        Value::Array(items) => items.iter().try_for_each(check),
        Value::Object(fields) => fields.values().try_for_each(check),
        _ => Ok(()),
    }
}

/// Parses a query string. Repeated parameters become lists.
fn parse_query(query: &str) -> Map<String, Value> {
    let mut fields = Map::new();
    for (name, value) in form_urlencoded::parse(query.as_bytes()) {
        let value = Value::from(value);
        match fields.get_mut(&*name) {
            None => drop(fields.insert(name.into_owned(), value)),
            Some(Value::Array(values)) => values.push(value),
            Some(first) => *first = Value::Array(vec![first.take(), value]),
        }
    }
    fields
}

/// An integer, which clients may send as a string following the protobuf JSON mapping.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Int64(pub i64);

impl<'de> Deserialize<'de> for Int64 {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = Value::deserialize(deserializer)?;
        let number = match &value {
            Value::String(text) => text.parse().ok(),
            value => value.as_i64().or_else(|| {
                let fits = |number: &f64| number.fract() == 0.0 && number.abs() < i64::MAX as f64;
                let number = value.as_f64().filter(fits);
                number.map(|number| number as i64)
            }),
        };
        let number = number.map(Self);
        number.ok_or_else(|| D::Error::custom(format!("{value} is not a 64-bit integer")))
    }
}

/// A timestamp, which clients send in milliseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Time {
    /// Microseconds since 1970; 0 for earlier times.
    pub us: u64,
}

impl<'de> Deserialize<'de> for Time {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Int64(ms) = Int64::deserialize(deserializer)?;
        if ms > MAX_TIME_MS {
            return Err(D::Error::custom(format!(
                "the time {ms} is out of range; times are milliseconds since 1970, so divide nanoseconds by 1,000,000"
            )));
        }
        Ok(Self {
            us: ms.max(0) as u64 * 1000,
        })
    }
}

/// A float, which clients may send as a string such as `"NaN"`.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Float64(pub f64);

impl<'de> Deserialize<'de> for Float64 {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = Value::deserialize(deserializer)?;
        let number = match &value {
            Value::String(text) => text.parse().ok(),
            value => value.as_f64(),
        };
        let number = number.map(Self);
        number.ok_or_else(|| D::Error::custom(format!("{value} is not a number")))
    }
}

/// A deduplicated list of strings. A single string is accepted as a list of one.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StringList(pub Vec<String>);

impl<'de> Deserialize<'de> for StringList {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut texts: Vec<String> = match Value::deserialize(deserializer)? {
            Value::String(text) => vec![text],
            value => Vec::deserialize(value).map_err(D::Error::custom)?,
        };
        // Remove duplicates, so that repeating an id cannot inflate the response.
        let mut seen = HashSet::new();
        texts.retain(|text| seen.insert(text.clone()));
        Ok(Self(texts))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Pair {
    pub key: String,
    /// Value, empty if omitted.
    #[serde(default)]
    pub value: String,
}

/// Collects pairs into a map. The last value of a key wins.
pub fn into_map(pairs: Vec<Pair>) -> BTreeMap<String, String> {
    pairs
        .into_iter()
        .map(|pair| (pair.key, pair.value))
        .collect()
}

/// Offset-based pagination parameters.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct Page {
    pub max_results: Option<Int64>,
    pub page_token: Option<String>,
}

impl Page {
    /// Returns the page size, checking it against `max`.
    pub fn limit(&self, default: usize, max: usize) -> Result<usize, MlflowError> {
        match self.max_results {
            None => Ok(default),
            Some(Int64(given)) => usize::try_from(given)
                .ok()
                .filter(|given| (1..=max).contains(given))
                .ok_or_else(|| {
                    MlflowError::invalid(format!("max_results is {given}; expected 1 to {max}"))
                }),
        }
    }

    pub fn offset(&self) -> Result<usize, MlflowError> {
        match self.page_token.as_deref() {
            None | Some("") => Ok(0),
            Some(token) => token
                .parse()
                .map_err(|_| MlflowError::invalid(format!("invalid page_token {token:?}"))),
        }
    }

    /// Returns the requested page of `all` and the token of the next page.
    pub fn paginate<T>(
        &self,
        all: Vec<T>,
        default: usize,
        max: usize,
    ) -> Result<(Vec<T>, Option<String>), MlflowError> {
        let (limit, offset) = (self.limit(default, max)?, self.offset()?);
        let end = offset.saturating_add(limit);
        let next = (all.len() > end).then(|| end.to_string());
        Ok((all.into_iter().skip(offset).take(limit).collect(), next))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn parses_repeated_query_parameters_as_lists() {
        let fields = parse_query("name=a%2Fb&order_by=name+DESC&order_by=x&order_by=y");
        let expected = json!({ "name": "a/b", "order_by": ["name DESC", "x", "y"] });
        assert_eq!(Value::Object(fields), expected);
    }

    #[test]
    fn parses_numbers_from_json_numbers_and_strings() {
        let int = |value: Value| Int64::deserialize(value).ok().map(|Int64(number)| number);
        assert_eq!(int(json!(1_700_000_000_123_i64)), Some(1_700_000_000_123));
        assert_eq!(int(json!("17")), Some(17));
        assert_eq!(int(json!(3.0)), Some(3));
        assert_eq!(int(json!(3.5)), None);
        assert_eq!(int(json!("x")), None);
        let float = |value: Value| {
            Float64::deserialize(value)
                .ok()
                .map(|Float64(number)| number)
        };
        assert!(float(json!("NaN")).is_some_and(f64::is_nan));
        assert_eq!(float(json!("-Infinity")), Some(f64::NEG_INFINITY));
        assert_eq!(float(json!("abc")), None);
        assert_eq!(float(json!(1)), Some(1.0));
    }

    #[test]
    fn paginates_with_tokens_and_rejects_invalid_parameters() {
        let page = |max_results, token: Option<&str>| Page {
            max_results: Some(Int64(max_results)),
            page_token: token.map(str::to_owned),
        };
        let all = || vec![1, 2, 3];
        let (first, next) = page(2, None).paginate(all(), 10, 10).unwrap();
        assert_eq!((first, next.as_deref()), (vec![1, 2], Some("2")));
        let (last, next) = page(2, next.as_deref()).paginate(all(), 10, 10).unwrap();
        assert_eq!((last, next), (vec![3], None));
        assert!(page(0, None).paginate(all(), 10, 10).is_err());
        assert!(page(11, None).paginate(all(), 10, 10).is_err());
        assert!(page(1, Some("rubbish")).paginate(all(), 10, 10).is_err());
    }
}
