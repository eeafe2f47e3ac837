//! The rejections of requests to language models.

use crate::core::llm::{CatalogEntry, INFERENCE_ROUTES, LimitExceeded};
use crate::rejection::{Rejection, truncate};
use http::{Method, StatusCode};
use platform_spec::ModelCaller;

const MAX_LISTED: usize = 20;

pub fn unlisted_route(method: &Method, path: &str) -> Rejection {
    let paths = INFERENCE_ROUTES.iter().map(|(path, _)| *path);
    let paths: Vec<&str> = paths.filter(|path| path.starts_with("/v1/")).collect();
    let message = format!(
        "{} {} is not served for language models",
        truncate(method.as_str()),
        truncate(path)
    );
    Rejection::new(StatusCode::NOT_FOUND, "not-found", message)
        .openai_code("unknown_url")
        .allowed(format!("POST {}; GET /v1/models", paths.join(", ")))
}

pub fn invalid(message: &str) -> Rejection {
    Rejection::new(StatusCode::BAD_REQUEST, "invalid", message)
}

pub fn token_ids() -> Rejection {
    invalid("input must be text or a list of texts, not token ids")
        .hint("with LangChain's OpenAIEmbeddings, pass check_embedding_ctx_length=False")
}

pub fn text_format() -> Rejection {
    invalid("this model runs on llama.cpp, which ignores text.format at /v1/responses")
        .hint("for JSON output, use /v1/chat/completions with response_format")
}

pub fn missing_model(served: &[CatalogEntry]) -> Rejection {
    with_models(invalid("the request has no \"model\" field"), served)
}

pub fn unknown_model(id: &str, served: &[CatalogEntry]) -> Rejection {
    let message = format!("no model {:?} is served at this address", truncate(id));
    with_models(
        Rejection::new(StatusCode::NOT_FOUND, "not-found", message),
        served,
    )
}

pub fn not_in_production(name: &str, staged: &[CatalogEntry]) -> Rejection {
    let message = format!("no version of {name} is in production");
    with_models(
        Rejection::new(StatusCode::NOT_FOUND, "not-found", message),
        staged,
    )
    .hint("set \"model\" to NAME@VERSION, or deploy with --production")
}

fn with_models(rejection: Rejection, served: &[CatalogEntry]) -> Rejection {
    let ids: Vec<&str> = served
        .iter()
        .take(MAX_LISTED)
        .map(|entry| entry.id.as_str())
        .collect();
    match ids.is_empty() {
        true => rejection.hint("serve a language model with: platform deploy hf://ORG/MODEL"),
        false => rejection
            .allowed(ids.join(", "))
            .hint("GET /v1/models lists all models"),
    }
}

pub fn ambiguous_model(alias: &str, deployments: &[String]) -> Rejection {
    invalid(&format!("{} deployments serve {alias}", deployments.len()))
        .allowed(deployments.join(", "))
        .hint("set \"model\" to the name of one of them")
}

pub fn buffer_full() -> Rejection {
    Rejection::unavailable("this gateway holds too many large requests")
        .hint("the request was not processed; try again in a moment")
}

pub fn limit_exceeded(caller: &ModelCaller, limit: LimitExceeded) -> Rejection {
    let ModelCaller {
        model,
        tenant,
        user,
    } = caller;
    let subject = match limit.is_tenant_limit {
        true => format!("tenant {tenant}"),
        false => format!("{user}@{tenant}"),
    };
    let seconds = limit.wait_us.div_ceil(1_000_000);
    let message = format!(
        "{subject} has reached the limit of {} tokens per minute on {model}",
        limit.per_minute
    );
    Rejection::new(StatusCode::TOO_MANY_REQUESTS, "refused", message)
        .hint(format!("try again in {seconds} s"))
        .retry_after(seconds)
}
