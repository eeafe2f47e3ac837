//! Renders the OpenAPI document as docs/reference/http.md.

use super::openapi::{ABOUT, access, document};
use super::table;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fmt::Write as _;

/// Renders the HTTP reference. Each section lists its operations, their parameters, and the types that it introduces.
pub fn reference() -> String {
    let document = document(table::all());
    let mut page = format!(
        "# The HTTP API\n\nWritten by `platform reference --http`; a test keeps it equal to `GET /v1/openapi.json`, from \
         which clients can be generated.\n\n{ABOUT}\n\n```sh\ncurl -H \"Authorization: Bearer $PLATFORM_TOKEN\" \
         \"$PLATFORM_URL/v1/runs?limit=3\"\n```\n\n"
    );
    let subjects = document["tags"].as_array().into_iter().flatten();
    let subjects: Vec<&str> = subjects.filter_map(|tag| tag["name"].as_str()).collect();
    let links = subjects.iter().map(|subject| link(subject));
    let _ = writeln!(page, "{}", links.collect::<Vec<_>>().join(" · "));
    let schemas = &document["components"]["schemas"];
    let mut written = BTreeSet::new();
    page.push_str(
        "\n## Errors\n\nEvery operation can respond with status 4xx or 5xx and this body.\n",
    );
    add_types(
        &mut page,
        schemas,
        ["ErrorBody".to_owned()].into(),
        &mut written,
    );
    for subject in subjects {
        let _ = write!(
            page,
            "\n## {subject}\n\n| request | | access | body | response |\n|---|---|---|---|---|\n"
        );
        let mut parameters = String::new();
        let mut used = BTreeSet::new();
        for (operation, _) in
            table::all().filter(|(operation, _)| operation.subject.title() == subject)
        {
            let path = operation.renamed().map_or(operation.path, |(_, path)| path);
            let name = format!("{} {path}", operation.method);
            let object = &document["paths"][operation.path][operation.method.to_lowercase()];
            let body = content(&object["requestBody"]);
            let response = content(&object["responses"]["200"]);
            let access = access(&operation);
            let mut lines = operation.text.iter().map(|line| line.trim());
            let summary = lines.next().unwrap_or_default();
            let text = lines.fold(format!("{summary}."), |text, line| text + " " + line);
            let _ = writeln!(
                page,
                "| `{name}` | {text} | {access} | {body} | {response} |"
            );
            add_parameters(&mut parameters, &name, object);
            find_types(object, &mut used);
        }
        page.push_str(&parameters);
        add_types(&mut page, schemas, used, &mut written);
    }
    page
}

/// Appends a table of an operation's query parameters. Path parameters are self-explanatory.
fn add_parameters(page: &mut String, name: &str, operation: &Value) {
    let parameters = operation["parameters"].as_array().into_iter().flatten();
    let mut parameters = parameters.filter(|one| one["in"] == "query").peekable();
    if parameters.peek().is_none() {
        return;
    }
    let _ = write!(
        page,
        "\nParameters of `{name}`:\n\n| parameter | type | |\n|---|---|---|\n"
    );
    for one in parameters {
        add_row(
            page,
            text(&one["name"]),
            &one["schema"],
            &(text(&one["description"]).to_owned() + &format_default(&one["schema"])),
            one["required"] == true,
        );
    }
}

/// Appends a table for each type in `used` that is not yet documented, recursing into field types.
fn add_types(
    page: &mut String,
    schemas: &Value,
    mut used: BTreeSet<String>,
    written: &mut BTreeSet<String>,
) {
    while let Some(name) = used.pop_first() {
        if !written.insert(name.clone()) {
            continue;
        }
        let schema = &schemas[name.as_str()];
        let _ = writeln!(page, "\n### {name}\n\n{}", text(&schema["description"]));
        let variants = schema["oneOf"].as_array().or(schema["anyOf"].as_array());
        if schema["properties"].is_object() {
            add_fields(page, schema);
        } else if variants.is_none() {
            let _ = writeln!(page, "\nValue: {}.", format_type(schema));
        }
        if let Some(variants) = variants {
            add_variants(page, variants);
        }
        find_types(schema, &mut used);
    }
}

