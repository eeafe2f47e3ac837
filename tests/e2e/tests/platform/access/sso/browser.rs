//! A minimal browser for login tests: cookies, redirects and the provider's forms.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

#[derive(Debug)]
pub struct Page {
    pub status: u16,
    pub location: Option<String>,
    pub head: String,
    pub body: String,
}

#[derive(Clone, Default)]
pub struct Browser {
    /// Cookie values by name. As in real browsers, all ports of a host share them.
    pub cookies: BTreeMap<String, String>,
}

/// The text between `before` and the next `end`.
fn between<'a>(text: &'a str, before: &str, end: char) -> Option<&'a str> {
    text.split_once(before)?.1.split(end).next()
}

/// Returns a query parameter's value without decoding it.
pub fn parameter<'a>(url: &'a str, name: &str) -> &'a str {
    let found = between(url, &format!("?{name}="), '&');
    let found = found.or_else(|| between(url, &format!("&{name}="), '&'));
    found.unwrap_or_else(|| panic!("{url} has no {name}"))
}

pub fn with_parameter(url: &str, name: &str, value: &str) -> String {
    let old = format!("{name}={}", parameter(url, name));
    url.replace(&old, &format!("{name}={value}"))
}

impl Browser {
    /// Sends one request to a loopback server without following redirects.
    pub fn send(&mut self, method: &str, url: &str, form: &str) -> Page {
        let rest = url.strip_prefix("http://127.0.0.1:");
        let (port, path) = rest.and_then(|rest| rest.split_once('/')).expect(url);
        let host = format!("127.0.0.1:{port}");
        let cookies = self
            .cookies
            .iter()
            .map(|(name, value)| format!("{name}={value}"));
        let request = format!(
            "{method} /{path} HTTP/1.0\r\nHost: {host}\r\nAccept: text/html\r\nCookie: {}\r\nX-Platform-Console: 1\r\n\
             Content-Type: application/x-www-form-urlencoded\r\nContent-Length: {}\r\n\r\n{form}",
            Vec::from_iter(cookies).join("; "),
            form.len()
        );
        let mut stream = TcpStream::connect(&host).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        let mut location = None;
        for (name, value) in head.lines().filter_map(|line| line.split_once(": ")) {
            match name.to_lowercase().as_str() {
                "location" if value.starts_with('/') => {
                    location = Some(format!("http://{host}{value}"))
                }
                "location" => location = Some(value.to_owned()),
                "set-cookie" => {
                    let (name, value) = value.split(';').next().unwrap().split_once('=').unwrap();
                    self.cookies.insert(name.to_owned(), value.to_owned());
                }
                _ => {}
            }
        }
        self.cookies.retain(|_, value| !value.is_empty());
        Page {
            status: head[9..12].parse().unwrap(),
            location,
            head: head.to_owned(),
            body: body.to_owned(),
        }
    }

    pub fn get(&mut self, url: &str) -> Page {
        self.send("GET", url, "")
    }

    #[track_caller]
    pub fn redirect_target(&mut self, url: &str) -> String {
        let page = self.get(url);
        page.location.clone().unwrap_or_else(|| panic!("{page:?}"))
    }

    /// Follows the provider's redirects and submits its forms as this person. Returns its last response: a redirect to the
    /// platform, or a page without a form.
    pub fn submit_provider_forms(&mut self, url: &str, subject: &str) -> Page {
        let mut page = self.get(url);
        loop {
            page = match (&page.location, between(&page.body, " action=\"", '"')) {
                (Some(next), _) if next.contains("/v1/sign-on/callback?") => return page,
                (Some(next), _) => self.get(next),
                (None, Some(action)) => {
                    let hidden = page
                        .body
                        .split("<input type=\"hidden\"")
                        .skip(1)
                        .map(|input| {
                            let [name, value] = ["name=\"", "value=\""]
                                .map(|key| between(input, key, '"').unwrap());
                            format!("&{name}={value}")
                        });
                    let form = format!("login={subject}&password=any{}", String::from_iter(hidden));
                    self.send("POST", action, &form)
                }
                (None, None) => return page,
            };
        }
    }

    /// Logs in at the SSO provider. Returns the platform's callback URL without requesting it.
    #[track_caller]
    pub fn authorize(&mut self, url: &str, subject: &str) -> String {
        let page = self.submit_provider_forms(url, subject);
        page.location.clone().unwrap_or_else(|| panic!("{page:?}"))
    }
}
