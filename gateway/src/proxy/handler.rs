//! The request handler: the steps from a client's request to its [`Exchange`] with a replica.

use super::auth::{Credential, authenticate};
use super::exchange::{Exchange, REPLICA_WAIT_TIMEOUT, read_body};
use super::openai;
use super::response_body::ResponseBody;
use super::{links, workspaces};
use crate::core::browser::{Site, confine_response, link_code, wants_page};
use crate::core::llm::is_anthropic_route;
use crate::core::web_app::canonical_path;
use crate::core::{
    Caller, Origin, REQUEST_ID, RequestTarget, RouteError, RouteOptions, api_key_to_bearer, cors,
    from_http2, request_id,
};
use crate::rejection::Rejection;
use crate::state::Shared;
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Version, header};
use hyper::body::Incoming;
use platform_spec::is_name;
use platform_transport::PreAuthGuard;
use std::sync::Arc;

/// Maximum number of request headers. Matches hyper's default limit for HTTP/1.1.
const MAX_HEADERS: usize = 100;

/// A request's path, as one routing table reads it for one caller. Versions that the caller may not call do not exist.
struct Route<'a> {
    generation: u64,
    target: RequestTarget<'a>,
    options: Option<Arc<RouteOptions>>,
}

impl<'a> Route<'a> {
    fn resolve(shared: &Shared, path: &'a str, caller: Option<&Caller>) -> Self {
        // Read first, so that a table that arrives in between makes the route outdated.
        let generation = shared.generation();
        let (target, options) = shared.resolve(path, caller);
        Self {
            generation,
            target,
            options,
        }
    }
}

/// The result of authentication.
type Authenticated = Result<(Credential, Arc<Caller>), Rejection>;

pub async fn handle(
    shared: &Arc<Shared>,
    origin: &Origin,
    auth_guard: &PreAuthGuard,
    request: Request<Incoming>,
) -> Response<ResponseBody> {
    let mut id = request_id(request.headers(), || shared.request_id());
    let (mut parts, body) = request.into_parts();
    let is_http2 = parts.version == Version::HTTP_2;
    if is_http2 {
        from_http2(&mut parts.headers, &parts.uri);
    }
    api_key_to_bearer(&mut parts.headers, origin.site);

    // Authenticate first, because even a redirect or the format of an error could reveal a restricted deployment.
    let is_health_check = parts.uri.path() == "/healthz" && parts.method == Method::GET;
    let authenticated = if is_health_check {
        Err(Rejection::unauthenticated(false))
    } else {
        identify(shared, origin.site, &parts).await
    };
    let caller = authenticated.as_ref().ok().map(|(_, caller)| &**caller);
    if caller.is_some() {
        auth_guard.mark_authenticated();
    }
    let route = Route::resolve(shared, parts.uri.path(), caller);
    let target = route.target;
    let options = route
        .options
        .as_deref()
        .filter(|_| origin.site == Site::Deployments);
    let is_web_app = options.is_some_and(|options| options.is_web_app);
    let may_be_restricted = caller.is_none()
        && options.is_none()
        && origin.site == Site::Deployments
        && is_name(target.model)
        && !shared.routing().serves(target.model, None, None);

    let result = match options {
        _ if is_health_check => Ok(health(shared)),
        None if may_be_restricted && cors::is_preflight(&parts.method, &parts.headers) => {
            Ok(open_preflight(&parts.headers))
        }
        Some(options) if cors::is_preflight(&parts.method, &parts.headers) => {
            preflight(&options.cors_origins, &parts.headers)
        }
        _ => match (is_web_app || may_be_restricted)
            .then(|| {
                canonical_path(
                    &RequestTarget::parse_web_app(parts.uri.path()),
                    &parts.headers,
                )
            })
            .flatten()
        {
            Some(path) => redirect(&path, &parts),
            None => serve(shared, origin, authenticated, &parts, &route, &id, body).await,
        },
    };
    let mut response = result.unwrap_or_else(|rejection| {
        let response = match openai::handles(&parts.method, &target, options) {
            true if is_anthropic_route(parts.uri.path()) => rejection.into_anthropic_response(),
            true => rejection.into_openai_response(),
            false if wants_page(&parts.method, &parts.headers) => {
                rejection.into_page(sign_in_url(shared, origin.site, target.model))
            }
            false => rejection.into_response(),
        };
        response.map(ResponseBody::Buffered)
    });
    if let Some(options) = options {
        cors::apply(
            &options.cors_origins,
            &parts.headers,
            response.headers_mut(),
        );
    }
    // Request ids never repeat, so keep them out of HTTP/2's header compression table (HPACK).
    id.set_sensitive(true);
    response.headers_mut().entry(REQUEST_ID).or_insert(id);
    // Drop the body of a HEAD response here, because hyper does so only for HTTP/1.1.
    if is_http2 && parts.method == Method::HEAD {
        *response.body_mut() = ResponseBody::Buffered(Bytes::new());
    }
    response
}

async fn identify(shared: &Arc<Shared>, site: Site, parts: &Parts) -> Authenticated {
    let credential = Credential::of(shared, site, parts)?;
    let caller = authenticate(shared, &credential).await?;
    Ok((credential, caller))
}

/// Returns the console's page for an app. The visitor must choose Open there: apps share an origin, so a sign-in without a
/// click would let one app's pages get sessions with all others.
fn sign_in_url(shared: &Shared, site: Site, name: &str) -> Option<String> {
    let console = shared.console_url()?;
    (site == Site::Deployments && is_name(name)).then(|| format!("{console}/#/models/{name}"))
}

