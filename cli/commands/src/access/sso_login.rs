//! Single sign-on for `platform login`, with a local browser or a device code.
//!
//! The CLI talks only to the coordinator, which is the provider's OAuth client.

use super::open::open_in_browser;
use cli_client::Client;
use cli_output::Printer;
use cli_output::failure::Failure;
use cli_output::tables::plain;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use platform_proto::http::{LoginBegun, LoginCompletion, LoginProgress, LoginRequest};
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

/// Size limit for the browser's request headers. Generous, as they may carry cookies of other local programs.
const MAX_REQUEST_BYTES: u64 = 128 * 1024;
/// Increase of the polling interval after `slow_down` (RFC 8628, section 3.5).
const SLOW_DOWN_BY: Duration = Duration::from_secs(5);

async fn begin(client: &Client, port: Option<u16>) -> Result<LoginBegun, Failure> {
    let request = LoginRequest { port };
    client.post("/v1/sign-on/logins", &request).await
}

async fn complete(
    client: &Client,
    login: &LoginBegun,
    query: Option<String>,
) -> Result<LoginProgress, Failure> {
    let ticket = login.ticket.clone();
    let request = LoginCompletion { ticket, query };
    client.post("/v1/sign-on/tokens", &request).await
}

fn timeout_error() -> Failure {
    Failure::unauthenticated("the login was not completed in time").hint("platform login")
}

/// Logs in with a device code that the user confirms in any browser. Returns the token.
pub async fn device_flow(client: &Client, printer: &Printer) -> Result<String, Failure> {
    let login = begin(client, None).await?;
    printer.stderr_line(&format!(
        "open this page on any device, and confirm the code {}:\n  {}",
        plain(login.user_code.as_deref().unwrap_or_default()),
        plain(&login.url)
    ));
    let polling = async {
        let mut interval = Duration::from_millis(login.interval_ms.unwrap_or(5_000));
        loop {
            tokio::time::sleep(interval).await;
            let progress = complete(client, &login, None).await?;
            if let Some(created) = progress.created {
                return Ok(created.secret);
            }
            if progress.slow_down {
                interval += SLOW_DOWN_BY;
            }
        }
    };
    let token = tokio::time::timeout(Duration::from_millis(login.ttl_ms), polling).await;
    token.map_err(|_| timeout_error())?
}

/// Logs in with a local browser, which is redirected to a loopback port. Returns the token.
pub async fn browser_flow(client: &Client, printer: &Printer) -> Result<String, Failure> {
    let cannot_listen = |error: std::io::Error| {
        Failure::error(format!(
            "failed to listen for the browser redirect: {error}"
        ))
        .hint("platform login --device")
    };
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
    let listener = listener.map_err(cannot_listen)?;
    let port = listener.local_addr().map_err(cannot_listen)?.port();
    let login = begin(client, Some(port)).await?;
    let is_http = ["https://", "http://"]
        .iter()
        .any(|scheme| login.url.starts_with(scheme));
    let instruction = match is_http && open_in_browser(&login.url) {
        true => "continue in the browser; if it did not open, open this page on this machine",
        false => "open this page in a browser on this machine",
    };
    printer.stderr_line(&format!("{instruction}:\n  {}", plain(&login.url)));
    let waiting = wait_for_browser(&listener, &login.state);
    let callback = tokio::time::timeout(Duration::from_millis(login.ttl_ms), waiting).await;
    let (browser, query) = callback
        .map_err(|_| timeout_error())?
        .map_err(cannot_listen)?;
    let progress = complete(client, &login, Some(query)).await;
    let token = progress.and_then(|progress| progress.created.ok_or_else(timeout_error));
    match &token {
        Ok(_) => {
            respond(
                browser,
                "200 OK",
                "You are logged in. You can close this page.",
            )
            .await
        }
        Err(_) => {
            respond(
                browser,
                "403 Forbidden",
                "Login failed. See the terminal for details.",
            )
            .await
        }
    }
    Ok(token?.secret)
}

/// Waits for the browser redirect that carries this login's OAuth `state`, and returns its connection and query. Reads
/// all connections concurrently, because browsers also open connections on which they send nothing.
async fn wait_for_browser(
    listener: &TcpListener,
    state: &str,
) -> std::io::Result<(TcpStream, String)> {
    let mut reading = FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => reading.push(read_request(accepted?.0, state)),
            Some(request) = reading.next() => if let Some(request) = request {
                return Ok(request);
            },
        }
    }
}

async fn read_request(mut stream: TcpStream, state: &str) -> Option<(TcpStream, String)> {
    let mut lines = BufReader::new((&mut stream).take(MAX_REQUEST_BYTES)).lines();
    let first = lines.next_line().await.ok()??;
    // Read all headers: closing with unread data resets the connection, and the browser loses the response.
    while !lines.next_line().await.ok()??.is_empty() {}
    let query = first
        .strip_prefix("GET /sign-on?")
        .and_then(|rest| rest.split(' ').next());
    let has_state = |query: &&str| {
        query
            .split('&')
            .any(|field| field.strip_prefix("state=") == Some(state))
    };
    if let Some(query) = query.filter(has_state) {
        return Some((stream, query.to_owned()));
    }
    respond(
        stream,
        "400 Bad Request",
        "This request does not match the login in progress.",
    )
    .await;
    None
}

async fn respond(mut stream: TcpStream, status: &str, text: &str) {
    let response = format!(
        "HTTP/1.1 {status}\r\nContent-Type: text/plain\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{text}",
        text.len()
    );
    // Ignore write errors, so that the login succeeds even if the browser has disconnected.
    let _ = stream.write_all(response.as_bytes()).await;
}
