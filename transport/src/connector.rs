//! Opens connections to coordinators, with failover between their addresses.

use crate::tls::SERVER_NAME;
use crate::tls::outside_config;
use http::Uri;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder, MaybeHttpsStream};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tower_service::Service;

/// Connects by TLS to `https://` and in clear text to `http://`. One that knows several addresses
/// connects to whichever answers, and stays with it.
#[derive(Debug, Clone)]
pub struct Connector {
    https: HttpsConnector<HttpConnector>,
    addresses: Arc<[Uri]>,
    current: Arc<AtomicUsize>,
    within: Duration,
}

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Of several servers one may stand still: its machine takes connections, and nobody speaks. So the next one is asked as
/// well after this, and whoever answers first is taken.
const HEAD_START: Duration = Duration::from_millis(100);

impl Connector {
    /// For servers outside the cluster: verifies the URL's host name, speaks HTTP/1.1, and leaves timeouts to the caller.
    pub(crate) fn external() -> Self {
        let https = HttpsConnectorBuilder::new().with_tls_config(outside_config());
        Self {
            https: https.https_or_http().enable_http1().build(),
            addresses: Arc::default(),
            current: Arc::default(),
            within: Duration::MAX,
        }
    }

    /// The same trust, for any of these servers, whatever address is asked for.
    pub fn to_any_of(&self, addresses: Vec<Uri>) -> Self {
        Self {
            addresses: addresses.into(),
            current: Arc::default(),
            ..self.clone()
        }
    }

    /// The same for whoever has something better to do than to wait for a server that says nothing.
    pub fn within(&self, within: Duration) -> Self {
        Self {
            within,
            ..self.clone()
        }
    }

    /// The next connection goes elsewhere first.
    pub fn try_another(&self) {
        self.current.fetch_add(1, Ordering::Relaxed);
    }
}

impl Service<Uri> for Connector {
    type Response = MaybeHttpsStream<TokioIo<TcpStream>>;
    type Error = Box<dyn std::error::Error + Send + Sync>;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.https.poll_ready(context)
    }

    fn call(&mut self, asked: Uri) -> Self::Future {
        let mut connector = self.clone();
        Box::pin(async move {
            let addresses = Arc::clone(&connector.addresses);
            if addresses.is_empty() {
                return timeout(connector.within, connector.https.call(asked)).await?;
            }
            let first = connector.current.load(Ordering::Relaxed);
            let within = connector.within;
            let mut numbers = first..first + addresses.len();
            // Those that are still on their way when one has answered end with this.
            let mut tries = JoinSet::new();
            let mut refused: Self::Error = "no address to connect to".into();
            loop {
                if let Some(number) = numbers.next() {
                    let address = addresses[number % addresses.len()].clone();
                    let connecting = connector.https.call(address);
                    tries.spawn(async move { (number, timeout(within, connecting).await) });
                }
                let patience = match numbers.is_empty() {
                    true => within * 2,
                    false => HEAD_START,
                };
                match timeout(patience, tries.join_next()).await {
                    Ok(Some(Ok((number, Ok(Ok(stream)))))) => {
                        connector.current.store(number, Ordering::Relaxed);
                        return Ok(stream);
                    }
                    Ok(Some(Ok((_, Ok(Err(error)))))) => refused = error,
                    Ok(Some(Ok((_, Err(silence))))) => refused = silence.into(),
                    Ok(Some(Err(broken))) => refused = broken.into(),
                    Ok(None) => return Err(refused),
                    Err(_) => {}
                }
            }
        })
    }
}

/// A connector with this trust. Small messages do not wait for more to send.
pub fn connector(config: ClientConfig) -> Connector {
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
    let https = HttpsConnectorBuilder::new()
        .with_tls_config(config)
        .https_or_http()
        .with_server_name_resolver(|_: &Uri| ServerName::try_from(SERVER_NAME))
        .enable_http1()
        .enable_http2()
        .wrap_connector(tcp);
    Connector {
        https,
        addresses: Arc::default(),
        current: Arc::default(),
        within: CONNECT_TIMEOUT,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::plain_config;
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn a_server_that_stands_still_keeps_nobody_waiting_who_knows_another() {
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let open = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let closed = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = |listener: &TcpListener, scheme| {
            let address = listener.local_addr().unwrap();
            format!("{scheme}://{address}").parse::<Uri>().unwrap()
        };
        // It takes the connection and says nothing to the handshake.
        let addresses = [(&closed, "http"), (&silent, "https"), (&open, "http")];
        let addresses = addresses.map(|(listener, scheme)| at(listener, scheme));
        drop(closed);
        let forever = Duration::from_secs(3_600);
        let mut any = connector(plain_config(None).unwrap())
            .to_any_of(addresses.to_vec())
            .within(forever);
        let asked = Uri::from_static("https://coordinator");
        any.call(asked.clone()).await.unwrap();
        assert_eq!(any.current.load(Ordering::Relaxed), 2, "it stays with that");
        drop(open);
        let none = any.to_any_of(addresses[..1].to_vec());
        assert!(none.clone().call(asked).await.is_err());
    }
}
