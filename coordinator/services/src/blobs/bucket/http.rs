//! Sends the requests of `object_store` through the platform's HTTP client, with timeouts for a store that hangs.

use http_body_util::{BodyStream, StreamBody};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpResponseBody, HttpService,
};
use platform_transport::root_cause;
use std::fmt;
use std::time::Duration;
use tokio_stream::StreamExt as _;

/// Maximum wait for a response to begin, and for each further chunk of it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// The same for POST and PUT. Completing a multipart upload or a copy can take minutes.
const WRITE_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Debug)]
pub(super) struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Service(
            platform_transport::HttpClient::external_pooled(),
        )))
    }
}

struct Service(platform_transport::HttpClient<HttpRequestBody>);

impl fmt::Debug for Service {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Service")
    }
}

#[tonic::async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let limit = match request.method().is_safe() {
            true => IDLE_TIMEOUT,
            false => WRITE_TIMEOUT,
        };
        let timed_out = move || {
            let message = format!("no response for {} s", limit.as_secs());
            HttpError::new_boxed(HttpErrorKind::Timeout, message.into())
        };
        let response = tokio::time::timeout(limit, self.0.request(request)).await;
        let response = response.map_err(|_| timed_out())?.map_err(|error| {
            // `object_store` retries an interrupted request only if it is idempotent.
            let kind = match error.is_connect() {
                true => HttpErrorKind::Connect,
                false => HttpErrorKind::Interrupted,
            };
            HttpError::new_boxed(kind, root_cause(&error).to_string().into())
        })?;
        Ok(response.map(|body| {
            let frames = BodyStream::new(body)
                .timeout(limit)
                .map(move |frame| match frame {
                    Ok(frame) => {
                        frame.map_err(|error| HttpError::new(HttpErrorKind::Interrupted, error))
                    }
                    Err(_) => Err(timed_out()),
                });
            HttpResponseBody::new(StreamBody::new(frames))
        }))
    }
}
