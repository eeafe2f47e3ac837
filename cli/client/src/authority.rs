//! Fetches a cluster's CA certificate and verifies it against a fingerprint.

use cli_output::failure::Failure;
use http::Method;
use platform_proto::http::AuthorityView;
use platform_transport::{call, connector, joining_config};

/// The certificate of the authority that a person knows by its fingerprint, from the first coordinator that answers and
/// proves to be certified by it.
pub async fn fetch_authority(urls: &str, fingerprint: &str) -> Result<String, Failure> {
    let mut failed = Failure::usage(format!("--ca-fingerprint is for a cluster, and {urls} is none"))
        .allowed("https://HOST:PORT");
    for address in urls
        .split(',')
        .filter_map(|url| url.strip_prefix("https://"))
    {
        let why = |error: &dyn std::fmt::Display| {
            Failure::unavailable(format!("no authority from {address}: {error}"))
                .hint("compare the fingerprint with `platform cluster status` on a coordinator")
        };
        let trust = joining_config(fingerprint).map_err(|error| why(&error))?;
        match call(connector(trust), address, Method::GET, "/v1/authority", &()).await {
            Ok(AuthorityView { certificate, .. }) => return Ok(certificate),
            Err(error) => failed = why(&error),
        }
    }
    Err(failed)
}
