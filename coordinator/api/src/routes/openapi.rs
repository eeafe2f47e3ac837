//! Generates the OpenAPI 3.1 document from the route table and handler types, so that it matches the code.

use crate::server::operations::{Access, Describe, Operation};
use crate::server::paths::admits_auditors;
use crate::server::schema::OperationSchemas;
use platform_proto::http::ErrorBody;
use platform_spec::renamed_fields::RENAMED_FIELDS;
use platform_spec::{Exception, Role};
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

/// Introduction that describes the conventions shared by all operations.
pub(crate) const ABOUT: &str = "\
Every request needs an access token in the header `Authorization: Bearer TOKEN`. `platform tokens create` makes one. \
Every operation names the lowest role that may call it. The roles are `viewer`, `member`, `tenant-admin` and \
`platform-admin`, and each may do what the ones before it may. Administrators of a tenant also administer the tenants \
below it. An `auditor` may call only the operations that name that role. A person in several tenants chooses one by \
sending `TOKEN@TENANT` as the token.

A field's suffix gives its unit. Fields that end with `_us` are microseconds, and as a time microseconds since the \
Unix epoch. `_ms` stands for milliseconds, `_mib` for MiB, `_milli` for thousandths (1500 are one and a half GPUs), \
`_micro` for millionths of the currency.

Requests with unknown fields are rejected, so that a misspelt one is not ignored. Responses get new fields in later \
versions: ignore those that you do not know. A field without a value is left out.

To repeat a request safely, send the same `Idempotency-Key` within 24 hours: the change is made once, and the response \
is the same.";

pub fn document(operations: impl IntoIterator<Item = (Operation, Describe)>) -> Value {
    let settings = SchemaSettings::draft2020_12().with(|settings| {
        settings.definitions_path = "/components/schemas".into();
        settings.meta_schema = None;
    });
    let mut schemas = settings.into_generator();
    let mut paths = json!({});
    let mut tags: Vec<Value> = Vec::new();
    for (operation, describe) in operations {
        let mut types = OperationSchemas {
            schemas: &mut schemas,
            path: Vec::new(),
            parameters: Vec::new(),
            body: None,
            responses: Map::new(),
        };
        describe(&mut types);
        let tag = json!({"name": operation.subject.title()});
        if !tags.contains(&tag) {
            tags.push(tag);
        }
        let method = operation.method.to_lowercase();
        let mut released = operation_object(&operation, types);
        if let Some((id, path)) = operation.renamed() {
            paths[path][&method] = released.clone();
            paths[path][&method]["operationId"] = json!(id);
            released["deprecated"] = json!(true);
        }
        paths[operation.path][&method] = released;
    }
    let error = schemas.subschema_for::<ErrorBody>();
    let mut schemas = schemas.take_definitions(true);
    schemas.values_mut().for_each(add_standard_names);
    let mut components = json!({
        "schemas": schemas,
        "responses": {"Error": {
            "description": "The request was rejected or failed.",
            "content": {"application/json": {"schema": error}},
        }},
        "securitySchemes": {
            "token": {"type": "http", "scheme": "bearer", "description": "An access token."},
            "certificate": {"type": "mutualTLS", "description": "The certificate of a coordinator or an agent."},
        },
    });
    join_lines(&mut components);
    join_lines(&mut paths);
    json!({
        "openapi": "3.1.0",
        "info": {"title": "Platform", "version": env!("CARGO_PKG_VERSION"), "description": ABOUT},
        "tags": tags,
        "paths": paths,
        "components": components,
    })
}

/// Adds the new name of each renamed field to the schema, and marks the old name as deprecated.
fn add_standard_names(schema: &mut Value) {
    for (released, standard) in RENAMED_FIELDS {
        if let Some(field) = schema["properties"].get(released).cloned() {
            schema["properties"][standard] = field;
            schema["properties"][released]["deprecated"] = json!(true);
        }
    }
}