/// Serves `/healthz`, which fails before the first routing table and while draining.
fn health(shared: &Shared) -> Response<ResponseBody> {
    let is_healthy = !shared.is_draining() && *shared.tables.borrow() > 0;
    let (status, body) = match is_healthy {
        true => (StatusCode::OK, "ok"),
        false => (StatusCode::SERVICE_UNAVAILABLE, "not serving"),
    };
    let mut response = Response::new(ResponseBody::Buffered(Bytes::from_static(body.as_bytes())));
    *response.status_mut() = status;
    response
}

/// Answers a CORS preflight. Browsers send it without a token.
fn preflight(origins: &[String], request: &HeaderMap) -> Result<Response<ResponseBody>, Rejection> {
    if cors::allowed_origin(origins, request).is_none() {
        let origin = request
            .get(header::ORIGIN)
            .and_then(|origin| origin.to_str().ok());
        return Err(Rejection::origin_not_allowed(origin.unwrap_or_default()));
    }
    Ok(empty_response(
        StatusCode::NO_CONTENT,
        cors::preflight_headers(request),
    ))
}

/// Passes the preflight for a restricted or unknown name, so that the two look alike. The request that follows needs a
/// token, and only the deployment's own origins can read its response.
fn open_preflight(request: &HeaderMap) -> Response<ResponseBody> {
    let mut headers = cors::preflight_headers(request);
    cors::apply(&["*".to_owned()], request, &mut headers);
    empty_response(StatusCode::NO_CONTENT, headers)
}

/// Makes the client repeat its request at `path`.
fn redirect(path: &str, parts: &Parts) -> Result<Response<ResponseBody>, Rejection> {
    let location = match parts.uri.query() {
        Some(query) => format!("{path}?{query}"),
        None => path.to_owned(),
    };
    let location = HeaderValue::try_from(location).map_err(|_| Rejection::invalid_path(path))?;
    let headers = HeaderMap::from_iter([(header::LOCATION, location)]);
    Ok(empty_response(StatusCode::TEMPORARY_REDIRECT, headers))
}

fn empty_response(status: StatusCode, headers: HeaderMap) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::Buffered(Bytes::new()));
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    response
}

/// Redeems a link, or forwards an authenticated request.
async fn serve(
    shared: &Arc<Shared>,
    origin: &Origin,
    authenticated: Authenticated,
    parts: &Parts,
    route: &Route<'_>,
    id: &HeaderValue,
    body: Incoming,
) -> Result<Response<ResponseBody>, Rejection> {
    if parts.headers.len() > MAX_HEADERS {
        return Err(Rejection::too_many_headers(
            parts.headers.len(),
            MAX_HEADERS,
        ));
    }
    // The rarer futures are boxed, so that model requests do not pay for their size.
    if let Some(code) = link_code(&parts.method, &parts.uri) {
        return Box::pin(links::open(shared, origin.site, parts, code)).await;
    }
    let (credential, caller) = authenticated?;
    let mut response = match origin.site {
        Site::Deployments => {
            serve_deployment(shared, origin, &caller, parts, route, id, body).await?
        }
        Site::Workspaces => {
            Box::pin(workspaces::serve(shared, origin, &caller, parts, id, body)).await?
        }
    };
    confine_response(response.headers_mut(), origin.site, parts.uri.path());
    if let ResponseBody::Upgrade(Some(tunnel)) = response.body_mut() {
        tunnel.credential = Some(credential);
    }
    Ok(response)
}

async fn serve_deployment(
    shared: &Arc<Shared>,
    origin: &Origin,
    caller: &Caller,
    parts: &Parts,
    route: &Route<'_>,
    id: &HeaderValue,
    body: Incoming,
) -> Result<Response<ResponseBody>, Rejection> {
    let permit = shared.admit()?;
    shared.check_rate_limit(&caller.tenant)?;
    // Only the routing table says how a path is to be read.
    if !shared.wait_for_table(REPLICA_WAIT_TIMEOUT).await {
        let target = RequestTarget::parse(parts.uri.path());
        return Err(Rejection::no_route(&target, &RouteError::NoTable, false));
    }
    // The first table, or a newer one, may arrive whenever the request waits.
    let refresh = |route: &Route<'_>| {
        (route.generation != shared.generation())
            .then(|| Route::resolve(shared, parts.uri.path(), Some(caller)))
    };
    let max_bytes = {
        let newer = refresh(route);
        let route = newer.as_ref().unwrap_or(route);
        shared.max_body_bytes(&route.target, route.options.as_deref())
    };

    // Read the body before choosing a replica, so that a slow client does not occupy the replica.
    let body = read_body(body, max_bytes).await?;
    let newer = refresh(route);
    let route = newer.as_ref().unwrap_or(route);
    let (target, options) = (route.target, route.options.as_deref());
    let mut response = if openai::handles(&parts.method, &target, options) {
        // Boxed, so that other requests do not pay for the size of this future.
        Box::pin(openai::serve(
            shared, origin, parts, id, caller, target, body,
        ))
        .await?
    } else {
        let target = server_metadata(shared, caller, parts, target).unwrap_or(target);
        let exchange = Exchange::new(shared, origin, caller, parts, id, target, options)?;
        exchange.forward(body).await?
    };
    response.body_mut().hold_permit(permit);
    Ok(response)
}

/// Reads `GET /NAME/v2` as the Open Inference Protocol's server metadata, unless the model has a version 2.
fn server_metadata<'a>(
    shared: &Shared,
    caller: &Caller,
    parts: &Parts,
    target: RequestTarget<'a>,
) -> Option<RequestTarget<'a>> {
    let is_ambiguous = target.version == Some(2)
        && target.rest.is_empty()
        && parts.method == Method::GET
        && parts.uri.path().ends_with("/v2");
    (is_ambiguous && !shared.routing().serves(target.model, Some(2), Some(caller))).then_some(
        RequestTarget {
            version: None,
            rest: "/v2",
            ..target
        },
    )
}
