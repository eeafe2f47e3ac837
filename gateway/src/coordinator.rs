//! The gateway's coordinator client: routing table, token validation, certificates and traffic reports.

use crate::core::{Caller, Validation};
use crate::{GatewayConfig, GatewayError};
use bytes::Bytes;
use http::{HeaderValue, Method, Request, StatusCode, Uri, header};
use http_body_util::Full;
use platform_proto::http::{
    BrowserCredential, BrowserSession, REPLICA_END_WAIT_MS, ROUTES_ACCESS_HEADER,
    ROUTES_SERVICES_HEADER, ROUTES_WAIT_MS, RenewalAnswer, RenewalRequest, ReplicaEnd, RouteTable,
    TrafficReceipt, TrafficReport, Whoami,
};
use platform_spec::Role;
use platform_transport::{HttpClient, SERVER_NAME, anonymous_client_config, connector};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// Timeout for a routing table request: the long-poll duration plus a margin.
const ROUTES_TIMEOUT: Duration = Duration::from_millis(ROUTES_WAIT_MS + 10_000);
/// Timeout for validating a token. Leaves a follower coordinator time to find the leader.
const WHOAMI_TIMEOUT: Duration = Duration::from_secs(2);
const REPLICA_END_TIMEOUT: Duration = Duration::from_millis(REPLICA_END_WAIT_MS + 1_000);
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// Size limit for a coordinator response. Large enough for a routing table with 100,000 replicas.
const MAX_RESPONSE_BYTES: usize = 32 << 20;

/// An HTTP client that fails over between coordinators.
pub struct CoordinatorClient {
    /// The cluster's CA certificate, or `None` for a standalone coordinator.
    pub ca_pem: Option<String>,
    http: Mutex<HttpClient>,
    base: String,
    bearer: HeaderValue,
}

/// An error from a coordinator request.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    #[error("the coordinator returned {status}: {message}")]
    Rejected { status: StatusCode, message: String },
    /// No response arrived, or it could not be parsed.
    #[error("{0}")]
    Unavailable(String),
}

