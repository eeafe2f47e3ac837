//! Header rewriting that lets a web app written for `/` work below `/NAME/`, on several replicas.

use super::path::RequestTarget;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use std::collections::VecDeque;

const FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");
/// Names the replica that has a browser's session. Streamlit and Gradio keep sessions in memory.
const REPLICA_COOKIE: &str = "platform-replica";
/// The routes of Gradio's HTTP API, since version 5 and in version 4. A job's result is on the replica that got the job.
const JOB_ROUTES: [&str; 2] = ["/gradio_api/", "/call/"];
const MAX_AMBIGUOUS_REDIRECTS: usize = 256;
const MAX_REDIRECT_BYTES: usize = 2_048;

/// The targets of recent redirects that began with the app's own name.
///
/// If an app named `api` redirects to `/api/users`, it has either added its prefix to `/users` or means its own route
/// `/api/users`. The gateway assumes the first, and redirects once more if that ends in a 404.
#[derive(Debug, Default)]
pub struct AmbiguousRedirects(VecDeque<String>);

impl AmbiguousRedirects {
    pub fn record(&mut self, path: String) {
        self.0.truncate(MAX_AMBIGUOUS_REDIRECTS - 1);
        self.0.push_front(path);
    }

    /// Forgets one redirect to `path`, and returns whether there was one.
    pub fn take(&mut self, path: &str) -> bool {
        let position = self.0.iter().position(|target| target == path);
        position
            .and_then(|position| self.0.remove(position))
            .is_some()
    }
}

/// Returns whether a caller's requests to this route must reach one replica even without a cookie.
pub fn is_job_route(path: &str) -> bool {
    JOB_ROUTES.iter().any(|route| path.starts_with(route))
}

/// The place where a client sees a web app.
#[derive(Debug)]
pub struct Mount<'a> {
    name: &'a str,
    /// `/NAME` or `/NAME@N`.
    prefix: String,
    /// The client's request headers.
    request: &'a HeaderMap,
}

impl<'a> Mount<'a> {
    pub fn new(target: &RequestTarget<'a>, request: &'a HeaderMap) -> Self {
        let name = target.model;
        let prefix = match target.version {
            Some(version) => format!("/{name}@{version}"),
            None => format!("/{name}"),
        };
        Self {
            name,
            prefix,
            request,
        }
    }

    /// Returns the id of the replica that has the client's session.
    pub fn session(&self) -> Option<&'a str> {
        let cookies = self.request.get_all(header::COOKIE).into_iter();
        cookies
            .flat_map(|cookies| cookies.as_bytes().split(|byte| *byte == b';'))
            .filter_map(|cookie| std::str::from_utf8(cookie).ok())
            .find_map(|cookie| {
                cookie
                    .trim()
                    .strip_prefix(REPLICA_COOKIE)?
                    .strip_prefix('=')
            })
    }

    pub fn rewrite_request(&self, upstream: &mut HeaderMap) {
        // Some frameworks prefer this header, which the client controls, to the gateway's `x-forwarded-*`.
        upstream.remove(header::FORWARDED);
        if let Ok(prefix) = HeaderValue::try_from(&self.prefix) {
            upstream.insert(FORWARDED_PREFIX, prefix);
        }
    }

    /// Moves redirects and cookies below the prefix.
    pub fn rewrite_response(&self, response: &mut HeaderMap) {
        for (name, value) in response {
            let rewritten = match (name, value.to_str()) {
                (&header::LOCATION, Ok(location)) => {
                    self.local_path(location).map(|path| self.path(path))
                }
                (&header::SET_COOKIE, Ok(cookie)) => self.cookie(cookie),
                _ => None,
            };
            if let Some(Ok(rewritten)) = rewritten.map(HeaderValue::try_from) {
                *value = rewritten;
            }
        }
    }

    /// Returns the path that the client will request, if a response that is not yet rewritten is an ambiguous redirect.
    pub fn ambiguous_redirect(&self, response: &HeaderMap) -> Option<String> {
        let location = self.local_path(text(response, &header::LOCATION))?;
        let path = location.split(['?', '#']).next()?;
        (path.split('/').nth(1) == Some(self.name) && path.len() <= MAX_REDIRECT_BYTES)
            .then(|| self.path(path))
    }

    /// Returns the location of the app's own route `/NAME/REST`.
    pub fn own_route(&self, rest: &str, query: Option<&str>) -> Option<HeaderValue> {
        let query = query.map(|query| format!("?{query}")).unwrap_or_default();
        HeaderValue::try_from(format!("{}/{}{rest}{query}", self.prefix, self.name)).ok()
    }

    /// Makes a browser return to `replica`. API clients get no cookie, so that their requests are still balanced.
    pub fn stick_to(&self, replica: &str, response: &mut HeaderMap) {
        let needs_cookie = match self.session() {
            Some(session) => session != replica,
            // Gradio's client submits a job in one request and reads the result in another.
            None => {
                accepts_html(self.request)
                    || text(self.request, &header::USER_AGENT).starts_with("gradio_client/")
            }
        };
        if needs_cookie {
            let cookie = format!(
                "{REPLICA_COOKIE}={replica}; Path={}; HttpOnly; SameSite=Lax",
                self.prefix
            );
            if let Ok(cookie) = HeaderValue::try_from(cookie) {
                response.append(header::SET_COOKIE, cookie);
            }
        }
    }

    /// Returns `None` for a relative path or another host. The result has no scheme, which the app may have got wrong.
    fn local_path<'l>(&self, location: &'l str) -> Option<&'l str> {
        let mut schemes = ["http://", "https://", "//"].into_iter();
        let Some(url) = schemes.find_map(|scheme| location.strip_prefix(scheme)) else {
            return location.starts_with('/').then_some(location);
        };
        let (host, path) = url.split_at(url.find(['/', '?', '#']).unwrap_or(url.len()));
        host.eq_ignore_ascii_case(text(self.request, &header::HOST))
            .then_some(path)
    }

    fn cookie(&self, cookie: &str) -> Option<String> {
        // Browsers reject such a cookie unless its path is `/`.
        if cookie.starts_with("__Host-") {
            return None;
        }
        let (pair, attributes) = cookie.split_once(';')?;
        let attributes =
            attributes
                .split(';')
                .map(|attribute| match attribute.trim().split_once('=') {
                    Some((name, path))
                        if name.eq_ignore_ascii_case("path") && path.starts_with('/') =>
                    {
                        format!(" Path={}", self.path(path))
                    }
                    _ => attribute.to_owned(),
                });
        Some(format!(
            "{pair};{}",
            attributes.collect::<Vec<_>>().join(";")
        ))
    }

    /// Puts the prefix before `path`. An app that knows its prefix has already done so, perhaps without the version.
    fn path(&self, path: &str) -> String {
        let unprefixed = [&self.prefix[1..], self.name]
            .into_iter()
            .find_map(|prefix| {
                let rest = path.strip_prefix('/')?.strip_prefix(prefix)?;
                (rest.is_empty() || rest.starts_with(['/', '?', '#'])).then_some(rest)
            });
        format!("{}{}", self.prefix, unprefixed.unwrap_or(path))
    }
}

