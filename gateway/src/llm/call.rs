//! An inference request that has been read, resolved to a deployment and admitted.

use super::meter::{Admission, Meter};
use super::{errors, models};
use crate::core::llm::{Estimate, Hidden, InferenceRequest, Prefix, Task};
use crate::core::{API_KEY, Caller, RequestTarget, RouteError, Ticket};
use crate::rejection::Rejection;
use crate::state::Shared;
use crate::upstream::request_body::RequestBody;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, header};
use platform_spec::ModelCaller;
use platform_spec::services::Engine;
use std::sync::Arc;

pub struct Call {
    deployment: String,
    version: Option<u64>,
    path: &'static str,
    text: Bytes,
    /// The platform's model server accepts more than the gateway reads, such as gzip. It gets such a body unchanged.
    request: Result<InferenceRequest, String>,
    admission: Arc<Admission>,
}

impl Call {
    /// `named` is the deployment in the URL, which `/v1` does not have.
    pub async fn admit(
        shared: &Arc<Shared>,
        caller: &Caller,
        named: Option<RequestTarget<'_>>,
        path: &'static str,
        headers: &HeaderMap,
        text: Bytes,
    ) -> Result<Self, Rejection> {
        let request = if Task::of(path) == Some(Task::Transcribe) {
            let content_type = headers
                .get(header::CONTENT_TYPE)
                .and_then(|value| value.to_str().ok());
            InferenceRequest::parse_form(path, content_type.unwrap_or_default(), &text)
        } else {
            InferenceRequest::parse(path, &text)
        };
        let parsed = request.as_ref().ok();
        let (deployment, version) = match (
            parsed.and_then(|parsed| parsed.model.as_deref()),
            named,
            &request,
        ) {
            (Some(id), ..) => {
                models::resolve(shared, caller, id, named.map(|named| named.model)).await?
            }
            (None, Some(named), _) => (named.model.to_owned(), None),
            (None, None, Ok(_)) => {
                return Err(errors::missing_model(
                    &models::list(shared, caller, None).await,
                ));
            }
            (None, None, Err(message)) => return Err(errors::invalid(message)),
        };
        let version = match (named.and_then(|named| named.version), version) {
            (Some(in_url), Some(in_body)) if in_url != in_body => {
                return Err(errors::invalid(&format!(
                    "the URL selects version {in_url}, but \"model\" selects version {in_body}"
                )));
            }
            (in_url, in_body) => in_url.or(in_body),
        };
        if named.is_none()
            && shared
                .llm
                .catalog()
                .entry(&deployment, version, caller)
                .is_none()
        {
            let served = models::list(shared, caller, Some(&deployment)).await;
            return Err(match version {
                Some(version) => errors::unknown_model(&format!("{deployment}@{version}"), &served),
                None => errors::not_in_production(&deployment, &served),
            });
        }
        if parsed.is_some_and(InferenceRequest::embeds_token_ids) {
            return Err(errors::token_ids());
        }
        let payer = ModelCaller {
            model: deployment.clone(),
            tenant: caller.tenant.clone(),
            user: caller.user.clone(),
        };
        let by_size = Estimate {
            prompt: text.len() as u64 / 2,
            ..Estimate::default()
        };
        let estimate = parsed.map_or(by_size, InferenceRequest::estimate);
        let admission = Admission::new(shared, payer, estimate).map_err(|over_limit| {
            // A limit must not reveal a deployment that the caller may not see.
            let routing = shared.routing();
            match named {
                Some(named) if !routing.serves(named.model, None, Some(caller)) => {
                    Rejection::no_route(
                        &named,
                        &RouteError::NoModel(routing.names(Some(caller))),
                        false,
                    )
                }
                _ => over_limit,
            }
        })?;
        Ok(Self {
            deployment,
            version,
            path,
            text,
            request,
            admission: Arc::new(admission),
        })
    }

    pub fn target(&self) -> RequestTarget<'_> {
        RequestTarget {
            model: &self.deployment,
            version: self.version,
            rest: self.path,
        }
    }

    pub fn prefix(&self) -> Prefix {
        self.request
            .as_ref()
            .map(InferenceRequest::prefix)
            .unwrap_or_default()
    }

    /// Returns the body and the meter for an attempt. Both depend on the engine, which a rollout may change.
    pub fn prepare(&self, ticket: &Ticket) -> Result<(RequestBody, Meter), Rejection> {
        let (text, hidden) = match (&self.request, ticket.engine) {
            (Ok(request), Some(Engine::LlamaCpp)) if request.sets_text_format() => {
                return Err(errors::text_format());
            }
            (Ok(request), engine) => request.rewrite(&self.deployment, engine),
            (Err(message), Some(_)) => return Err(errors::invalid(message)),
            (Err(_), None) => (self.text.clone(), Hidden::default()),
        };
        Ok((
            RequestBody::Buffered(text),
            Meter::new(Arc::clone(&self.admission), ticket, hidden),
        ))
    }

    pub fn rewrite_headers(&self, headers: &mut HeaderMap) {
        // hyper sets the new length.
        headers.remove(header::CONTENT_LENGTH);
        // Tokens cannot be counted in a compressed response.
        headers.remove(header::ACCEPT_ENCODING);
        // Anthropic's clients may send the platform token here too.
        headers.remove(API_KEY);
        if self.request.as_ref().is_ok_and(InferenceRequest::is_json) {
            headers.insert(
                header::CONTENT_TYPE,
                HeaderValue::from_static("application/json"),
            );
        }
    }
}
