//! Checks that the OpenAPI document is complete and matches the server.

use crate::authorization::path_pattern;
use crate::harness::Platform;
use axum::http::{Request, header};
use coordinator_api::routes::openapi::document;
use coordinator_api::routes::reference::reference;
use coordinator_api::routes::table;
use http_body_util::Full;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::read_to_string;

/// Paths are relative to this crate's root.
const PAGE: &str = "../docs/reference/http.md";
const RELEASED: &str = "../tests/released/surface.json";
const TYPES: &str = "../proto/src/http";

fn documented() -> BTreeMap<String, BTreeSet<String>> {
    let document = document(table::all());
    let paths = document["paths"].as_object().unwrap().iter();
    let methods = |methods: &Value| {
        let methods = methods.as_object().unwrap().keys();
        methods.map(|method| method.to_uppercase()).collect()
    };
    paths
        .map(|(path, all)| (path.clone(), methods(all)))
        .collect()
}

#[tokio::test]
async fn server_routes_match_openapi_document() {
    let platform = Platform::start().await;
    let admin = platform.coordinator.admin_token.clone().unwrap();
    for (path, methods) in documented() {
        let address = platform.coordinator.address;
        // Send PATCH, which no route accepts, so that the response lists the supported methods in `Allow`.
        let request = Request::patch(format!(
            "http://{address}{}",
            path_pattern(&path).replace('*', "x")
        ))
        .header(header::AUTHORIZATION, format!("Bearer {admin}"));
        let request = request.body(Full::default()).unwrap();
        let response = platform.client.request(request).await.unwrap();
        let allowed = response.headers().get(header::ALLOW);
        let allowed = allowed.map_or("", |allowed| allowed.to_str().unwrap());
        let supported = allowed.split(',').filter(|method| *method != "HEAD");
        assert_eq!(
            supported.map(str::to_owned).collect::<BTreeSet<_>>(),
            methods,
            "{path}"
        );
    }
    let secret = platform.coordinator.admin_token.as_deref().unwrap();
    let served = platform.json("GET", "/v1/openapi.json", secret, &Value::Null);
    assert_eq!(served.await, document(table::all()));
}

#[test]
fn documents_every_released_route() {
    let released: Value = serde_json::from_str(&read_to_string(RELEASED).unwrap()).unwrap();
    let documented: BTreeMap<String, BTreeSet<String>> = documented()
        .into_iter()
        .map(|(path, methods)| (path_pattern(&path), methods))
        .collect();
    // Skip MLflow's routes, which MLflow documents. tests/released/check-surface checks that they exist.
    let is_mlflow = |path: &str| {
        path.starts_with("/api/") || ["/get-artifact", "/health", "/version"].contains(&path)
    };
    let routes = released["routes"].as_object().unwrap().iter();
    for (path, methods) in routes.filter(|(path, _)| !is_mlflow(path)) {
        for method in methods.as_array().unwrap() {
            let method = method.as_str().unwrap();
            let methods = documented.get(&path_pattern(path));
            assert!(
                methods.is_some_and(|all| all.contains(method)),
                "{method} {path}"
            );
        }
    }
}

#[test]
fn documents_every_request_and_response_type() {
    let document = document(table::all());
    let schemas = document["components"]["schemas"].as_object().unwrap();
    // Exceptions: a wrapper that is flattened into the reports, and a file format.
    let exempt = ["ReportWithGaps", "FileList"];
    let mut paths = vec![std::path::PathBuf::from(TYPES)];
    while let Some(path) = paths.pop() {
        if let Ok(entries) = path.read_dir() {
            paths.extend(entries.map(|entry| entry.unwrap().path()));
            continue;
        }
        let text = read_to_string(path).unwrap();
        let names = text.lines().filter_map(|line| {
            let rest = line.strip_prefix("pub struct ")?;
            rest.split(|letter: char| !letter.is_alphanumeric()).next()
        });
        for name in names.filter(|name| !exempt.contains(name)) {
            assert!(
                schemas.contains_key(name),
                "{name} is not used by any operation"
            );
        }
    }
}

#[test]
fn openapi_has_descriptions_and_no_dangling_references() {
    fn has_description(part: &Value) -> bool {
        let text = part["description"].as_str().unwrap_or_default();
        // Reject descriptions that contain Rustdoc links, which API users cannot follow.
        text.len() > 3 && !text.contains("[`")
    }
    fn check_references(document: &Value, part: &Value) {
        if let Some(reference) = part["$ref"].as_str() {
            let target = document.pointer(reference.trim_start_matches('#'));
            assert!(target.is_some(), "{reference}");
        }
        match part {
            Value::Object(fields) => fields
                .values()
                .for_each(|one| check_references(document, one)),
            Value::Array(values) => values
                .iter()
                .for_each(|one| check_references(document, one)),
            _ => {}
        }
    }
    let document = document(table::all());
    check_references(&document, &document);
    let none = Map::new();
    for (name, schema) in document["components"]["schemas"].as_object().unwrap() {
        assert!(has_description(schema), "{name}");
        for (field, schema) in schema["properties"].as_object().unwrap_or(&none) {
            assert!(has_description(schema), "{name}.{field}");
        }
    }
    let mut ids = BTreeSet::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            let context = format!("{method} {path}");
            assert!(
                ids.insert(operation["operationId"].to_string()),
                "{context}"
            );
            assert!(
                operation["summary"]
                    .as_str()
                    .is_some_and(|text| text.len() > 3),
                "{context}"
            );
            let named = path.matches('{').count();
            let parameters = operation["parameters"].as_array().unwrap();
            let in_path = parameters.iter().filter(|one| one["in"] == "path");
            assert_eq!(in_path.count(), named, "{context}");
            for parameter in parameters {
                assert!(
                    has_description(parameter),
                    "{context}: {}",
                    parameter["name"]
                );
            }
        }
    }
}

#[test]
fn http_reference_page_is_up_to_date() {
    assert!(
        read_to_string(PAGE).unwrap_or_default() == reference(),
        "docs/reference/http.md is out of date; run: platform reference --http > docs/reference/http.md"
    );
}
