//! HTTP/2 API client with unlimited concurrent requests on one connection.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http::{Method, Request, header};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use platform_e2e::Platform;
use platform_proto::http::IDEMPOTENCY_KEY;
use serde_json::Value;
use std::net::SocketAddr;
use tokio::net::TcpStream;

/// An HTTP/2 connection, shared by its clones.
#[derive(Clone)]
pub struct Connection {
    sender: SendRequest<Full<Bytes>>,
    address: SocketAddr,
    token: String,
}

impl Connection {
    pub async fn open(platform: &Platform) -> Result<Connection> {
        let http = platform.http();
        let stream = TcpStream::connect(http.address).await?;
        stream.set_nodelay(true)?;
        let (sender, connection) = handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
        // Ignore the task's result: a connection error also fails the requests in flight.
        tokio::spawn(connection);
        let token = http.token.context("no token")?;
        Ok(Connection {
            sender,
            address: http.address,
            token,
        })
    }

    pub async fn request_stream(
        &self,
        method: Method,
        path: &str,
        key: Option<&str>,
        body: Bytes,
    ) -> Result<Incoming> {
        let mut request = Request::builder()
            .method(method)
            .uri(format!("http://{}{path}", self.address))
            .header(header::AUTHORIZATION, format!("Bearer {}", self.token))
            .header(header::CONTENT_TYPE, "application/json");
        if let Some(key) = key {
            request = request.header(IDEMPOTENCY_KEY, key);
        }
        let mut sender = self.sender.clone();
        sender.ready().await?;
        let response = sender.send_request(request.body(Full::new(body))?).await?;
        let status = response.status();
        if !status.is_success() {
            let body = response.into_body().collect().await?.to_bytes();
            anyhow::bail!("{path}: {status} {}", String::from_utf8_lossy(&body));
        }
        Ok(response.into_body())
    }

    pub async fn request_json(
        &self,
        method: Method,
        path: &str,
        key: Option<&str>,
        body: Bytes,
    ) -> Result<Value> {
        let body = self
            .request_stream(method, path, key, body)
            .await?
            .collect()
            .await?
            .to_bytes();
        Ok(serde_json::from_slice(&body)?)
    }

    /// Submits a spec and returns the run id.
    pub async fn submit(&self, key: &str, spec: &Value) -> Result<String> {
        let body = serde_json::to_vec(&serde_json::json!({ "spec": spec }))?;
        let response = self
            .request_json(Method::POST, "/v1/runs", Some(key), body.into())
            .await?;
        let id = response["run"]["id"]
            .as_str()
            .unwrap_or_default()
            .to_owned();
        ensure!(!id.is_empty(), "no run in {response}");
        Ok(id)
    }

    /// Stops (cordon) or resumes (uncordon) scheduling on every node, so that the run queue can be filled first.
    pub async fn update_all_nodes(&self, change: &str) -> Result<()> {
        let nodes = self
            .request_json(Method::GET, "/v1/nodes", None, Bytes::new())
            .await?;
        for node in nodes["nodes"].as_array().context("no nodes")? {
            let path = format!(
                "/v1/nodes/{}/{change}",
                node["name"].as_str().unwrap_or_default()
            );
            self.request_json(
                Method::POST,
                &path,
                Some(&format!("{change}-{path}")),
                Bytes::from_static(b"{}"),
            )
            .await?;
        }
        Ok(())
    }
}