impl CoordinatorClient {
    /// Creates a client without connecting. Fails if a URL, the CA certificate or the token is malformed.
    pub fn new(config: &GatewayConfig) -> Result<Self, GatewayError> {
        let invalid = |reason: String| GatewayError::Coordinator {
            url: config.coordinator_url.clone(),
            reason,
        };
        let tls = anonymous_client_config(config.ca_pem.as_deref())
            .map_err(|error| invalid(error.to_string()))?;
        let mut connector = connector(tls);
        let urls = config
            .coordinator_url
            .split(',')
            .map(|url| url.trim().trim_end_matches('/'));
        let addresses = urls.map(str::parse).collect::<Result<Vec<Uri>, _>>();
        let addresses = addresses.map_err(|error| invalid(error.to_string()))?;
        let mut base = addresses[0].to_string().trim_end_matches('/').to_owned();
        if addresses.len() > 1 {
            base = format!("https://{SERVER_NAME}");
            connector = connector.with_addresses(addresses);
        }
        let mut bearer =
            HeaderValue::try_from(format!("Bearer {}", config.token)).map_err(|_| {
                invalid(
                    "the token contains characters that are invalid in an HTTP header".to_owned(),
                )
            })?;
        bearer.set_sensitive(true);
        Ok(Self {
            ca_pem: config.ca_pem.clone(),
            http: Mutex::new(HttpClient::new(connector)),
            base,
            bearer,
        })
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        bearer: &HeaderValue,
        body: Vec<u8>,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.base))
            .header(header::AUTHORIZATION, bearer)
            .header(header::CONTENT_TYPE, "application/json")
            .header(ROUTES_SERVICES_HEADER, "true")
            .header(ROUTES_ACCESS_HEADER, "true")
            .body(Full::new(Bytes::from(body)))
            .map_err(|error| CallError::Unavailable(error.to_string()))?;
        let http = self
            .http
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        let failure = match http.fetch(request, MAX_RESPONSE_BYTES, timeout).await {
            Ok((status, body)) if status.is_success() => return Ok(body),
            Ok((status, body)) => CallError::Rejected {
                status,
                message: String::from_utf8_lossy(&body).chars().take(200).collect(),
            },
            Err(reason) => CallError::Unavailable(reason),
        };
        if !matches!(&failure, CallError::Rejected { status, .. } if status.is_client_error()) {
            // Fail over on server errors too: a partitioned coordinator responds but cannot make progress.
            let mut http = self.http.lock().unwrap_or_else(PoisonError::into_inner);
            http.fail_over();
        }
        Err(failure)
    }

    /// Asks the coordinator which user an `Authorization` header belongs to.
    pub async fn whoami(&self, bearer: &HeaderValue) -> Validation {
        let response = self
            .send(
                Method::GET,
                "/v1/whoami",
                bearer,
                Vec::new(),
                WHOAMI_TIMEOUT,
            )
            .await;
        Self::validation(response)
    }

    /// Asks the coordinator which user a session cookie belongs to.
    pub async fn check_session(&self, session: &BrowserCredential) -> Validation {
        Self::validation(self.present("/v1/routes/sessions/check", session).await)
    }

    /// Exchanges the code of a link for a session. Returns `None` if the link is not valid.
    pub async fn begin_session(
        &self,
        link: &BrowserCredential,
    ) -> Result<Option<BrowserSession>, CallError> {
        match self.present("/v1/routes/sessions", link).await {
            Err(CallError::Rejected {
                status: StatusCode::BAD_REQUEST,
                ..
            }) => Ok(None),
            response => serde_json::from_slice(&response?)
                .map_err(|error| CallError::Unavailable(error.to_string())),
        }
    }

    async fn present(
        &self,
        path: &str,
        credential: &BrowserCredential,
    ) -> Result<Bytes, CallError> {
        let body = serde_json::to_vec(credential)
            .map_err(|error| CallError::Unavailable(error.to_string()))?;
        self.send(Method::POST, path, &self.bearer, body, WHOAMI_TIMEOUT)
            .await
    }

    fn validation(response: Result<Bytes, CallError>) -> Validation {
        match response {
            Ok(body) => match serde_json::from_slice::<Whoami>(&body) {
                // An auditor may call no model, service or workspace.
                Ok(whoami) if whoami.role == Role::Auditor.as_str() => Validation::Rejected,
                Ok(whoami) => Validation::Valid(Arc::new(Caller::new(
                    whoami.tenant,
                    whoami.user,
                    Role::parse(&whoami.role),
                ))),
                Err(error) => {
                    tracing::warn!(%error, "failed to parse the coordinator's whoami response");
                    Validation::Unavailable
                }
            },
            Err(CallError::Rejected { status, .. }) if status.is_client_error() => {
                Validation::Rejected
            }
            Err(error) => {
                tracing::debug!(%error, "failed to validate a token with the coordinator");
                Validation::Unavailable
            }
        }
    }

    pub async fn routes(&self, after: Option<u64>) -> Result<RouteTable, CallError> {
        let after = after.map(|index| format!("?after={index}"));
        let path = format!("/v1/routes{}", after.unwrap_or_default());
        let body = self
            .send(Method::GET, &path, &self.bearer, Vec::new(), ROUTES_TIMEOUT)
            .await?;
        serde_json::from_slice(&body).map_err(|error| CallError::Unavailable(error.to_string()))
    }

    /// Requests a client certificate for connecting to nodes. Requires a gateway token.
    pub async fn request_certificate(
        &self,
        certificate_request: String,
    ) -> Result<RenewalAnswer, CallError> {
        let json_error = |error: serde_json::Error| CallError::Unavailable(error.to_string());
        let request = RenewalRequest {
            certificate_request,
        };
        let body = serde_json::to_vec(&request).map_err(json_error)?;
        let path = "/v1/routes/certificate";
        let response = self.send(Method::POST, path, &self.bearer, body, REPORT_TIMEOUT);
        serde_json::from_slice(&response.await?).map_err(json_error)
    }

    /// Queries why a replica disconnected during a request.
    pub async fn replica_end(&self, replica: &str) -> Result<ReplicaEnd, CallError> {
        let path = format!("/v1/routes/replicas/{replica}");
        let response = self.send(
            Method::GET,
            &path,
            &self.bearer,
            Vec::new(),
            REPLICA_END_TIMEOUT,
        );
        serde_json::from_slice(&response.await?)
            .map_err(|error| CallError::Unavailable(error.to_string()))
    }

    pub async fn report(&self, report: &TrafficReport) -> Result<TrafficReceipt, CallError> {
        let body = serde_json::to_vec(report)
            .map_err(|error| CallError::Unavailable(error.to_string()))?;
        let response = self
            .send(
                Method::POST,
                "/v1/traffic",
                &self.bearer,
                body,
                REPORT_TIMEOUT,
            )
            .await?;
        // Coordinators of earlier releases send an empty body.
        Ok(serde_json::from_slice(&response).unwrap_or_default())
    }
}
