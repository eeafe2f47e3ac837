//! What the gateway asks the coordinator: the table, who a token speaks for; and what it tells it.

use crate::core::{Caller, Verdict};
use crate::{GatewayConfig, GatewayError};
use bytes::Bytes;
use http::{HeaderValue, Method, Request, StatusCode, Uri, header};
use http_body_util::Full;
use platform_proto::http::{
    REPLICA_END_WAIT_MS, ROUTES_WAIT_MS, RenewalAnswer, RenewalRequest, ReplicaEnd, RouteTable,
    TrafficReport, Whoami,
};
use platform_transport::{HttpClient, connector};
use platform_transport::{SERVER_NAME, plain_config};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// An unchanged table is answered after its wait; whoever says nothing for so much longer is dead.
const ROUTES_WITHIN: Duration = Duration::from_millis(ROUTES_WAIT_MS + 10_000);
/// A caller waits for this answer, and a follower may have to find its leader first.
const WHOAMI_WITHIN: Duration = Duration::from_secs(2);
const REPLICA_END_WITHIN: Duration = Duration::from_millis(REPLICA_END_WAIT_MS + 1_000);
const REPORT_WITHIN: Duration = Duration::from_secs(5);
/// A hundred thousand replicas.
const LARGEST_ANSWER_BYTES: usize = 32 << 20;

/// The way to whichever coordinator serves.
pub struct Coordinator {
    /// Of the cluster, where it is one.
    pub authority: Option<String>,
    http: Mutex<HttpClient>,
    base: String,
    bearer: HeaderValue,
}

/// Why a call came to nothing.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// It said no.
    #[error("it answered {status}: {words}")]
    Refused {
        /// What.
        status: StatusCode,
        /// Why.
        words: String,
    },
    /// Nobody answered, or not in a way that we know.
    #[error("{0}")]
    Silent(String),
}

impl Coordinator {
    /// Nothing is sent yet.
    ///
    /// # Errors
    ///
    /// A URL, the authority or the token is malformed.
    pub fn new(config: &GatewayConfig) -> Result<Self, GatewayError> {
        let invalid = |why: String| GatewayError::Coordinator {
            url: config.coordinator_url.clone(),
            why,
        };
        let trust = plain_config(config.authority.as_deref())
            .map_err(|error| invalid(error.to_string()))?;
        let mut connector = connector(trust);
        let urls = config
            .coordinator_url
            .split(',')
            .map(|url| url.trim().trim_end_matches('/'));
        let addresses = urls.map(str::parse).collect::<Result<Vec<Uri>, _>>();
        let addresses = addresses.map_err(|error| invalid(error.to_string()))?;
        let mut base = addresses[0].to_string().trim_end_matches('/').to_owned();
        if addresses.len() > 1 {
            base = format!("https://{SERVER_NAME}");
            connector = connector.to_any_of(addresses);
        }
        let mut bearer =
            HeaderValue::try_from(format!("Bearer {}", config.token)).map_err(|_| {
                invalid("the token holds characters that no header can carry".to_owned())
            })?;
        bearer.set_sensitive(true);
        Ok(Self {
            authority: config.authority.clone(),
            http: Mutex::new(HttpClient::new(connector)),
            base,
            bearer,
        })
    }

    async fn ask(
        &self,
        method: Method,
        path: &str,
        bearer: &HeaderValue,
        body: Vec<u8>,
        within: Duration,
    ) -> Result<Bytes, CallError> {
        let request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.base))
            .header(header::AUTHORIZATION, bearer)
            .header(header::CONTENT_TYPE, "application/json")
            .body(Full::new(Bytes::from(body)))
            .map_err(|error| CallError::Silent(error.to_string()))?;
        let http = self
            .http
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        let refused = match http.fetch(request, LARGEST_ANSWER_BYTES, within).await {
            Ok((status, body)) if status.is_success() => return Ok(body),
            Ok((status, body)) => CallError::Refused {
                status,
                words: String::from_utf8_lossy(&body).chars().take(200).collect(),
            },
            Err(why) => CallError::Silent(why),
        };
        if !matches!(&refused, CallError::Refused { status, .. } if status.is_client_error()) {
            // One that is cut off from the others still answers, and can do nothing.
            let mut http = self.http.lock().unwrap_or_else(PoisonError::into_inner);
            http.fail_over();
        }
        Err(refused)
    }

    /// Who this `Authorization` speaks for.
    pub async fn whoami(&self, bearer: &HeaderValue) -> Verdict {
        let asked = self
            .ask(Method::GET, "/v1/whoami", bearer, Vec::new(), WHOAMI_WITHIN)
            .await;
        match asked {
            Ok(body) => match serde_json::from_slice::<Whoami>(&body) {
                Ok(whoami) => Verdict::Good(Arc::new(Caller {
                    tenant: whoami.tenant,
                })),
                Err(error) => {
                    tracing::warn!(%error, "the coordinator says who calls in a way that is not understood");
                    Verdict::Away
                }
            },
            Err(CallError::Refused { status, .. }) if status.is_client_error() => Verdict::Refused,
            Err(error) => {
                tracing::debug!(%error, "nobody says who calls");
                Verdict::Away
            }
        }
    }

    pub async fn routes(&self, after: Option<u64>) -> Result<RouteTable, CallError> {
        let after = after.map(|index| format!("?after={index}"));
        let path = format!("/v1/routes{}", after.unwrap_or_default());
        let body = self
            .ask(Method::GET, &path, &self.bearer, Vec::new(), ROUTES_WITHIN)
            .await?;
        serde_json::from_slice(&body).map_err(|error| CallError::Silent(error.to_string()))
    }

    /// A certificate for this key, to be shown to nodes.
    ///
    /// # Errors
    ///
    /// Nobody answers, or the token does not let a gateway in.
    pub async fn certify(&self, certificate_request: String) -> Result<String, CallError> {
        let not_understood = |error: serde_json::Error| CallError::Silent(error.to_string());
        let request = RenewalRequest {
            certificate_request,
        };
        let body = serde_json::to_vec(&request).map_err(not_understood)?;
        let path = "/v1/routes/certificate";
        let answer = self.ask(Method::POST, path, &self.bearer, body, REPORT_WITHIN);
        let answer: RenewalAnswer =
            serde_json::from_slice(&answer.await?).map_err(not_understood)?;
        Ok(answer.certificate)
    }

    /// What became of a replica that broke off an answer.
    ///
    /// # Errors
    ///
    /// Nobody can say.
    pub async fn replica_end(&self, replica: &str) -> Result<ReplicaEnd, CallError> {
        let path = format!("/v1/routes/replicas/{replica}");
        let asked = self.ask(
            Method::GET,
            &path,
            &self.bearer,
            Vec::new(),
            REPLICA_END_WITHIN,
        );
        serde_json::from_slice(&asked.await?).map_err(|error| CallError::Silent(error.to_string()))
    }

    pub async fn report(&self, report: &TrafficReport) -> Result<(), CallError> {
        let body =
            serde_json::to_vec(report).map_err(|error| CallError::Silent(error.to_string()))?;
        self.ask(
            Method::POST,
            "/v1/traffic",
            &self.bearer,
            body,
            REPORT_WITHIN,
        )
        .await?;
        Ok(())
    }
}
