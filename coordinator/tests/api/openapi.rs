//! Whether the API describes all of itself, and in words that help.

use crate::authorization::shape;
use crate::harness::Platform;
use axum::http::{Request, header};
use coordinator_api::reference;
use coordinator_api::routes::openapi::document;
use coordinator_api::routes::table;
use http_body_util::Full;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::read_to_string;

/// From the folder of this crate.
const PAGE: &str = "../docs/reference/http.md";
const RELEASED: &str = "../tests/released/surface.json";
const TYPES: &str = "../proto/src/http";

/// Methods by path.
fn described() -> BTreeMap<String, BTreeSet<String>> {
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
async fn the_server_has_the_operations_that_are_described() {
    let platform = Platform::start().await;
    let admin = platform.coordinator.admin_token.clone().unwrap();
    for (path, methods) in described() {
        let address = platform.coordinator.address;
        // No route takes it, so each answers with what it takes.
        let request = Request::patch(format!(
            "http://{address}{}",
            shape(&path).replace('*', "x")
        ))
        .header(header::AUTHORIZATION, format!("Bearer {admin}"));
        let request = request.body(Full::default()).unwrap();
        let answer = platform.client.request(request).await.unwrap();
        let allowed = answer.headers().get(header::ALLOW);
        let allowed = allowed.map_or("", |allowed| allowed.to_str().unwrap());
        let taken = allowed.split(',').filter(|method| *method != "HEAD");
        assert_eq!(
            taken.map(str::to_owned).collect::<BTreeSet<_>>(),
            methods,
            "{path}"
        );
    }
    let secret = platform.coordinator.admin_token.as_deref().unwrap();
    let told = platform.json("GET", "/v1/openapi.json", secret, &Value::Null);
    assert_eq!(told.await, document(table::all()));
}

#[test]
fn every_route_of_the_last_release_is_described() {
    let released: Value = serde_json::from_str(&read_to_string(RELEASED).unwrap()).unwrap();
    let described: BTreeMap<String, BTreeSet<String>> = described()
        .into_iter()
        .map(|(path, methods)| (shape(&path), methods))
        .collect();
    // MLflow documents its own API. tests/released/check-surface checks that those routes exist.
    let is_mlflow = |path: &str| {
        path.starts_with("/api/") || ["/get-artifact", "/health", "/version"].contains(&path)
    };
    let routes = released["routes"].as_object().unwrap().iter();
    for (path, methods) in routes.filter(|(path, _)| !is_mlflow(path)) {
        for method in methods.as_array().unwrap() {
            let method = method.as_str().unwrap();
            let methods = described.get(&shape(path));
            assert!(
                methods.is_some_and(|all| all.contains(method)),
                "{method} {path}"
            );
        }
    }
}

#[test]
fn every_type_of_a_request_or_response_is_described() {
    let document = document(table::all());
    let schemas = document["components"]["schemas"].as_object().unwrap();
    // The first is a wrapper whose fields the reports have themselves, the second a file.
    let other = ["FromBooks", "FileList"];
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
        for name in names.filter(|name| !other.contains(name)) {
            assert!(schemas.contains_key(name), "{name} is in no operation");
        }
    }
}

#[test]
fn everything_is_explained_and_nothing_refers_to_what_is_not_there() {
    fn is_explained(part: &Value) -> bool {
        let text = part["description"].as_str().unwrap_or_default();
        // Links of the code mean nothing to users.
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
        assert!(is_explained(schema), "{name}");
        for (field, schema) in schema["properties"].as_object().unwrap_or(&none) {
            assert!(is_explained(schema), "{name}.{field}");
        }
    }
    let mut ids = BTreeSet::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            let place = format!("{method} {path}");
            assert!(ids.insert(operation["operationId"].to_string()), "{place}");
            assert!(
                operation["summary"]
                    .as_str()
                    .is_some_and(|text| text.len() > 3),
                "{place}"
            );
            let named = path.matches('{').count();
            let parameters = operation["parameters"].as_array().unwrap();
            let in_path = parameters.iter().filter(|one| one["in"] == "path");
            assert_eq!(in_path.count(), named, "{place}");
            for parameter in parameters {
                assert!(is_explained(parameter), "{place}: {}", parameter["name"]);
            }
        }
    }
}

#[test]
fn the_reference_page_is_the_description() {
    assert!(
        read_to_string(PAGE).unwrap_or_default() == reference(),
        "docs/reference/http.md is old; run: platform reference --http > docs/reference/http.md"
    );
}
