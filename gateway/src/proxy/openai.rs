//! Handles an authenticated request to `/v1`, to an engine, or to an OpenAI route of a model.

use super::exchange::{BODY_TIMEOUT, Exchange};
use super::response_body::ResponseBody;
use crate::core::llm::{ApiRoute, engine_path, is_openai_text_route};
use crate::core::{Caller, Origin, RequestTarget, RouteOptions, cors};
use crate::llm::call::Call;
use crate::llm::{errors, models};
use crate::rejection::Rejection;
use crate::state::Shared;
use crate::upstream::request_body::{BodyError, RequestBody};
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderValue, Method, Response, header};
use http_body_util::BodyExt as _;
use std::sync::Arc;
use tokio::sync::SemaphorePermit;

/// Returns whether a request is for [`serve`], and so gets its errors in OpenAI's format.
pub fn handles(
    method: &Method,
    target: &RequestTarget<'_>,
    options: Option<&RouteOptions>,
) -> bool {
    match options {
        Some(options) if options.is_llm || options.is_web_app => options.is_llm,
        _ => is_openai_text_route(target.rest) && method == Method::POST,
    }
}

pub async fn serve(
    shared: &Arc<Shared>,
    origin: &Origin,
    parts: &Parts,
    id: &HeaderValue,
    caller: &Caller,
    target: RequestTarget<'_>,
    body: RequestBody,
) -> Result<Response<ResponseBody>, Rejection> {
    let named = Some(target).filter(|target| target.model != RequestTarget::ANY_MODEL);
    let path = match (&parts.method, ApiRoute::parse(target.rest)) {
        (&Method::POST, Some(ApiRoute::Inference(path))) => path,
        (&Method::GET, Some(ApiRoute::Models(model))) => {
            let json =
                models::describe(shared, caller, model, named.map(|named| named.model)).await?;
            let mut response = Response::new(ResponseBody::Buffered(json.to_string().into()));
            response.headers_mut().insert(
                header::CONTENT_TYPE,
                HeaderValue::from_static("application/json"),
            );
            return Ok(response);
        }
        (method, _) => return Err(errors::unlisted_route(method, parts.uri.path())),
    };
    let read = tokio::time::timeout(BODY_TIMEOUT, read_all(shared, body));
    let (text, _memory) = read.await.map_err(|_| Rejection::body_timeout())??;
    let size = text.len() as u64;
    let call = Call::admit(shared, caller, named, path, &parts.headers, text).await?;
    let options = shared.routing().options(&call.target(), Some(caller));
    let max_bytes = shared.max_body_bytes(&call.target(), options.as_deref());
    if size > max_bytes {
        return Err(Rejection::invalid_body(&BodyError::TooLarge(max_bytes)));
    }

    // A preflight to `/v1` names no model, so it passes if any model allows the origin.
    let own_origins = options
        .as_ref()
        .map_or(&[][..], |options| &options.cors_origins);
    if named.is_none()
        && let Some(page) = cors::allowed_origin(&shared.llm.options().cors_origins, &parts.headers)
        && cors::allowed_origin(own_origins, &parts.headers).is_none()
    {
        return Err(Rejection::origin_not_allowed(
            page.to_str().unwrap_or_default(),
        ));
    }

    let target = RequestTarget {
        rest: engine_path(path, options.as_ref().and_then(|options| options.engine)),
        ..call.target()
    };
    let exchange = Exchange::new(
        shared,
        origin,
        caller,
        parts,
        id,
        target,
        options.as_deref(),
    )?;
    let unused = RequestBody::Buffered(Bytes::new());
    exchange.with_call(&call).forward(unused).await
}

/// Reads the rest of a large body, because `model` may be its last field. The permit stands for its memory.
async fn read_all(
    shared: &Shared,
    mut body: RequestBody,
) -> Result<(Bytes, Option<SemaphorePermit<'_>>), Rejection> {
    if let RequestBody::Buffered(text) = body {
        return Ok((text, None));
    }
    let reserve = |bytes: usize| {
        let permit = shared
            .llm
            .buffer
            .try_acquire_many(u32::try_from(bytes).unwrap_or(u32::MAX));
        permit.map_err(|_| errors::buffer_full())
    };
    let (mut text, mut memory) = (Vec::new(), reserve(0)?);
    while let Some(frame) = body.frame().await {
        let part = frame
            .map_err(|error| Rejection::invalid_body(&error))?
            .into_data()
            .unwrap_or_default();
        memory.merge(reserve(part.len())?);
        text.extend_from_slice(&part);
    }
    Ok((text.into(), Some(memory)))
}
