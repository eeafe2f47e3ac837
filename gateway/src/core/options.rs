//! The settings in which a version differs from a plain model.

use platform_proto::http::VersionRoute;
use platform_spec::services::Engine;
use std::sync::Arc;

/// An engine sends nothing until an unstreamed answer is complete. Coordinators of earlier releases set no default.
const ENGINE_TIMEOUT_MS: u64 = 10 * 60 * 1_000;

#[derive(Debug, Default)]
pub struct RouteOptions {
    /// Whether the version is a service other than an LLM engine. Nothing is known about a web app's routes.
    pub is_web_app: bool,
    /// Whether only the listed routes of OpenAI's API are served.
    pub is_llm: bool,
    pub engine: Option<Engine>,
    /// Maximum size of a request body, if it is not the gateway's default.
    pub max_body_bytes: Option<u64>,
    /// Time without data from a replica after which a request fails, if it is not the gateway's default.
    pub timeout_ms: Option<u64>,
    pub cors_origins: Vec<String>,
}

impl RouteOptions {
    /// Returns `None` if all settings are the defaults.
    pub fn from_route(route: &VersionRoute) -> Option<Arc<Self>> {
        let service = route.service.as_ref();
        let engine = service.and_then(|service| Some(service.llm.as_ref()?.engine));
        let options = Self {
            is_web_app: service.is_some_and(|service| service.llm.is_none()),
            is_llm: engine.is_some(),
            engine,
            max_body_bytes: route.max_body_bytes,
            timeout_ms: route.timeout_ms.or(engine.map(|_| ENGINE_TIMEOUT_MS)),
            cors_origins: route.cors_origins.clone(),
        };
        (service.is_some()
            || options.timeout_ms.is_some()
            || options.max_body_bytes.is_some()
            || !options.cors_origins.is_empty())
        .then(|| Arc::new(options))
    }
}
