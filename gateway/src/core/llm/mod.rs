//! Rules for requests to language models: model names, prefix routing, token counts and token limits.

mod balance;
mod catalog;
mod counter;
mod form;
mod json;
mod limits;
mod load;
mod prefix;
mod request;
mod routes;

pub use balance::{Candidate, Pressure, pick_replica};
pub use catalog::{Catalog, CatalogEntry, ResolveError, llm_routing};
pub use counter::TokenCounter;
pub use limits::{LimitExceeded, Reservation, TokenLimiter};
pub use load::parse_load;
pub use prefix::{Prefix, PrefixIndex};
pub use request::{Estimate, Hidden, InferenceRequest};
pub use routes::{
    ApiRoute, INFERENCE_ROUTES, Task, engine_path, is_anthropic_route, is_openai_text_route,
};

#[cfg(test)]
mod tests;
