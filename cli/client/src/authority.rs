//! Fetches a cluster's CA certificate by its fingerprint, and explains untrusted certificates.

use cli_output::failure::Failure;
use http::Method;
use platform_proto::http::AuthorityView;
use platform_transport::{Connector, Proxy, call, pinned_client_config};

/// Fetches the CA certificate with this `fingerprint`. Uses the first reachable coordinator that the CA has certified.
pub async fn fetch_ca_certificate(
    urls: &str,
    fingerprint: &str,
    proxy: Proxy,
) -> Result<String, Failure> {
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
            .hint("compare the fingerprint with `platform cluster status` on a coordinator; behind a reverse proxy, give no fingerprint")
        };
        let tls_config = pinned_client_config(fingerprint).map_err(|error| to_failure(&error))?;
        match call(
            Connector::cluster(tls_config, proxy.clone()),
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

/// Builds the error for a server whose certificate was rejected.
pub(crate) fn untrusted_server(url: &str, is_pinned: bool, reason: &str) -> Failure {
    let login = format!("platform login --url {url} --ca-fingerprint FINGERPRINT");
    let (problem, hint) = match is_pinned {
        true => (
            "the certificate authority saved at your login does not accept",
            format!(
                "if the cluster was restored or its CA rotated, get the new fingerprint from an administrator and \
                 log in again: {login}. If it is now behind a reverse proxy: platform logout, then log in without a fingerprint"
            ),
        ),
        false => (
            "this machine does not trust",
            format!(
                "for a cluster's own CA: {login} (`platform cluster status` prints it). For a company CA, set SSL_CERT_FILE"
            ),
        ),
    };
    Failure::unauthenticated(format!("{problem} the certificate of {url} ({reason})")).hint(hint)
}
