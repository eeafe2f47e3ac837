//! Builds API paths and escapes user input in them.

/// Percent-encodes a path segment or query value.
pub fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            escaped.push(char::from(byte));
        } else {
            escaped.push_str(&format!("%{byte:02X}"));
        }
    }
    escaped
}

/// Appends a query string to `path`, omitting parameters that are `None`.
pub fn with_query(path: &str, values: &[(&str, Option<String>)]) -> String {
    let query: Vec<String> = values
        .iter()
        .filter_map(|(key, value)| {
            value
                .as_ref()
                .map(|value| format!("{key}={}", escape(value)))
        })
        .collect();
    if query.is_empty() {
        path.to_owned()
    } else {
        format!("{path}?{}", query.join("&"))
    }
}

pub fn is_array(id: &str) -> bool {
    id.starts_with("array-")
}

pub fn run_path(id: &str) -> String {
    let kind = if is_array(id) { "arrays" } else { "runs" };
    format!("/v1/{kind}/{id}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_and_queries_are_escaped() {
        assert_eq!(escape("../a b"), "..%2Fa%20b");
        assert_eq!(
            with_query(
                "/v1/runs",
                &[("tag", Some("team=a&b".to_owned())), ("user", None)]
            ),
            "/v1/runs?tag=team%3Da%26b"
        );
    }
}