fn add_fields(page: &mut String, schema: &Value) {
    page.push_str("\n| field | type | |\n|---|---|---|\n");
    let required = schema["required"].as_array();
    // Show defaults only for request types, which are recognizable because they deny unknown fields.
    let is_request = schema["additionalProperties"] == false;
    let fields = schema["properties"].as_object().into_iter().flatten();
    for (field, schema) in fields.filter(|(_, schema)| schema["deprecated"] != true) {
        let is_required = required.is_some_and(|names| names.iter().any(|name| name == field));
        let mut description = text(&schema["description"]).to_owned();
        if is_request {
            description += &format_default(schema);
        }
        add_row(page, field, schema, &description, is_required);
    }
}

fn add_variants(page: &mut String, variants: &[Value]) {
    page.push_str("\n| value | |\n|---|---|\n");
    for variant in variants {
        let _ = writeln!(
            page,
            "| {} | {} |",
            format_type(variant),
            text(&variant["description"])
        );
    }
}

fn add_row(page: &mut String, name: &str, schema: &Value, description: &str, is_required: bool) {
    let mut kind = format_type(schema);
    if !is_required {
        kind.push_str(", optional");
    }
    let limits = match (&schema["minimum"], &schema["maximum"]) {
        (min, Value::Number(max)) => format!(" From {min} to {max}."),
        _ => String::new(),
    };
    let _ = writeln!(page, "| `{name}` | {kind} | {description}{limits} |");
}

/// Formats a field's default value, if it has one.
fn format_default(schema: &Value) -> String {
    match &schema["default"] {
        Value::Number(number) => format!(" Default: {number}."),
        Value::String(text) => format!(" Default: `{text}`."),
        _ => String::new(),
    }
}

/// Collects the names of all schemas that `part` references.
fn find_types(part: &Value, found: &mut BTreeSet<String>) {
    match part {
        Value::Object(fields) => {
            for (key, value) in fields {
                match value
                    .as_str()
                    .and_then(|text| text.strip_prefix("#/components/schemas/"))
                {
                    Some(name) if key == "$ref" => {
                        found.insert(name.to_owned());
                    }
                    _ => find_types(value, found),
                }
            }
        }
        Value::Array(values) => values.iter().for_each(|value| find_types(value, found)),
        _ => {}
    }
}

/// Formats the type of a request or response body.
fn content(part: &Value) -> String {
    let mut media = part["content"].as_object().into_iter().flatten();
    media
        .next()
        .map_or_else(String::new, |(media, content)| match media.as_str() {
            "application/json" => format_type(&content["schema"]),
            "application/x-ndjson" => format!("lines of {}", format_type(&content["schema"])),
            "text/plain" => "text".to_owned(),
            _ => "bytes".to_owned(),
        })
}

fn format_type(schema: &Value) -> String {
    if let Some(reference) = schema["$ref"].as_str() {
        return link(reference.rsplit('/').next().unwrap_or_default());
    }
    if let Some(variants) = schema["anyOf"].as_array() {
        let kinds = variants.iter().filter(|one| one["type"] != "null");
        return kinds.map(format_type).collect::<Vec<_>>().join(" or ");
    }
    if let Some(value) = schema["const"].as_str() {
        return format!("`{value}`");
    }
    if let Some(fields) = schema["properties"].as_object() {
        let fields = fields
            .iter()
            .map(|(name, field)| format!("`{name}`: {}", format_type(field)));
        return format!("{{{}}}", fields.collect::<Vec<_>>().join(", "));
    }
    if let Some(values) = schema["enum"].as_array() {
        let values = values.iter().filter_map(Value::as_str);
        return values
            .map(|value| format!("`{value}`"))
            .collect::<Vec<_>>()
            .join(", ");
    }
    let name = match &schema["type"] {
        Value::Array(kinds) => text(&kinds[0]),
        kind => text(kind),
    };
    match name {
        "array" => format!("list of {}", format_type(&schema["items"])),
        "object" if !schema["additionalProperties"].is_null() => {
            format!("map to {}", format_type(&schema["additionalProperties"]))
        }
        "" | "object" => "any JSON".to_owned(),
        other => other.to_owned(),
    }
}

/// Links to a heading on this page, using GitHub's and GitLab's anchor format.
fn link(heading: &str) -> String {
    let anchor = heading.to_lowercase().replace(' ', "-").replace(',', "");
    format!("[{heading}](#{anchor})")
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    #[test]
    fn lists_the_values_of_enums_and_has_no_empty_table() {
        let page = super::reference();
        assert!(page.contains("| value | |"));
        assert!(!page.contains("---|\n\n") && !page.ends_with("---|\n"));
    }
}