fn operation_object(operation: &Operation, types: OperationSchemas<'_>) -> Value {
    let names = operation.path.split('/').filter_map(|part| {
        let name = part.strip_prefix('{')?;
        name.strip_suffix('}')
    });
    let path = names.zip(types.path).map(|(name, mut schema)| {
        let (description, values) = path_parameter(name);
        if !values.is_empty() {
            schema["enum"] = json!(values);
        }
        json!({"name": name, "in": "path", "required": true, "description": description, "schema": schema})
    });
    let parameters: Vec<Value> = path.chain(types.parameters).collect();
    let mut text = operation.text.iter().map(|line| line.trim());
    let summary = text.next().unwrap_or_default();
    let access = format!("Access: {}.", access(operation));
    let details = text.chain([access.as_str()]);
    let mut responses = types.responses;
    let error = json!({"$ref": "#/components/responses/Error"});
    responses.insert("default".to_owned(), error);
    let mut object = json!({
        "operationId": operation.id,
        "tags": [operation.subject.title()],
        "summary": summary,
        "description": details.collect::<Vec<_>>().join(" "),
        "security": security(operation.access),
        "parameters": parameters,
        "responses": responses,
    });
    if let Some(body) = types.body {
        object["requestBody"] = json!({"required": true, "content": body});
    }
    object
}

/// Returns the lowest role that may call an operation, or `None` if access does not depend on a role.
fn min_role(access: Access) -> Option<Role> {
    match access {
        Access::Anyone(role) | Access::Tenant(role) => Some(role),
        Access::Owner | Access::OwnRun => Some(Role::Member),
        Access::User => Some(Role::Viewer),
        Access::Gateways => Some(Role::Gateway),
        Access::Provisioners => Some(Role::Provisioner),
        Access::Certified | Access::Open => None,
    }
}

fn security(access: Access) -> Value {
    match (access, min_role(access)) {
        (_, Some(role)) => json!([{"token": [role.as_str()]}]),
        (Access::Certified, None) => json!([{"certificate": []}]),
        _ => json!([]),
    }
}

pub(crate) fn access(operation: &Operation) -> String {
    match operation.access {
        Access::Anyone(role) if admits_auditors(operation.method, operation.path) => {
            format!("`{}` or `auditor`", role.as_str())
        }
        Access::Anyone(role) => format!("`{}`", role.as_str()),
        Access::Tenant(role) => format!("`{}` of the tenant", role.as_str()),
        Access::Owner => "the resource's owner, or `tenant-admin` of the tenant".to_owned(),
        Access::User => "the resource's owner, or `platform-admin`".to_owned(),
        Access::OwnRun => "the run itself, with its token".to_owned(),
        Access::Gateways => "gateways".to_owned(),
        Access::Provisioners => "`provisioner` or `platform-admin`".to_owned(),
        Access::Certified => "coordinators and agents, with their certificate".to_owned(),
        Access::Open => "everybody, without a token".to_owned(),
    }
}

/// Removes the line breaks that descriptions inherit from doc comments.
fn join_lines(part: &mut Value) {
    match part {
        Value::Object(fields) => {
            for (key, value) in fields {
                match value {
                    Value::String(text) if key == "description" => *text = text.replace('\n', " "),
                    other => join_lines(other),
                }
            }
        }
        Value::Array(values) => values.iter_mut().for_each(join_lines),
        _ => {}
    }
}

/// Returns a path parameter's description and, for an enumeration, its values.
fn path_parameter(name: &str) -> (&'static str, Vec<&'static str>) {
    let description = match name {
        "run" => "Id of the run, for example `run-17`.",
        "array" => "Id of the array, for example `array-17`.",
        "model" => "Name of the model.",
        "version" => "Version of the model.",
        "change" => {
            return (
                "Change to apply.",
                crate::serving::deployments::CHANGES.to_vec(),
            );
        }
        "schedule" => "Name of the schedule.",
        "channel" => "Name of the channel.",
        "action" => {
            return (
                "Action to perform.",
                crate::runs::schedules::ACTIONS.to_vec(),
            );
        }
        "node" => "Name of the node.",
        "request" => "Number of the help request.",
        "event" => "Number of the event in the calendar.",
        "user" => "Name of the user.",
        "tenant" => "Name of the tenant.",
        "exception" => {
            let all = Exception::ALL.map(Exception::as_str);
            return ("Restriction to lift.", all.to_vec());
        }
        "secret" => "Name of the secret.",
        "view" => "Id of the saved view.",
        "reservation" => "Name of the reservation.",
        "volume" => "Name of the volume.",
        "workspace" => "Name of the workspace.",
        "job" => "Name of the job.",
        "pool" => "Name of the pool.",
        "data" => "Name of the data set.",
        "budget" => "Name of the budget.",
        "note" => "Number of the note.",
        "token" => "Id of the token (not the secret value).",
        "decision" => "Id of the decision.",
        "coordinator" => "Id of the coordinator.",
        "replica" => "Id of the replica, for example `run-17-1-0`.",
        "sha256" => "SHA-256 of the content, in lower-case hexadecimal.",
        _ => "",
    };
    (description, Vec::new())
}