/// Returns the path to which a browser must be redirected, if any.
pub fn canonical_path(target: &RequestTarget<'_>, request: &HeaderMap) -> Option<String> {
    // An app builds its links from `/NAME`. Without this, a page of a staged version would call production.
    let version = target
        .version
        .or_else(|| referring_version(target.model, request));
    // Relative links resolve correctly only against `/NAME/`.
    let rest = match target.rest {
        "" if accepts_html(request) => "/",
        rest => rest,
    };
    let canonical = RequestTarget {
        version,
        rest,
        ..*target
    };
    (canonical != *target).then(|| Mount::new(&canonical, request).prefix + rest)
}

/// Returns `N` if the request comes from a page below `/NAME@N/` on this gateway.
fn referring_version(name: &str, request: &HeaderMap) -> Option<u64> {
    let (_, url) = text(request, &header::REFERER).split_once("://")?;
    let path = url
        .strip_prefix(text(request, &header::HOST))
        .filter(|path| path.starts_with('/'))?;
    let page = RequestTarget::parse_web_app(path);
    page.version.filter(|_| page.model == name)
}

/// Returns whether the request comes from a browser that opens a page.
pub fn accepts_html(request: &HeaderMap) -> bool {
    text(request, &header::ACCEPT).contains("text/html")
}

pub fn is_event_stream(response: &HeaderMap) -> bool {
    text(response, &header::CONTENT_TYPE).starts_with("text/event-stream")
}

fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> &'a str {
    headers
        .get(name)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewritten(path: &str, name: &HeaderName, value: &'static str) -> HeaderValue {
        let request = HeaderMap::from_iter([(header::HOST, HeaderValue::from_static("gw:7480"))]);
        let mut response = HeaderMap::from_iter([(name.clone(), HeaderValue::from_static(value))]);
        Mount::new(&RequestTarget::parse_web_app(path), &request).rewrite_response(&mut response);
        response[name].clone()
    }

    #[test]
    fn redirects_within_the_app_get_the_prefix_once() {
        for (path, location, expected) in [
            ("/app/", "/", "/app/"),
            ("/app/", "/login?next=/", "/app/login?next=/"),
            ("/app/", "/apple", "/app/apple"),
            ("/app/", "/app/login", "/app/login"),
            ("/app/", "http://gw:7480/items/", "/app/items/"),
            ("/app/", "http://gw:7480", "/app"),
            ("/app/", "login", "login"),
            ("/app/", "//example.com/a", "//example.com/a"),
            ("/app/", "https://gw:74801/a", "https://gw:74801/a"),
            ("/app@3/", "/app/login", "/app@3/login"),
            ("/app@3/", "/app@3/login", "/app@3/login"),
        ] {
            assert_eq!(rewritten(path, &header::LOCATION, location), expected);
        }
    }

    #[test]
    fn cookies_are_scoped_to_the_app() {
        for (cookie, expected) in [
            ("id=1; path=/; HttpOnly", "id=1; Path=/app/; HttpOnly"),
            ("id=1; Path=/app", "id=1; Path=/app"),
            ("path=/; Secure", "path=/; Secure"),
            ("__Host-id=1; Path=/", "__Host-id=1; Path=/"),
        ] {
            assert_eq!(rewritten("/app/", &header::SET_COOKIE, cookie), expected);
        }
    }
}
