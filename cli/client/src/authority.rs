//! Fetches a cluster's CA certificate and verifies it against a fingerprint.

use cli_output::failure::Failure;
use http::Method;
use platform_proto::http::AuthorityView;
use platform_transport::{call, connector, pinned_client_config};

/// Fetches the CA certificate with this `fingerprint`. Uses the first reachable coordinator that the CA has certified.
pub async fn fetch_ca_certificate(urls: &str, fingerprint: &str) -> Result<String, Failure> {
    let mut last_error = Failure::usage(format!(
        "--ca-fingerprint requires an https URL, but got {urls}"
    ))
    .allowed("https://HOST:PORT");
    for address in urls
        .split(',')
        .filter_map(|url| url.strip_prefix("https://"))
    {
        let to_failure = |error: &dyn std::fmt::Display| {
            Failure::unavailable(format!(
                "failed to fetch the CA certificate from {address}: {error}"
            ))
            .hint("compare the fingerprint with `platform cluster status` on a coordinator")
        };
        let tls_config = pinned_client_config(fingerprint).map_err(|error| to_failure(&error))?;
        match call(
            connector(tls_config),
            address,
            Method::GET,
            "/v1/authority",
            &(),
        )
        .await
        {
            Ok(AuthorityView { certificate, .. }) => return Ok(certificate),
            Err(error) => last_error = to_failure(&error),
        }
    }
    Err(last_error)
}
